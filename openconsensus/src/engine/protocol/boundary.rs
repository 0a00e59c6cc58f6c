//! What the protocol lends to the optional features, and the steps that exist only for them.
//!
//! A feature can change Raft's state only through a method that takes `&mut self` and is visible in
//! `crate::engine`. Each must be safe at any time, with any arguments. `ARCHITECTURE.md` lists them all.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::features::catch_up::{Baseline, CatchUp};
use crate::engine::features::policy::{Action, NodeView, Policy, PolicySignal, ReceivedReport};
use crate::engine::features::quiesce::{self, Quiescence};
use crate::engine::{Dirty, Engine, Input, Role, millis};
use crate::message::{Body, HealthReport, Quiesce};
use crate::monitoring::health::HealthFault;
use crate::types::{Index, Payload, TypeConfig};

use super::election::transfer::Origin;
use super::leader::presence::Presences;
use super::log::Log;
use super::progress::ProgressState;

/// The [`NodeView`] of an engine. Unlike a method, it leaves the policy free to be borrowed mutably.
macro_rules! node_view {
    ($engine:ident, $now:ident) => {
        NodeView {
            now: $now,
            id: $engine.id,
            term: $engine.term,
            role: &$engine.role,
            config: &$engine.config,
            log: &$engine.log,
            writes: &$engine.writes,
            stall_timeout: &$engine.stall_timeout,
            snapshots: &$engine.snapshots,
            is_witness: $engine.is_witness(),
            has_diverged: $engine.has_diverged(),
            is_quiesced: $engine.is_resting(),
            has_paused_elections: $engine.elections_paused,
            process: $engine.process,
            next_id: $engine.last_id + 1,
        }
    };
}

/// The parts of a leader with which quiescence works.
pub(in crate::engine) struct Quiescing<'a, C: TypeConfig> {
    pub(in crate::engine) quiescence: &'a mut Quiescence,
    pub(in crate::engine) leader: Presences<'a, C>,
    pub(in crate::engine) config: &'a ValidConfig,
    pub(in crate::engine) log: &'a Log<C>,
}

/// A message that a feature may send. None counts towards an election, a commit, a read or a lease.
pub(in crate::engine) enum Notice<C: TypeConfig> {
    Awake,
    NeededEntries { after: Option<Index> },
    TransferRequest { transfer: u64, target: Option<C::NodeId> },
}

impl<C: TypeConfig> Engine<C> {
    #[inline]
    pub(in crate::engine) fn node_view(&self, now: Instant) -> NodeView<'_, C> {
        node_view!(self, now)
    }

    #[inline]
    pub(in crate::engine) fn lend_policy(&mut self, now: Instant) -> (&mut Policy<C>, NodeView<'_, C>) {
        let node = node_view!(self, now);
        (&mut self.policy, node)
    }

    #[inline]
    pub(in crate::engine) fn lend_quiescence(&mut self) -> (&mut Quiescence, quiesce::NodeView<'_, C>) {
        let node =
            quiesce::NodeView { term: self.term, role: &self.role, config: &self.config, log: &self.log };
        (&mut self.quiescence, node)
    }

    /// `None` unless this node leads.
    #[inline]
    pub(in crate::engine) fn lend_presences(&mut self) -> Option<Quiescing<'_, C>> {
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(Quiescing {
            quiescence: &mut self.quiescence,
            leader: leader.presences(),
            config: &self.config,
            log: &self.log,
        })
    }

    /// The only place where the policy acts on Raft. Each step is safe at any time, with any arguments.
    pub(in crate::engine) fn execute(&mut self, now: Instant, action: Option<Action<C>>) {
        let Some(action) = action else { return };
        match action {
            Action::Transfer(voters) => {
                self.wake(now, true);
                if let (Some(&first), Some((leader, mut cx))) = (voters.first(), self.leading())
                    && leader.transfer.is_none()
                {
                    leader.begin_transfer(&mut cx, now, Origin::Policy, first, voters.into_iter().collect());
                }
            }
            Action::StepDown { successor } => {
                if let (Some(successor), Some((leader, mut cx))) = (successor, self.leading()) {
                    leader.send_timeout_now(&mut cx, successor);
                }
                self.step_down(now);
                // It has the longest log, and would win again if its successor lost.
                self.defer_campaign(now);
            }
            Action::Invite(voters) => {
                voters
                    .into_iter()
                    .for_each(|(voter, is_to_lead)| self.send(voter, Body::TrialInvitation { is_to_lead }));
            }
            Action::StartTrial(members) => {
                let trial = self.next_id();
                // An idle node would not otherwise notice a stalled disk.
                self.writes.stage_hard_state();
                for member in members {
                    self.send_after(self.writes.of_hard_state(), member, Body::TrialRequest { trial });
                }
            }
            Action::Signal(peer, signal) => self.send(peer, body_of(signal)),
            Action::Broadcast(peers, signal) => {
                peers.into_iter().for_each(|peer| self.send(peer, body_of(signal)));
                // The driver causes these outside of a step.
                self.dirty = self.dirty.max(Dirty::Outbox);
            }
        }
    }

    /// Keeps a peer's health report, if this node leads.
    pub(in crate::engine) fn record_report(&mut self, now: Instant, from: C::NodeId, report: HealthReport) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        // A quiesced peer reports rarely, and any other at least once per maximum election timeout.
        let gap = millis(self.config.election_timeout_ms_max() + self.config.election_timeout_ms);
        let has_returned = match peer.report {
            Some(previous) if report.health.applied < previous.report.health.applied => true,
            Some(previous) => !peer.quiescence.is_quiesced() && previous.at + gap <= now,
            None => peer.liveness.added_at.is_some() || leader.since + gap <= now,
        };
        let baseline = Baseline {
            applied: self.log.applied().index,
            delay_max: self.policy.apply_delay().limit_for_peers(now, &self.config),
            may_be_new: has_returned || matches!(peer.state(), ProgressState::Snapshot { .. }),
        };
        peer.catch_up = CatchUp::of_peer(peer.catch_up, now, &self.config, report.health, &baseline);
        peer.report = Some(ReceivedReport::new(now, &self.config, peer.report, report, baseline.delay_max));
    }

    pub(in crate::engine) fn send_notice(&mut self, to: C::NodeId, notice: Notice<C>) {
        let body = match notice {
            Notice::Awake => Body::Quiesce(Quiesce::Wake),
            Notice::NeededEntries { after } => Body::NeededEntries { after },
            Notice::TransferRequest { transfer, target } => Body::TransferRequest { transfer, target },
        };
        self.send(to, body);
    }

    pub(in crate::engine) fn probe_overdue_appends(&mut self) {
        let Some((leader, mut cx)) = self.leading() else { return };
        leader.probe_overdue_appends(&mut cx);
    }

    /// Causes a call of the store that could stall with `fault`, which an idle node would not make. Only a
    /// leader can cause an `apply`.
    pub(crate) fn probe_store(&mut self, now: Instant, fault: HealthFault) {
        self.clock.tick(now);
        if fault == HealthFault::DiskStalled {
            self.writes.stage_hard_state();
        } else if self.write_hold().is_none()
            && let Some((_, mut cx)) = self.leading()
        {
            cx.append_one(Payload::Blank);
        }
        self.dirty = Dirty::All;
    }

    /// Makes the next collection derive all effects.
    pub(in crate::engine) fn mark_dirty(&mut self) {
        self.dirty = Dirty::All;
    }

    /// Prepares for work that the driver starts outside of a step: advances the clock, and marks the effects
    /// as due.
    pub(in crate::engine) fn resume(&mut self, now: Instant) {
        self.step(now, Input::Wake);
    }
}

fn body_of<C: TypeConfig>(signal: PolicySignal) -> Body<C> {
    match signal {
        PolicySignal::Report(report) => Body::Health(Box::new(report)),
        PolicySignal::SpeedRequest { needs_fixed_time } => Body::SpeedRequest { needs_fixed_time },
        PolicySignal::Speed(speed) => Body::Speed(speed),
        PolicySignal::Claim { is_by_priority } => Body::LeadershipClaim { is_by_priority },
    }
}
