//! The errors that all state machines report alike.

use std::error::Error;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use openconsensus::unstable::panic_message;
pub(crate) use openconsensus_store_common::{About, OpenError, invalid_data};

/// The error type of an application. Any thread-safe error converts to it with `?`.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The error for intact bytes that this program cannot decode.
pub fn unsupported(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, what.into())
}

/// The error for a call that the state machine's contract forbids, or an application that breaks its own.
pub fn misuse(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what.into())
}

/// Turns a panic in the application's code into a message.
///
/// # Errors
///
/// `call` panicked. The caller must not rely on what it was changing.
pub fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        format!("the application panicked: {}", panic_message(&*panic).unwrap_or("no message"))
    })
}
