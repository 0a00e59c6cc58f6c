//! Detects a leader whose commits advance, but too slowly to serve its clients, as over thin links to its followers.

use std::time::{Duration, Instant};

use crate::engine::progress::Progress;
use crate::engine::{Engine, millis};
use crate::types::{Index, TypeConfig};

use super::step_down::SLOWEST_BYTES_PER_MS;

/// How many uncommitted entries are timed at once, at equal intervals across the stall timeout.
const SAMPLES_MAX: u32 = 8;

/// An uncommitted entry that is being timed.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct CommitSample {
    index: Index,
    /// The highest index that was durable on a quorum at `at`.
    matched: Index,
    at: Instant,
    /// The time that the entries up to `index` take at the slowest assumed transfer rate.
    transfer_time: Duration,
}

impl<C: TypeConfig> Engine<C> {
    /// Whether an entry has not reached a quorum within the stall timeout plus its transfer time, although earlier ones have. Runs at
    /// each tick. The leader cannot know whether the links of another voter are better, so the timeout grows if they prove no better.
    pub(super) fn check_slow_commit(&mut self, now: Instant) -> bool {
        let trial_timeout = self.trial_timeout(now);
        let timeout = trial_timeout.unwrap_or_else(|| self.tolerated_delay(now));
        let Some((leader, cx)) = self.leading() else { return false };
        let (matched, last) = (leader.quorum_matched(&cx, Progress::matched), cx.log.last().index);
        if last <= matched
            || matched < leader.expected_matched(&cx, now)
            || leader.zone_shortage(&cx, now).is_some()
        {
            leader.commit_samples = Vec::new();
            return false;
        }
        let samples = &mut leader.commit_samples;
        samples.retain(|sample| matched < sample.index);
        let is_due = |latest: &CommitSample| latest.index < last && latest.at + timeout / SAMPLES_MAX <= now;
        if samples.len() < SAMPLES_MAX as usize && samples.last().is_none_or(is_due) {
            let transfer_time = millis(cx.log.uncommitted_bytes() / SLOWEST_BYTES_PER_MS);
            samples.push(CommitSample { index: last, matched, at: now, transfer_time });
        }
        // Without any progress it is a stall, which has a back-off of its own.
        let counted = samples.iter().filter(|sample| sample.matched < matched || trial_timeout.is_some());
        let delays = counted.map(|sample| now.saturating_duration_since(sample.at + sample.transfer_time));
        let delay = delays.max().unwrap_or_default();
        trial_timeout.map_or_else(|| !self.tolerates(now, delay), |timeout| timeout <= delay)
    }
}
