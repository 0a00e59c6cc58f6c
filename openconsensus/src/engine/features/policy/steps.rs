//! Connects the [leadership policy](crate::engine::features::policy) to Raft: shows it the node, and has its
//! actions executed.

use std::time::Instant;

use crate::engine::features::policy::{Action, Period, Store};
use crate::engine::timer::Timer;
use crate::engine::{Engine, millis};
use crate::monitoring::health::{Health, HealthFault, PeerStatus};
use crate::monitoring::metrics::RoleName;
use crate::types::{Index, LogId, Term, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// The health of this node and, if it leads, of its peers.
    pub fn health(&self, now: Instant) -> Health<C> {
        let mut health = self.policy.health(&self.node_view(now));
        let diverged = self.has_verdict().then_some(HealthFault::Diverged);
        health.own.fault = self.loss_fault().or(diverged).or(health.own.fault).or(self.rival_fault(now));
        health
    }

    /// Whether this node leads, and none of its pending entries has reached a quorum and the required zones
    /// for the [stall timeout](crate::Tuning::write_stall_timeout_ms). That may last, so a driver should not
    /// let its callers wait without a deadline.
    #[inline]
    pub fn is_commit_blocked(&self) -> bool {
        self.policy.is_commit_blocked()
    }

    /// The part of a commit that does not depend on the load, in seconds.
    pub(crate) fn commit_latency(&self, now: Instant) -> f64 {
        self.policy.commit_latency(now, self.config(), self.writes(), || self.node_view(now))
    }

    #[inline]
    pub(crate) fn is_speed_wanted(&self) -> bool {
        self.policy.is_speed_wanted()
    }

    #[cold]
    pub(crate) fn on_period(&mut self, now: Instant, store: Store, period: Period, is_overloaded: bool) {
        let (policy, node) = self.lend_policy(now);
        let action = policy.on_period(&node, store, period, is_overloaded);
        self.execute(now, action);
    }

    /// [`DiskStalled`](HealthFault::DiskStalled) or [`ApplyStalled`](HealthFault::ApplyStalled), if a call of
    /// this node's own stores is.
    #[inline]
    pub(crate) fn stall(&self, now: Instant) -> Option<HealthFault> {
        if self.is_disk_stalled(now) {
            return Some(HealthFault::DiskStalled);
        }
        let backlog = self.policy.apply_delay().backlog()?;
        let is_late = backlog.has_waited(now, self.config().stall_timeout());
        is_late.then(|| self.delay_fault(now)).flatten().filter(|fault| *fault == HealthFault::ApplyStalled)
    }

    /// Whether committed entries have waited an election timeout for this node's stores, or it installs a
    /// snapshot.
    #[inline]
    pub(crate) fn has_backlog(&self, now: Instant) -> bool {
        let backlog = self.policy.apply_delay().backlog();
        backlog.is_some_and(|backlog| backlog.has_waited(now, millis(self.config().election_timeout_ms)))
            || self.snapshots().installing.is_some()
    }

    /// Whether a call that could stall with `fault` is in flight.
    pub(crate) fn awaits_store(&self, fault: HealthFault) -> bool {
        if fault == HealthFault::DiskStalled {
            !self.writes().is_done(self.writes().of_all(self.log()))
        } else {
            self.log().applied().index < self.log().dispatched()
        }
    }

    #[inline]
    pub(crate) fn host_fault(&self) -> Option<HealthFault> {
        self.policy.host_fault
    }

    /// Sets the stall that this node shares with all others of its host. It reports that as its own, and
    /// declines transfers.
    #[cold]
    pub(crate) fn set_host_fault(&mut self, now: Instant, fault: Option<HealthFault>) {
        self.policy.host_fault = fault;
        self.mark_dirty();
        if let Some(leader) = self.followed() {
            self.report_health(now, leader);
        }
    }

    /// The voters that are fittest to lead, if they could take over at once, with their match indexes. Empty
    /// on a follower, during a transfer, and while the `host_stall` may be due to a snapshot that this leader
    /// prepares for a peer.
    pub(crate) fn best_successors(
        &self,
        now: Instant,
        host_stall: Option<HealthFault>,
    ) -> Vec<(C::NodeId, Index)> {
        let is_free = host_stall != Some(HealthFault::ApplyStalled)
            || !self.policy.prepares_snapshot(&self.node_view(now));
        let Some(view) = self.view(now).filter(|view| is_free && view.leader.transfer.is_none()) else {
            return Vec::new();
        };
        let voters = view.voters();
        let best = voters.iter().map(|(_, peer)| peer.fitness()).max();
        let is_best = |peer: &PeerStatus| peer.is_fit() && Some(peer.fitness()) == best;
        voters.iter().filter(|(_, peer)| is_best(peer)).map(|(id, peer)| (*id, peer.matched)).collect()
    }

    pub(in crate::engine) fn delay_fault(&self, now: Instant) -> Option<HealthFault> {
        self.policy.delay_fault(&self.node_view(now))
    }

    /// The policy's measurements at each tick of a leader. Entries up to `matched` have enough replicas to
    /// commit.
    pub(in crate::engine) fn tick_policy(&mut self, now: Instant, matched: Index) {
        self.note_commit(now, self.known_commit());
        let (policy, node) = self.lend_policy(now);
        if !node.is_quiesced {
            policy.note_own_leadership(&node);
        }
        policy.watch_commits(&node, matched);
    }

    /// Tells the policy of the leader's commit index, with which it compares its applied index.
    pub(in crate::engine) fn note_commit(&mut self, now: Instant, commit: LogId) {
        let (policy, node) = self.lend_policy(now);
        policy.note_commit(&node, commit);
    }

    pub(in crate::engine) fn known_commit(&self) -> LogId {
        self.log().log_id_at(self.log().committed()).unwrap_or_default()
    }

    /// Asks the policy whether this node should go on leading. `claimant` has just passed a trial election.
    pub(in crate::engine) fn reconsider(&mut self, now: Instant, claimant: Option<C::NodeId>) {
        let has_quorum_contact = self.has_quorum_contact(now);
        let (policy, node) = self.lend_policy(now);
        let action = policy.reconsider(&node, has_quorum_contact, claimant);
        self.execute(now, action);
    }

    pub(in crate::engine) fn note_declined_transfer(&mut self, now: Instant, voter: C::NodeId) {
        let (policy, node) = self.lend_policy(now);
        policy.on_transfer_declined(&node, voter);
    }

    /// Handles a heartbeat or quiesce request from `leader` that carries this commit index.
    pub(in crate::engine) fn advance_probation(&mut self, now: Instant, leader: C::NodeId, commit: Index) {
        let (policy, node) = self.lend_policy(now);
        policy.note_incumbent(&node, leader);
        if self.policy.has_priorities() {
            let may_campaign = !self.elections_paused && self.is_electable(now);
            let (policy, node) = self.lend_policy(now);
            let action = policy.advance_probation(&node, leader, commit, may_campaign);
            self.execute(now, action);
        }
    }

    /// Handles the request on a leader. `may_change` says whether it could start a membership change.
    pub(in crate::engine) fn on_priority_request(&mut self, now: Instant, from: C::NodeId, may_change: bool) {
        let (policy, node) = self.lend_policy(now);
        let action = policy.on_priority_request(&node, from, may_change);
        self.execute(now, action);
    }

    pub(in crate::engine) fn on_invitation(&mut self, now: Instant, from: C::NodeId, is_to_lead: bool) {
        // On a slow disk, each trial would otherwise replace the previous one before its fsync has ended.
        if self.leader() == Some(from) && self.is_electable(now) && !self.is_saving_vote() {
            let (policy, node) = self.lend_policy(now);
            let action = policy.on_invitation(&node, is_to_lead);
            self.execute(now, action);
        }
    }

    /// Whether this node ignores the trial election of `claimant`. If its disk is stalled, or its unapplied
    /// log is at the limit, it would accept no entries from the new leader, and so must not count towards a
    /// quorum or zone. A leader never pauses appends.
    ///
    /// A witness looks for a full voter to lead, so a node that has moved ignores it too. Two such nodes
    /// would otherwise pass leadership to each other.
    #[cold]
    pub(in crate::engine) fn ignores_trial(&mut self, now: Instant, claimant: C::NodeId) -> bool {
        self.is_disk_stalled(now)
            || self.as_leader().is_none() && self.pauses_appends(now)
            || self.policy.has_moved() && self.log().membership().is_witness(claimant)
    }

    pub(in crate::engine) fn on_trial_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        term: Term,
        id: u64,
    ) {
        let (policy, node) = self.lend_policy(now);
        let action = policy.on_trial_response(&node, from, term, id);
        self.execute(now, action);
    }

    /// Handles a heartbeat response after this node has stepped down. Its heartbeats are still arriving, as
    /// over a congested uplink, and restart the followers' election timers. To campaign last, it must restart
    /// its own too.
    pub(in crate::engine) fn on_late_heartbeat_response(&mut self, now: Instant) {
        if self.leader().is_none() && self.role() != RoleName::Candidate {
            self.execute(now, Some(Action::StepDown { successor: None }));
        }
    }

    pub(in crate::engine) fn on_speed_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        needs_fixed_time: bool,
    ) {
        let (policy, node) = self.lend_policy(now);
        let action = policy.on_speed_request(&node, from, needs_fixed_time);
        self.execute(now, action);
    }

    pub(in crate::engine) fn report_health(&mut self, now: Instant, leader: C::NodeId) {
        let (policy, node) = self.lend_policy(now);
        let action = policy.report_health(&node, leader);
        self.execute(now, action);
        if self.is_resting() {
            self.schedule_report(now);
        }
    }

    /// Sets the timer of a quiesced follower that may have a change of health to report.
    #[inline]
    pub(in crate::engine) fn schedule_report(&mut self, now: Instant) {
        if !self.timers.is_set(Timer::Tick) && self.policy.may_have_news(now, self.log()) {
            self.timers.set(Timer::Tick, now + millis(self.config().election_timeout_ms_max()));
        }
    }

    /// Has a quiesced witness tell its leader of a purge, which may leave a lagging voter without the entries
    /// that it needs.
    pub(in crate::engine) fn report_purge(&mut self, now: Instant) {
        if self.is_witness() && self.is_resting() {
            self.policy.repeat_reports();
            self.schedule_report(now);
        }
    }
}
