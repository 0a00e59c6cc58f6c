//! The message of a panic, for the error that takes its place.

use std::any::Any;

/// The message in a panic's payload, if it has one.
pub fn panic_message(panic: &dyn Any) -> Option<&str> {
    panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str))
}

pub(crate) fn panic_text(panic: &dyn Any) -> String {
    panic_message(panic).unwrap_or("a panic without a message").to_owned()
}
