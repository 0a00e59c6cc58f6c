//! A node that is about to found a history first waits for a cluster that lists it.
//!
//! An empty node cannot tell a first start from a lost disk, and a sole voter cannot tell its stores from a
//! copy that was made before the cluster grew. Neither knows whom to ask, but that cluster's leader keeps
//! sending it messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::engine::timer::Timer;
use crate::engine::{Engine, Input, Reply, RequestId, Role, millis};
use crate::error::{InitializeError, JoinError};
use crate::message::VoteKind;
use crate::monitoring::health::HealthFault;
use crate::types::{ClusterId, LogId, TypeConfig};

/// A bootstrap that waits for the end of the start wait.
#[derive(Clone, Debug)]
pub(super) struct WaitingBootstrap<C: TypeConfig> {
    pub(super) request: RequestId,
    pub(super) cluster: ClusterId,
    pub(super) nodes: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig> Engine<C> {
    /// Sets how long after `now` a sole voter campaigns, and an empty node bootstraps a cluster. A leader
    /// that lists this node must get through in that time. [`new`](Self::new) sets the
    /// [`start_wait`](crate::Config::start_wait) for a network that reconnects within a second. Call this
    /// before the first step.
    pub fn set_start_wait(&mut self, now: Instant, wait: Duration) {
        let may_found = self.awaits_sole_election() || self.log.membership().is_empty();
        self.timers.set_or_stop(Timer::Start, (may_found && !wait.is_zero()).then_some(now + wait));
        self.schedule_sole_election(now);
    }

    /// When the start wait ends, if this node is a sole voter whose election waits for that.
    pub(crate) fn sole_election_at(&self) -> Option<Instant> {
        self.timers.deadline(Timer::Start).filter(|_| self.is_sole_voter())
    }

    /// Whether this node is a quorum by itself.
    pub(super) fn is_sole_voter(&self) -> bool {
        let membership = self.log.membership();
        membership.names(self.id, self.store) && membership.is_quorum(|id| id == self.id)
    }

    fn awaits_sole_election(&self) -> bool {
        matches!(self.role, Role::Follower(None)) && self.is_sole_voter()
    }

    /// A sole voter has no vote to split, so it needs no random timeout. It waits only for the start wait and
    /// a lease promise.
    fn schedule_sole_election(&mut self, now: Instant) {
        if self.awaits_sole_election() {
            let promised = self.promise.as_ref().map_or(now, |promise| promise.until());
            self.timers.set(Timer::Election, promised.max(self.timers.deadline(Timer::Start).unwrap_or(now)));
        }
    }

    pub(super) fn shorten_start_wait(&mut self, now: Instant, at: Instant) {
        if !self.timers.is_set(Timer::Start) {
            return;
        }
        if at <= now {
            return self.end_start_wait(now);
        }
        self.timers.set_earlier(Timer::Start, at);
        self.schedule_sole_election(now);
    }

    pub(super) fn end_start_wait(&mut self, now: Instant) {
        self.timers.stop(Timer::Start);
        self.schedule_sole_election(now);
        self.resume_waiting_bootstraps(now);
    }

    /// Repeats the waiting bootstraps. Each fails if a cluster has contacted this node meanwhile.
    pub(super) fn resume_waiting_bootstraps(&mut self, now: Instant) {
        for WaitingBootstrap { request, cluster, nodes } in std::mem::take(&mut self.waiting_bootstraps) {
            match self.leader().filter(|id| nodes.contains_key(id)) {
                // That node has bootstrapped meanwhile.
                Some(id) => self.reply(
                    request,
                    Reply::InitializeFailed(InitializeError::Join(JoinError::Founding { id })),
                ),
                None => self.on_initialize(now, request, cluster, nodes),
            }
        }
    }

    /// Notes a call that the network has rejected. A host is also called for the groups of others, so its
    /// nodes do not count these.
    pub(super) fn on_call_rejected(&mut self, now: Instant) {
        if !self.is_on_host {
            self.rejected_call_at = Some(now);
            self.resume_waiting_bootstraps(now);
        }
    }

    /// Why this node may not bootstrap now, if a cluster contacts it.
    pub(super) fn objection_to_bootstrap(&self, now: Instant) -> Option<JoinError<C>> {
        if let Some((id, cluster)) = self.calling_cluster(now) {
            return Some(JoinError::NotEmpty { id, cluster, ours: ClusterId::NONE });
        }
        let reason = "a cluster has a member at this address, and keeps calling: join that cluster, or give the new one another name";
        let is_called = self.rejected_call_at.is_some_and(|at| self.is_recent_call(now, at));
        is_called.then(|| JoinError::Refused { id: self.id, reason: reason.into() })
    }

    /// A former leader campaigns late. Until then it contacts the voters, so that their start wait need not
    /// outlast its silence. The request belongs to no campaign, so the responses are ignored.
    pub(super) fn contact_voters(&mut self, now: Instant) {
        let next = now + millis(self.config.election_timeout_ms_max());
        if matches!(self.role, Role::Follower(None)) {
            self.send_vote_requests(VoteKind::Pre, 0);
            let is_silent = self.timers.deadline(Timer::Election).is_some_and(|at| next < at);
            self.timers.set_or_stop(Timer::Call, is_silent.then_some(next));
        }
    }

    pub(super) fn fail_waiting_bootstraps(&mut self) {
        for WaitingBootstrap { request, cluster, nodes } in std::mem::take(&mut self.waiting_bootstraps) {
            self.fail_input(Input::Initialize { request, cluster, nodes });
        }
    }

    /// Prolongs the wait of a sole voter while a candidate's log, which ends with `last`, shows that the
    /// cluster has gone on without it. A leader that has just removed itself may have a longer log too, but
    /// is known, and has no entry of a later term.
    pub(super) fn yield_to_candidate(&mut self, now: Instant, candidate: C::NodeId, last: LogId) {
        let Some(until) = self.sole_election_at() else { return };
        let (own, membership) = (self.log.last(), self.log.membership());
        let is_known = membership.is_member(candidate) || membership.store(candidate).is_some();
        if own.term < last.term || own < last && !is_known {
            let after_next_request = now + millis(3 * self.config.election_timeout_ms_max());
            self.timers.set(Timer::Start, until.max(after_next_request));
        }
    }

    /// The fault of a sole voter that another cluster contacts. That cluster may be a retired one, so the
    /// node serves on.
    pub(in crate::engine) fn rival_fault(&self, now: Instant) -> Option<HealthFault> {
        let (_, cluster) = self.calling_cluster(now)?;
        (cluster != self.log.membership().cluster() && self.is_sole_voter())
            .then_some(HealthFault::OtherCluster)
    }
}
