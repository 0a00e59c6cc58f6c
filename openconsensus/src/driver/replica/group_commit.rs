//! Group commit: a leader holds new writes until the callers of its previous batch have written again. Callers are only counted, not
//! identified.
//!
//! Otherwise the first caller to return would begin an fsync alone, and all others would wait for two. Writes that
//! arrive at other times, such as independent ones, only lose by a hold. If they are common, the leader backs off.
//!
//! A hold that lets the log idle for less than one fsync always pays. A longer one saves the CPU time of further batches, but keeps the
//! nodes from working at the same time. Which matters more depends on the machines and the commands, so the leader compares the rates.

use std::time::{Duration, Instant};

use crate::types::{Index, TypeConfig};

use super::Replica;

/// The timers of a runtime are too coarse for a faster log.
const FSYNC_MIN: Duration = Duration::from_micros(500);

/// With this many uncommitted entries, a hit saves more and a miss delays a smaller share of all writes, so two other limits apply.
const CROWD_MIN: u64 = 4;
const CROWD_FSYNC_MIN: Duration = Duration::from_micros(100);

/// Holds and pauses last multiples of the leader's fsync, called units. For a crowd on a faster log than this, the work of the followers
/// and the callers can take most of a write's time.
const CROWD_UNIT_MIN: Duration = Duration::from_millis(2);

/// For how long the rate of a pause stands for the rate without holds.
const RATE_LIFETIME: Duration = Duration::from_secs(1);

/// The time of a larger batch depends on its size, so the log should not idle.
const BYTES_MAX: u64 = 128 << 10;

/// Callers that are out of step need up to three holds to join one batch.
const MISSES_MAX: u32 = 4;

/// The pause after that many misses grows by this factor, and is halved by each hit.
const BACKOFF_FACTOR: u32 = 16;

/// In units. It keeps the writes that are held in vain below one in a hundred.
const BACKOFF_MAX: u32 = 1024;

/// Failed calls delay commits, which puts callers out of step for no lasting reason. So a pause that begins within this time
/// of one lasts no longer.
const DISTURBANCE: Duration = Duration::from_secs(1);

pub(super) struct GroupCommit {
    previous: Option<Batch>,
    /// A hold that began before the commit, expired, or did not pay is a miss. Any other is a hit, and cancels one miss.
    misses: u32,
    /// In units.
    backoff: u32,
    pause: Pause,
    disturbed_until: Instant,
}

impl GroupCommit {
    pub(super) fn on_failed_call(&mut self, now: Instant) {
        self.disturbed_until = now + DISTURBANCE;
    }

    fn on_hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
        self.backoff = self.backoff.div_ceil(2);
    }

    fn on_miss(&mut self, now: Instant, unit: Duration) {
        self.misses = (self.misses + 1) % MISSES_MAX;
        if self.misses == 0 {
            self.backoff = BACKOFF_MAX.min(BACKOFF_FACTOR * self.backoff);
            let pause = self.backoff * unit;
            self.pause =
                Pause::new(now, if now < self.disturbed_until { pause.min(DISTURBANCE) } else { pause });
        }
    }
}

/// The latest time without holds, and the rate at which callers wrote in it.
struct Pause {
    end: Instant,
    callers: u64,
    /// The time that they took, without that in which the leader was idle.
    busy: Duration,
    submitted: Instant,
}

impl Pause {
    fn new(now: Instant, length: Duration) -> Self {
        Self { end: now + length, callers: 0, busy: Duration::ZERO, submitted: now }
    }

    fn on_submitted(&mut self, now: Instant, callers: u64) {
        self.callers += callers;
        self.busy += (now - std::mem::replace(&mut self.submitted, now)).min(2 * CROWD_UNIT_MIN);
    }

    /// Whether the callers of `batch`, which have all returned by `now`, are known to have been faster.
    fn was_slower_than(&self, batch: &Batch, now: Instant) -> bool {
        now < self.end + RATE_LIFETIME
            && u128::from(self.callers) * (now - batch.submitted).as_nanos()
                < u128::from(batch.callers) * self.busy.as_nanos()
    }
}

struct Batch {
    callers: u64,
    /// Its last entry, until that is committed.
    uncommitted: Option<Index>,
    submitted: Instant,
    unit: Duration,
    /// A hold that ends before this time pays.
    pays_until: Instant,
    deadline: Instant,
    has_held: bool,
    has_held_before_commit: bool,
}

impl<C: TypeConfig> Replica<C> {
    /// Call it when a leader has submitted all queued writes, which had this many `callers`.
    #[inline]
    pub(super) fn await_callers(&mut self, now: Instant, callers: u64) {
        if let Some(GroupCommit { pause, .. }) = self.group_commit.as_deref_mut()
            && now < pause.end
        {
            return pause.on_submitted(now, callers);
        }
        let fsync = Duration::from_nanos(self.log.latest_nanos);
        // The groups of a host share their fsyncs, so one that waits saves none.
        if self.hosted.is_some() || fsync < CROWD_FSYNC_MIN || BYTES_MAX < self.shared.writes.in_flight() {
            return;
        }
        let last = self.engine.last().index;
        let unit =
            if self.engine.committed() + CROWD_MIN <= last { fsync.max(CROWD_UNIT_MIN) } else { fsync };
        if unit < FSYNC_MIN {
            return;
        }
        // A longer call may have been a stall, which must not prolong the next hold.
        let unit = unit.min(Duration::from_millis(self.engine.config().heartbeat_interval_ms()) / 2);
        // Any fsync in flight, that of the batch, and one more.
        let fsyncs = 2 + u32::from(self.log.is_busy());
        let new = || {
            let pause = Pause::new(now, Duration::ZERO);
            GroupCommit { previous: None, misses: 0, backoff: 1, pause, disturbed_until: now }.into()
        };
        self.group_commit.get_or_insert_with(new).previous = Some(Batch {
            callers,
            uncommitted: Some(last),
            submitted: now,
            unit,
            pays_until: now + fsyncs * fsync,
            deadline: now + fsyncs * unit,
            has_held: false,
            has_held_before_commit: false,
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
    pub(super) fn holds_for_callers(&mut self, now: Instant) -> bool {
        let Some(state) = &mut self.group_commit else { return false };
        let Some(batch) = &mut state.previous else { return false };
        let has_expired = batch.deadline <= now;
        if !has_expired && (batch.uncommitted.is_some() || self.shared.writes.expects_calls()) {
            batch.has_held = true;
            batch.has_held_before_commit |= batch.uncommitted.is_some();
            return true;
        }
        if let Some(batch) = state.previous.take().filter(|batch| batch.has_held) {
            let has_paid = now < batch.pays_until || state.pause.was_slower_than(&batch, now);
            if has_paid && !has_expired && !batch.has_held_before_commit {
                state.on_hit();
            } else {
                state.on_miss(now, batch.unit);
            }
        }
        false
    }

    /// When the hold expires, if there is one.
    #[inline]
    pub(super) fn hold_deadline(&self) -> Option<Instant> {
        self.group_commit
            .as_ref()?
            .previous
            .as_ref()
            .filter(|batch| batch.has_held)
            .map(|batch| batch.deadline)
    }
}
