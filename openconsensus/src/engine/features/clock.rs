//! The clock with which a leader timestamps its entries, and how far that may jump.
//!
//! A jump of log time shortens every lease that was granted before it. But without jumps, log time would count no downtime, and would never
//! recover from slow clocks. So it jumps only to a time that a majority's wall clocks have reached. Votes and heartbeat responses carry those.
//!
//! A new leader knows only the clocks of its voters. If one of them is slow, log time may start behind the majority's, and a later jump would
//! shorten the leases granted meanwhile. So the leader *forfeits* whatever a majority might be ahead, and all nodes subtract that from their
//! clocks from then on. It lowers that amount once it has heard more clocks.
//!
//! For example, all nodes have been down for 100 s, and node 1 wins with the vote of node 2, whose clock is slow. Log time continues from
//! the last entry, and 100 s are forfeited. If node 3 agrees with node 1, that stays, unless no command has been appended yet. If it agrees with node 2, the clock of node 1 was
//! fast, and nothing remains forfeited. The forfeit is stored, because after a restart a lag and downtime would look the same.
//!
//! - If a new leader's clock is earlier than the last entry, the leader continues from that entry's timestamp at normal speed. Waiting for
//!   the clock would keep every lock from expiring. Entries that were overwritten do not count.
//! - A majority decides whether a step is real, because one node cannot tell a correction from a fault. No command is stamped while a known
//!   jump is due, because the jump would shorten its lease.
//! - Skew is measured against new entries: those that were uncommitted when their own leader sent them. Entries from a catch-up would make
//!   an idle period look like skew.
//! - A split-off group does not know what its parent has forfeited, and its first leader has no votes. So it starts with a forfeit that allows
//!   no jump, which a leader then lowers to the lag that it finds.
//! - A sole voter has no second clock. If it followed its own clock at once, a wrong step would expire everything. If it ignored its clock
//!   at a start, downtime would not count. So it keeps its log time after a correction, and log time jumps at its next start.

use std::time::{Duration, Instant};

use crate::engine::{Engine, Fingerprint, Fingerprinted};
use crate::message::VoterClock;
use crate::types::{HardState, LogTime, Membership, Term, TypeConfig};

/// How far a wall clock may be ahead of log time. It covers the drift of hours, and the steps of routine synchronization.
const AHEAD_MAX: Duration = Duration::from_millis(500);

/// The monotonic clocks of two nodes are assumed to drift apart by at most one part in this many.
const DRIFT_PARTS: u32 = 1000;

const UNBOUNDED: LogTime = LogTime::from_millis(u64::MAX);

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

/// A peer's wall clock, which it read at some time between a request and the arrival of its response.
#[derive(Clone, Copy, Debug)]
struct PeerClock {
    /// The heartbeat round, or 0.
    round: u64,
    wall: Option<LogTime>,
    requested: Option<Instant>,
    received: Instant,
}

/// A node's wall clock, those of its peers, and what it knows of log time.
#[derive(Clone, Debug)]
pub(in crate::engine) struct LogClock<C: TypeConfig> {
    /// When the engine was last called.
    now: Instant,
    /// `None` until the driver supplies it.
    wall: Option<Reading>,
    /// The log time of this node's latest leadership or, if that is more recent, the timestamp of the last entry and when it arrived. It
    /// never overtakes the clock of the leader that appended the last entry.
    log: Reading,
    /// The best known reading of the log time of a term's leader. Unlike `log`, it ignores entries that were old on arrival.
    sample: Option<(Term, Reading)>,
    /// See [`HardState::clock_epoch`](crate::HardState::clock_epoch).
    forfeited_ms: u64,
    /// The wall clock when it was last compared with the peers', while it is ahead of log time.
    compared: Option<Reading>,
    /// Since the start of this node's latest campaign or bootstrap.
    peers: Vec<(C::NodeId, PeerClock)>,
    /// The latest log time and the highest forfeit that the votes of that campaign have carried.
    voted: (Option<Reading>, u64),
    /// A leader appends no command until a quorum has responded to this heartbeat round, unless it is 0.
    awaited_round: u64,
    /// The first heartbeat round that carries the forfeit which this leader has lowered.
    pub(in crate::engine) forfeit_round: u64,
    /// The forfeit before this leader raised it at its election, until it appends a command.
    revocable_ms: Option<u64>,
    /// The wall clock has stepped ahead while this node was the sole voter.
    pub(in crate::engine) is_unconfirmed: bool,
}

// Timestamps affect no decision without a wall clock, which no model supplies.
impl<C: TypeConfig> Fingerprinted<C> for LogClock<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(self.awaited_round);
    }
}

impl<C: TypeConfig> LogClock<C> {
    pub(in crate::engine) fn new(now: Instant, log_time: LogTime, forfeited_ms: u64) -> Self {
        Self {
            now,
            wall: None,
            log: Reading { time: log_time, at: now },
            sample: None,
            forfeited_ms,
            compared: None,
            peers: Vec::new(),
            voted: (None, 0),
            awaited_round: 0,
            forfeit_round: 0,
            revocable_ms: None,
            is_unconfirmed: false,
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

    pub(in crate::engine) fn forfeited_ms(&self) -> u64 {
        self.forfeited_ms
    }

    /// Returns whether that is a change.
    pub(in crate::engine) fn set_forfeited_ms(&mut self, ms: u64) -> bool {
        std::mem::replace(&mut self.forfeited_ms, ms) != ms
    }

    /// Records the wall clock. Returns whether it has moved ahead of log time since it was last compared with the peers'.
    #[inline]
    pub(in crate::engine) fn set_wall(&mut self, time: LogTime) -> bool {
        self.wall = Some(Reading { time, at: self.now });
        let log_time = self.time();
        if time <= log_time + AHEAD_MAX / 2 {
            self.compared = None;
            return false;
        }
        let expected = self.compared.map(|compared| compared.time_at(self.now));
        let is_new = expected.is_none_or(|expected| expected + AHEAD_MAX < time);
        let has_moved = is_new && log_time + AHEAD_MAX < self.without_forfeit(time);
        if has_moved || expected.is_some_and(|expected| time < expected) {
            self.compared = self.wall;
        }
        has_moved
    }

    /// By how much the wall clock is ahead of log time, if that is too much.
    pub(in crate::engine) fn excess(&self) -> Option<Duration> {
        Some(self.without_forfeit(self.wall()?).since(self.time())).filter(|excess| AHEAD_MAX < *excess)
    }

    /// Records that the log now ends with another leader's entry of this time. That may be earlier than the entries it has replaced.
    #[inline]
    pub(in crate::engine) fn follow(&mut self, time: LogTime) {
        self.log = Reading { time, at: self.now };
    }

    /// Records that the entry which has just arrived was still uncommitted when its own leader sent it, and so is probably new.
    #[inline]
    pub(in crate::engine) fn sample(&mut self, term: Term) {
        let is_delayed = self.sample.is_some_and(|(sampled, best)| {
            let elapsed = self.now.saturating_duration_since(best.at);
            sampled == term && self.log.time < best.time + elapsed.saturating_sub(elapsed / DRIFT_PARTS)
        });
        if !is_delayed {
            self.sample = Some((term, self.log));
        }
    }

    /// The log time of the leader of `term`, if this node knows it. That of another term may be one that no committed entry has.
    pub(in crate::engine) fn time_of(&self, term: Term) -> Option<LogTime> {
        self.sample.filter(|(sampled, _)| *sampled == term).map(|(_, reading)| reading.time_at(self.now))
    }

    /// The clocks for a candidate whose log ends in `last_term`.
    pub(in crate::engine) fn for_vote(&self, last_term: Term) -> VoterClock {
        VoterClock { wall: self.wall(), log_time: self.time_of(last_term), forfeited_ms: self.forfeited_ms }
    }

    pub(in crate::engine) fn forget_peers(&mut self) {
        self.peers.clear();
        (self.voted, self.awaited_round, self.forfeit_round) = ((None, 0), 0, 0);
    }

    pub(in crate::engine) fn on_vote(&mut self, from: C::NodeId, clock: &VoterClock, campaigned_at: Instant) {
        self.on_peer_clock(from, 0, clock.wall, Some(campaigned_at));
        let latest = clock.log_time.max(self.voted.0.map(|it| it.time_at(self.now)));
        self.voted =
            (latest.map(|time| Reading { time, at: self.now }), self.voted.1.max(clock.forfeited_ms));
    }

    /// Records the wall clock in a peer's response, unless a later one has overtaken that.
    pub(in crate::engine) fn on_peer_clock(
        &mut self,
        from: C::NodeId,
        round: u64,
        wall: Option<LogTime>,
        requested: Option<Instant>,
    ) {
        let clock = PeerClock { round, wall, requested, received: self.now };
        match self.peers.iter_mut().find(|(id, _)| *id == from) {
            Some((_, known)) if known.round < round => *known = clock,
            Some(_) => {}
            None => {
                // An idle leader keeps these.
                self.peers.reserve_exact(1);
                self.peers.push((from, clock));
            }
        }
    }

    /// Starts the log time of a new cluster, all of whose nodes have sent their clocks. The founder is its only voter at first, and will
    /// adopt its own clock anyway.
    pub(in crate::engine) fn bootstrap(&mut self) {
        let own = self.wall().unwrap_or_default();
        let peers = self.peers.iter().map(|(_, peer)| peer.earliest(self.now).unwrap_or_default());
        let mut walls = Vec::from_iter(peers.chain([own]));
        walls.sort_unstable();
        self.follow(self.time().max(own).max(walls[(walls.len() - 1) / 2]));
    }

    /// Starts the log time of `term` on its winner `id`: at the latest log time that a voter knows, or at the time that a quorum's clocks
    /// have reached. Returns whether the forfeit has changed.
    ///
    /// It never waits for a slow clock to catch up. After a predecessor whose clock was a year ahead, nothing would expire for a year.
    pub(in crate::engine) fn lead(
        &mut self,
        id: C::NodeId,
        term: Term,
        last_term: Term,
        membership: &Membership<C>,
    ) -> bool {
        let before = self.forfeited_ms;
        self.forfeited_ms = before.max(self.voted.1);
        self.revocable_ms = Some(self.forfeited_ms);
        let known = self.time_of(last_term).max(self.voted.0.map(|it| it.time_at(self.now)));
        let (reached, possible) = self.quorum_clock(id, membership, Duration::MAX);
        self.jump(term, self.time().max(known.unwrap_or_default()).max(self.without_forfeit(reached)));
        if possible != UNBOUNDED {
            self.forfeited_ms = self.lag_ms(possible);
        }
        self.compared = self.wall;
        // The voters must know of the forfeit before this leader grants a lease. And if its own clock is ahead, theirs may have been
        // corrected since they voted.
        let has_forfeited = before + (AHEAD_MAX.as_millis() as u64) < self.forfeited_ms;
        self.awaited_round = u64::from(has_forfeited || self.excess().is_some());
        before != self.forfeited_ms
    }

    /// Whether the leader must compare log time with the quorum's clocks, after a peer has sent `wall`.
    #[inline]
    pub(in crate::engine) fn needs_review(&self, wall: Option<LogTime>) -> bool {
        0 < self.forfeited_ms
            || 0 < self.awaited_round
            || wall.is_some_and(|wall| self.time() + AHEAD_MAX < wall)
    }

    /// Lowers the forfeit of the leader `id`, and moves its log time to a time that a quorum's clocks have reached. Clocks that it has
    /// heard more than `age_max` ago count only if it is waiting for them. Returns the size of the jump, if there is one.
    pub(in crate::engine) fn review(
        &mut self,
        id: C::NodeId,
        term: Term,
        membership: &Membership<C>,
        age_max: Duration,
        has_granted: bool,
    ) -> Option<Duration> {
        self.peers.retain(|(id, _)| membership.is_member(*id));
        let (reached, possible) = self.quorum_clock(id, membership, age_max);
        if membership.is_quorum(|voter| voter == id || self.peer(voter).is_some_and(|it| self.is_awaited(it)))
        {
            self.awaited_round = 0;
        }
        // No lease depends on the new forfeit yet, so log time may still go as far as a quorum's clocks have reached.
        let unforfeited = self.revocable_ms.filter(|ms| !has_granted && *ms < self.forfeited_ms);
        let late_start = unforfeited.map(|ms| LogTime::from_millis(reached.as_millis().saturating_sub(ms)));
        let start_jump = late_start.and_then(|time| self.jump_if_ahead(term, time));
        let lag_ms = self.lag_ms(possible);
        if lag_ms.saturating_add(AHEAD_MAX.as_millis() as u64) < self.forfeited_ms || lag_ms == 0 {
            self.forfeited_ms = lag_ms;
        }
        self.jump_if_ahead(term, self.without_forfeit(reached)).or(start_jump)
    }

    fn jump_if_ahead(&mut self, term: Term, time: LogTime) -> Option<Duration> {
        let jump = Some(time.since(self.time())).filter(|jump| AHEAD_MAX < *jump)?;
        self.jump(term, time);
        Some(jump)
    }

    /// Makes the next reading of the wall clock count as a step, if that is ahead.
    pub(in crate::engine) fn compare_again(&mut self) {
        (self.compared, self.is_unconfirmed) = (None, false);
    }

    pub(in crate::engine) fn await_round(&mut self, round: u64) {
        self.awaited_round = round;
    }

    fn jump(&mut self, term: Term, time: LogTime) {
        self.follow(time);
        self.sample = Some((term, self.log));
    }

    /// The time that a quorum's clocks have certainly reached, and the latest that they may have reached.
    fn quorum_clock(
        &self,
        id: C::NodeId,
        membership: &Membership<C>,
        age_max: Duration,
    ) -> (LogTime, LogTime) {
        // An awaited response counts at any age. Otherwise the wait could end without the jump, which would then shorten new leases.
        let counts = |it: &&PeerClock| {
            self.is_awaited(it) || self.now.saturating_duration_since(it.received) <= age_max
        };
        let time = |voter, bound: fn(&PeerClock, Instant) -> Option<LogTime>| {
            if voter == id { self.wall() } else { bound(self.peer(voter).filter(counts)?, self.now) }
        };
        (
            membership.quorum_value(|voter| time(voter, PeerClock::earliest).unwrap_or_default()),
            membership.quorum_value(|voter| time(voter, PeerClock::latest).unwrap_or(UNBOUNDED)),
        )
    }

    fn is_awaited(&self, clock: &PeerClock) -> bool {
        (1..=clock.round).contains(&self.awaited_round)
    }

    fn peer(&self, id: C::NodeId) -> Option<&PeerClock> {
        self.peers.iter().find_map(|(peer, clock)| (*peer == id).then_some(clock))
    }

    /// By how much log time lags `wall`, or 0 if that is tolerable.
    fn lag_ms(&self, wall: LogTime) -> u64 {
        Some(wall.since(self.time())).filter(|lag| AHEAD_MAX < *lag).map_or(0, |lag| lag.as_millis() as u64)
    }

    fn without_forfeit(&self, wall: LogTime) -> LogTime {
        LogTime::from_millis(wall.as_millis().saturating_sub(self.forfeited_ms))
    }
}

impl PeerClock {
    fn earliest(&self, now: Instant) -> Option<LogTime> {
        Some(Reading { time: self.wall?, at: self.received }.time_at(now))
    }

    fn latest(&self, now: Instant) -> Option<LogTime> {
        Some(Reading { time: self.wall?, at: self.requested? }.time_at(now))
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The current log time, if this node has led in the term of its last entry, or has received an entry of that term while it was new.
    pub(crate) fn log_time(&self, now: Instant) -> Option<LogTime> {
        let (term, reading) = self.clock.sample?;
        (term == self.log().last().term).then(|| reading.time_at(now))
    }

    /// Whether this leader must append no command, because log time may be about to jump, or the voters may not know of a forfeit.
    #[inline]
    pub(in crate::engine) fn holds_for_clock(&self) -> bool {
        0 < self.clock.awaited_round && self.as_leader().is_some()
    }

    /// Whether this leader needs heartbeats to find or announce the forfeit. A quiesced group would keep one that is too high, and
    /// its next downtime would not count.
    #[inline]
    pub(in crate::engine) fn has_unsettled_forfeit(&self) -> bool {
        let LogClock { forfeited_ms, forfeit_round, wall, .. } = self.clock;
        let is_unknown = forfeited_ms == HardState::<C>::UNKNOWN_FORFEIT_MS && wall.is_some();
        self.as_leader().is_some_and(|leader| is_unknown || leader.round < forfeit_round)
    }
}
