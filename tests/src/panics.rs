//! Catches expected panics without printing them.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, Location, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    /// Set while this thread is inside `catch`.
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// The location of the last caught panic.
    static LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A caught panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caught {
    /// The panic message.
    pub message: String,
    /// File, line and column.
    pub place: String,
}

/// Calls `run`, and returns its panic, if any, without printing it. Panics on other threads are printed as
/// usual.
///
/// After a panic, state that `run` mutated may be inconsistent. Use it only for diagnostics.
pub fn catch<R>(run: impl FnOnce() -> R) -> Result<R, Caught> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = take_hook();
        set_hook(Box::new(move |info| {
            if IS_CATCHING.get() {
                LOCATION.set(info.location().map(Location::to_string));
            } else {
                before(info);
            }
        }));
    });
    let outer = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(run));
    IS_CATCHING.set(outer);
    result.map_err(|panic| Caught { message: text_of(&*panic), place: LOCATION.take().unwrap_or_default() })
}

/// Extracts the message from a panic payload.
pub fn text_of(panic: &(dyn Any + Send)) -> String {
    openconsensus::unstable::panic_message(panic).unwrap_or("a panic without a message").to_owned()
}
