//! Measures the time from commit to apply.
//!
//! The node does not time each entry. While entries are unapplied, it records a *mark* at short intervals:
//! the commit index and the time. The delay is the age of the oldest mark that the state machine has not
//! reached.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::{fingerprint, millis};
use crate::types::Index;

/// The measured delay is too short by at most the time between two marks.
const MARKS_PER_STALL_TIMEOUT: u32 = 16;

/// Bounds the memory of a stalled node. A delay of more than two stall timeouts may be too short by half.
const MARKS_MAX: usize = 2 * MARKS_PER_STALL_TIMEOUT as usize;

#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct ApplyDelay {
    /// `None` while all committed entries are applied.
    backlog: Option<Backlog>,
    /// The latest complete one.
    pub(super) sample: Sample,
}

/// The committed entries that are not applied.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Backlog {
    oldest: Mark,
    later: VecDeque<Mark>,
    /// The previous sample. Without it the delay would drop whenever the state machine reaches a mark.
    carried: Sample,
    applied: Index,
    /// When `applied` last advanced, or the state machine was last idle.
    pub(in crate::engine::features::policy) progress_at: Instant,
    pub(in crate::engine::features::policy) has_progressed: bool,
    /// The unapplied entries at `progress_at`. The call of `apply` in flight has no more.
    pub(in crate::engine::features::policy) entries: u64,
    /// The state machine has applied all durable entries, and has waited for the log since `progress_at`.
    awaits_disk: bool,
    /// The total of such waits that have ended.
    disk_wait: Duration,
}

/// The commit index and the total wait for the log at one time.
#[derive(Clone, Copy, Debug)]
struct Mark {
    index: Index,
    at: Instant,
    disk_wait: Duration,
}

/// How long a mark has waited, and the part of that which was no wait for the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sample {
    delay: Duration,
    in_machine: Duration,
}

// A sample only orders the candidates for a transfer, any of which is safe.
fingerprint!(ApplyDelay { parts: backlog; nothing: sample });
fingerprint! { Backlog {
    part: oldest;
    past: progress_at;
    nothing: later, carried, applied, has_progressed, entries, awaits_disk, disk_wait
} }
fingerprint!(Mark { past: at; nothing: index, disk_wait });

impl Backlog {
    fn new(now: Instant, applied: Index, committed: Index, awaits_disk: bool) -> Self {
        Self {
            oldest: Mark { index: committed, at: now, disk_wait: Duration::ZERO },
            later: VecDeque::new(),
            carried: Sample::default(),
            applied,
            progress_at: now,
            has_progressed: false,
            entries: committed - applied,
            awaits_disk,
            disk_wait: Duration::ZERO,
        }
    }

    /// How long committed entries wait at present.
    pub(in crate::engine) fn delay(&self, now: Instant) -> Duration {
        self.sample(now).max(self.carried).delay
    }

    /// Whether that delay is at least `time`. It is cheaper than a subtraction of instants.
    #[inline]
    pub(in crate::engine) fn has_waited(&self, now: Instant, time: Duration) -> bool {
        time <= self.carried.delay || now != self.oldest.at && self.oldest.at + time <= now
    }

    /// Whether the entries have spent most of that delay waiting for the log, and not for the state machine.
    pub(super) fn is_disk_bound(&self, now: Instant) -> bool {
        let longest = self.sample(now).max(self.carried);
        2 * longest.in_machine < longest.delay
    }

    /// That of the oldest mark, so far.
    #[inline]
    fn sample(&self, now: Instant) -> Sample {
        // An `apply` in the driver's loop usually ends in the round of its commit.
        if now == self.oldest.at {
            return Sample::default();
        }
        let delay = now.saturating_duration_since(self.oldest.at);
        let in_log = self.disk_wait(now).saturating_sub(self.oldest.disk_wait);
        Sample { delay, in_machine: delay.saturating_sub(in_log) }
    }

    fn disk_wait(&self, now: Instant) -> Duration {
        let current =
            if self.awaits_disk { now.saturating_duration_since(self.progress_at) } else { Duration::ZERO };
        self.disk_wait + current
    }

    fn mark(&self, now: Instant, committed: Index) -> Mark {
        Mark { index: committed, at: now, disk_wait: self.disk_wait(now) }
    }

    fn mark_if_due(&mut self, now: Instant, committed: Index, stall_timeout: Duration) {
        let newest = self.later.back().unwrap_or(&self.oldest);
        if newest.index < committed
            && newest.at + stall_timeout / MARKS_PER_STALL_TIMEOUT <= now
            && self.later.len() < MARKS_MAX
        {
            self.later.push_back(self.mark(now, committed));
        }
    }

    /// Drops the marks that the state machine has reached.
    fn advance(&mut self, now: Instant, committed: Index) {
        self.carried = self.sample(now);
        self.later.retain(|mark| self.applied < mark.index);
        self.oldest = self.later.pop_front().unwrap_or_else(|| self.mark(now, committed));
    }
}

impl ApplyDelay {
    pub(in crate::engine) fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// The current delay, or zero if all committed entries are applied.
    pub(in crate::engine) fn current(&self, now: Instant) -> Duration {
        self.backlog().map_or(Duration::ZERO, |backlog| backlog.delay(now))
    }

    /// The current delay, or the latest sample if that is longer. It is the best estimate for the next entry.
    pub(in crate::engine) fn latest(&self, now: Instant) -> Duration {
        self.current(now).max(self.sample.delay)
    }

    /// From which delay a peer of this leader applies late. A command or a load that takes long here takes
    /// long on every node.
    pub(in crate::engine) fn limit_for_peers(&self, now: Instant, config: &ValidConfig) -> Duration {
        let current = self.backlog().map_or_default(|backlog| backlog.sample(now));
        millis(config.election_timeout_ms) + current.in_machine.max(self.sample.in_machine) * 3 / 2
    }

    #[inline]
    pub(super) fn observe(
        &mut self,
        now: Instant,
        stall_timeout: Duration,
        applied: Index,
        committed: Index,
        stable: Index,
    ) {
        let awaits_disk = stable <= applied;
        let Some(backlog) = &mut self.backlog else {
            if applied < committed {
                self.backlog = Some(Backlog::new(now, applied, committed, awaits_disk));
            }
            return;
        };
        if backlog.applied < applied || backlog.awaits_disk != awaits_disk {
            backlog.disk_wait = backlog.disk_wait(now);
            backlog.has_progressed |= backlog.applied < applied;
            (backlog.applied, backlog.progress_at, backlog.awaits_disk) = (applied, now, awaits_disk);
            backlog.entries = committed.saturating_sub(applied);
        }
        if applied < backlog.oldest.index {
            return backlog.mark_if_due(now, committed, stall_timeout);
        }
        self.sample = backlog.sample(now);
        if applied < committed {
            backlog.advance(now, committed);
            backlog.mark_if_due(now, committed, stall_timeout);
        } else {
            self.backlog = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    const STALL_TIMEOUT: Duration = Duration::from_secs(16);

    /// One entry is committed per second, and one applied per three seconds.
    #[test]
    fn growing_backlog_gives_the_age_of_its_oldest_entry() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        for second in 0..48_u64 {
            let (now, applied) = (start + Duration::from_secs(second), second / 3);
            delay.observe(now, STALL_TIMEOUT, applied, second + 1, second + 1);
            let age = second - applied;
            assert!((age..=age + 1).contains(&delay.current(now).as_secs()), "second {second}");
        }
    }

    #[test]
    fn stalled_state_machine_keeps_a_bounded_number_of_marks() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        for second in 0..1000_u64 {
            delay.observe(start + Duration::from_secs(second), STALL_TIMEOUT, 0, second + 1, second + 1);
        }
        assert_eq!(delay.backlog.unwrap().later.len(), MARKS_MAX);
    }

    #[test]
    fn constant_backlog_gives_a_constant_delay() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        for second in 0..40_u64 {
            let now = start + Duration::from_secs(second);
            delay.observe(now, STALL_TIMEOUT, (second + 1).saturating_sub(8), second + 1, second + 1);
            assert_eq!(delay.current(now).as_secs(), second.min(8), "second {second}");
        }
    }

    #[test]
    fn idle_time_and_earlier_backlogs_do_not_count() {
        let (start, mut delay) = (start(), ApplyDelay::default());
        let at = |second| start + Duration::from_secs(second);
        delay.observe(at(0), STALL_TIMEOUT, 0, 1, 1);
        delay.observe(at(30), STALL_TIMEOUT, 1, 1, 1);
        delay.observe(at(100), STALL_TIMEOUT, 1, 2, 2);
        assert_eq!((delay.current(at(101)).as_secs(), delay.latest(at(101)).as_secs()), (1, 30));
        delay.observe(at(102), STALL_TIMEOUT, 2, 2, 2);
        assert_eq!((delay.current(at(200)).as_secs(), delay.latest(at(200)).as_secs()), (0, 2));
    }
}
