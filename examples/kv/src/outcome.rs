//! The [exit codes](cli_common::outcome), and which one each client error has.

pub use cli_common::outcome::{Exit, Failure, Result, announce, unless_closed, write_line};

use crate::client::ClientError;

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = match &error {
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Refused { .. } => Exit::Refused,
            ClientError::Unavailable { .. } | ClientError::Busy(_) => Exit::Unavailable,
            ClientError::Failed { .. } => Exit::Negative,
        };
        Self { exit, text: error.to_string() }
    }
}

/// [`write_line`] with a format.
macro_rules! say {
    ($($format:tt)+) => {
        $crate::outcome::write_line(format_args!($($format)+))
    };
}

pub(crate) use say;
