//! The clock with which a leader timestamps its entries.
//!
//! A jump of log time shortens every lease that was granted before it. So while a node runs, only its
//! monotonic clock moves its *estimate* of log time. The leader corrects its followers' estimates, and a new
//! leader continues from that of a voter.
//!
//! Downtime must count too, and only wall clocks can measure it. So each node stores the offset between its
//! wall clock and its estimate, and computes the estimate from that after a restart. Its clock may have been
//! set meanwhile, so a new leader without a corrected estimate counts only the downtime that its whole quorum
//! confirms. Time that is lost in this way is never made up.
//!
//! After a loss, an offset from before it is ahead, although its clock is right. For example, all nodes are
//! down for 100 s, and nodes 1 and 2 restart with one slow clock, so those 100 s are lost. Node 3 stays down,
//! and its offset must not confirm them later. So a leader that loses time begins an *epoch*, which is named
//! after its term, and estimates confirm each other only within an epoch.
//!
//! - A node's epoch is that of its last entry. It drops its estimate if it gets entries from a leader of
//!   another or an unknown epoch.
//! - A node keeps an estimate that is slightly ahead of the one that it is told, because that has aged on its
//!   way. Otherwise each election would lose a little time.
//! - Log time never waits for a slow clock. After a founder whose clock was a year ahead, nothing would
//!   expire for a year.

use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::message::VoterClock;
use crate::types::{HardState, LogTime, Membership, Term, TypeConfig};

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

/// What a node knows of log time.
#[derive(Clone, Debug)]
pub(in crate::engine) struct LogClock<C: TypeConfig> {
    /// When the engine was last called.
    now: Instant,
    /// `None` until the driver supplies it.
    wall: Option<Reading>,
    /// The timestamp of the last entry and when it arrived, or the log time of this node's later leadership.
    /// It is never ahead of log time.
    log: Reading,
    estimate: Option<Reading>,
    epoch: Term,
    /// The latest term whose entries do not outdate `estimate`, or 0 while the log is empty.
    valid_in: Term,
    /// The latest term in which this node has led or the leader has corrected `estimate`, or 0 if there is
    /// none since the start.
    corrected_in: Term,
    /// The term of the last entry when this node last responded to a heartbeat.
    asked_in: Term,
    /// [`HardState::clock_offset_ms`] and [`HardState::clock_epoch`].
    stored: (i64, Term),
    /// The clocks of the voters in this node's campaign, or of the nodes that it bootstraps, and when they
    /// arrived.
    peers: Vec<(C::NodeId, VoterClock, Instant)>,
}

impl<C: TypeConfig> LogClock<C> {
    /// Starts from a log whose last entry has `last_term` and `time`.
    pub(in crate::engine) fn new(
        now: Instant,
        last_term: Term,
        time: LogTime,
        stored: &HardState<C>,
    ) -> Self {
        Self {
            now,
            wall: None,
            log: Reading { time, at: now },
            estimate: None,
            epoch: stored.clock_epoch,
            valid_in: last_term,
            corrected_in: 0,
            asked_in: 0,
            stored: (stored.clock_offset_ms, stored.clock_epoch),
            peers: Vec::new(),
        }
    }

    /// Records the time of the current call to the engine.
    pub(in crate::engine) fn tick(&mut self, now: Instant) {
        self.now = now;
    }

    /// The timestamp for a new entry.
    pub(in crate::engine) fn time(&self) -> LogTime {
        self.log.time_at(self.now)
    }

    pub(in crate::engine) fn wall(&self) -> Option<LogTime> {
        self.wall.map(|wall| wall.time_at(self.now))
    }

    fn estimate(&self) -> Option<LogTime> {
        self.estimate.map(|estimate| estimate.time_at(self.now))
    }

    fn reading(&self, time: LogTime) -> Reading {
        Reading { time, at: self.now }
    }

    pub(in crate::engine) fn epoch(&self) -> Term {
        self.epoch
    }

    pub(in crate::engine) fn stored(&self) -> (i64, Term) {
        self.stored
    }

    /// Records the wall clock. Only its first reading affects the estimate.
    pub(in crate::engine) fn set_wall(&mut self, wall: LogTime) {
        let is_first = self.wall.replace(self.reading(wall)).is_none();
        if is_first && 0 < self.valid_in && self.corrected_in == 0 {
            let last = self.time();
            let estimate = match self.stored.0 {
                // A split-off group knows no offset, but the usual one is harmless if it leads to the time of
                // the split.
                HardState::<C>::UNKNOWN_OFFSET_MS if wall.is_near(last) => wall,
                offset_ms => LogTime::from_millis(wall.as_millis().saturating_sub_signed(offset_ms)),
            };
            // One that is earlier than the log comes from a wrong clock.
            self.estimate = (last <= estimate + 2 * LogTime::TOLERANCE).then(|| self.reading(estimate));
        }
    }

    /// Updates the offset and epoch that the node must store. Returns whether they have changed.
    pub(in crate::engine) fn update_stored(&mut self) -> bool {
        let Some(wall) = self.wall().filter(|_| 0 < self.valid_in) else { return false };
        let offset_ms = self.estimate().map_or(HardState::<C>::UNKNOWN_OFFSET_MS, |time| wall.minus_ms(time));
        let has_moved = LogTime::TOLERANCE < Duration::from_millis(offset_ms.abs_diff(self.stored.0));
        // The usual offset keeps the hard state short.
        let is_zero = Duration::from_millis(offset_ms.unsigned_abs()) <= LogTime::TOLERANCE;
        let has_changed = has_moved || self.epoch != self.stored.1;
        if has_changed {
            self.stored = (if is_zero { 0 } else { offset_ms }, self.epoch);
        }
        has_changed
    }

    /// Records the epoch in a heartbeat of the leader of `term`.
    #[inline]
    pub(in crate::engine) fn on_heartbeat(&mut self, term: Term, epoch: Term) {
        if self.estimate.is_some() && self.epoch == epoch {
            self.valid_in = term;
        }
    }

    /// Records that the leader of `term` has sent the last entry, whose timestamp is `time`. That may be
    /// earlier than those of the entries that it has replaced. Returns whether the estimate has changed.
    #[inline]
    pub(in crate::engine) fn follow(&mut self, term: Term, time: LogTime) -> bool {
        self.log = self.reading(time);
        if self.valid_in != term {
            (self.valid_in, self.corrected_in, self.estimate) = (term, 0, None);
            return true;
        }
        let has_advanced = self.estimate().is_some_and(|estimate| estimate + LogTime::TOLERANCE < time);
        if has_advanced {
            self.estimate = Some(self.log);
        }
        has_advanced
    }

    /// The estimate, if this node has led in `term`, or its leader has corrected it.
    pub(in crate::engine) fn time_in(&self, term: Term) -> Option<LogTime> {
        self.estimate().filter(|_| 0 < term && self.corrected_in == term)
    }

    /// The estimate for the response to a heartbeat in `term`. `None` asks for a correction, which may be of
    /// no use before the log has reached that term.
    pub(in crate::engine) fn for_leader(&mut self, term: Term, last_term: Term) -> Option<LogTime> {
        self.asked_in = last_term;
        self.time_in(term)
    }

    /// Whether this follower has yet to ask the leader of `term` for a correction.
    pub(in crate::engine) fn must_ask(&self, term: Term) -> bool {
        self.wall.is_some() && self.corrected_in != term && self.asked_in != term
    }

    /// Whether this leader must correct a follower's `estimate`, which it has requested `since` then.
    #[inline]
    pub(in crate::engine) fn must_correct(&self, estimate: Option<LogTime>, since: Option<Instant>) -> bool {
        let is_right = |estimate: LogTime| {
            let age = since.map_or(Duration::MAX, |since| self.now.saturating_duration_since(since));
            self.time() <= estimate + age + LogTime::TOLERANCE && estimate <= self.time() + LogTime::TOLERANCE
        };
        self.wall.is_some() && !estimate.is_some_and(is_right)
    }

    /// Adopts the log time of the leader of `term`, unless a log that ends in `last_term` may belong to
    /// another epoch.
    pub(in crate::engine) fn correct(&mut self, term: Term, epoch: Term, time: LogTime, last_term: Term) {
        if last_term == term || self.estimate.is_some() && self.epoch == epoch {
            self.set_estimate(term, epoch, time);
        }
    }

    fn set_estimate(&mut self, term: Term, epoch: Term, time: LogTime) {
        if !self.estimate().is_some_and(|own| time <= own && own.is_near(time)) {
            self.estimate = Some(self.reading(time));
        }
        (self.epoch, self.valid_in, self.corrected_in) = (epoch, term, term);
    }

    /// The clock for a candidate whose log ends in `last_term`.
    pub(in crate::engine) fn for_vote(&self, last_term: Term) -> VoterClock {
        VoterClock { estimate: self.estimate(), log_time: self.time_in(last_term), epoch: self.epoch }
    }

    pub(in crate::engine) fn forget_peers(&mut self) {
        self.peers = Vec::new();
    }

    pub(in crate::engine) fn on_peer_clock(&mut self, from: C::NodeId, clock: VoterClock) {
        self.peers.retain(|(id, ..)| *id != from);
        self.peers.push((from, clock, self.now));
    }

    /// Starts the log time of a new cluster at the median of its nodes' wall clocks, which they have sent as
    /// their estimates.
    pub(in crate::engine) fn bootstrap(&mut self, term: Term) {
        let (own, now) = (self.wall().unwrap_or_default(), self.now);
        let peers = self.peers.iter().filter_map(|(_, clock, at)| Some(clock.estimate? + (now - *at)));
        let mut walls = Vec::from_iter(peers.chain([own]));
        walls.sort_unstable();
        self.estimate = self.wall;
        let median = own.clamp(walls[(walls.len() - 1) / 2], walls[walls.len() / 2]);
        self.start_at(term, self.epoch, self.time().max(median));
    }

    /// Starts the log time of `term` on its winner `id`, whose log ends in `last_term`.
    pub(in crate::engine) fn lead(
        &mut self,
        id: C::NodeId,
        term: Term,
        last_term: Term,
        membership: &Membership<C>,
    ) {
        self.on_peer_clock(id, self.for_vote(last_term));
        let (now, voters) = (self.now, std::mem::take(&mut self.peers));
        let corrected = voters.iter().filter_map(|(_, clock, at)| Some(clock.log_time? + (now - *at))).max();
        let estimate_of = |voter| {
            let (_, clock, at) = voters.iter().find(|(id, ..)| *id == voter)?;
            (self.estimate.is_some() && clock.epoch == self.epoch).then_some(clock.estimate? + (now - *at))
        };
        let confirmed = || membership.quorum_value(|voter| estimate_of(voter).unwrap_or_default());
        let start = self.time().max(corrected.unwrap_or_else(confirmed));
        let is_ahead = |(voter, ..): &(_, _, _)| Some(start + LogTime::TOLERANCE) < estimate_of(*voter);
        let may_lose_time = self.wall.is_some() && (self.estimate.is_none() || voters.iter().any(is_ahead));
        self.start_at(term, if may_lose_time { term } else { self.epoch }, start);
    }

    /// Makes this node the source of log time in `term`, from about `time`.
    pub(in crate::engine) fn start_at(&mut self, term: Term, epoch: Term, time: LogTime) {
        self.set_estimate(term, epoch, time);
        self.log = self.estimate.unwrap_or(self.log);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The current log time, if this node has led, or a leader has corrected its estimate.
    pub(crate) fn log_time(&self, now: Instant) -> Option<LogTime> {
        self.clock.estimate.filter(|_| 0 < self.clock.corrected_in).map(|estimate| estimate.time_at(now))
    }
}
