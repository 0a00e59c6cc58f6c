//! Measures the time from commit to apply.
//!
//! It times one entry at a time: the last committed one, until that is applied. A state machine with a constant backlog of 8 seconds
//! thus yields one sample every 8 seconds.

use std::time::{Duration, Instant};

use crate::engine::fingerprint;
use crate::types::Index;

#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct ApplyDelay {
    /// `None` while all committed entries are applied.
    backlog: Option<Backlog>,
    /// The latest complete sample.
    sample: Duration,
}

/// The entry that is being timed.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Backlog {
    target: Index,
    since: Instant,
    /// The previous sample, if the state machine has not caught up since. Without it the delay would drop to zero with each sample.
    carried: Duration,
    applied: Index,
    /// When `applied` last advanced, or the state machine was last idle.
    pub(super) progress_at: Instant,
    /// The state machine has applied all durable entries, and has waited for the log since `progress_at`.
    awaits_disk: bool,
    /// The total of such waits that have ended.
    disk_wait: Duration,
    /// Whether they made up most of the `carried` sample.
    was_disk_bound: bool,
}

// A sample only orders the candidates for a transfer, any of which is safe.
fingerprint!(ApplyDelay { parts: backlog; nothing: sample });
fingerprint!(Backlog { past: since, progress_at; nothing: target, applied, carried, awaits_disk, disk_wait, was_disk_bound });

impl Backlog {
    /// How long committed entries wait at present.
    pub(in crate::engine) fn delay(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since).max(self.carried)
    }

    /// Whether the entries have spent most of that delay waiting for the log, and not for the state machine.
    pub(super) fn is_disk_bound(&self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < self.carried { self.was_disk_bound } else { elapsed < 2 * self.disk_wait(now) }
    }

    fn disk_wait(&self, now: Instant) -> Duration {
        let current =
            if self.awaits_disk { now.saturating_duration_since(self.progress_at) } else { Duration::ZERO };
        self.disk_wait + current
    }
}

impl ApplyDelay {
    pub(in crate::engine) fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// The current delay, or zero if all committed entries are applied.
    pub(in crate::engine) fn current(&self, now: Instant) -> Duration {
        self.backlog.map_or(Duration::ZERO, |backlog| backlog.delay(now))
    }

    /// The current delay, or the latest sample if that is longer. It is the best estimate for the next entry.
    pub(in crate::engine) fn latest(&self, now: Instant) -> Duration {
        self.current(now).max(self.sample)
    }

    /// Returns the sample, if this completes one.
    #[inline]
    pub(super) fn observe(
        &mut self,
        now: Instant,
        applied: Index,
        committed: Index,
        stable: Index,
    ) -> Option<Duration> {
        let awaits_disk = stable <= applied;
        let sample = match &mut self.backlog {
            None => None,
            Some(backlog) if applied < backlog.target => {
                if backlog.applied < applied || backlog.awaits_disk != awaits_disk {
                    backlog.disk_wait = backlog.disk_wait(now);
                    (backlog.applied, backlog.progress_at, backlog.awaits_disk) = (applied, now, awaits_disk);
                }
                return None;
            }
            Some(backlog) => {
                self.sample = now.saturating_duration_since(backlog.since);
                Some(self.sample)
            }
        };
        let carried = sample.unwrap_or_default();
        self.backlog = (applied < committed).then(|| Backlog {
            target: committed,
            since: now,
            carried,
            applied,
            progress_at: now,
            awaits_disk,
            disk_wait: Duration::ZERO,
            was_disk_bound: self.backlog.is_some_and(|ended| carried < 2 * ended.disk_wait(now)),
        });
        sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    #[test]
    fn constant_backlog_gives_a_constant_delay() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        for second in 0..40_u64 {
            let now = start + Duration::from_secs(second);
            delay.observe(now, (second + 1).saturating_sub(8), second + 1, second + 1);
            assert_eq!(delay.current(now).as_secs(), second.min(8), "second {second}");
        }
    }

    #[test]
    fn idle_time_and_earlier_backlogs_do_not_count() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        let at = |second| start + Duration::from_secs(second);
        delay.observe(at(0), 0, 1, 1);
        assert_eq!(delay.observe(at(30), 1, 1, 1), Some(Duration::from_secs(30)));
        delay.observe(at(100), 1, 2, 2);
        assert_eq!((delay.current(at(101)).as_secs(), delay.latest(at(101)).as_secs()), (1, 30));
        delay.observe(at(102), 2, 2, 2);
        assert_eq!((delay.current(at(200)).as_secs(), delay.latest(at(200)).as_secs()), (0, 2));
    }
}
