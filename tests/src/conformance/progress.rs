//! How a running check shows that it does not hang. Its report asks after each poll, on the same thread.

use std::cell::Cell;

thread_local! {
    static HAS_ADVANCED: Cell<bool> = const { Cell::new(false) };
}

/// Notes that the check has reached another of its finitely many steps, so it is slow at worst, and does not hang.
pub(super) fn note_step() {
    HAS_ADVANCED.set(true);
}

/// Whether a step was noted since the previous call.
pub(super) fn take_step() -> bool {
    HAS_ADVANCED.take()
}
