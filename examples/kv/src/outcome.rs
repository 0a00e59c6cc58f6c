//! The [exit codes](cli_common::outcome).

pub use cli_common::outcome::{Exit, Failure, Result, announce, unless_closed, write_line};

/// [`write_line`] with a format.
macro_rules! say {
    ($($format:tt)+) => {
        $crate::outcome::write_line(format_args!($($format)+))
    };
}

pub(crate) use say;
