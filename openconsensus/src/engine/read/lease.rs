//! Leases: what voters promise, and what a leader may rely on.
//!
//! A read by lease is answered without asking anybody (thesis 6.4.1). It is linearizable because no other leader can have
//! been elected when its time was read:
//!
//! * **Promise.** A node that answers a heartbeat promises the leader to help elect nobody else for
//!   `election_timeout_ms`, from the moment in which the heartbeat *arrived*, by its own clock: it grants no vote and
//!   no pre-vote to others and does not vote for itself. The promise outlives its role, and terms that it hears of. It
//!   does not outlive a restart, so a node that has a term begins with a promise to nobody in particular. That is so with every
//!   node that has run, and with all nodes of a group that was split off, which need no votes to begin. A node without a term
//!   has no log either, and never votes. Heartbeats do not narrow this start-up promise.
//! * **Durability.** A response reports the promise only once the term is durable. Otherwise the node could restart in an
//!   older term, accept a delayed heartbeat of a deposed leader, and make a conflicting promise to that leader.
//! * **Lease.** The leader remembers when it *sent* each round of heartbeats. That is before any of them arrived, so by
//!   its own clock the promise in an answer lasts from then on for the time that was promised, divided by how much
//!   faster the clock of the voter may go, and less by what its own clock may have stood still unnoticed. An answer
//!   counts with the time of the very round that it names; an answer to an append names none, and counts nothing. The
//!   lease lasts as long as the promises of a quorum of the membership in force do. The leader keeps its own promise: it
//!   is no leader any more when it votes for somebody else.
//! * **Reading.** The time of the step was taken after the request had come in. If the lease lasts beyond that time and an
//!   entry of the leader's own term is committed, its commit index covers every write that anybody was told of before:
//!   the read takes effect at that time.
//!
//! Why a quorum of promises is enough while the membership changes: let a leader of term T hold a lease by its membership
//! M, and let L be the first node, in real time, that is elected in a later term. Nobody but leaders of T and before has
//! made entries then, an entry of T is committed, and L has all that is committed (Leader Completeness, 5.4.3). What L has
//! behind that entry is therefore of term T, a part of the leader's own log that contains all that the leader knows to be
//! committed. Only one change of membership is under way at a time (thesis 4.1), so the membership by which L was
//! elected is M or the one before it, and a quorum of either has a voter in common with every quorum of M. That voter
//! took part in the lease and voted for L. It voted after it had answered the heartbeat, because a node in a later term
//! does not answer it; and it did not vote before its promise was over, unless in a transfer of leadership. A transfer
//! into a later term than T + 1 needs a leader that was elected before L. One into T + 1 begins with `TimeoutNow` from the
//! leader itself. It has no lease from then on until its term ends, because that message may arrive late.
//!
//! It rests on the clocks: no two may differ in speed by more than
//! [`lease_clock_drift_ppm_max`](crate::Config::lease_clock_drift_ppm_max), and none may jump ahead. One that stops, with
//! the machine that it belongs to, makes a voter's promise longer, which is safe, and a leader's lease too long:
//! [`Input::ClockJumped`](crate::engine::Input::ClockJumped) tells of it. A process that is stopped while its clock goes on needs
//! nothing: its lease has run out when it goes on.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::log::Log;
use crate::engine::replication::leader::Leader;
use crate::engine::{Engine, Recovered, Role, fingerprint, millis};
use crate::type_config::TypeConfig;

/// What this node has promised: to help elect nobody but `to` until then.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Promise<C: TypeConfig> {
    /// `None` until the first heartbeat.
    to: Option<C::NodeId>,
    until: Instant,
    /// The end of the start-up promise, which also binds against `to`: the previous process may have promised any leader.
    start_up_until: Option<Instant>,
}

fingerprint!(Promise<C> { node: to; deadline: until, start_up_until });

impl<C: TypeConfig> Promise<C> {
    /// What a node may have promised before it was started.
    pub(in crate::engine) fn after_start(
        config: &ValidConfig,
        recovered: &Recovered<C>,
        now: Instant,
    ) -> Option<Self> {
        config.lease_clock_drift_ppm_max?;
        let has_run = 0 < recovered.hard_state.term;
        let until = now + millis(config.election_timeout_ms);
        has_run.then_some(Self { to: None, until, start_up_until: Some(until) })
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Promises `leader`, whose heartbeat has just arrived, to elect nobody else. Returns what the answer may say.
    pub(in crate::engine) fn promise(&mut self, now: Instant, leader: C::NodeId) -> u64 {
        if self.config.lease_clock_drift_ppm_max.is_none() {
            return 0;
        }
        let promise_ms = self.config.election_timeout_ms;
        let start_up_until = self.promise.as_ref().and_then(|promise| promise.start_up_until);
        self.promise = Some(Promise { to: Some(leader), until: now + millis(promise_ms), start_up_until });
        if self.writes.is_done(self.writes.of_hard_state()) { promise_ms } else { 0 }
    }

    /// Whether a promise keeps this node from helping to elect `candidate`.
    pub(in crate::engine) fn is_bound_against(&self, candidate: C::NodeId, now: Instant) -> bool {
        self.promise.as_ref().is_some_and(|promise| {
            let is_starting = promise.start_up_until.is_some_and(|until| now < until);
            is_starting || promise.to != Some(candidate) && now < promise.until
        })
    }

    /// How much longer this node may answer reads by its lease. `None` when it may not now.
    pub(in crate::engine) fn lease_left(&self, now: Instant) -> Option<Duration> {
        self.as_leader()?.lease_left(self.id, &self.config, &self.log, now)
    }

    /// What was promised for a time after rounds of heartbeats cannot be told any more: these rounds count no longer.
    pub(in crate::engine) fn on_clock_jump(&mut self) {
        if self.config.lease_clock_drift_ppm_max.is_none() {
            return;
        }
        self.counters.clock_jumps += 1;
        if let Role::Leader(leader) = &mut self.role {
            leader.rounds.forget();
            for progress in leader.peers.values_mut() {
                progress.lease_until = None;
            }
        }
    }
}

impl<C: TypeConfig> Leader<C> {
    /// How much longer reads may be answered by the lease, at most `election_timeout_ms`. `None` when they may not now.
    pub(in crate::engine) fn lease_left(
        &self,
        id: C::NodeId,
        config: &ValidConfig,
        log: &Log<C>,
        now: Instant,
    ) -> Option<Duration> {
        config.lease_clock_drift_ppm_max?;
        let is_settled = self.term_start <= log.committed();
        if !is_settled || self.lease_is_given_up || self.transfer.is_some() {
            return None;
        }
        // The leader's own promise never ends.
        let longest = now + millis(config.election_timeout_ms);
        let end = log.membership().quorum_value(|voter| match self.peers.get(&voter) {
            _ if voter == id => Some(longest),
            Some(progress) => progress.lease_until,
            None => None,
        })?;
        (now < end).then(|| end.min(longest) - now)
    }
}

/// For how long after a heartbeat was sent a promise of `promise_ms` in its answer holds by this node's clock, whatever the
/// clocks do within what is allowed.
pub(in crate::engine) fn certain_time(config: &ValidConfig, promise_ms: u64) -> Option<Duration> {
    let drift_ppm = config.lease_clock_drift_ppm_max?;
    // No longer than this node itself promises: stops of its clock are noticed for as long.
    let promise_us = 1000 * promise_ms.min(config.election_timeout_ms);
    let certain = Duration::from_micros(promise_us * 1_000_000 / (1_000_000 + drift_ppm));
    Some(certain.saturating_sub(config.clock_stop_allowance()))
}
