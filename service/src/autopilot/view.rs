//! `View`: what a leader knows about the members and their health.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The input of [`Autopilot::decide`](super::Autopilot::decide).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct View {
    /// The voters, including the leader.
    pub voters: BTreeMap<u64, Status>,
    /// The other members.
    pub learners: BTreeMap<u64, Status>,
    /// The [target voters](openconsensus::Membership::goal) of a replacement or bootstrap that waits for
    /// learners to catch up.
    pub goal: BTreeSet<u64>,
    /// Whether a bootstrap is in progress, the membership is joint or uncommitted, or leadership is being
    /// transferred.
    pub is_changing: bool,
    /// The members that are [witnesses](openconsensus::Witness).
    pub witnesses: BTreeSet<u64>,
    /// The zone of each member that has one.
    pub zones: BTreeMap<u64, String>,
    /// In how many zones a write must be durable. 0 and 1 require only a quorum.
    pub commit_zones: u32,
}

/// The health of a member, and how long the leader has observed it without interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status {
    /// It has no [fault](openconsensus::HealthFault).
    Healthy(Duration),
    /// Neither healthy nor down: for example its log lags, or its disk is stalled. A member that has diverged
    /// stays sick when it stops.
    Sick,
    /// It is unreachable or has lost its data, or a node of another cluster responds at its address.
    Down(Duration),
}

impl Status {
    pub(super) fn healthy_for(self) -> Option<Duration> {
        match self {
            Self::Healthy(time) => Some(time),
            Self::Sick | Self::Down(_) => None,
        }
    }

    pub(super) fn down_for(self) -> Option<Duration> {
        match self {
            Self::Down(time) => Some(time),
            Self::Healthy(_) | Self::Sick => None,
        }
    }
}

impl View {
    pub(super) fn status(&self, id: u64) -> Option<Status> {
        self.voters.get(&id).or_else(|| self.learners.get(&id)).copied()
    }

    /// The members whose status satisfies `is_included`.
    pub(super) fn members(&self, is_included: fn(Status) -> bool) -> BTreeSet<u64> {
        let all = self.voters.iter().chain(&self.learners);
        all.filter(|(_, status)| is_included(**status)).map(|(id, _)| *id).collect()
    }
}
