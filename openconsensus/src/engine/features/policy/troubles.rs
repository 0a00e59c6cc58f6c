//! When a leader gives up leadership of its own accord: lists its troubles, leaves the
//! [decision](super::decision) to a pure function, and turns that into an action.

use crate::engine::millis;
use crate::monitoring::health::HealthFault;
use crate::types::TypeConfig;

use super::decision::{Attempt, Decision, Situation, Trouble};
use super::trial_election::Purpose;
use super::{Action, NodeView, Policy};

/// The time between two invitations, in maximum election timeouts.
const INVITATION_TIMEOUTS: u64 = 2;

/// For how many stall timeouts a leader passes over a voter that has declined. The cause may last, and each
/// attempt holds writes.
const DECLINE_TIMEOUTS: u32 = 6;

impl<C: TypeConfig> Policy<C> {
    /// Gives up leadership if another voter can do better. `claimant` has just passed a trial election.
    pub(in crate::engine) fn reconsider(
        &mut self,
        node: &NodeView<'_, C>,
        has_quorum_contact: bool,
        claimant: Option<C::NodeId>,
    ) -> Option<Action<C>> {
        if node.snapshots.builds_missing_snapshot(node.log.purged().index)
            && node.peers()?.snapshot_receivers().next().is_some()
        {
            self.tenure.as_mut()?.built_for_peer_at = Some(node.now);
        }
        let mut troubles = self.troubles(node, has_quorum_contact);
        if !troubles.is_empty() {
            self.tenure.as_mut()?.backoff.note_trouble(node.now, node.config);
        }
        troubles.retain(|trouble| !self.tolerates(node, *trouble));
        if troubles.is_empty() { None } else { self.decide(node, &troubles, claimant) }
    }

    /// Transfers leadership to `claimant`, which has a higher priority, if it is fit to lead.
    pub(super) fn transfer_by_priority(
        &mut self,
        node: &NodeView<'_, C>,
        claimant: C::NodeId,
    ) -> Option<Action<C>> {
        self.decide(node, &[Trouble::Outranked], Some(claimant))
    }

    /// Records that `voter` has declined a transfer that this policy began. A witness serves no clients, so
    /// it keeps trying.
    pub(in crate::engine) fn on_transfer_declined(&mut self, node: &NodeView<'_, C>, voter: C::NodeId) {
        if let Some(tenure) = self.tenure.as_mut().filter(|_| !node.is_witness) {
            tenure.declined.retain(|_, until| node.now < *until);
            tenure.declined.insert(voter, node.now + node.config.stall_timeout() * DECLINE_TIMEOUTS);
        }
    }

    fn troubles(&self, node: &NodeView<'_, C>, has_quorum_contact: bool) -> Vec<Trouble> {
        let (Some(view), Some(tenure)) = (node.peers(), &self.tenure) else { return Vec::new() };
        let (delay, applied) = (self.apply_delay.current(node.now), node.log.applied().index);
        let cannot_build = node.snapshots.cannot_build(node.log.purged().index, node.now);
        let troubles = [
            (node.config.tuning.check_quorum && !has_quorum_contact).then_some(Trouble::NoQuorum),
            node.is_disk_stalled().then_some(Trouble::DiskStalled),
            tenure.commit_watch.trouble(node),
            node.is_witness.then_some(Trouble::Witness),
            node.has_diverged.then_some(Trouble::Diverged),
            self.delay_fault(node).map(|fault| Trouble::ApplyLate { fault, delay, applied }),
            self.outpaced_fault(node).map(Trouble::Outpaced),
            self.is_disk_full.then_some(Trouble::DiskFull),
            (cannot_build && view.snapshot_receivers().next().is_some()).then_some(Trouble::CannotBuild),
            self.has_moved.then_some(Trouble::Moved),
            view.may_be_cut_off_from_zones(tenure.commit_watch.stalled_at()).then_some(Trouble::ZonesCutOff),
            (tenure.is_stand_in && node.has_paused_elections).then_some(Trouble::Paused),
        ];
        troubles.into_iter().flatten().collect()
    }

    /// A leader stays until a delay exceeds its tolerance. One that still commits also stays if the others
    /// are as slow, or could not elect a successor.
    fn tolerates(&self, node: &NodeView<'_, C>, trouble: Trouble) -> bool {
        let tolerance = self.tolerance(node);
        match trouble {
            Trouble::CommitLate { .. } => {
                // The voters' disks may be as slow as its own.
                let tolerance = tolerance.max(node.stall_timeout.current(node.config));
                // If the cause is a stalled disk in a required zone, this leader should stay. The report of
                // that stall takes two more heartbeats.
                let heartbeats = if 1 < node.log.membership().commit_zones() { 2 } else { 0 };
                let tolerance = tolerance + millis(heartbeats * node.config.heartbeat_interval_ms());
                self.tenure.as_ref().is_none_or(|tenure| !tenure.commit_watch.exceeds(node, tolerance))
            }
            Trouble::ApplyLate { fault, delay, .. } => {
                // A successor would have to build too. But `apply` may also hang, so the wait has an end.
                let tolerance =
                    if self.may_await_build(node) { self.slowness_tolerance(node) } else { tolerance };
                let is_as_fast = node.is_ready() && self.keeps_pace(node, fault);
                let all_had_the_delay = node.peers().is_some_and(|view| view.shares_delay(delay));
                delay < tolerance || is_as_fast || all_had_the_delay || !self.can_elect(node)
            }
            Trouble::Outpaced(_) => !self.has_long_been_outpaced(node) || !self.can_elect(node),
            Trouble::Paused => self.has_just_returned(node),
            _ => false,
        }
    }

    /// Whether this leader's `apply` may be waiting for the build of a snapshot that a peer needs.
    fn may_await_build(&self, node: &NodeView<'_, C>) -> bool {
        let built_at = self.tenure.as_ref().and_then(|tenure| tenure.built_for_peer_at);
        built_at.is_some_and(|at| node.now < at + node.config.stall_timeout())
    }

    /// Whether a stall of this leader's host may be due to a snapshot for a peer. A successor would stall its
    /// own host with the same call.
    pub(super) fn prepares_snapshot(&self, node: &NodeView<'_, C>) -> bool {
        let is_opening =
            self.opening_since.is_some_and(|since| node.now < since + self.slowness_tolerance(node));
        is_opening || self.may_await_build(node)
    }

    /// Whether leadership has returned to this node, and its back-off has not passed since.
    fn has_just_returned(&self, node: &NodeView<'_, C>) -> bool {
        let wait = self.tolerance(node) - node.config.stall_timeout();
        node.as_leader().is_some_and(|leader| node.now < leader.since + wait)
    }

    #[cold]
    fn decide(
        &mut self,
        node: &NodeView<'_, C>,
        troubles: &[Trouble],
        claimant: Option<C::NodeId>,
    ) -> Option<Action<C>> {
        let (view, tenure) = (node.peers()?, self.tenure.as_ref()?);
        let attempt = match view.leader {
            leader if leader.transfer.is_some() => Attempt::Running,
            _ if view.awaits_inherited() => Attempt::Running,
            _ if tenure.transfer_not_before.is_some_and(|at| node.now < at) => Attempt::Failed,
            _ => Attempt::None,
        };
        let (voters, predecessor) = (&view.successors(), self.predecessor());
        let returns = tenure.backoff.returns as usize;
        // A witness avoids recent leaders only for this long. After that, one that may fail again is better
        // than none.
        let is_new = node.now < view.leader.since + millis(node.config.election_timeout_ms_max());
        let former_leaders = if is_new { &self.former_leaders[..] } else { &[] };
        let faster = &mut self.faster_voters(node);
        // A voter that lags cannot win if it needs this leader's vote.
        faster.retain(|id| {
            view.has_quorum_elsewhere() || view.condition(*id).is_some_and(|peer| peer.is_fit())
        });
        let declined = &Vec::from_iter(
            tenure.declined.iter().filter(|(_, until)| node.now < **until).map(|(id, _)| *id),
        );
        match (Situation {
            troubles,
            voters,
            faster,
            declined,
            predecessor,
            former_leaders,
            claimant,
            attempt,
            returns,
        })
        .decide()
        {
            Decision::Stay => None,
            Decision::Invite(voters) => self.invite(node, voters),
            Decision::Transfer(trouble, voters) => {
                if trouble == Trouble::Paused {
                    // Each attempt holds writes, and this leader works.
                    voters.iter().for_each(|voter| self.on_transfer_declined(node, *voter));
                }
                self.record_resignation(node, trouble, claimant, voters.first().copied());
                Some(Action::Transfer(voters))
            }
            Decision::StepDown(trouble, successor) => {
                self.record_resignation(node, trouble, claimant, successor);
                Some(Action::StepDown { successor })
            }
        }
    }

    fn invite(&mut self, node: &NodeView<'_, C>, voters: Vec<(C::NodeId, Purpose)>) -> Option<Action<C>> {
        let has_just_returned = self.has_just_returned(node);
        let tenure = self.tenure.as_mut()?;
        if has_just_returned || tenure.invite_not_before.is_some_and(|at| node.now < at) {
            return None;
        }
        tenure.invite_not_before =
            Some(node.now + millis(INVITATION_TIMEOUTS * node.config.election_timeout_ms_max()));
        Some(Action::Invite(voters.into_iter().map(|(id, purpose)| (id, purpose == Purpose::Lead)).collect()))
    }

    /// Logs why this leader gives up leadership to `successor`, and records that for the back-off.
    fn record_resignation(
        &mut self,
        node: &NodeView<'_, C>,
        trouble: Trouble,
        claimant: Option<C::NodeId>,
        successor: Option<C::NodeId>,
    ) {
        let may_not_help = match trouble {
            Trouble::CommitLate { .. }
            | Trouble::ApplyLate { .. }
            | Trouble::Outpaced(_)
            | Trouble::Paused => true,
            Trouble::Outranked => false,
            // An invited voter has shown only which members it reaches, and may pass leadership to a node
            // with the same trouble.
            _ => claimant.is_some(),
        };
        if may_not_help {
            self.note_resignation(node, trouble);
        }
        let (node, term, target) = (node.id, node.term, successor.map(tracing::field::display));
        let unhealthy = |fault: HealthFault| {
            tracing::warn!(
                name: "raft.hand_over", %node, term, target, fault = fault.name(),
                "transferring leadership because this node is unhealthy: {fault}"
            );
        };
        match trouble {
            Trouble::NoQuorum => {
                tracing::warn!(name: "raft.quorum_lost", %node, term, "lost contact with a quorum; stepping down");
            }
            Trouble::DiskStalled => {
                tracing::warn!(name: "raft.disk_stalled", %node, term, "log storage is stalled; stepping down");
            }
            Trouble::CommitLate { is_stalled: true } => {
                tracing::warn!(name: "raft.commit_stalled", %node, term, "replication to a quorum is stalled; stepping down");
            }
            Trouble::CommitLate { is_stalled: false } => {
                tracing::warn!(name: "raft.commit_slow", %node, term, "replication to a quorum is too slow; stepping down");
            }
            Trouble::WitnessStuck => tracing::error!(
                name: "raft.witness.stuck", %node, term,
                "no full voter can catch up from the log of this witness; the cluster needs the full voter that is most up to date"
            ),
            Trouble::ApplyLate { fault, .. } | Trouble::Outpaced(fault) => unhealthy(fault),
            Trouble::Diverged => unhealthy(HealthFault::Diverged),
            Trouble::DiskFull => unhealthy(HealthFault::DiskFull),
            Trouble::CannotBuild => unhealthy(HealthFault::SnapshotFailing),
            Trouble::Moved => tracing::warn!(
                name: "raft.moved", %node, term, target,
                "this node has moved, and gives up leadership through a witness: update its address in the membership"
            ),
            Trouble::ZonesCutOff => tracing::warn!(
                name: "raft.zones_cut_off", %node, term, target,
                "transferring leadership to a voter that reaches zones which this node does not"
            ),
            Trouble::Paused => tracing::info!(
                name: "raft.paused.transfer", %node, term, target,
                "transferring leadership: this node's elections are paused, and it campaigned only because no other voter won"
            ),
            Trouble::Outranked => tracing::info!(
                name: "raft.priority.transfer", %node, term, voter = target,
                "transferring leadership to a voter with a higher priority"
            ),
            // That is routine.
            Trouble::Witness => {}
        }
    }
}
