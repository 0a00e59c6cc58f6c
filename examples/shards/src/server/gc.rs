//! Decides how far MVCC garbage collection may go, and runs it.
//!
//! The directory takes the minimum of the timestamps that hosts report, and subtracts
//! [`Goals::kept_for`](crate::scheduler::Goals). A host that has recently served an older snapshot reports
//! less, which holds back GC in every region.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openconsensus::{AsyncRuntime, GroupId, Raft};

use super::{Server, lock, write};
use crate::Shard;
use crate::command::{Answer, Command};
use crate::protocol::{Failure, Transport};
use crate::replicas::Logs;
use crate::versions::{Timestamp, from_millis};

/// The maximum age of a snapshot that holds back GC, in retention periods: 24 hours by default.
const HOLD_PERIODS_MAX: u64 = 144;

/// A host's view of which versions are still needed.
#[derive(Debug)]
pub(super) struct Retention {
    period: Duration,
    /// When the protection of each snapshot expires, by its timestamp. Timestamps are rounded down, which
    /// bounds the number of entries.
    holds: BTreeMap<Timestamp, Instant>,
    /// The next safe point, and when it takes effect.
    candidate: Option<(Timestamp, Instant)>,
    safe_point: Timestamp,
}

impl Retention {
    pub(super) fn new(period: Duration) -> Self {
        Self { period, holds: BTreeMap::new(), candidate: None, safe_point: 0 }
    }

    fn ticks(&self) -> u64 {
        from_millis(self.period.as_millis() as u64)
    }

    /// Keeps the snapshot at `at` readable for another period.
    pub(super) fn hold(&mut self, at: Timestamp, now: Instant) {
        self.holds.insert(at - at % (self.ticks() / 64).max(1), now + self.period);
    }

    /// The timestamp to report instead of `time`.
    fn cap(&mut self, time: Timestamp, now: Instant) -> Timestamp {
        let oldest = time.saturating_sub(self.ticks().saturating_mul(HOLD_PERIODS_MAX));
        self.holds.retain(|at, expiry| oldest <= *at && now < *expiry);
        self.holds.keys().next().map_or(time, |at| time.min(at.saturating_add(self.ticks())))
    }

    /// Takes the directory's proposal, which is 0 while a region has not reported, and returns the safe
    /// point.
    ///
    /// A snapshot's protection is lost with its host. A proposal therefore waits for a tenth of the period,
    /// in which a reader can lower it through another host.
    fn advance(&mut self, proposal: Timestamp, now: Instant) -> Timestamp {
        if proposal != 0 {
            let next = (proposal, now + self.period / 10);
            let (candidate, due) = self.candidate.get_or_insert(next);
            *candidate = proposal.min(*candidate);
            if *due <= now {
                self.safe_point = *candidate;
                self.candidate = Some(next);
            }
        }
        self.safe_point.min(proposal)
    }
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Lowers the timestamp of a report as far as this host's readers need.
    pub(super) fn held_back(&self, time: Timestamp) -> Timestamp {
        lock(&self.inner.data.retention).cap(time, self.inner.runtime.now())
    }

    /// The timestamp before which GC may remove versions, given the directory's latest proposal.
    pub(super) fn safe_point(&self, proposal: Timestamp) -> Timestamp {
        lock(&self.inner.data.retention).advance(proposal, self.inner.runtime.now())
    }

    /// Removes a region's garbage, unless this host loses its leadership first.
    pub(super) async fn collect_region(self, region: GroupId, raft: Raft<Shard>, before: Timestamp) {
        while let Ok(Answer::Collected(1..)) = self.collect_once(region, &raft, before).await {}
    }

    /// Logs one GC command. It never passes the safe point, whatever `before` a client asks for.
    pub(super) async fn collect_once(
        &self,
        region: GroupId,
        raft: &Raft<Shard>,
        before: Timestamp,
    ) -> Result<Answer, Failure> {
        let before = before.min(lock(&self.inner.data.retention).safe_point);
        // Earlier one-phase commits precede this command in the log. Later ones get a timestamp that reveals
        // their age.
        self.clock(region).read(self.inner.time.load(Ordering::Relaxed), &[], |_| true).await;
        let _turn = self.inner.data.collecting.lock().await;
        write(raft, Command::Collect { before }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_mins(10);
    const TICKS: u64 = from_millis(600_000);

    #[test]
    fn a_hold_ends_when_it_is_idle_or_too_old() {
        let (mut retention, now) = (Retention::new(PERIOD), Instant::now());
        retention.hold(TICKS, now);
        assert_eq!(retention.cap(145 * TICKS, now + PERIOD / 2), 2 * TICKS);
        assert_eq!(retention.cap(9 * TICKS, now + PERIOD), 9 * TICKS);
        retention.hold(TICKS, now);
        assert_eq!(retention.cap(146 * TICKS, now), 146 * TICKS);
    }

    #[test]
    fn the_safe_point_ignores_a_short_gap_between_holds() {
        let (mut retention, start) = (Retention::new(PERIOD), Instant::now());
        let proposals = [(0, 5), (60, 900), (70, 5), (120, 900), (150, 0), (180, 950)];
        let points =
            proposals.map(|(s, proposal)| retention.advance(proposal, start + Duration::from_secs(s)));
        assert_eq!(points, [0, 5, 5, 5, 0, 900]);
    }
}
