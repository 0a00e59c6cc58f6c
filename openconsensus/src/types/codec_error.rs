//! The error of codecs, and of parsing a schema.

use std::fmt::Display;
use std::io;

/// A value could not be encoded, or bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[error("{0}")]
pub struct CodecError(pub String);

impl CodecError {
    /// Wraps the message of another error.
    pub fn new(error: impl Display) -> Self {
        Self(error.to_string())
    }

    /// The error for stored bytes whose checksum is valid but which this program cannot decode. Its kind is
    /// [`Unsupported`](io::ErrorKind::Unsupported), which the node never reports as corruption.
    pub fn into_unsupported(self) -> io::Error {
        let text = format!(
            "{self}; the data is intact, but a newer or different program wrote it: run that program"
        );
        io::Error::new(io::ErrorKind::Unsupported, text)
    }
}
