//! Group commit: a leader delays new writes, so that callers who write in a loop share one fsync.
//!
//! Suppose that eight callers get their responses together, and each writes again. The first write would
//! begin an fsync alone, and the other seven would wait for that fsync and then for their own. So on a slow
//! log, the leader submits nothing until as many callers have returned as its previous batch had. This
//! *batching delay* usually lets the log idle for less than one fsync. Callers are only counted, not
//! identified.
//!
//! The leader delays writes if an fsync takes from 0.5 ms to about a heartbeat interval, and after batches of
//! up to 128 KiB. It never delays a forwarded write, or those of a group on a host. Some loads only lose by
//! the delay: independent arrivals, a round trip as long as an fsync, or forwarded writes, which keep the log
//! busy. Their delays begin before the commit or time out, which is a *miss*, and repeated misses pause group
//! commit.
//!
//! On a fast log, the followers and the callers can take longer than the fsync. [`Experiments`] decides
//! whether to wait for them.

mod experiments;

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::driver::write::responders::Responder;
use crate::engine::driving::pending::Run;
use crate::types::{Index, TypeConfig};

use super::Replica;
use experiments::Experiments;

/// The timers of a runtime are too coarse for a faster log.
const FSYNC_MIN: Duration = Duration::from_micros(500);

/// The fsyncs of a fast log.
const FAST: Range<Duration> = Duration::from_micros(100)..Duration::from_millis(2);

/// During an experiment with long delays, the leader times its delay as if an fsync took at least this long.
const LONG_DELAY_FSYNC: Duration = Duration::from_millis(4);

/// The time of a larger batch depends on its size, so the log should not idle.
const BYTES_MAX: u64 = 128 << 10;

/// This many misses pause group commit. Callers that are out of step need up to three delays to join one
/// batch.
const MISSES_MAX: u32 = 4;

/// The pause after that many misses grows by this factor, and is halved by each hit.
const BACKOFF_FACTOR: u32 = 16;

/// The longest pause, in fsyncs. It keeps the writes that are delayed in vain below one in a hundred.
const BACKOFF_MAX: u32 = 1024;

/// A failed network call delays commits, which puts callers out of step only briefly. So a pause that begins
/// within this time of such a failure lasts at most this long.
const DISTURBANCE: Duration = Duration::from_secs(1);

pub(super) struct GroupCommit {
    previous: Option<Batch>,
    /// A delay that began before the commit, or timed out, is a miss. Any other is a hit, and cancels one
    /// miss.
    misses: u32,
    /// In fsyncs.
    backoff: u32,
    paused_until: Instant,
    disturbed_until: Instant,
    experiments: Experiments,
    /// The last entry of the latest batch.
    last: Index,
}

impl GroupCommit {
    fn new(now: Instant) -> Self {
        Self {
            previous: None,
            misses: 0,
            backoff: 1,
            paused_until: now,
            disturbed_until: now,
            experiments: Experiments::new(now),
            last: 0,
        }
    }

    /// Counts a batch. Returns the time of an fsync by which to limit the next delay, if there may be one.
    fn on_submitted(&mut self, now: Instant, callers: u64, fsync: Duration) -> Option<Duration> {
        let delayed_long = self.experiments.delays_long();
        self.experiments.on_submitted(now, callers, FAST.contains(&fsync));
        if !self.experiments.delays_long() {
            return (FSYNC_MIN <= fsync && self.paused_until <= now).then_some(fsync);
        }
        if !delayed_long {
            self.misses = 0;
        }
        Some(fsync.max(LONG_DELAY_FSYNC))
    }

    pub(super) fn on_failed_call(&mut self, now: Instant) {
        self.disturbed_until = now + DISTURBANCE;
    }

    fn on_hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
        // A long delay does not show that a shorter one would have been a hit.
        if !self.experiments.delays_long() {
            self.backoff = self.backoff.div_ceil(2);
        }
    }

    fn on_miss(&mut self, now: Instant, fsync: Duration) {
        self.misses = (self.misses + 1) % MISSES_MAX;
        if self.misses == 0 && self.experiments.delays_long() {
            self.experiments.back_off(now);
        } else if self.misses == 0 {
            self.backoff = BACKOFF_MAX.min(BACKOFF_FACTOR * self.backoff);
            let pause = self.backoff * fsync;
            self.paused_until = now + if now < self.disturbed_until { pause.min(DISTURBANCE) } else { pause };
        }
    }
}

struct Batch {
    callers: u64,
    /// Its last entry, until that is committed.
    uncommitted: Option<Index>,
    submitted: Instant,
    fsync: Duration,
    deadline: Instant,
    has_delayed: bool,
    has_delayed_before_commit: bool,
}

impl<C: TypeConfig> Replica<C> {
    /// Ends an experiment if long delays would speed up some writes at the cost of others. Call it before
    /// submitting those of `responders`.
    #[inline]
    pub(super) fn end_unfair_experiment(&mut self, now: Instant, responders: &[Responder<C>]) {
        let Some(state) = self.group_commit.as_deref_mut().filter(|state| state.experiments.delays_long())
        else {
            return;
        };
        // A forwarded write is never delayed, so the batch would wait for the delay and then for that write's
        // fsync.
        let has_other_entries = state.last != self.engine.last().index;
        // A caller that returns at the commit would wait for the apply after all.
        if has_other_entries || responders.iter().any(Responder::awaits_commit) {
            state.experiments.back_off(now);
        }
    }

    /// Call it when a leader has submitted all queued writes, which had this many `callers`.
    #[inline]
    pub(super) fn await_callers(&mut self, now: Instant, callers: u64) {
        let fsync = Duration::from_nanos(self.log.latest_nanos);
        // The groups of a host share their fsyncs, so one that waits saves none.
        if self.hosted.is_some() || (fsync < FAST.start && self.group_commit.is_none()) {
            return;
        }
        let state = self.group_commit.get_or_insert_with(|| GroupCommit::new(now).into());
        state.last = self.engine.last().index;
        let Some(fsync) = state.on_submitted(now, callers, fsync) else { return };
        // A longer fsync may have been a stall, which must not prolong the next delay.
        let fsync = fsync.min(Duration::from_millis(self.engine.config().heartbeat_interval_ms()) / 2);
        state.previous = (self.shared.writes.in_flight() <= BYTES_MAX).then(|| Batch {
            callers,
            uncommitted: Some(state.last),
            submitted: now,
            fsync,
            // After any fsync in flight, and that of the batch.
            deadline: now + (2 + u32::from(self.log.is_busy())) * fsync,
            has_delayed: false,
            has_delayed_before_commit: false,
        });
    }

    /// Begins to count the callers that return. Call it before any of them learns of a commit.
    #[inline]
    pub(super) fn count_returning_callers(&mut self, now: Instant) {
        if let Some(GroupCommit { previous: Some(batch), .. }) = self.group_commit.as_deref_mut()
            && batch.uncommitted.take_if(|last| *last <= self.engine.committed()).is_some()
        {
            self.shared.writes.expect_calls(batch.callers);
            // The followers may have faster logs, and a write may return at its commit.
            batch.deadline = batch.deadline.min(now + (now - batch.submitted));
        }
    }

    /// Whether the queued writes must wait. The queue raises the signal when the last caller has returned.
    #[inline]
    pub(super) fn delays_for_callers(&mut self, now: Instant) -> bool {
        let Some(state) = &mut self.group_commit else { return false };
        let Some(batch) = &mut state.previous else { return false };
        let has_expired = batch.deadline <= now;
        if !has_expired && batch.uncommitted.is_some() && state.experiments.are_callers_in_step() {
            // The signal can outlive the writes that raised it.
            if !self.shared.writes.is_empty() {
                // This write is independent of the callers, so it would only lose by a delay.
                state.experiments.back_off(now);
                state.previous = None;
            }
            return false;
        }
        if !has_expired && (batch.uncommitted.is_some() || self.shared.writes.expects_calls()) {
            batch.has_delayed = true;
            batch.has_delayed_before_commit |= batch.uncommitted.is_some();
            return true;
        }
        if has_expired && batch.has_delayed {
            state.experiments.on_expired();
        }
        let is_miss = has_expired || batch.has_delayed_before_commit;
        state.experiments.on_released(is_miss);
        match state.previous.take().filter(|batch| batch.has_delayed) {
            Some(batch) if is_miss => state.on_miss(now, batch.fsync),
            Some(_) => state.on_hit(),
            None => {}
        }
        false
    }

    /// When the batching delay times out, if writes are waiting for it.
    #[inline]
    pub(super) fn delay_deadline(&self) -> Option<Instant> {
        self.group_commit
            .as_ref()?
            .previous
            .as_ref()
            .filter(|batch| batch.has_delayed)
            .map(|batch| batch.deadline)
    }
}
