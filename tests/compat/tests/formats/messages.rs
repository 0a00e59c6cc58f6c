//! Every kind of message in version 2. Frozen: the golden files hold these values in this order.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::wire::{
    AppendResult, Body, Compare, HealthReport, HostIdentity, HostMessage, NodeIdentity, Quiesce, Recipient,
    Route, Speed, TransferRejection, TransferStatus, VoteKind, VoterClock, WriteRejection, WriteResult,
};
use openconsensus::{
    ChangeMembershipError as Error, ClusterId, Condition, DeploymentId, Entries, Entry, HealthFault,
    JoinError, LogId, LogTime, MembershipChange, Message, Payload, StoreId,
};
use openconsensus_memstore::kv::Kv;

use crate::stored::{entries, put};

pub(crate) const RECIPIENT: Recipient =
    Recipient { cluster: ClusterId::new(1 << 70 | 5), store: StoreId::new(1 << 90 | 3), group: 7 };

pub(crate) fn messages() -> Vec<Message<Kv>> {
    let routed =
        |body| Message { recipient: RECIPIENT, route: Some(Route { from: 1, to: 2 }), term: 5, body };
    bodies().into_iter().map(routed).chain([Message::new(5, Body::TimeoutNow)]).collect()
}

fn commands() -> Entries<Kv> {
    vec![Entry::new(LogId::new(0, 1), Payload::Command(put("a", b"1")))].into()
}

fn bodies() -> Vec<Body<Kv>> {
    let (last, target) = (LogId::new(3, 9), 7);
    let rejections = [
        TransferRejection::InProgress { target },
        TransferRejection::NotAVoter { target },
        TransferRejection::NoTarget,
        TransferRejection::NotActive { target },
        TransferRejection::TooFarBehind { target, behind: 10, limit: 5 },
        TransferRejection::TimedOut { target },
        TransferRejection::Declined { target },
    ];
    let responses = [TransferStatus::Begun { target }, TransferStatus::Leads { leader: target }]
        .into_iter()
        .chain(rejections.map(TransferStatus::Refused))
        .map(|answer| Body::TransferResponse { transfer: 6, answer });
    let results = [
        AppendResult::Matched { matched: 0 },
        AppendResult::Matched { matched: 8 },
        AppendResult::Conflict { rejected: 9, hint: last },
        AppendResult::StaleTerm,
    ]
    .map(|result| Body::AppendResponse { result });
    let (wall, deployment) = (Some(LogTime::from_millis(1 << 40)), DeploymentId::new(1 << 99));
    let clock =
        Some(Box::new(VoterClock { estimate: wall, log_time: Some(LogTime::from_millis(3)), epoch: 4 }));
    let who = NodeIdentity {
        store: StoreId::new(1 << 80),
        cluster: ClusterId::new(5),
        is_bootstrapping: true,
        is_returning: false,
        wall,
    };
    let kinds = [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer];
    let requests = kinds.map(|kind| Body::VoteRequest { kind, campaign: 2, last });
    let votes = kinds.map(|kind| Body::VoteResponse {
        kind,
        campaign: 2,
        granted: kind == VoteKind::Normal,
        clock: clock.clone().filter(|_| kind == VoteKind::Normal),
    });
    let others = [
        Body::Append { prev: LogId::ZERO, entries: entries(), commit: 4 },
        Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 },
        Body::Heartbeat { round: 4, commit: last, matched: LogId::new(2, 1), epoch: 600 },
        Body::HeartbeatResponse { round: 4, promise_ms: 300, election_timeout_ms: 150, log_time: wall },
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
        Body::WriteResponse { number: 6, answer: WriteResult::Appended { first: last } },
        Body::WriteResponse { number: 6, answer: WriteResult::Busy { bytes: 7, limit: 8 } },
        Body::WriteResponse { number: 6, answer: WriteResult::Outdated { term: 7, last: 8 } },
        Body::WriteResponse { number: 6, answer: WriteResult::NotLeader },
        Body::TransferRequest { transfer: 6, target: Some(target) },
        Body::TransferRequest { transfer: 6, target: None },
        Body::Removed { campaign: Some(2), membership: last },
        Body::IdentityRequest { request_id: 7, deployment, application_data: vec![1, 2] },
        Body::IdentityResponse { request_id: Some(7), who: who.into(), deployment },
        Body::Quiesce(Quiesce::Request { round: 7, last }),
        Body::Quiesce(Quiesce::Ack { round: 7, last }),
        Body::Quiesce(Quiesce::Wake),
    ];
    let changes = changes();
    requests
        .into_iter()
        .chain(votes)
        .chain(others)
        .chain(results)
        .chain(responses)
        .chain(changes)
        .chain(notices())
        .collect()
}

/// The messages of the optional features and of hosts.
fn notices() -> Vec<Body<Kv>> {
    let mut report = HealthReport { purged: Some(3), has_paused_elections: true, ..HealthReport::default() };
    (report.health.applied, report.health.apply_delay_ms) = (Some(9), 40);
    report.health.fault = Some(HealthFault::SnapshotStalled);
    let mut identity = HostIdentity::default();
    (identity.deployment, identity.store, identity.incarnation) = (DeploymentId::new(3), StoreId::new(4), 5);
    let fault = Some(HealthFault::DiskFull);
    vec![
        Body::WriteRejected {
            number: 6,
            rejection: WriteRejection::SchemaUnsupported { reason: "new".into() }.into(),
        },
        Body::WriteRejected {
            number: 6,
            rejection: WriteRejection::ZonesUnavailable { reason: "a".into() }.into(),
        },
        Body::TransferBegun { target: 7 },
        Body::TransferDrained,
        Body::TransferAborted,
        Body::TrialInvitation { is_to_lead: true },
        Body::TrialRequest { trial: 8 },
        Body::TrialResponse { trial: 8 },
        Body::LeadershipClaim { is_by_priority: true },
        Body::CommitQuery { request_id: 9 },
        Body::CommitQueryResponse { request_id: 9, index: 10 },
        Body::Health(report.into()),
        Body::NeededEntries { after: Some(11) },
        Body::SpeedRequest { needs_fixed_time: true },
        Body::Speed(Speed { fsync: 0.5, call: 0.25, entry: 2.0, has_paused_elections: true }),
        Body::RemovalQuery,
        Body::AdditionDiscarded { last: LogId::new(3, 9) },
        Body::Host(HostMessage::Heartbeat { identity, digest: 6, wants_response: true, fault }.into()),
        Body::Host(
            HostMessage::Buckets { incarnation: 5, first: 0, digests: std::array::from_fn(|at| at as u32) }
                .into(),
        ),
        Body::Compare(Compare::Poll.into()),
        Body::Compare(Compare::NoMajority { number: 3 }.into()),
    ]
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
