//! Exit codes, the error that carries one, and output that tolerates a closed pipe.
//!
//! | code | meaning |
//! | --- | --- |
//! | 0 | success |
//! | 1 | a negative result, such as a missing key or a failed comparison, or a local error, such as an unreadable file |
//! | 2 | invalid command line |
//! | 3 | no node could serve the request in time, or the listen address is not available yet; it had no effect |
//! | 4 | outcome unknown: the request may have taken effect, or may still |
//! | 5 | refused: the request had no effect, and a retry is rejected too |
//! | 6 | the node has stopped because its disk, its state machine or one of its loops failed |

use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use openconsensus_network_grpc::BindError;

use super::stderr;

/// A result whose error has an exit code.
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// The meaning of an exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// A negative result, or a local error.
    Negative = 1,
    /// The command line is invalid.
    Usage = 2,
    /// No node could serve the request in time, or the listen address is not available yet. It had no effect.
    Unavailable = 3,
    /// The request may have taken effect, or may still.
    Unknown = 4,
    /// The request had no effect, and a retry is rejected too.
    Refused = 5,
    /// The node has stopped after a fatal error.
    Fatal = 6,
}

impl Exit {
    /// The code for a port that cannot be bound. At boot a name may not resolve yet, or an address may not be
    /// assigned yet, so the supervisor should retry.
    pub(crate) fn of_listening(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied => Self::Refused,
            _ => Self::Unavailable,
        }
    }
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
    /// The cause, and the remedy if there is one.
    pub text: String,
}

impl Failure {
    /// A local error, or a negative result.
    pub fn negative(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Negative, text: text.to_string() }
    }

    /// The command line is invalid.
    pub fn usage(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, text: text.to_string() }
    }

    /// The request had no effect, and a retry is rejected too.
    pub fn refused(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Refused, text: text.to_string() }
    }

    /// The node has stopped after a fatal error.
    pub fn fatal(text: impl fmt::Display) -> Self {
        Self { exit: Exit::Fatal, text: text.to_string() }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::negative(error)
    }
}

impl From<BindError> for Failure {
    fn from(error: BindError) -> Self {
        let exit = match &error {
            BindError::Refused { error, .. } => Exit::of_listening(error),
            _ => Exit::Refused,
        };
        Self { exit, text: error.to_string() }
    }
}

/// Whether a write to standard output succeeded. Returns `false` if the reader has closed the pipe, as `head`
/// does.
///
/// # Errors
///
/// Any other error of the output.
pub fn unless_closed(written: io::Result<()>) -> Result<bool> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::negative(format!("cannot write: {error}"))),
    }
}

/// Writes a line to standard output. A closed pipe discards it: the command continues, and its exit code
/// reports its work. On a terminal, control characters other than tabs and newlines are escaped.
///
/// # Errors
///
/// Any other error of the output.
pub fn write_line(line: fmt::Arguments<'_>) -> Result<()> {
    let mut out = io::stdout().lock();
    let written = if out.is_terminal() { writeln!(out, "{}", inert(line)) } else { writeln!(out, "{line}") };
    unless_closed(written).map(drop)
}

/// Escapes the control characters of a message, which may quote input, so that a terminal does not interpret
/// them.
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

/// As [`printable`], but keeps tabs and newlines. It escapes as JSON does, so JSON keeps its meaning.
pub(crate) fn inert(text: impl fmt::Display) -> String {
    let mut inert = String::new();
    for c in text.to_string().chars() {
        if c.is_control() && c != '\t' && c != '\n' {
            inert.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            inert.push(c);
        }
    }
    inert
}

/// [`write_line`] with a format. It always escapes, because a pipe may end at a terminal too.
#[cfg(feature = "cli")]
macro_rules! say {
    ($($format:tt)+) => {
        $crate::process::outcome::write_line(format_args!(
            "{}",
            $crate::process::outcome::inert(format_args!($($format)+))
        ))
    };
}
#[cfg(feature = "cli")]
pub(crate) use say;

/// Writes a warning to standard error, and ignores a failure to do so.
pub fn warn(text: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "warning: {}", inert(text));
}

/// Writes a server's status line to standard output, after what it has logged so far. Never blocks.
pub fn announce(line: String) {
    let write = move || {
        stderr::flush(stderr::FLUSH_TIMEOUT);
        if let Err(error) = write_line(format_args!("{}", inert(line))) {
            tracing::warn!(%error, "cannot print the status line");
        }
    };
    if let Err(error) = std::thread::Builder::new().name("stdout".into()).spawn(write) {
        tracing::warn!(%error, "cannot print the status line");
    }
}
