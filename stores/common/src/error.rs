//! Why a store could not be opened.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use crate::identity::Identity;

/// Why a store could not be opened. A rejected store is left unchanged, and is never treated as empty.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An I/O operation failed. Fix the permissions or free disk space, and retry.
    #[error("{}: {error}{}", file.display(), disk_remedy(error))]
    Io {
        /// The file or directory.
        file: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// Another process, or another store of this process, has the file open. Stop it first.
    ///
    /// A node whose handles were dropped closes its stores in the background. `Raft::shutdown` and
    /// `Host::shutdown` wait for that.
    #[error(
        "{} is in use, by another process or by this process: stop the node that has it open, or give each node a directory \
         of its own (in a program, await a node's `shutdown`: a dropped node closes its stores later)", file.display()
    )]
    Locked {
        /// The file.
        file: PathBuf,
    },
    /// The file belongs to another node or another cluster. Give the path of this node's own data, or an
    /// empty directory.
    #[error(
        "{} belongs to {found}, not to {expected}: check the cluster name and node id; if they are right, give the data \
         directory of {expected}, or an empty directory for a new node", file.display()
    )]
    WrongIdentity {
        /// The file.
        file: PathBuf,
        /// The recorded owner.
        found: Identity,
        /// The caller's identity.
        expected: Identity,
    },
    /// The file is intact, but is not this kind of store. Check the path.
    #[error("{} is not what was expected here: {what}; give the path of the right file", file.display())]
    Foreign {
        /// The file.
        file: PathBuf,
        /// What was found instead.
        what: String,
    },
    /// The file is intact, but this program cannot read it: it has another format version, codec, table or
    /// command type. Run the version of the program that wrote it, with the same codec.
    #[error("{} is unchanged: it has {found}, but this program knows {supported}", file.display())]
    UnsupportedFormat {
        /// The file.
        file: PathBuf,
        /// The format or data that was found.
        found: String,
        /// What this program supports, and then the remedy.
        supported: String,
    },
    /// The file is corrupt, truncated or missing. The node must not run on it or on an older copy: either may
    /// lack its vote or entries that it has acknowledged. Replace the node, under a new id, or remove it and
    /// add it again empty. Keep its files: without a quorum, recovery needs them.
    #[error(
        "{} is corrupt: {what}; if the other nodes have a quorum, move the data directory aside and replace the node, under a \
         new id, or remove it and add it again empty: an older copy would lack what the node has acknowledged",
        file.display()
    )]
    #[doc(alias = "corrupt")]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The file is intact, and has an older format that the crate `openconsensus-migrate` converts.
    #[error(
        "{} has version {version} of its format and needs migration: the data is unchanged; convert the data directory with the \
         crate `openconsensus-migrate`", file.display()
    )]
    NeedsMigration {
        /// The file.
        file: PathBuf,
        /// Its format version.
        version: u32,
    },
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        let kind = match &error {
            OpenError::Io { error, .. } => error.kind(),
            OpenError::Locked { .. } => io::ErrorKind::ResourceBusy,
            OpenError::WrongIdentity { .. } | OpenError::Foreign { .. } => io::ErrorKind::InvalidInput,
            OpenError::UnsupportedFormat { .. } | OpenError::NeedsMigration { .. } => {
                io::ErrorKind::Unsupported
            }
            OpenError::Damaged { .. } => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}

/// Builds [`OpenError`]s for one file.
#[derive(Clone, Copy)]
pub struct About<'a>(pub &'a Path);

impl About<'_> {
    /// The file is corrupt; `what` says how. For intact data that cannot be decoded, use
    /// [`unsupported`](Self::unsupported).
    #[doc(alias = "corrupt")]
    pub fn damaged(self, what: impl Into<String>) -> OpenError {
        OpenError::Damaged { file: self.0.into(), what: what.into() }
    }

    /// The file is not this kind of store; `what` says what it is.
    pub fn foreign(self, what: impl Into<String>) -> OpenError {
        OpenError::Foreign { file: self.0.into(), what: what.into() }
    }

    /// The file is intact, and has what another version of the program wrote.
    pub fn unsupported(self, found: impl Into<String>, supported: impl Display) -> OpenError {
        let supported = format!("{supported}; use the version of the program that wrote it");
        OpenError::UnsupportedFormat { file: self.0.into(), found: found.into(), supported }
    }

    /// The file is intact, and has data in the codec `found`.
    pub fn other_codec(self, found: &str, supported: &str) -> OpenError {
        OpenError::UnsupportedFormat {
            file: self.0.into(),
            found: format!("data in the codec {found:?}"),
            supported: format!("the codec {supported:?}; open it with the codec that wrote it"),
        }
    }

    /// Classifies an error by kind: `InvalidData` and `UnexpectedEof` are corruption, a decoder's
    /// `Unsupported` is an unsupported format, and the rest are I/O errors.
    pub fn io(self, error: io::Error) -> OpenError {
        let file = self.0.to_path_buf();
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                OpenError::Damaged { file, what: error.to_string() }
            }
            // An `Unsupported` error without a payload comes from the operating system, not from a decoder.
            io::ErrorKind::Unsupported if error.get_ref().is_some() => OpenError::UnsupportedFormat {
                file,
                found: "intact data of a newer or different program".into(),
                supported: format!("only its own types and versions: {error}"),
            },
            _ => OpenError::Io { file, error },
        }
    }
}

/// The error for corrupt bytes. Use `Unsupported` for intact bytes that cannot be decoded.
pub fn invalid_data(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// Puts `context` before the text of `error`. It keeps the kind, and [`OpenError`] still finds the code of
/// the operating system.
#[doc(hidden)]
pub fn with_context(context: impl Display, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), Context { context: context.to_string(), error })
}

#[derive(Debug, thiserror::Error)]
#[error("{context}: {error}")]
struct Context {
    context: String,
    error: io::Error,
}

/// The advice for `EIO`. After a failed fsync, ext4 can fail each read of the lost pages until it is mounted
/// again.
fn disk_remedy(error: &io::Error) -> &'static str {
    const EIO: i32 = 5;
    match error.get_ref().and_then(|payload| payload.downcast_ref::<Context>()) {
        Some(context) => disk_remedy(&context.error),
        None if cfg!(unix) && error.raw_os_error() == Some(EIO) => {
            "; check the disk, and if the error remains once that works, unmount and mount it, or reboot"
        }
        None => "",
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn disk_is_blamed_for_the_code_of_an_error_and_not_for_its_text() {
        let blames_disk = |error| About(Path::new("log")).io(error).to_string().contains("check the disk");
        let failed = || io::Error::from(rustix::io::Errno::IO);
        assert!(blames_disk(failed()));
        assert!(blames_disk(with_context("segment", with_context("cannot fsync", failed()))));
        assert!(!blames_disk(with_context(failed(), io::ErrorKind::PermissionDenied.into())));
    }
}
