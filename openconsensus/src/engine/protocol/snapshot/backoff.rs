//! The pause after a failed build of a snapshot.

use std::time::Instant;

use crate::engine::{fingerprint, millis};

/// The first pause. It doubles with each further failure.
const RETRY_MS_MIN: u64 = 1000;
/// It doubles at most this many times.
const RETRY_DOUBLINGS_MAX: u32 = 6;

#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    /// The number of failed builds and unreadable snapshots since a snapshot was last known to be intact.
    pub(super) failures: u32,
    /// The end of the pause. It stays set until a build succeeds.
    pub(super) not_before: Option<Instant>,
}

fingerprint!(Backoff { value: failures; deadline: not_before });

impl Backoff {
    /// Records a failure. With `is_at_once`, the first retry is immediate.
    pub(super) fn extend(&mut self, now: Instant, is_at_once: bool) {
        let doublings = self.failures.min(RETRY_DOUBLINGS_MAX);
        let wait = if is_at_once && self.failures == 0 { 0 } else { RETRY_MS_MIN << doublings };
        self.failures = doublings + 1;
        self.not_before = Some(now + millis(wait));
    }

    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn has_ended(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|not_before| not_before <= now)
    }

    /// Whether the pause lasts, or ended so recently that a retry may still be running.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|end| now < end + millis(RETRY_MS_MIN << RETRY_DOUBLINGS_MAX))
    }
}
