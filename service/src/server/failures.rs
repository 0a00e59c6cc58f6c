//! Converts errors to the protocol's [`Failure`], whose kind tells a client whether to retry.

use openconsensus::{
    ChangeMembershipError, CompareError, Fatal, ForgetLeaderError, JoinError, LeaderHint, PurgeError,
    ReadError, SnapshotError, TransferError, WriteError,
};

use crate::NodeTypes;
use crate::address::for_clients;
use crate::proto::Failure;
use crate::proto::failure::Kind;

/// The request had no effect, and a retry is rejected too.
pub fn refused(text: impl ToString) -> Failure {
    without_leader(Kind::Refused, text)
}

/// The request had no effect, and a retry may succeed on another node or later.
pub fn not_ready(text: impl ToString) -> Failure {
    without_leader(Kind::NotReady, text)
}

/// The operation was attempted and failed. No data is lost.
pub fn failed(text: impl ToString) -> Failure {
    without_leader(Kind::Failed, text)
}

fn without_leader(kind: Kind, text: impl ToString) -> Failure {
    Failure { kind: kind.into(), text: text.to_string(), leader_id: None, leader_address: None }
}

fn failure<C: NodeTypes>(kind: Kind, text: impl ToString, leader: Option<&LeaderHint<C>>) -> Failure {
    Failure {
        kind: kind.into(),
        text: text.to_string(),
        leader_id: leader.map(|leader| leader.id),
        leader_address: leader.and_then(|leader| leader.node.as_deref()).map(for_clients).map(str::to_owned),
    }
}

/// An error that turns into a [`Failure`].
pub trait IntoFailure {
    /// Keeps the text and the leader hint, and chooses the kind.
    fn into_failure(self) -> Failure;
}

impl<C: NodeTypes> IntoFailure for WriteError<C> {
    fn into_failure(self) -> Failure {
        let (kind, leader) = match &self {
            Self::NotLeader { leader } | Self::WrongNode { leader, .. } => (Kind::NotLeader, leader.as_ref()),
            Self::TooLarge { .. } | Self::BatchTooLarge { .. } => (Kind::TooLarge, None),
            Self::Dropped => (Kind::Dropped, None),
            Self::Busy { .. } | Self::Transferring => (Kind::Busy, None),
            Self::SessionOver => (Kind::SessionOver, None),
            Self::NoSessions | Self::Unencodable { .. } => (Kind::Refused, None),
            Self::SchemaUnsupported { .. } | Self::ZonesUnavailable { .. } => (Kind::NotReady, None),
            Self::Fatal(_) => (Kind::Stopped, None),
            // A variant that a later version of the library adds must count as unknown too.
            Self::Unknown { .. } | _ => (Kind::Unknown, None),
        };
        failure(kind, &self, leader)
    }
}

impl<C: NodeTypes> IntoFailure for ReadError<C> {
    fn into_failure(self) -> Failure {
        let (kind, leader) = match &self {
            Self::NotConfirmed { leader } => (Kind::NotReady, leader.as_ref()),
            Self::Fatal(_) => (Kind::Stopped, None),
            _ => (Kind::NotReady, None),
        };
        failure(kind, &self, leader)
    }
}

impl<C: NodeTypes> IntoFailure for ChangeMembershipError<C> {
    fn into_failure(self) -> Failure {
        let (kind, leader) = match &self {
            Self::NotLeader { leader } => (Kind::NotLeader, leader.as_ref()),
            Self::InProgress { .. }
            | Self::NotReady
            | Self::Transferring
            | Self::NotCaughtUp { .. }
            | Self::NotActive { .. } => (Kind::NotReady, None),
            // The leader has already waited for the node, so the client must not retry automatically.
            Self::Join(JoinError::Silent { .. }) | Self::StillCatchingUp { .. } => (Kind::Failed, None),
            Self::Mismatch { .. }
            | Self::UnknownNode { .. }
            | Self::AlreadyMember { .. }
            | Self::WrongRole { .. }
            | Self::BeingReplaced { .. }
            | Self::NoVoters
            | Self::Placement { .. }
            | Self::NoNode { .. }
            | Self::QuorumSilent { .. }
            | Self::Join(_)
            | Self::Empty => (Kind::Refused, None),
            Self::Dropped => (Kind::Dropped, None),
            Self::Fatal(_) => (Kind::Stopped, None),
            Self::Unknown { .. } | _ => (Kind::Unknown, None),
        };
        failure(kind, &self, leader)
    }
}

impl<C: NodeTypes> IntoFailure for TransferError<C> {
    fn into_failure(self) -> Failure {
        let (kind, leader) = match &self {
            Self::NotLeader { leader } => (Kind::NotLeader, leader.as_ref()),
            Self::InProgress { .. } | Self::TooFarBehind { .. } => (Kind::NotReady, None),
            Self::NotAVoter { .. } | Self::NoTarget | Self::NotActive { .. } => (Kind::Refused, None),
            Self::TimedOut { .. } | Self::Declined { .. } => (Kind::Failed, None),
            Self::NotAnswered { leader } => (Kind::Unknown, leader.as_ref()),
            Self::Failed { leader, .. } => (Kind::Failed, leader.as_ref()),
            Self::Fatal(_) => (Kind::Stopped, None),
            _ => (Kind::Unknown, None),
        };
        failure(kind, &self, leader)
    }
}

impl<C: NodeTypes> IntoFailure for CompareError<C> {
    fn into_failure(self) -> Failure {
        let (kind, leader) = match &self {
            Self::NotLeader { leader } => (Kind::NotLeader, leader.as_ref()),
            Self::Unsupported => (Kind::Refused, None),
            Self::Fatal(_) => (Kind::Stopped, None),
            _ => (Kind::Failed, None),
        };
        failure(kind, &self, leader)
    }
}

impl IntoFailure for SnapshotError {
    fn into_failure(self) -> Failure {
        let kind = match &self {
            Self::Empty => Kind::Refused,
            Self::Installing | Self::Diverged => Kind::NotReady,
            // The Rust type of the cause means nothing to an operator.
            Self::Failed(cause) => return failed(Self::Failed(cause.clone().with_type(None::<&str>))),
            Self::Fatal(_) => Kind::Stopped,
            _ => Kind::Unknown,
        };
        without_leader(kind, &self)
    }
}

impl IntoFailure for PurgeError {
    fn into_failure(self) -> Failure {
        let kind = match &self {
            Self::NotInSnapshot { .. } => Kind::Refused,
            Self::Sending { .. } | Self::Installing => Kind::NotReady,
            Self::Fatal(_) => Kind::Stopped,
            _ => Kind::Unknown,
        };
        without_leader(kind, &self)
    }
}

impl IntoFailure for ForgetLeaderError {
    fn into_failure(self) -> Failure {
        let kind = match &self {
            Self::Leading | Self::Leases => Kind::Refused,
            Self::Fatal(_) => Kind::Stopped,
            _ => Kind::Unknown,
        };
        without_leader(kind, &self)
    }
}

impl IntoFailure for Fatal {
    fn into_failure(self) -> Failure {
        without_leader(Kind::Stopped, &self)
    }
}

#[cfg(test)]
mod tests {
    use openconsensus_memstore::kv::Kv;

    use super::*;

    #[test]
    fn a_write_that_was_never_appended_has_a_known_outcome() {
        let kind = |error: WriteError<Kv>| error.into_failure().kind();
        assert_eq!(kind(WriteError::Unencodable { reason: String::new() }), Kind::Refused);
        assert_eq!(kind(WriteError::SchemaUnsupported { version: 2, reason: String::new() }), Kind::NotReady);
    }

    /// A client generated from the schema does not understand an address with two ports.
    #[test]
    fn leader_hint_names_the_client_port() {
        let leader = Some(LeaderHint { id: 2, node: Some("a:1/b:2".into()) });
        let failure = WriteError::<Kv>::NotLeader { leader }.into_failure();
        assert_eq!(failure.leader_address.as_deref(), Some("b:2"));
    }
}
