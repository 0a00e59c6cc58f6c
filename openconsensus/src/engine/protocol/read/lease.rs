//! Leader leases: what a voter promises, and why the leader may rely on it.
//!
//! A leader that holds a lease serves linearizable reads without a heartbeat round (thesis 6.4.1). That is
//! safe if no other leader can be elected before the lease expires.
//!
//! # Protocol
//!
//! * **Promise.** A node that responds to a heartbeat promises not to help elect any other node for
//!   `election_timeout_ms`, measured on its own clock from the *arrival* of the heartbeat. Until then it
//!   rejects the vote and pre-vote requests of other nodes, and does not campaign. The promise survives
//!   changes of role and term.
//! * **Restart.** The hard state has the length of the node's promises, and not their time or holder, so a
//!   heartbeat costs no write. A node that starts with a nonzero term assumes that it has just made one to an
//!   unknown leader. It helps elect no node at all for the stored length, also with leases disabled. With
//!   leases enabled it waits at least one timeout. Heartbeats do not narrow this start-up promise. It binds
//!   every node that has run before, and all nodes of a split-off group, whose first leader takes office
//!   without an election. A node in term 0 has an empty log, and never votes.
//! * **Sole voter.** The only voter may have made a promise too: to a leader that has removed or demoted
//!   itself, and serves lease reads until it learns that this is committed. So it skips the start-up promise
//!   only if its stored state rules that out ([`owes_no_promise`]).
//! * **Durability.** A response reports the promise only once its length and the node's term are durable.
//!   Otherwise the node could restart with a shorter timeout. Or it could restart in an older term, accept a
//!   delayed heartbeat of a deposed leader, and make a conflicting promise to it.
//! * **Lease.** The leader records when it *sent* each heartbeat round, which is before any heartbeat of that
//!   round arrived. It counts a promise from the send time of the round that the response names, and shortens
//!   it by the allowed clock drift and by the longest undetected pause of its own clock
//!   ([`guaranteed_duration`]). An append response names no round, and does not extend the lease. The lease
//!   lasts while the promises of a quorum of the effective membership do. The leader counts itself, because
//!   it steps down before it votes for another node.
//! * **Read.** The time of a step is taken after the request arrived. If the lease extends beyond that time,
//!   and an entry of the leader's term is committed, then the commit index covers every write that was
//!   acknowledged to a client before. That time is the read's linearization point.
//!
//! # Proof, including membership changes
//!
//! Let the leader of term T serve a read under a lease from a quorum of its effective membership M. Suppose
//! that a leader of a later term has been elected by then, and let L be the first one in real time.
//!
//! 1. When L is elected, only leaders of terms up to T have created entries. An entry of term T is committed,
//!    and L has every committed entry (Leader Completeness, Raft paper 5.4.3). So all of L's entries after
//!    that one have term T: L's log is a prefix of the lease holder's, and contains all that the lease holder
//!    knows to be committed.
//! 2. At most one membership change is uncommitted at a time (thesis 4.1). So L was elected under M or under
//!    the membership before M. A quorum of either intersects every quorum of M, so some voter V both
//!    contributed to the lease and voted for L.
//! 3. V voted after it responded to the heartbeat, because a node in a later term rejects that heartbeat. V's
//!    promise lasts at least as long as the lease. So V voted while bound by its promise, which it does only
//!    in a leadership transfer.
//! 4. A transfer into a term after T + 1 needs a leader of a term after T that was elected before L, contrary
//!    to the choice of L. A transfer into T + 1 starts with a `TimeoutNow` from the lease holder. But sending
//!    `TimeoutNow` revokes the lease for the remainder of the term, since the message may be delayed for any
//!    time. So L does not exist.
//!
//! # Clock assumptions
//!
//! The rates of any two clocks differ by at most
//! [`lease_clock_drift_ppm_max`](crate::Config::lease_clock_drift_ppm_max), and no clock jumps forward.
//!
//! A clock may pause, as in a suspended virtual machine. On a voter that lengthens the promise, which is
//! safe. On a leader it would lengthen the lease, so the driver must report it with
//! [`Input::ClockJumped`](crate::engine::Input::ClockJumped). A process that pauses while its clock keeps
//! running needs no handling: on resuming it finds that its lease has expired.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::protocol::leader::Leader;
use crate::engine::protocol::log::Log;
use crate::engine::{Engine, Recovered, Role, fingerprint, millis};
use crate::types::{MembershipAt, TypeConfig};

/// This node's promise not to help elect any node but `to` before `until`.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Promise<C: TypeConfig> {
    /// The leader that holds the promise. `None` until the first heartbeat.
    to: Option<C::NodeId>,
    until: Instant,
    /// The end of the start-up promise, which also binds against `to`: the previous process may have promised
    /// any leader.
    start_up_until: Option<Instant>,
}

fingerprint!(Promise<C> { node: to; deadline: until, start_up_until });

impl<C: TypeConfig> Promise<C> {
    /// The start-up promise, which covers any promise that the previous process may have made.
    pub(in crate::engine) fn after_start(
        config: &ValidConfig,
        recovered: &Recovered<C>,
        log: &Log<C>,
        now: Instant,
    ) -> Option<Self> {
        let promise_ms = configured_promise_ms(config).max(recovered.hard_state.promise_ms);
        let has_run = 0 < recovered.hard_state.term;
        let until = now + millis(promise_ms);
        let may_owe = 0 < promise_ms && has_run && !owes_no_promise(recovered, log);
        may_owe.then_some(Self { to: None, until, start_up_until: Some(until) })
    }

    pub(in crate::engine::protocol) fn until(&self) -> Instant {
        self.until
    }
}

/// The length of the promises that a node makes with `config`, or 0 if it makes none.
fn configured_promise_ms(config: &ValidConfig) -> u64 {
    config.lease_clock_drift_ppm_max.map_or(0, |_| config.election_timeout_ms)
}

/// Whether the node is the only voter, and no leader can hold a lease on a promise of its previous process.
fn owes_no_promise<C: TypeConfig>(recovered: &Recovered<C>, log: &Log<C>) -> bool {
    let (hard_state, MembershipAt { log_id, membership }) = (recovered.hard_state, log.membership_at());
    // A node campaigns only once its promises have ended, and reports none in a term that is not durable. So
    // it can owe one only to a rival that has won this term.
    let has_campaigned = hard_state.voted_for == Some(recovered.id);
    // That rival would have removed itself in this term, and has had no lease since it committed that.
    let has_no_rival = log_id.term < hard_state.term || log_id.index <= log.committed();
    // A leader begins its term with a no-op. So a term that begins with a membership is that of a bootstrap
    // or recovery, and has no leader.
    let previous_term = log_id.index.checked_sub(1).and_then(|index| log.term_at(index));
    let is_new_cluster =
        log_id.term == hard_state.term && previous_term.is_some_and(|term| term < log_id.term);
    membership.is_quorum(|id| id == recovered.id) && (has_campaigned && has_no_rival || is_new_cluster)
}

impl<C: TypeConfig> Engine<C> {
    /// Makes a promise to `leader`, whose heartbeat has just arrived. Returns the duration in milliseconds
    /// that the response may report: 0 while the hard state is not durable.
    pub(in crate::engine::protocol) fn promise(&mut self, now: Instant, leader: C::NodeId) -> u64 {
        self.store_promise(now);
        let promise_ms = configured_promise_ms(&self.config);
        if promise_ms == 0 {
            return 0;
        }
        let start_up_until = self.promise.as_ref().and_then(|promise| promise.start_up_until);
        self.promise =
            Some(Box::new(Promise { to: Some(leader), until: now + millis(promise_ms), start_up_until }));
        if self.writes.is_done(self.writes.of_hard_state()) { promise_ms } else { 0 }
    }

    /// Brings the stored length of the promises to the configured one: at once if that is longer, and
    /// otherwise once the start-up promise has expired. It is called at each change of term too, so that a
    /// new node needs no write of its own for it.
    pub(in crate::engine::protocol) fn store_promise(&mut self, now: Instant) {
        let configured_ms = configured_promise_ms(&self.config);
        if self.promise_ms < configured_ms || configured_ms < self.promise_ms && !self.is_starting(now) {
            self.promise_ms = configured_ms;
            self.writes.stage_hard_state();
        }
    }

    /// Whether the start-up promise still binds this node.
    fn is_starting(&self, now: Instant) -> bool {
        self.promise.as_ref().and_then(|it| it.start_up_until).is_some_and(|until| now < until)
    }

    /// Whether a promise forbids this node to help elect `candidate`.
    pub(in crate::engine) fn is_bound_against(&self, candidate: C::NodeId, now: Instant) -> bool {
        self.is_starting(now)
            || self
                .promise
                .as_ref()
                .is_some_and(|promise| promise.to != Some(candidate) && now < promise.until)
    }

    /// The remaining time of this node's lease, or `None` if it has no valid one.
    pub(in crate::engine) fn lease_left(&self, now: Instant) -> Option<Duration> {
        self.as_leader()?.lease_left(self.id, &self.config, &self.log, now)
    }

    /// Voids the lease. The recorded send times of heartbeat rounds are unreliable now, so responses to those
    /// rounds must not renew it either.
    pub(in crate::engine::protocol) fn on_clock_jump(&mut self) {
        if self.config.lease_clock_drift_ppm_max.is_none() {
            return;
        }
        self.counters.clock_jumps += 1;
        if let Role::Leader(leader) = &mut self.role {
            leader.rounds.forget();
            for progress in leader.peers.values_mut() {
                progress.liveness.forget_promise();
            }
        }
    }
}

impl<C: TypeConfig> Leader<C> {
    /// The remaining time of the lease, at most `election_timeout_ms`, or `None` if there is no valid lease.
    pub(in crate::engine) fn lease_left(
        &self,
        id: C::NodeId,
        config: &ValidConfig,
        log: &Log<C>,
        now: Instant,
    ) -> Option<Duration> {
        config.lease_clock_drift_ppm_max?;
        let has_committed_in_term = self.term_start() <= log.committed();
        if !has_committed_in_term || self.is_lease_revoked() || self.transfer.is_some() {
            return None;
        }
        // A sole voter that learns of this commit may forget its promise.
        if !log.membership().is_voter(id) && log.membership_at().log_id.index <= log.committed() {
            return None;
        }
        // The leader's own promise does not expire while it leads.
        let longest = now + millis(config.election_timeout_ms);
        let end = log.membership().quorum_value(|voter| match self.peers.get(&voter) {
            _ if voter == id => Some(longest),
            Some(progress) => progress.liveness.lease_until(),
            None => None,
        })?;
        (now < end).then(|| end.min(longest) - now)
    }
}

/// How long after sending a heartbeat the leader may rely on a promise of `promise_ms`, on its own clock and
/// under the worst allowed drift and pause. `None` if leases are disabled.
pub(in crate::engine) fn guaranteed_duration(config: &ValidConfig, promise_ms: u64) -> Option<Duration> {
    let drift_ppm = config.lease_clock_drift_ppm_max?;
    // Capped at this node's own timeout, because pauses of its clock are tracked only over that window.
    let promise_us = 1000 * promise_ms.min(config.election_timeout_ms);
    let drift_adjusted = Duration::from_micros(promise_us * 1_000_000 / (1_000_000 + drift_ppm));
    Some(drift_adjusted.saturating_sub(config.clock_stop_allowance()))
}
