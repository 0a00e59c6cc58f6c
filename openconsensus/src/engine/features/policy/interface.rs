//! All that the policy can see of its node, and all that it can make the node do.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::Role;
use crate::engine::features::condition::View;
use crate::engine::features::stall_timeout::StallTimeout;
use crate::engine::protocol::leader::Leader;
use crate::engine::protocol::log::Log;
use crate::engine::protocol::log::writes::Writes;
use crate::engine::protocol::snapshot::Snapshots;
use crate::message::{HealthReport, Speed};
use crate::types::{Term, TypeConfig};

/// A node's state at one time, read-only.
pub(in crate::engine) struct NodeView<'a, C: TypeConfig> {
    pub(in crate::engine) now: Instant,
    pub(in crate::engine) id: C::NodeId,
    pub(in crate::engine) term: Term,
    pub(in crate::engine) role: &'a Role<C>,
    pub(in crate::engine) config: &'a ValidConfig,
    pub(in crate::engine) log: &'a Log<C>,
    pub(in crate::engine) writes: &'a Writes<C>,
    pub(in crate::engine) stall_timeout: &'a StallTimeout,
    pub(in crate::engine) snapshots: &'a Snapshots<C>,
    pub(in crate::engine) is_witness: bool,
    pub(in crate::engine) has_diverged: bool,
    pub(in crate::engine) is_quiesced: bool,
    pub(in crate::engine) has_paused_elections: bool,
    /// A random number that differs between processes.
    pub(in crate::engine) process: u64,
    /// The id that the engine gives to a [`StartTrial`](Action::StartTrial) action.
    pub(in crate::engine) next_id: u64,
}

/// A decision of the policy.
#[must_use]
pub(in crate::engine) enum Action<C: TypeConfig> {
    /// Transfer leadership to the first of these voters, and fall back on the others.
    Transfer(Vec<C::NodeId>),
    /// Become a follower in the same term, and campaign last. A leader first tells `successor` to campaign.
    StepDown {
        successor: Option<C::NodeId>,
    },
    /// Invite each of these voters to a trial election, and say whether it should take over.
    Invite(Vec<(C::NodeId, bool)>),
    /// Rewrite the unchanged hard state, and then ask these members for a response.
    StartTrial(Vec<C::NodeId>),
    Signal(C::NodeId, PolicySignal),
    Broadcast(Vec<C::NodeId>, PolicySignal),
}

/// The messages that the policy may send. Their recipient is its peer's policy.
#[derive(Clone, Copy)]
pub(in crate::engine) enum PolicySignal {
    Report(HealthReport),
    SpeedRequest { needs_fixed_time: bool },
    Speed(Speed),
    Claim { is_by_priority: bool },
}

impl<'a, C: TypeConfig> NodeView<'a, C> {
    pub(super) fn as_leader(&self) -> Option<&'a Leader<C>> {
        let Role::Leader(leader) = self.role else { return None };
        Some(leader)
    }

    /// The leader of the current term, if known.
    pub(super) fn leader(&self) -> Option<C::NodeId> {
        self.role.leader(self.id)
    }

    /// This node's knowledge of its peers, if it leads.
    pub(super) fn peers(&self) -> Option<View<'a, C>> {
        Some(View {
            id: self.id,
            leader: self.as_leader()?,
            config: self.config,
            log: self.log,
            now: self.now,
        })
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        self.stall_timeout.is_exceeded(self.now, self.config, self.writes)
    }

    /// Whether this node leads, and a log read for a peer has been in flight for the stall timeout.
    pub(super) fn has_stalled_read(&self) -> bool {
        let mut reads =
            self.as_leader().into_iter().flat_map(|it| it.peers.values()).flat_map(|it| &it.log_read);
        reads.any(|read| read.since + self.config.stall_timeout() <= self.now)
    }

    /// Whether this node leads, and has applied the first entry of its term.
    pub(super) fn is_ready(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.term_start() <= self.log.applied().index)
    }
}
