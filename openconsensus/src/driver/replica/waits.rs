//! Finds the calls that have waited for the stall timeout, and logs why.

use std::time::{Duration, Instant};

use crate::driver::shared::event::Call;
use crate::types::TypeConfig;

use super::{Replica, earliest};

impl<C: TypeConfig> Replica<C> {
    pub(super) fn on_call(&mut self, now: Instant, call: Call<C>) {
        self.calls.retain(|(_, call)| !call.running.is_canceled());
        self.calls.push_back((now + self.engine.config().stall_timeout(), call));
    }

    /// Runs at each timeout. Reads and writes set no timer for it, because a node at which they wait has
    /// other timers.
    #[inline(never)]
    pub(super) fn explain_waits(&mut self, now: Instant) {
        while let Some((due, call)) = self.calls.front()
            && (*due <= now || call.running.is_canceled())
        {
            if !call.running.is_canceled() {
                self.shared.log_wait(call.name, call.awaited);
            }
            self.calls.pop_front();
        }
        let read_timeout = Duration::from_millis(self.engine.config().tuning.read_timeout_ms);
        let (submitted, read) = self.requests.oldest(read_timeout);
        let queued = self.has_writes.then(|| self.shared.writes.oldest()).flatten();
        let write = earliest(earliest(queued, submitted), self.stages.oldest());
        for (name, since) in [("a write", write), ("a read", read)] {
            since.into_iter().for_each(|since| self.shared.explain_wait(name, since, now));
        }
    }
}
