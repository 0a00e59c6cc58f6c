//! The comparisons that a leader starts by itself: periodically, and when members join without a snapshot.

use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;

use crate::driver::hosting::turns::Demand;
use crate::driver::replica::Replica;
use crate::driver::shared::event::CompareCall;
use crate::driver::stores::applier::Work;
use crate::driver::stores::digest::Capture;
use crate::message::DigestStatus;
use crate::sync::Reasons;
use crate::types::TypeConfig;

/// How long members may take to catch up and compute their digests, unless the interval is longer.
const TIMEOUT: Duration = Duration::from_mins(10);

/// The first interval while a member serves that has missed a comparison without a majority.
const INTERVAL_IN_DISPUTE: Duration = Duration::from_secs(30);

/// Doubles that interval with each comparison, because a member without a digest, or with other types, gets
/// no verdict from any.
#[derive(Default)]
pub(in crate::driver::replica) struct DisputeBackoff {
    /// How many members were outside the dispute at the latest visit.
    outside: usize,
    doublings: u8,
}

impl DisputeBackoff {
    /// A member that returns may have been upgraded, or not compared yet, so the interval starts over.
    #[inline]
    fn interval(&mut self, outside: usize) -> Option<Duration> {
        if std::mem::replace(&mut self.outside, outside) < outside {
            self.doublings = 0;
        }
        (0 < outside).then(|| INTERVAL_IN_DISPUTE * (1 << self.doublings))
    }

    /// The longest interval is about a day and a half.
    fn on_comparison(&mut self) {
        self.doublings = (self.doublings + 1).min(12);
    }
}

impl<C: TypeConfig> Replica<C> {
    /// Bytes can differ although values are equal, so only a digest of values has a default.
    #[inline]
    fn compare_interval(&self) -> Option<Duration> {
        let default = || self.shared.digests_values.load(Ordering::Relaxed).then_some(3_600_000);
        self.engine
            .config()
            .compare_interval_ms
            .or_else(default)
            .filter(|ms| 0 < *ms)
            .map(Duration::from_millis)
    }

    fn leads_others(&self) -> bool {
        self.engine.leading_term().is_some() && 1 < self.engine.membership().nodes().len()
    }

    /// Starts a periodic comparison if one is due, and returns when to check again. Followers keep the time
    /// too, or frequent elections would prevent every comparison.
    #[inline]
    pub(super) fn poll_interval(&mut self, now: Instant) -> Option<Instant> {
        let mut interval = self.compare_interval();
        if let Some(in_dispute) = self.dispute_backoff.interval(self.engine.peers_outside_dispute(now)) {
            interval = Some(interval.map_or(in_dispute, |it| it.min(in_dispute)));
            self.uncompared_since.get_or_insert(now);
        }
        let due = self.uncompared_since.zip(interval).map(|(since, interval)| since + interval);
        let (is_due, state) = (due.is_some_and(|due| due <= now), self.comparisons.as_deref());
        let is_wanted = is_due && self.leads_others() && state.is_none_or(|it| it.calls.is_empty());
        let held = state.is_some_and(|it| it.automatic.is_some()).into();
        let demand = Demand { held, wanted: is_wanted.into(), ..Demand::default() };
        let has_turn =
            self.shares.as_mut().is_none_or(|it| it.share_comparisons(demand, &self.engine, &self.waker));
        if !is_due || is_wanted && !has_turn {
            return due.filter(|_| !is_due);
        }
        let is_postponed = self.leads_others() && !is_wanted;
        self.uncompared_since = (self.hosted.is_none() || is_postponed).then_some(now);
        if is_wanted {
            self.dispute_backoff.on_comparison();
            self.compare_automatically(now + TIMEOUT.max(self.compare_interval().unwrap_or_default()));
        }
        Some(now)
    }

    /// Called when the membership has new nodes. They replay the log over whatever their state holds, so data
    /// from before the bootstrap makes replicas differ. A host waits for the interval, because it may open
    /// thousands of groups at once.
    #[cold]
    pub(in crate::driver::replica) fn compare_newcomers(&mut self) {
        // They get a snapshot from a state machine that avoids a replay.
        let is_wanted =
            self.compare_interval().is_some() || !self.shared.avoids_replay.load(Ordering::Relaxed);
        if is_wanted && self.leads_others() && self.engine.purged().index == 0 && self.hosted.is_none() {
            // An application without digests gets no message that its transport may not know.
            let (reply, probe) = oneshot::channel();
            self.machine.push(Work::Digest(Capture { index: self.engine.dispatched(), reply }));
            self.comparisons().probe = Some(probe);
            self.shared.signal.raise(Reasons::STORES);
        }
    }

    /// Starts the comparison of newcomers once the leader has a digest, unless a caller's is in progress.
    pub(super) fn poll_probe(&mut self, now: Instant) {
        let waker = self.waker.clone();
        let state = self.comparisons();
        let Some(probe) = &mut state.probe else { return };
        let Poll::Ready(status) = probe.poll_unpin(&mut Context::from_waker(&waker)) else { return };
        state.probe = None;
        if matches!(status, Ok(DigestStatus::Done(_)))
            && (state.calls.is_empty() || state.automatic.is_some())
        {
            self.compare_automatically(now + TIMEOUT);
            self.comparisons().is_quiet = true;
        }
    }

    fn compare_automatically(&mut self, deadline: Instant) {
        let (reply, result) = oneshot::channel();
        self.on_compare_call(CompareCall { deadline, reply });
        self.comparisons().automatic = Some(result);
    }

    /// Has a comparison repeated after the interval, unless it has found all replicas equal.
    pub(super) fn poll_automatic(&mut self, now: Instant) {
        let state = self.comparisons();
        if state.calls.is_empty()
            && let Some(mut result) = state.automatic.take()
            && !matches!(result.try_recv(), Ok(Some(Ok(comparison))) if comparison.is_consistent())
        {
            self.uncompared_since.get_or_insert(now);
        }
    }
}
