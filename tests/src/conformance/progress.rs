//! What a running check tells its report on the side. The report collects it after each poll, on the same thread.

use std::cell::Cell;

thread_local! {
    static HAS_ADVANCED: Cell<bool> = const { Cell::new(false) };
    static CRASH: Cell<Option<Option<String>>> = const { Cell::new(None) };
}

/// Notes that the check has reached another of its finitely many steps, so it is slow at worst, and does not hang.
pub(super) fn note_step() {
    HAS_ADVANCED.set(true);
}

/// Notes the origin of a disk that the check opens: `None` unless that is a crash image.
pub(super) fn note_crash(origin: Option<String>) {
    CRASH.set(Some(origin));
}

#[derive(Default)]
pub(super) struct Progress {
    pub(super) has_advanced: bool,
    pub(super) last_crash: Option<String>,
}

impl Progress {
    pub(super) fn collect(&mut self) {
        self.has_advanced |= HAS_ADVANCED.take();
        self.last_crash = CRASH.take().unwrap_or(self.last_crash.take());
    }
}
