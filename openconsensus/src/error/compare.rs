//! The error of a replica comparison.

use crate::types::TypeConfig;

use super::{Fatal, LeaderHint, hint};

/// An error from [`Raft::compare_replicas`](crate::Raft::compare_replicas).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum CompareError<C: TypeConfig> {
    /// This node is not the leader, or lost leadership during the comparison. Retry on `leader`, or shortly.
    #[error("not the leader; {}", hint(leader))]
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// This node's state machine does not implement [`state_digest`](crate::RaftStateMachine::state_digest).
    #[error("the state machine does not implement `state_digest`; a wrapper must forward it")]
    Unsupported,
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}
