//! The clock with which a leader timestamps its entries, and when that may jump to a wall clock.
//!
//! A jump of log time shortens every lease that was granted before it. But without jumps, log time would count no downtime, and would never
//! recover from slow clocks. So a new leader adopts its wall clock only if that agrees with the log time that it has seen, if a quorum
//! reports that log time lags, or if it has nothing to compare with after its start.
//!
//! Leases that are granted while log time lags would be shortened by that later jump. So a leader whose wall clock is ahead of log time
//! appends no command. It cannot tell whether its clock was corrected or has gone wrong, and leaves that to a successor.

use std::time::{Duration, Instant};

use crate::engine::{Engine, fingerprint};
use crate::health::PeerCondition;
use crate::types::{LogTime, Term, TypeConfig};

/// Log filters rely on this name.
const TARGET: &str = "openconsensus::engine::log::clock";

/// How far a wall clock may be ahead of log time. It covers the drift of hours, and the steps of routine synchronization.
const AHEAD_MAX: Duration = Duration::from_millis(500);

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
    /// The best sample of the earlier terms, while the leader has sent only its first entry. That entry's time may lag.
    earlier: Option<Reading>,
    /// The wall clock as a quorum has confirmed it, and the term in which this node may adopt it.
    confirmed: Option<(Term, Reading)>,
    /// The driver supplies a wall clock.
    has_wall: bool,
    /// This node has heard from a leader since its start or its own latest election, so other nodes know log time.
    has_followed: bool,
    /// The wall clock was ahead of log time while this node led, and still is.
    is_ahead: bool,
    /// What its latest election made of its wall clock.
    trust: Trust,
}

/// Whether a leader's wall clock agreed with log time at its election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Trust {
    Agreed,
    /// It did not. The leader waits for the voters' reports, and gives up leadership unless they confirm its clock.
    Doubted,
    /// The same, but the node has given up leadership for its clock before. It stays, because there may be no other leader.
    Overruled,
}

// Timestamps affect no decision without a wall clock, which no model supplies.
fingerprint!(LogClock { value: is_ahead, trust; nothing: now, wall, log, sample, earlier, confirmed, has_wall, has_followed });

impl LogClock {
    pub(super) fn new(now: Instant, log_time: LogTime) -> Self {
        let reading = |time| Reading { time, at: now };
        Self {
            now,
            wall: reading(LogTime::ZERO),
            log: reading(log_time),
            sample: None,
            earlier: None,
            confirmed: None,
            has_wall: false,
            has_followed: false,
            is_ahead: false,
            trust: Trust::Agreed,
        }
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

    /// Whether this node declines transfers: its clock has got ahead in its own term, or it knows no log time to keep. A clock that was
    /// already ahead at its election must not veto a repeated transfer, or a steady skew would bar the node for good.
    pub(super) fn declines_transfers(&self) -> bool {
        self.is_ahead && (self.trust == Trust::Agreed || self.sample.is_none())
    }

    /// Whether the wall clock of this follower is ahead of the log time of the leader of `term`, and of its predecessor's.
    pub(super) fn is_skewed(&self, term: Term) -> bool {
        self.has_wall && self.sample.is_some_and(|(sampled, _)| sampled == term) && self.exceeds_readings()
    }

    /// Whether the wall clock is ahead of every reading of log time.
    fn exceeds_readings(&self) -> bool {
        let readings = [self.sample.map(|(_, reading)| reading), self.earlier, Some(self.log)];
        let wall = self.wall.time_at(self.now);
        readings.into_iter().flatten().all(|reading| reading.time_at(self.now) + AHEAD_MAX < wall)
    }

    /// Starts the log time of `term`: at the wall clock if that is plausible, and never before the last entry's timestamp plus the time
    /// since it arrived. With `may_defer`, a node that has not seen log time since its start leaves it to one that has.
    ///
    /// For example, the last entry is stamped 12:00:05 and the wall clock reads 12:00:00. The next entry gets 12:00:05, and
    /// one a minute later 12:01:05. Waiting for the clock to catch up would instead freeze log time for 5 seconds.
    /// After a predecessor whose clock was a year ahead, nothing in the state machine would expire for a year.
    fn lead(&mut self, term: Term, last_term: Term, may_defer: bool) {
        let wall = self.wall.time_at(self.now);
        let confirmed = self.confirmed.take().filter(|(confirmed_for, _)| *confirmed_for == term);
        let is_doubtful = self.has_wall
            && match (confirmed, self.sample) {
                (Some((_, confirmed)), _) => confirmed.time_at(self.now) + AHEAD_MAX < wall,
                (None, Some(_)) => self.exceeds_readings(),
                (None, None) => {
                    may_defer && self.has_followed && (self.lags(wall) || wall + AHEAD_MAX < self.time())
                }
            };
        let current = self.sample.filter(|(sampled, _)| *sampled == last_term).map(|(_, reading)| reading);
        let start = if is_doubtful { current } else { Some(self.wall) };
        self.log = start.filter(|start| self.time() < start.time_at(self.now)).unwrap_or(self.log);
        self.trust = match (is_doubtful, self.is_ahead && self.sample.is_some()) {
            (false, _) => Trust::Agreed,
            (true, false) => Trust::Doubted,
            (true, true) => Trust::Overruled,
        };
        // A node that defers has learned nothing. If it is elected again, it adopts its wall clock.
        self.sample = (!is_doubtful || self.sample.is_some()).then_some((term, self.log));
        (self.earlier, self.has_followed) = (None, false);
        self.is_ahead = is_doubtful && self.lags(wall);
    }

    /// Records that a quorum's clocks are ahead of log time, so that this node may adopt its own if it wins `term`.
    pub(super) fn confirm(&mut self, term: Term) {
        self.confirmed = Some((term, self.wall));
    }

    /// Records that this node has heard from a leader.
    pub(super) fn note_leader(&mut self) {
        self.has_followed = true;
    }

    /// Records that the log now ends with another leader's entry of this time. That may be earlier than the entries it has replaced.
    #[inline]
    pub(super) fn follow(&mut self, time: LogTime) {
        self.log = Reading { time, at: self.now };
        self.is_ahead = self.is_ahead && self.lags(self.wall.time_at(self.now));
    }

    /// Records that the entry which has just arrived was still uncommitted when its own leader sent it, and so is probably new.
    /// `is_first` says that it is the first entry of `term`. Returns whether this is the first sample of that term.
    #[inline]
    pub(super) fn sample(&mut self, term: Term, is_first: bool) -> bool {
        let is_new = self.sample.is_none_or(|(sampled, _)| sampled != term);
        if !is_first {
            self.earlier = None;
        } else if is_new {
            let readings = self.sample.map(|(_, reading)| reading).into_iter().chain(self.earlier);
            self.earlier = readings.max_by_key(|reading| reading.time_at(self.now));
        }
        let is_delayed = self.sample.is_some_and(|(sampled, best)| {
            let elapsed = self.now.saturating_duration_since(best.at);
            sampled == term && self.log.time < best.time + elapsed.saturating_sub(elapsed / DRIFT_PARTS)
        });
        if !is_delayed {
            self.sample = Some((term, self.log));
        }
        is_new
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
        let own = self.as_leader().map(|_| (self.term(), self.clock.log));
        let (term, reading) = self.clock.sample.or(own)?;
        (term == self.log().last().term).then(|| reading.time_at(now))
    }

    /// Whether the wall clock was ahead of log time while this node led, and still is. The node then avoids leadership.
    #[inline]
    pub(crate) fn is_clock_ahead(&self) -> bool {
        self.clock.is_ahead
    }

    /// Starts log time on a node that has won `term`, or bootstraps in it. A successor that its leader has chosen does not defer to it.
    pub(super) fn start_log_time(&mut self, term: Term, is_successor: bool) {
        let may_defer = self.is_witness() || !is_successor && self.needs_full_voter();
        let last_term = self.log().last().term;
        self.clock.lead(term, last_term, may_defer);
        // A witness appends no command, and gives up leadership anyway.
        if self.is_witness() {
            (self.clock.trust, self.clock.is_ahead) = (Trust::Agreed, false);
        } else if self.clock.is_ahead && self.clock.trust == Trust::Doubted && self.clock.sample.is_some() {
            self.log_clock_ahead();
        }
    }

    pub(super) fn on_time_of_day(&mut self, time: LogTime) {
        // A witness appends no command.
        let timestamps_commands = self.as_leader().is_some() && !self.is_witness();
        let clock = &mut self.clock;
        let was_ahead = clock.is_ahead;
        (clock.wall, clock.has_wall) = (Reading { time, at: clock.now }, true);
        clock.is_ahead = (timestamps_commands || was_ahead) && clock.lags(time);
        if clock.trust == Trust::Overruled && !clock.is_ahead {
            clock.trust = Trust::Agreed;
        }
        if clock.is_ahead && !was_ahead {
            self.log_clock_ahead();
        }
        if self.must_resign_for_clock() {
            self.mark_dirty();
        }
    }

    #[cold]
    fn log_clock_ahead(&self) {
        let LogClock { now, wall, .. } = self.clock;
        tracing::warn!(
            name: "raft.clock_ahead", target: TARGET, node = %self.id(), term = self.term(),
            ahead_ms = wall.time_at(now).as_millis() - self.clock.time().as_millis(),
            "the wall clock is ahead of log time; transferring leadership if another voter can take it"
        );
    }

    /// Whether this node leads, and did not adopt its wall clock at its election.
    #[inline]
    pub(super) fn doubts_clock(&self) -> bool {
        self.clock.trust != Trust::Agreed && self.as_leader().is_some()
    }

    /// Whether this leader still lacks a quorum's reports on their clocks. A voter sends one before it acknowledges the term's first entry.
    #[inline]
    pub(super) fn awaits_clock_reports(&self) -> bool {
        self.doubts_clock()
            && self.as_leader().is_some_and(|it| !it.has_term_on_quorum(self.id(), self.log()))
    }

    /// Whether this leader should campaign again, to move log time to its clock: the clocks of a quorum are ahead of log time, or
    /// it has deferred to other voters and finds none.
    pub(super) fn must_adopt_clock(&self) -> bool {
        let now = self.clock.now;
        let Some(view) = self.view(now).filter(|_| self.doubts_clock() && self.clock.is_ahead) else {
            return false;
        };
        let agrees = |id| view.condition(id).is_some_and(|peer| peer.is_clock_ahead && peer.is_reachable());
        let is_confirmed = self.log().membership().is_quorum(|id| id == self.id() || agrees(id));
        let defers_in_vain =
            self.clock.sample.is_none() && !self.awaits_clock_reports() && !self.has_better_clock(|_| true);
        (is_confirmed || defers_in_vain) && self.is_electable(now)
    }

    /// Whether this leader must append no command, because log time may be about to jump.
    #[inline]
    pub(super) fn holds_for_clock(&self) -> bool {
        self.doubts_clock() && (self.awaits_clock_reports() || self.must_adopt_clock())
            || self.must_resign_for_clock()
    }

    /// Whether this leader must give up leadership, because its wall clock disagrees with log time.
    #[inline]
    pub(super) fn must_resign_for_clock(&self) -> bool {
        match self.clock.trust {
            Trust::Agreed => self.clock.is_ahead && self.is_replaceable(),
            Trust::Doubted => {
                self.doubts_clock()
                    && !self.awaits_clock_reports()
                    && self.has_better_clock(|peer| !peer.has_diverged())
            }
            Trust::Overruled => false,
        }
    }

    /// Whether an admitted full voter that could take over has acknowledged this leader's first entry, and does not report that its clock is ahead.
    #[cold]
    fn has_better_clock(&self, admits: fn(&PeerCondition) -> bool) -> bool {
        let Some(view) = self.view(self.clock.now) else { return false };
        view.successors().iter().any(|(_, peer)| {
            let has_reported = view.leader.term_start() <= peer.matched;
            has_reported && !peer.is_clock_ahead && !peer.is_witness && peer.can_take_over() && admits(peer)
        })
    }

    /// Whether another full voter could lead. A leader that commits alone or with witnesses might only be elected again.
    #[cold]
    fn is_replaceable(&self) -> bool {
        let Some(view) = self.view(self.clock.now) else { return false };
        let needs_full_voter = self.needs_full_voter();
        let successors = view.successors();
        let mut sound = successors.iter().filter(|(_, peer)| !peer.has_diverged());
        sound.any(|(_, peer)| !peer.is_witness && (needs_full_voter || peer.can_take_over()))
    }

    /// Whether each quorum of this node includes another full voter.
    fn needs_full_voter(&self) -> bool {
        let membership = self.log().membership();
        !membership.is_quorum(|id| id == self.id() || membership.is_witness(id))
    }
}
