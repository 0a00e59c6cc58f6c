//! A machine's clocks under suspension and wall-clock changes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// The wall-clock time at which simulations start, since the Unix epoch.
const START_TIME: Duration = Duration::from_secs(1_700_000_000);

/// The machine that a process runs on. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    state: Arc<Mutex<State>>,
}

/// All times are true time since the start.
#[derive(Debug, Default)]
struct State {
    /// The total length of completed suspensions.
    lost: Duration,
    suspended_since: Option<Duration>,
    /// The offset of the wall clock.
    ahead_ms: i64,
}

impl Machine {
    pub(super) fn suspend(&self, elapsed: Duration) {
        self.lock().suspended_since.get_or_insert(elapsed);
    }

    pub(super) fn resume(&self, elapsed: Duration) {
        let mut state = self.lock();
        if let Some(since) = state.suspended_since.take() {
            state.lost += elapsed - since;
        }
    }

    /// The total time spent suspended so far.
    pub(super) fn lost(&self, elapsed: Duration) -> Duration {
        let state = self.lock();
        state.lost + state.suspended_since.map_or(Duration::ZERO, |since| elapsed - since)
    }

    pub(super) fn set_wall_clock(&self, ahead_ms: i64) {
        self.lock().ahead_ms = ahead_ms;
    }

    /// The wall-clock time, given the reading `shown` of a clock that is never suspended.
    pub(super) fn wall_clock(&self, shown: Duration) -> SystemTime {
        let (time, ahead_ms) = (SystemTime::UNIX_EPOCH + START_TIME + shown, self.lock().ahead_ms);
        let by = Duration::from_millis(ahead_ms.unsigned_abs());
        if ahead_ms < 0 { time - by } else { time + by }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
