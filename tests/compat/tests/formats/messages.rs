//! Every kind of message in wire versions 6 and 7. Frozen: the golden files hold these values in this order.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{
    AppendResult, Between, Body, ChangeMembershipError as Error, ClusterId, Condition, Entries, Entry,
    Introduction, JoinError, LogId, MembershipChange, Message, Payload, Recipient, Rest, StoreId,
    TransferAnswer, TransferRefusal, VoteKind, WriteAnswer,
};
use openconsensus_memstore::kv::Kv;

use crate::stored::{entries, put};

pub(crate) const RECIPIENT: Recipient =
    Recipient { cluster: ClusterId::new(1 << 70 | 5), store: StoreId::new(1 << 90 | 3), group: 7 };

pub(crate) fn messages() -> Vec<Message<Kv>> {
    let routed =
        |body| Message { recipient: RECIPIENT, between: Some(Between { from: 1, to: 2 }), term: 5, body };
    bodies().into_iter().map(routed).chain([Message::new(5, Body::TimeoutNow)]).collect()
}

fn commands() -> Entries<Kv> {
    vec![Entry::new(LogId::new(0, 1), Payload::Command(put("a", b"1")))].into()
}

fn bodies() -> Vec<Body<Kv>> {
    let (last, target) = (LogId::new(3, 9), 7);
    let rejections = [
        TransferRefusal::InProgress { target },
        TransferRefusal::NotAVoter { target },
        TransferRefusal::NoTarget,
        TransferRefusal::NotActive { target },
        TransferRefusal::TooFarBehind { target, behind: 10, limit: 5 },
        TransferRefusal::TimedOut { target },
        TransferRefusal::Declined { target },
    ];
    let responses = [TransferAnswer::Begun { target }, TransferAnswer::Leads { leader: target }]
        .into_iter()
        .chain(rejections.map(TransferAnswer::Refused))
        .map(|answer| Body::TransferResponse { transfer: 6, answer });
    let results = [
        AppendResult::Matched { matched: 0 },
        AppendResult::Matched { matched: 8 },
        AppendResult::Conflict { rejected: 9, hint: last },
        AppendResult::StaleTerm,
    ]
    .map(|result| Body::AppendResponse { result });
    let who = Introduction { store: StoreId::new(1 << 80), cluster: ClusterId::new(5), is_founding: true };
    let kinds = [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer];
    let requests = kinds.map(|kind| Body::VoteRequest { kind, campaign: 2, last });
    let votes = kinds.map(|kind| Body::VoteResponse { kind, campaign: 2, granted: kind == VoteKind::Pre });
    let others = [
        Body::Append { prev: LogId::ZERO, entries: entries(), commit: 4 },
        Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 },
        Body::Heartbeat { round: 4, commit: last, matched: LogId::new(2, 1) },
        Body::HeartbeatResponse { round: 4, promise_ms: 300, election_timeout_ms: 150 },
        Body::Commit { commit: last },
        Body::ReadRequest { read: 5, by_lease: true },
        Body::ReadResponse { read: 5, index: 9 },
        Body::TimeoutNow,
        Body::TimeoutNowDeclined,
        Body::WriteRequest { process: 5, number: 6, condition: None, commands: commands() },
        Body::WriteRequest {
            process: 5,
            number: 7,
            condition: Some(Condition::Term(3).into()),
            commands: commands(),
        },
        Body::WriteRequest {
            process: 5,
            number: 8,
            condition: Some(Condition::NothingAfter(9).into()),
            commands: commands(),
        },
        Body::WriteResponse { number: 6, answer: WriteAnswer::Appended { first: last } },
        Body::WriteResponse { number: 6, answer: WriteAnswer::Busy { bytes: 7, limit: 8 } },
        Body::WriteResponse { number: 6, answer: WriteAnswer::Outdated { term: 7, last: 8 } },
        Body::WriteResponse { number: 6, answer: WriteAnswer::NotLeader },
        Body::TransferRequest { transfer: 6, target: Some(target) },
        Body::TransferRequest { transfer: 6, target: None },
        Body::Removed { campaign: 2, membership: last },
        Body::IdentityRequest { question: 7 },
        Body::IdentityResponse { question: 7, who },
        Body::Rest(Rest::Offered { round: 7, last }),
        Body::Rest(Rest::Begun { round: 7, last }),
        Body::Rest(Rest::Over),
        Body::Rest(Rest::Beat { process: 7 }),
    ];
    let changes = changes();
    requests.into_iter().chain(votes).chain(others).chain(results).chain(responses).chain(changes).collect()
}

fn changes() -> Vec<Body<Kv>> {
    let nodes = BTreeMap::from([(3, "h:3".to_owned()), (4, "h:4".to_owned())]);
    let (ids, first) = (BTreeSet::from([3, 4]), LogId::new(5, 9));
    let changes = [
        MembershipChange::AddLearners(nodes.clone()),
        MembershipChange::Promote(ids.clone()),
        MembershipChange::Demote(ids.clone()),
        MembershipChange::Remove(ids.clone()),
        MembershipChange::SetVoters(ids.clone()),
        MembershipChange::UpdateNodes(nodes.clone()),
        MembershipChange::Set { voters: [4, 5].into(), nodes },
    ];
    let requests = changes.into_iter().zip([None, Some(LogId::ZERO), Some(first)].into_iter().cycle());
    let requests = requests.map(|(change, expected)| Body::ChangeRequest {
        process: u64::MAX,
        number: 7,
        change: Box::new(change),
        expected,
    });
    let rejections = change_errors(3, &ids).into_iter().map(|error| Err(Box::new(error)));
    let responses = rejections.chain([Ok(first)]);
    requests.chain(responses.map(|answer| Body::ChangeResponse { number: 7, answer })).collect()
}

fn change_errors(id: u64, ids: &BTreeSet<u64>) -> Vec<Error<Kv>> {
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
        Error::NoNode { id },
        Error::QuorumSilent { silent: ids.clone(), voters: [3, 4, 5].into() },
        Error::Empty,
    ];
    joins.map(Error::Join).into_iter().chain(others).collect()
}
