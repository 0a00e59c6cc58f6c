//! Converts membership changes and their responses to and from protobuf.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openconsensus::{
    Body, ChangeMembershipError, ClusterId, CodecError, EntryCodec, JoinError, LogId, Membership,
    MembershipChange, TypeConfig,
};

use super::{encode_node, missing};
use crate::proto::change_refusal::Reason;
use crate::proto::change_request::Kind;
use crate::proto::change_response::Answer;
use crate::proto::raft_message::Body as Proto;
use crate::proto::{Appended, ChangeRefusal, ChangeRequest, ChangeResponse};

type Error<C> = ChangeMembershipError<C>;

/// Encodes a membership change or its response. Any other message is an error: the core may gain messages before the
/// schema does.
pub(super) fn encode<C: TypeConfig, K: EntryCodec<C>>(body: &Body<C>) -> Result<Proto, CodecError> {
    match body {
        Body::ChangeRequest { process, number, change, expected } => {
            encode_request::<C, K>((*process, *number), change, *expected).map(Proto::ChangeRequest)
        }
        Body::ChangeResponse { number, answer } => {
            encode_response::<C, K>(*number, answer).map(Proto::ChangeResponse)
        }
        other => Err(CodecError(format!("the schema has no message for {other:?}"))),
    }
}

fn encode_request<C: TypeConfig, K: EntryCodec<C>>(
    (process, number): (u64, u64),
    change: &MembershipChange<C>,
    expected: Option<LogId>,
) -> Result<ChangeRequest, CodecError> {
    let (no_ids, no_nodes) = (BTreeSet::new(), BTreeMap::new());
    let (kind, ids, nodes) = match change {
        MembershipChange::AddLearners(nodes) => (Kind::AddLearners, &no_ids, nodes),
        MembershipChange::Promote(ids) => (Kind::Promote, ids, &no_nodes),
        MembershipChange::Demote(ids) => (Kind::Demote, ids, &no_nodes),
        MembershipChange::Remove(ids) => (Kind::Remove, ids, &no_nodes),
        MembershipChange::SetVoters(ids) => (Kind::SetVoters, ids, &no_nodes),
        MembershipChange::UpdateNodes(nodes) => (Kind::UpdateNodes, &no_ids, nodes),
        MembershipChange::Set { voters, nodes } => (Kind::Set, voters, nodes),
        // The core may gain kinds of change before the schema does.
        other => return Err(CodecError(format!("the schema has no change {other:?}"))),
    };
    let members = Membership::new(BTreeSet::new(), nodes.clone()).unwrap_or_default();
    let mut encoded = Vec::new();
    K::encode_membership(&members, &mut encoded)?;
    Ok(ChangeRequest {
        process,
        number,
        kind: kind.into(),
        ids: encode_nodes::<C, K>(ids)?,
        nodes: encoded.into(),
        expected_term: expected.map(|expected| expected.term),
        expected_index: expected.map_or(0, |expected| expected.index),
    })
}

pub(super) fn decode_request<C: TypeConfig, K: EntryCodec<C>>(
    request: ChangeRequest,
) -> Result<Body<C>, CodecError> {
    let expected = request.expected_term.map(|term| LogId::new(term, request.expected_index));
    let (process, number, kind) = (request.process, request.number, request.kind());
    let ids = decode_nodes::<C, K>(request.ids)?;
    let nodes = K::decode_membership(request.nodes)?.nodes().clone();
    let change = match kind {
        Kind::Unspecified => return Err(missing("the kind of a membership change")),
        Kind::AddLearners => MembershipChange::AddLearners(nodes),
        Kind::Promote => MembershipChange::Promote(ids),
        Kind::Demote => MembershipChange::Demote(ids),
        Kind::Remove => MembershipChange::Remove(ids),
        Kind::SetVoters => MembershipChange::SetVoters(ids),
        Kind::UpdateNodes => MembershipChange::UpdateNodes(nodes),
        Kind::Set => MembershipChange::Set { voters: ids, nodes },
    };
    Ok(Body::ChangeRequest { process, number, change: Box::new(change), expected })
}

fn encode_response<C: TypeConfig, K: EntryCodec<C>>(
    number: u64,
    answer: &Result<LogId, Box<Error<C>>>,
) -> Result<ChangeResponse, CodecError> {
    let answer = match answer {
        Ok(first) => Answer::Begun(Appended { term: first.term, index: first.index }),
        Err(error) => Answer::Refused(encode_rejection::<C, K>(error)?),
    };
    Ok(ChangeResponse { number, answer: Some(answer) })
}

pub(super) fn decode_response<C: TypeConfig, K: EntryCodec<C>>(
    response: ChangeResponse,
) -> Result<Body<C>, CodecError> {
    let answer = match response.answer.ok_or_else(|| missing("the response to a membership change"))? {
        Answer::Begun(Appended { term, index }) => Ok(LogId::new(term, index)),
        Answer::Refused(rejection) => Err(Box::new(decode_rejection::<C, K>(rejection)?)),
    };
    Ok(Body::ChangeResponse { number: response.number, answer })
}

fn encode_rejection<C: TypeConfig, K: EntryCodec<C>>(error: &Error<C>) -> Result<ChangeRefusal, CodecError> {
    let plain = |reason: Reason| ChangeRefusal { reason: reason.into(), ..Default::default() };
    let with_node = |reason, id| -> Result<_, CodecError> {
        Ok(ChangeRefusal { nodes: vec![encode_node::<C, K>(id)?], ..plain(reason) })
    };
    Ok(match error {
        // The leader hint is omitted, because the requesting node's own is at least as good.
        Error::NotLeader { .. } => plain(Reason::NotLeader),
        Error::InProgress { pending } => {
            ChangeRefusal { numbers: vec![pending.term, pending.index], ..plain(Reason::InProgress) }
        }
        Error::NotReady => plain(Reason::NotReady),
        Error::Transferring => plain(Reason::Transferring),
        Error::Mismatch { expected, actual } => {
            let numbers = vec![expected.term, expected.index, actual.term, actual.index];
            ChangeRefusal { numbers, ..plain(Reason::Mismatch) }
        }
        Error::UnknownNode { id, members } => {
            ChangeRefusal { others: encode_nodes::<C, K>(members)?, ..with_node(Reason::UnknownNode, id)? }
        }
        Error::AlreadyMember { id } => with_node(Reason::AlreadyMember, id)?,
        Error::WrongRole { id, is_voter: true } => with_node(Reason::IsVoter, id)?,
        Error::WrongRole { id, is_voter: false } => with_node(Reason::IsLearner, id)?,
        Error::NotCaughtUp { id, behind, limit } => {
            ChangeRefusal { numbers: vec![*behind, *limit], ..with_node(Reason::NotCaughtUp, id)? }
        }
        Error::NotActive { id } => with_node(Reason::NotActive, id)?,
        Error::NoVoters => plain(Reason::NoVoters),
        // The generated `Reason` is exhaustive, and earlier releases reject an unknown one.
        Error::Placement { reason } => {
            ChangeRefusal { text: Some(reason.clone()), ..plain(Reason::NoVoters) }
        }
        Error::NoNode { id } => with_node(Reason::NoNode, id)?,
        Error::QuorumSilent { silent, voters } => {
            let (nodes, others) = (encode_nodes::<C, K>(silent)?, encode_nodes::<C, K>(voters)?);
            ChangeRefusal { nodes, others, ..plain(Reason::QuorumSilent) }
        }
        Error::Empty => plain(Reason::Empty),
        Error::Join(JoinError::Silent { nodes, reason }) => {
            let nodes = encode_nodes::<C, K>(nodes)?;
            ChangeRefusal { nodes, text: reason.clone(), ..plain(Reason::Silent) }
        }
        Error::Join(JoinError::Refused { id, reason }) => {
            ChangeRefusal { text: Some(reason.clone()), ..with_node(Reason::Refused, id)? }
        }
        Error::Join(JoinError::NotEmpty { id, cluster, ours }) => {
            let halves = [cluster, ours].map(|id| [(id.bits() >> 64) as u64, id.bits() as u64]);
            ChangeRefusal { numbers: halves.concat(), ..with_node(Reason::NotEmpty, id)? }
        }
        Error::Join(JoinError::Founding { id }) => with_node(Reason::Founding, id)?,
        Error::Join(JoinError::IdUsed { id }) => with_node(Reason::IdUsed, id)?,
        other => return Err(CodecError(format!("the schema has no rejection reason for {other:?}"))),
    })
}

fn decode_rejection<C: TypeConfig, K: EntryCodec<C>>(
    rejection: ChangeRefusal,
) -> Result<Error<C>, CodecError> {
    let reason = rejection.reason();
    let ChangeRefusal { nodes, others, numbers, text, .. } = rejection;
    let (nodes, others) = (decode_nodes::<C, K>(nodes)?, decode_nodes::<C, K>(others)?);
    let id = || nodes.first().copied().ok_or_else(|| missing("the node id in a rejection"));
    let number = |at: usize| numbers.get(at).copied().unwrap_or_default();
    let entry = |at| LogId::new(number(at), number(at + 1));
    let cluster = |at| ClusterId::new(u128::from(number(at)) << 64 | u128::from(number(at + 1)));
    Ok(match reason {
        Reason::Unspecified => return Err(missing("the reason for rejecting a membership change")),
        Reason::NotLeader => Error::NotLeader { leader: None },
        Reason::InProgress => Error::InProgress { pending: entry(0) },
        Reason::NotReady => Error::NotReady,
        Reason::Transferring => Error::Transferring,
        Reason::Mismatch => Error::Mismatch { expected: entry(0), actual: entry(2) },
        Reason::UnknownNode => Error::UnknownNode { id: id()?, members: others },
        Reason::AlreadyMember => Error::AlreadyMember { id: id()? },
        Reason::IsVoter => Error::WrongRole { id: id()?, is_voter: true },
        Reason::IsLearner => Error::WrongRole { id: id()?, is_voter: false },
        Reason::NotCaughtUp => Error::NotCaughtUp { id: id()?, behind: number(0), limit: number(1) },
        Reason::NotActive => Error::NotActive { id: id()? },
        Reason::NoVoters => text.map_or(Error::NoVoters, |reason| Error::Placement { reason }),
        Reason::NoNode => Error::NoNode { id: id()? },
        Reason::QuorumSilent => Error::QuorumSilent { silent: nodes, voters: others },
        Reason::Empty => Error::Empty,
        Reason::Silent => Error::Join(JoinError::Silent { nodes, reason: text }),
        Reason::Refused => Error::Join(JoinError::Refused { id: id()?, reason: text.unwrap_or_default() }),
        Reason::NotEmpty => {
            Error::Join(JoinError::NotEmpty { id: id()?, cluster: cluster(0), ours: cluster(2) })
        }
        Reason::Founding => Error::Join(JoinError::Founding { id: id()? }),
        Reason::IdUsed => Error::Join(JoinError::IdUsed { id: id()? }),
    })
}

fn encode_nodes<C: TypeConfig, K: EntryCodec<C>>(
    ids: &BTreeSet<C::NodeId>,
) -> Result<Vec<Bytes>, CodecError> {
    ids.iter().map(encode_node::<C, K>).collect()
}

fn decode_nodes<C: TypeConfig, K: EntryCodec<C>>(ids: Vec<Bytes>) -> Result<BTreeSet<C::NodeId>, CodecError> {
    ids.into_iter().map(K::decode_node_id).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::testing::Text;

    /// Every kind of change, and every possible response.
    pub(crate) fn bodies() -> Vec<Body<Text>> {
        let nodes = BTreeMap::from([(3, "h:3".to_owned()), (4, "h:4".to_owned())]);
        let (ids, first) = (BTreeSet::from([3, 4]), LogId::new(5, 9));
        let changes = [
            MembershipChange::AddLearners(nodes.clone()),
            MembershipChange::Promote(ids.clone()),
            MembershipChange::Demote(ids.clone()),
            MembershipChange::Remove(ids.clone()),
            MembershipChange::SetVoters(ids.clone()),
            MembershipChange::UpdateNodes(nodes.clone()),
            // A voter without an address must survive encoding, so that the leader can reject it.
            MembershipChange::Set { voters: [4, 5].into(), nodes },
        ];
        let requests = changes.into_iter().zip([None, Some(LogId::ZERO), Some(first)].into_iter().cycle());
        let requests = requests.map(|(change, expected)| Body::ChangeRequest {
            process: u64::MAX,
            number: 7,
            change: Box::new(change),
            expected,
        });
        let rejections = rejections(3, &ids).into_iter().map(|rejection| Err(Box::new(rejection)));
        let responses = rejections.chain([Ok(first)]);
        requests.chain(responses.map(|answer| Body::ChangeResponse { number: 7, answer })).collect()
    }

    fn rejections(id: u64, ids: &BTreeSet<u64>) -> Vec<Error<Text>> {
        let (cluster, ours) = (ClusterId::new(1 << 100 | 5), ClusterId::new(6));
        let joins = [
            JoinError::Silent { nodes: ids.clone(), reason: None },
            JoinError::Silent { nodes: ids.clone(), reason: Some("refused".into()) },
            JoinError::Refused { id, reason: "another cluster".into() },
            JoinError::NotEmpty { id, cluster, ours },
            JoinError::Founding { id },
            JoinError::IdUsed { id },
        ];
        let (expected, actual) = (LogId::new(1, 2), LogId::new(3, 4));
        let others = [
            Error::NotLeader { leader: None },
            Error::InProgress { pending: actual },
            Error::NotReady,
            Error::Transferring,
            Error::Mismatch { expected, actual },
            Error::UnknownNode { id, members: ids.clone() },
            Error::AlreadyMember { id },
            Error::WrongRole { id, is_voter: true },
            Error::WrongRole { id, is_voter: false },
            Error::NotCaughtUp { id, behind: 90, limit: 10 },
            Error::NotActive { id },
            Error::NoVoters,
            Error::Placement { reason: "too few zones".into() },
            Error::NoNode { id },
            Error::QuorumSilent { silent: ids.clone(), voters: [3, 4, 5].into() },
            Error::Empty,
        ];
        joins.map(Error::Join).into_iter().chain(others).collect()
    }

    /// A reason that is added to the schema must also be added to `rejections`.
    #[test]
    fn every_rejection_reason_is_tested() {
        let rejections = rejections(3, &BTreeSet::new());
        let seen: BTreeSet<i32> = rejections
            .iter()
            .map(|rejection| encode_rejection::<_, openconsensus::PostcardCodec>(rejection).unwrap().reason)
            .collect();
        let all: BTreeSet<i32> = (1..).take_while(|reason| Reason::try_from(*reason).is_ok()).collect();
        assert_eq!(seen, all);
    }
}
