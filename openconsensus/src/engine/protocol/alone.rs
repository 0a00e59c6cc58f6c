//! A node that would serve alone first waits for a cluster that lists it.
//!
//! An empty node cannot tell a first start from a lost disk, and a sole voter cannot tell its stores from a copy that was made before
//! the cluster grew. Neither knows whom to ask, but that cluster's leader keeps calling.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::engine::timer::Timer;
use crate::engine::{Engine, Input, RequestId, Role, millis};
use crate::monitoring::health::HealthFault;
use crate::types::{ClusterId, LogId, TypeConfig};

/// A bootstrap with one node, which waits for the end of the start wait.
#[derive(Clone, Debug)]
pub(super) struct LoneBootstrap<C: TypeConfig> {
    pub(super) request: RequestId,
    pub(super) cluster: ClusterId,
    pub(super) nodes: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig> Engine<C> {
    /// Sets how long after `now` a sole voter campaigns, and an empty node bootstraps a cluster with itself alone. A leader that
    /// lists this node must get through in that time. [`new`](Self::new) sets the [`start_wait`](crate::Config::start_wait) for a
    /// network that reconnects within a second. Call this before the first step.
    pub fn set_start_wait(&mut self, now: Instant, wait: Duration) {
        let may_serve_alone = self.awaits_sole_election() || self.log.membership().is_empty();
        self.timers.set_or_stop(Timer::Start, (may_serve_alone && !wait.is_zero()).then_some(now + wait));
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

    /// A sole voter has no vote to split, so it needs no random timeout. It waits only for the start wait and a lease promise.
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
        self.resume_lone_bootstraps(now);
    }

    /// Repeats the waiting bootstraps. Each fails if a cluster has called meanwhile.
    pub(super) fn resume_lone_bootstraps(&mut self, now: Instant) {
        for LoneBootstrap { request, cluster, nodes } in std::mem::take(&mut self.lone_bootstraps) {
            self.on_initialize(now, request, cluster, nodes);
        }
    }

    pub(super) fn fail_lone_bootstraps(&mut self) {
        for LoneBootstrap { request, cluster, nodes } in std::mem::take(&mut self.lone_bootstraps) {
            self.fail_input(Input::Initialize { request, cluster, nodes });
        }
    }

    /// Prolongs the wait of a sole voter while a candidate's log, which ends with `last`, shows that the cluster has gone on without
    /// it. A leader that has just removed itself may have a longer log too, but is known, and has no entry of a later term.
    pub(super) fn yield_to_candidate(&mut self, now: Instant, candidate: C::NodeId, last: LogId) {
        let Some(until) = self.sole_election_at() else { return };
        let (own, membership) = (self.log.last(), self.log.membership());
        let is_known = membership.is_member(candidate) || membership.store(candidate).is_some();
        if own.term < last.term || own < last && !is_known {
            let after_next_request = now + millis(3 * self.config.election_timeout_ms_max());
            self.timers.set(Timer::Start, until.max(after_next_request));
        }
    }

    /// The fault of a sole voter that another cluster calls. That cluster may be a retired one, so the node serves on.
    pub(in crate::engine) fn rival_fault(&self, now: Instant) -> Option<HealthFault> {
        let (_, cluster) = self.calling_cluster(now)?;
        (cluster != self.log.membership().cluster() && self.is_sole_voter())
            .then_some(HealthFault::OtherCluster)
    }
}
