//! The clock with which a leader timestamps its entries, and what a leader does when its wall clock leaves that behind.
//!
//! A new leader starts from its wall clock, or log time would not count downtime. It would thereby shorten every lease that was granted
//! while log time lagged the wall clocks. So a leader whose wall clock is ahead of log time appends no command. It cannot tell whether its
//! clock was corrected or has gone wrong, and leaves that to a successor: log time jumps only if that node's clock is ahead too.

use std::time::{Duration, Instant};

use crate::engine::{Engine, fingerprint};
use crate::types::{LogTime, Term, TypeConfig};

/// Log filters rely on this name.
const TARGET: &str = "openconsensus::engine::log::clock";

/// How far a leader's wall clock may be ahead of log time. It covers the drift of hours, and the steps of routine synchronization.
const AHEAD_MAX: Duration = Duration::from_millis(500);

/// How far a follower's wall clock may be ahead of log time before its leader prefers other successors. A
/// follower's reading of log time lags by the delay of a message.
const SKEW_MAX: Duration = Duration::from_secs(3);

/// The monotonic clocks of two nodes are assumed to drift apart by at most one part in this many.
const DRIFT_PARTS: u32 = 1000;

/// A time that advances with the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time: LogTime,
    at: Instant,
}

impl Reading {
    fn time_at(self, now: Instant) -> LogTime {
        self.time + now.saturating_duration_since(self.at)
    }
}

/// A node's wall clock, and what it knows of log time.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogClock {
    /// When the engine was last called.
    now: Instant,
    wall: Reading,
    /// The log time of this node's latest leadership or, if that is more recent, the timestamp of the last entry and when it arrived. It
    /// never overtakes the clock of the leader that appended the last entry.
    log: Reading,
    /// The best known reading of the log time of a term's leader. Unlike `log`, it ignores entries that were old on arrival.
    sample: Option<(Term, Reading)>,
    /// The wall clock got ahead of log time while this node led, and still is.
    is_ahead: bool,
    /// At its latest reading, the wall clock of this follower was more than [`SKEW_MAX`] ahead of log time.
    pub(super) is_skewed: bool,
}

// Timestamps affect no other decision.
fingerprint!(LogClock { value: is_ahead, is_skewed; nothing: now, wall, log, sample });

impl LogClock {
    pub(super) fn new(now: Instant, log_time: LogTime) -> Self {
        let reading = |time| Reading { time, at: now };
        let (wall, log) = (reading(LogTime::ZERO), reading(log_time));
        Self { now, wall, log, sample: None, is_ahead: false, is_skewed: false }
    }

    /// Records the time of the current call to the engine.
    pub(super) fn tick(&mut self, now: Instant) {
        self.now = now;
    }

    /// The timestamp for a new entry.
    pub(super) fn time(&self) -> LogTime {
        self.log.time_at(self.now)
    }

    #[inline]
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead
    }

    /// Starts the log time of `term`: at the wall clock, or at the last entry's timestamp plus the time since it arrived.
    ///
    /// For example, the last entry is stamped 12:00:05 and the wall clock reads 12:00:00. The next entry gets 12:00:05, and
    /// one a minute later 12:01:05. Waiting for the clock to catch up would instead freeze log time for 5 seconds.
    /// After a predecessor whose clock was a year ahead, nothing in the state machine would expire for a year.
    pub(super) fn lead(&mut self, term: Term) {
        if self.time() < self.wall.time_at(self.now) {
            self.log = self.wall;
        }
        (self.sample, self.is_ahead) = (Some((term, self.log)), false);
    }

    /// Records that the log now ends with another leader's entry of this time. That may be earlier than the entries it has replaced.
    #[inline]
    pub(super) fn follow(&mut self, time: LogTime) {
        self.log = Reading { time, at: self.now };
        self.is_ahead = self.is_ahead && self.lags(self.wall.time_at(self.now));
    }

    /// Records that the entry which has just arrived was still uncommitted when its own leader sent it, and so is probably new.
    #[inline]
    pub(super) fn sample(&mut self, term: Term) {
        let is_delayed = self.sample.is_some_and(|(sampled, best)| {
            let elapsed = self.now.saturating_duration_since(best.at);
            sampled == term && self.log.time < best.time + elapsed.saturating_sub(elapsed / DRIFT_PARTS)
        });
        if !is_delayed {
            self.sample = Some((term, self.log));
        }
    }

    /// Whether log time lags the current wall-clock time `wall`.
    #[inline]
    fn lags(&self, wall: LogTime) -> bool {
        self.time() + AHEAD_MAX < wall
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The current log time, if this node has led in the term of its last entry, or has received an entry of that term while it was new.
    pub(crate) fn log_time(&self, now: Instant) -> Option<LogTime> {
        let (term, reading) = self.clock.sample?;
        (term == self.log().last().term).then(|| reading.time_at(now))
    }

    /// Whether the wall clock got ahead of log time while this node led, and still is. The node then avoids leadership.
    #[inline]
    pub(crate) fn is_clock_ahead(&self) -> bool {
        self.clock.is_ahead
    }

    pub(super) fn on_time_of_day(&mut self, time: LogTime) {
        // A witness appends no command.
        let timestamps_commands = self.as_leader().is_some() && !self.is_witness();
        self.clock.is_skewed =
            !timestamps_commands && self.log_time(self.clock.now).is_some_and(|log| log + SKEW_MAX < time);
        let clock = &mut self.clock;
        let was_ahead = clock.is_ahead;
        clock.wall = Reading { time, at: clock.now };
        clock.is_ahead = (timestamps_commands || was_ahead) && clock.lags(time);
        if clock.is_ahead && !was_ahead {
            tracing::warn!(
                name: "raft.clock_ahead", target: TARGET, node = %self.id(), term = self.term(),
                ahead_ms = time.as_millis() - self.clock.time().as_millis(),
                "the wall clock is ahead of log time; transferring leadership if another voter can take it"
            );
        }
        if self.must_resign_for_clock() {
            self.mark_dirty();
        }
    }

    /// Whether this leader must append no command and give up leadership, because its wall clock is ahead of log time.
    #[inline]
    pub(super) fn must_resign_for_clock(&self) -> bool {
        self.clock.is_ahead && self.is_replaceable()
    }

    /// Whether another full voter could lead. A leader that commits alone or with witnesses might only be elected again, and then adopt a
    /// clock that no other node has confirmed.
    #[cold]
    fn is_replaceable(&self) -> bool {
        let (Some(view), membership) = (self.view(self.clock.now), self.log().membership()) else {
            return false;
        };
        let needs_full_voter = !membership.is_quorum(|id| id == self.id() || membership.is_witness(id));
        let successors = view.successors();
        successors.iter().any(|(_, peer)| !peer.is_witness && (needs_full_voter || peer.can_take_over()))
    }
}
