//! Responses to a forwarded leadership transfer.

use crate::error::TransferError;
use crate::types::{Membership, TypeConfig};

/// The status of a forwarded leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
pub enum TransferStatus<C: TypeConfig> {
    /// It is in progress.
    Begun {
        /// The target.
        target: C::NodeId,
    },
    /// The requested target is already the leader.
    Leads {
        /// The node.
        leader: C::NodeId,
    },
    /// It was rejected or failed, and the leader is unchanged.
    Refused(TransferRejection<C>),
}

/// Why a leadership transfer was rejected or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
pub enum TransferRejection<C: TypeConfig> {
    /// Another transfer is in progress.
    InProgress {
        /// Its target.
        target: C::NodeId,
    },
    /// The target is not a voter, or a pending change takes its vote away.
    NotAVoter {
        /// The target.
        target: C::NodeId,
    },
    /// There is no other voter.
    NoTarget,
    /// The target has not responded for the maximum election timeout.
    NotActive {
        /// The target.
        target: C::NodeId,
    },
    /// The target lags too far.
    TooFarBehind {
        /// The target.
        target: C::NodeId,
        /// How many entries would have to be sent, a snapshot not counted.
        behind: u64,
        /// The allowed lag.
        limit: u64,
    },
    /// The target did not take over in time.
    TimedOut {
        /// The target.
        target: C::NodeId,
    },
    /// The target cannot campaign.
    Declined {
        /// The target.
        target: C::NodeId,
    },
}

impl<C: TypeConfig> TransferError<C> {
    /// Converts a leader's rejection into the caller's error. `membership` is the effective membership on the
    /// caller's node.
    pub(crate) fn of(refusal: TransferRejection<C>, membership: &Membership<C>) -> Self {
        match refusal {
            TransferRejection::InProgress { target } => Self::InProgress { target },
            TransferRejection::NotAVoter { target } => {
                Self::NotAVoter { target, voters: membership.full_voters().collect() }
            }
            TransferRejection::NoTarget => Self::NoTarget,
            TransferRejection::NotActive { target } => Self::NotActive { target },
            TransferRejection::TooFarBehind { target, behind, limit } => {
                Self::TooFarBehind { target, behind, limit }
            }
            TransferRejection::TimedOut { target } => Self::TimedOut { target },
            TransferRejection::Declined { target } => Self::Declined { target },
        }
    }
}
