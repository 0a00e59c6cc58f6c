//! Supplies the clocks with which the write queue's window measures this node.

use std::time::{Duration, Instant};

use crate::driver::write::window::Clocks;
use crate::types::TypeConfig;

use super::Replica;

/// Exists only while the window measures or has found the node slow, so a light load costs nothing.
#[derive(Default)]
pub(super) struct LoadTimer {
    /// The time in the calls of `apply` that have ended.
    applying: Duration,
    apply_calls: u64,
}

impl LoadTimer {
    pub(super) fn on_applied(&mut self, began: Instant, ended: Instant) {
        self.applying += ended.saturating_duration_since(began);
        self.apply_calls += 1;
    }
}

impl<C: TypeConfig> Replica<C> {
    /// Returns when to call it again for the sake of queued writes.
    #[inline]
    pub(super) fn update_window(&mut self, now: Instant) -> Option<Instant> {
        if self.load.is_some() { self.measure_load(now).filter(|_| self.has_writes) } else { None }
    }

    #[inline(never)]
    fn measure_load(&mut self, now: Instant) -> Option<Instant> {
        let timer = self.load.as_ref()?;
        // A call responds to its clients before the worker learns of its end.
        let current = self.machine.busy_since().map(|began| now.saturating_duration_since(began));
        let (is_active, next) = self.shared.writes.update_window(Clocks {
            now,
            applying: timer.applying + current.unwrap_or_default(),
            apply_calls: timer.apply_calls,
            is_applying: current.is_some(),
            stall_timeout: self.engine.config().stall_timeout(),
        });
        if !is_active {
            self.load = None;
        }
        next.map(|next| now + next)
    }
}
