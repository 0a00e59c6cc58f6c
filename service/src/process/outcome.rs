//! How a command of the program ends: exit codes, and the error that carries one.
//!
//! | code | meaning |
//! | --- | --- |
//! | 0 | done |
//! | 1 | done, with a negative result (the key is absent, the comparison failed, a line was malformed), or a local error (a file cannot be read) |
//! | 2 | the command line is wrong |
//! | 3 | no node could serve the request in time; nothing has happened |
//! | 4 | the outcome is unknown: it may have happened, or may happen still |
//! | 5 | refused: nothing has happened, and the same request will be refused again |
//! | 6 | the node has stopped because its disk, its state machine or one of its loops failed |

use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;

use super::stderr;

/// What most functions of the program return.
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// The meaning of an exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Done = 0,
    /// A negative result, or an error of this process alone.
    Negative = 1,
    /// The command line is wrong.
    Usage = 2,
    /// No node could serve the request in time. Nothing has happened.
    Unavailable = 3,
    /// It may have happened, or may happen still.
    Unknown = 4,
    /// Nothing has happened, and the same request will be refused again.
    Refused = 5,
    /// The node has stopped for good.
    Fatal = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a command of the program failed: a text for people and a code for scripts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// The code to exit with.
    pub exit: Exit,
    /// What is wrong, and what would be right.
    pub text: String,
}

impl Failure {
    /// An error of this process alone, or a negative result.
    pub fn negative(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Negative, text: text.to_string() }
    }

    /// The command line is wrong.
    pub fn usage(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, text: text.to_string() }
    }

    /// Nothing has happened, and the same request will be refused again.
    pub fn refused(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Refused, text: text.to_string() }
    }

    /// The node has stopped for good.
    pub fn fatal(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Fatal, text: text.to_string() }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::negative(error)
    }
}

/// Whether what was written was taken: `false` when the reader of standard output has gone, as `head` does when it has
/// seen enough.
///
/// # Errors
///
/// Every other error of the output.
pub fn unless_closed(written: io::Result<()>) -> Result<bool> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::negative(format!("cannot write: {error}"))),
    }
}

/// Writes a line to standard output. A closed pipe discards it: the command continues, and its exit code reports its work.
///
/// # Errors
///
/// Any other error of the output.
pub fn write_line(line: fmt::Arguments<'_>) -> Result<()> {
    unless_closed(writeln!(io::stdout().lock(), "{line}")).map(drop)
}

/// Escapes the control characters of a message, which may quote input, so that a terminal does not interpret them.
pub fn printable(message: &str) -> String {
    let mut text = String::with_capacity(message.len());
    for c in message.chars() {
        if c.is_control() {
            text.extend(c.escape_default());
        } else {
            text.push(c);
        }
    }
    text
}

/// [`write_line`] with a format.
#[cfg(feature = "cli")]
macro_rules! say {
    ($($format:tt)+) => {
        $crate::process::outcome::write_line(format_args!($($format)+))
    };
}
#[cfg(feature = "cli")]
pub(crate) use say;

/// Writes a warning to standard error, and ignores a failure to do so.
pub fn warn(text: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "warning: {text}");
}

/// Writes a server's status line to standard output, after what it has logged so far. Never blocks.
pub fn announce(line: String) {
    let write = move || {
        stderr::flush(stderr::FLUSH_TIMEOUT);
        if let Err(error) = write_line(format_args!("{line}")) {
            tracing::warn!(%error, "cannot print the status line");
        }
    };
    if let Err(error) = std::thread::Builder::new().name("stdout".into()).spawn(write) {
        tracing::warn!(%error, "cannot print the status line");
    }
}
