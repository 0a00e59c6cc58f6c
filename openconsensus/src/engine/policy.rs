//! When a leader gives up leadership of its own accord.
//!
//! A leader that cannot serve blocks the cluster, because its heartbeats keep the followers from electing another (thesis 6.2). This module
//! lists its troubles, leaves the [`decision`] to a pure function, and acts on it. Each outcome is an ordinary transfer or election, so
//! safety does not depend on it.

pub(super) mod backoff;
pub(super) mod commit_watch;
pub(super) mod decision;

use std::time::Instant;

use crate::health::HealthFault;
use crate::health::condition::Lag;
use crate::message::Body;
use crate::types::TypeConfig;

use super::election::rehearsal::Purpose;
use super::election::transfer::Origin;
use super::health::condition::View;
use super::{Engine, Role, millis};
use decision::{Attempt, Decision, Situation, Trouble};

/// The time between two invitations, in maximum election timeouts.
const INVITATION_TIMEOUTS: u64 = 2;

impl<C: TypeConfig> Engine<C> {
    /// Gives way if another voter can do better. `claimant` has just accepted an invitation.
    pub(super) fn reconsider(&mut self, now: Instant, claimant: Option<C::NodeId>) {
        let troubles = self.troubles(now);
        if !troubles.is_empty() {
            self.decide(now, &troubles, claimant);
        }
    }

    /// Gives way to `claimant`, which has a higher priority, if it is fit to lead.
    pub(super) fn yield_to(&mut self, now: Instant, claimant: C::NodeId) {
        self.decide(now, &[Trouble::Outranked], Some(claimant));
    }

    /// Handles a heartbeat response after this node has stepped down. Its messages are still arriving, as over congested links, and
    /// restart the followers' election timers. It lets those expire first, or it would win every election and fail again.
    pub(super) fn on_late_heartbeat_response(&mut self, now: Instant, from: C::NodeId) {
        let (Role::Follower(None) | Role::PreCandidate(_)) = self.role else { return };
        self.live_peers.insert(from);
        // Otherwise this node may be the only one that can win.
        if self.log.membership().is_quorum(|id| self.live_peers.contains(&id)) {
            self.step_down(now);
            self.defer_campaign(now);
        }
    }

    /// Handles a vote request or response, which shows that a voter is alive although it sends no late heartbeat responses. Requests come
    /// from voters that do not hear this node. Responses come from those that have appended its removal, and do not ask for its vote.
    pub(super) fn note_live_voter(&mut self, from: C::NodeId) {
        if self.voted_for == Some(self.id) && self.log.membership().is_voter(from) {
            self.live_peers.insert(from);
        }
    }

    /// Records that this node has begun to follow `leader`.
    #[cold]
    pub(super) fn note_leader(&mut self, leader: C::NodeId) {
        if self.is_witness() {
            let membership = self.log.membership();
            self.former_leaders.retain(|id| *id != leader && membership.is_voter(*id));
            self.former_leaders.push(leader);
        }
    }

    fn troubles(&self, now: Instant) -> Vec<Trouble> {
        let Some(view) = self.view(now) else { return Vec::new() };
        let (delay, applied) = (self.apply_delay.current(now), self.log.applied().index);
        let apply_fault = self
            .delay_fault(now)
            .filter(|fault| !self.may_be_overload(*fault) || self.tolerance(now) <= delay);
        // If giving way was in vain, it is leading that makes a node slow.
        let outpaced = self.speeds.fault(now).filter(|_| self.setbacks(now) == 0);
        let troubles = [
            (self.config.tuning.check_quorum && !self.has_quorum_contact(now)).then_some(Trouble::NoQuorum),
            self.is_disk_stalled(now).then_some(Trouble::DiskStalled),
            view.leader.commit_watch.trouble().or_else(|| self.link_trouble(view)),
            self.is_witness().then_some(Trouble::Witness),
            self.must_yield_for_clock().then_some(Trouble::ClockAhead),
            apply_fault.map(|fault| Trouble::ApplyLate { fault, delay, applied }),
            outpaced.map(Trouble::Outpaced),
            self.is_disk_full.then_some(Trouble::DiskFull),
            view.may_be_cut_off_from_zones().then_some(Trouble::ZonesCutOff),
        ];
        troubles.into_iter().flatten().filter(|trouble| !self.endures(now, *trouble)).collect()
    }

    /// Without a quorum elsewhere, a successor would need the vote of this leader, whose log is longer. And a
    /// snapshot would occupy the links of any leader.
    fn link_trouble(&self, view: View<'_, C>) -> Option<Trouble> {
        let gets_snapshot =
            |id| view.condition(id).is_some_and(|peer| peer.is_reachable() && peer.lag == Lag::Snapshot);
        let is_late = self.links_late_for(view.now)? >= self.tolerance(view.now)
            && view.has_quorum_elsewhere()
            && !view.leader.peers.iter().any(|(id, _)| gets_snapshot(*id));
        is_late.then_some(Trouble::CommitLate { is_stalled: false })
    }

    fn heir_with_faster_links(&self, view: View<'_, C>, trouble: Trouble) -> Option<C::NodeId> {
        let id = self.fastest_links()?.follower;
        let is_able = view.condition(id).is_some_and(|peer| peer.may_win() && peer.is_healthy());
        (is_able && matches!(trouble, Trouble::CommitLate { .. }) && self.setbacks(view.now) == 0)
            .then_some(id)
    }

    /// A leader that still commits stays if the others are as slow, or could not elect a successor.
    fn endures(&self, now: Instant, trouble: Trouble) -> bool {
        match trouble {
            Trouble::ApplyLate { fault, delay, .. } => {
                self.is_ready() && self.keeps_pace(now, fault)
                    || self.view(now).is_some_and(|view| view.shares_delay(delay))
                    || !self.can_elect(now)
            }
            Trouble::Outpaced(_) => !self.can_elect(now),
            Trouble::CommitLate { is_stalled: false } => !self.is_witness() && !self.can_elect(now),
            _ => false,
        }
    }

    /// Whether the load of this leader's own clients could explain `fault`. One large batch looks like a stall.
    fn may_be_overload(&self, fault: HealthFault) -> bool {
        fault == HealthFault::ApplyStalled || fault == HealthFault::ApplySlow && self.is_ready()
    }

    #[cold]
    fn decide(&mut self, now: Instant, troubles: &[Trouble], claimant: Option<C::NodeId>) {
        let Some(view) = self.view(now) else { return };
        let attempt = match view.leader {
            leader if leader.transfer.is_some() => Attempt::Running,
            _ if view.awaits_inherited() => Attempt::Running,
            leader if leader.hand_over_not_before.is_some_and(|at| now < at) => Attempt::Failed,
            _ => Attempt::None,
        };
        let (voters, predecessor) = (&view.successors(), view.leader.succession.predecessor);
        let setbacks = self.setbacks(now) as usize;
        // After that time, a leader that may fail again is better than none.
        let is_new = now < view.leader.since + millis(self.config.election_timeout_ms_max());
        let former_leaders = if is_new { &self.former_leaders[..] } else { &[] };
        let faster = &mut self.faster_peers(now);
        // A voter that lags cannot win if it needs this leader's vote.
        faster.retain(|id| {
            view.has_quorum_elsewhere() || view.condition(*id).is_some_and(|peer| peer.is_fit())
        });
        match (Situation {
            troubles,
            voters,
            faster,
            predecessor,
            former_leaders,
            claimant,
            attempt,
            setbacks,
        })
        .decide()
        {
            Decision::Stay => {}
            Decision::Invite(voters) => self.invite(now, voters),
            Decision::HandOver(trouble, voters) => {
                self.record_departure(now, trouble, claimant, voters.first().copied());
                self.wake(now, true);
                if let Some((leader, mut cx)) = self.leading() {
                    leader.begin_transfer(
                        &mut cx,
                        now,
                        Origin::Policy,
                        voters[0],
                        voters.into_iter().collect(),
                    );
                }
            }
            Decision::StepDown(trouble, heir) => {
                let heir = self.heir_with_faster_links(view, trouble).or(heir);
                self.record_departure(now, trouble, claimant, heir);
                if let (Some(heir), Some((leader, mut cx))) = (heir, self.leading()) {
                    leader.send_timeout_now(&mut cx, heir);
                }
                self.step_down(now);
                // It has the longest log, and would win again if its heir lost.
                if self.is_witness() || !matches!(trouble, Trouble::NoQuorum | Trouble::DiskStalled) {
                    self.defer_campaign(now);
                }
            }
        }
    }

    /// An invitation is a transfer request in the opposite direction. Without a target, it asks for a bridge.
    fn invite(&mut self, now: Instant, voters: Vec<(C::NodeId, Purpose)>) {
        let patience = self.tolerance(now) - self.config.stall_timeout();
        let Some((leader, mut cx)) = self.leading() else { return };
        if now < leader.since + patience || leader.invite_not_before.is_some_and(|at| now < at) {
            return;
        }
        leader.invite_not_before =
            Some(now + millis(INVITATION_TIMEOUTS * cx.config.election_timeout_ms_max()));
        for (voter, purpose) in voters {
            let (transfer, target) = (cx.next_id(), (purpose == Purpose::Lead).then_some(voter));
            cx.send(voter, Body::TransferRequest { transfer, target });
        }
    }

    /// Logs why this leader gives way to `successor`, and records that for the back-off.
    fn record_departure(
        &mut self,
        now: Instant,
        trouble: Trouble,
        claimant: Option<C::NodeId>,
        successor: Option<C::NodeId>,
    ) {
        let is_slow = match trouble {
            Trouble::CommitLate { .. } | Trouble::Outpaced(_) => true,
            Trouble::ApplyLate { fault, .. } => self.may_be_overload(fault),
            _ => false,
        };
        let was_invited = claimant.is_some() && trouble != Trouble::Outranked;
        if is_slow || was_invited {
            let lags =
                successor.and_then(|id| self.view(now)?.condition(id)).is_some_and(|peer| !peer.is_fit());
            let may_return = was_invited || lags && matches!(trouble, Trouble::Outpaced(_));
            self.note_setback(now, matches!(trouble, Trouble::CommitLate { .. }), may_return);
        }
        let (node, term, target) = (self.id, self.term, successor.map(tracing::field::display));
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
            Trouble::DiskFull => unhealthy(HealthFault::DiskFull),
            Trouble::ZonesCutOff => tracing::warn!(
                name: "raft.zones_cut_off", %node, term, target,
                "transferring leadership to a voter that reaches zones which this node does not"
            ),
            Trouble::Outranked => tracing::info!(
                name: "raft.priority.transfer", %node, term, voter = target,
                "transferring leadership to a voter with a higher priority"
            ),
            // One is routine, and the other was logged when it began.
            Trouble::Witness | Trouble::ClockAhead => {}
        }
    }
}
