//! Messages between healthy nodes: order, content, size, and a `send` that never blocks.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{
    AppendResult, Body, ChangeMembershipError, Condition, Entries, JoinError, LogId, MembershipChange,
    Message, RaftNetwork, TransferAnswer, TransferRefusal, TypeConfig, VoteKind, WriteAnswer,
};

use super::NetworkFactory;
use super::member::{Member, append, eventually, heartbeat, spawn};
use super::recorder::{Received, is_same};
use crate::conformance::samples::{commands_of, mixed};
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, skip};

pub(super) async fn messages_to_one_peer_keep_their_order<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    const MESSAGES: u64 = 2000;
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let mut sent = 0;
    while sent < MESSAGES {
        // Vary the batch size, and mix small and large messages.
        let count = [1, 7, 40, 0][(sent % 4) as usize].max(u64::from(sent % 4 == 3)).min(MESSAGES - sent);
        let mut messages = Vec::new();
        for number in sent + 1..=sent + count {
            messages.push(heartbeat(number));
            messages.push(append(factory, number, (number * 97 % 3000) as usize));
        }
        a.send(&b, messages);
        a.send(&b, Vec::new());
        sent += count;
        if sent % 100 < count {
            b.send(&a, vec![heartbeat(sent / 100)]);
        }
        // Stay below the queue limit, so that the network has no reason to drop messages.
        let queued = factory.limits().queued_messages / 3;
        eventually(
            factory,
            &format!("{sent} messages sent, {} arrived", b.heartbeats(&a).len()),
            "all arrive",
            || {
                let arrived = b.heartbeats(&a).len().min(b.appends(&a).len()) as u64;
                sent <= arrived + queued
            },
        )
        .await?;
    }
    let expectation = "every message arrives once, in order";
    b.until(factory, &a, "all messages sent", expectation, |received| {
        let all =
            |lane: &BTreeMap<C::NodeId, Vec<u64>>| lane.values().any(|all| all.len() as u64 >= MESSAGES);
        all(&received.heartbeats) && all(&received.appends)
    })
    .await?;
    let expected: Vec<u64> = (1..=MESSAGES).collect();
    ensure(b.heartbeats(&a) == expected, first_mismatch("heartbeats", &b.heartbeats(&a)), expectation)?;
    ensure(b.appends(&a) == expected, first_mismatch("appends", &b.appends(&a)), expectation)?;
    let back = a.heartbeats(&b);
    ensure(back.windows(2).all(|pair| pair[0] <= pair[1]), first_mismatch("responses", &back), expectation)?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// Describes the first deviation from the sequence 1, 2, 3, ….
fn first_mismatch(what: &str, seen: &[u64]) -> String {
    let mismatch = (1..).zip(seen).find(|(expectation, seen)| expectation != *seen);
    match mismatch {
        Some((expectation, seen)) => format!("{what}: position {expectation} holds {seen}"),
        None => format!("{what}: {} arrived", seen.len()),
    }
}

pub(super) async fn every_message_arrives_as_it_was_sent<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (last, most) = (LogId::new(7, 90), LogId::new(u64::MAX, u64::MAX - 1));
    let mut bodies = Vec::new();
    for kind in [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer] {
        bodies.push(Body::VoteRequest { kind, campaign: 3, last });
        bodies.push(Body::VoteResponse { kind, campaign: u64::MAX, granted: kind == VoteKind::Pre });
    }
    for entries in [Entries::empty(), mixed(factory, 3, 11..40), commands_of(factory, 4, 11..12, 70_000)] {
        bodies.push(Body::Append { prev: LogId::new(2, 10), entries, commit: 9 });
    }
    for result in [
        AppendResult::Matched { matched: 12 },
        AppendResult::Conflict { rejected: 12, hint: last },
        AppendResult::StaleTerm,
    ] {
        bodies.push(Body::AppendResponse { result });
    }
    for commit in [LogId::ZERO, last, most] {
        bodies.push(Body::Heartbeat { round: 5, commit, matched: last });
        bodies.push(Body::Commit { commit });
    }
    bodies.push(Body::HeartbeatResponse { round: 8, promise_ms: 150, election_timeout_ms: 300 });
    bodies.push(Body::ReadRequest { read: 6, by_lease: false });
    bodies.push(Body::ReadRequest { read: 6, by_lease: true });
    bodies.push(Body::ReadResponse { read: 6, index: 91 });
    for condition in [None, Some(Condition::Term(u64::MAX)), Some(Condition::NothingAfter(0))] {
        let commands = commands_of(factory, 1, 1..4, 100);
        bodies.push(Body::WriteRequest {
            process: u64::MAX,
            number: 6,
            condition: condition.map(Box::new),
            commands,
        });
    }
    for answer in [
        WriteAnswer::Appended { first: last },
        WriteAnswer::Busy { bytes: u64::MAX, limit: 7 },
        WriteAnswer::Outdated { term: 7, last: 8 },
        WriteAnswer::NotLeader,
    ] {
        bodies.push(Body::WriteResponse { number: u64::MAX, answer });
    }
    bodies.extend(changes([(a.id, a.node.clone()), (b.id, b.node.clone())].into(), last));
    bodies.extend([Body::TimeoutNow, Body::TimeoutNowDeclined]);
    for target in [None, Some(a.id)] {
        bodies.push(Body::TransferRequest { transfer: u64::MAX, target });
    }
    bodies.extend(transfer_responses(b.id).map(|answer| Body::TransferResponse { transfer: 4, answer }));
    bodies.push(Body::Removed { campaign: 7, membership: last });
    let messages: Vec<Message<C>> = (1..).zip(bodies).map(|(term, body)| Message::new(term, body)).collect();
    a.send(&b, messages.clone());
    let has_all = |received: &Received<C>| messages.len() <= received.messages.len();
    b.until(factory, &a, "one message of each kind", "all arrive", has_all).await?;
    // Small messages may overtake large ones, so sort by the term, which is unique here.
    let mut arrived = b.recorder.received().messages.clone();
    arrived.sort_by_key(|message| message.term);
    ensure_eq("the messages that arrived", arrived.len(), messages.len())?;
    for (arrived, sent) in arrived.iter().zip(&messages) {
        ensure(is_same(arrived, sent), format!("{arrived:?} arrived"), format!("{sent:?}, which was sent"))?;
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// Sample membership changes and responses.
fn changes<C: TypeConfig>(nodes: BTreeMap<C::NodeId, C::Node>, first: LogId) -> Vec<Body<C>> {
    let ids: BTreeSet<_> = nodes.keys().copied().collect();
    let changes = [
        (MembershipChange::AddLearners(nodes.clone()), None),
        (MembershipChange::Remove(ids.clone()), Some(LogId::ZERO)),
        (MembershipChange::Set { voters: ids.clone(), nodes }, Some(first)),
    ];
    let silent = JoinError::Silent { nodes: ids.clone(), reason: Some("unreachable".into()) };
    let responses = [
        Ok(first),
        Err(ChangeMembershipError::NotLeader { leader: None }),
        Err(ChangeMembershipError::Mismatch { expected: LogId::ZERO, actual: first }),
        Err(ChangeMembershipError::QuorumSilent { silent: ids.clone(), voters: ids }),
        Err(ChangeMembershipError::Join(silent)),
    ];
    let requests = changes.into_iter().map(|(change, expected)| Body::ChangeRequest {
        process: u64::MAX,
        number: 6,
        change: Box::new(change),
        expected,
    });
    let responses = responses.into_iter().map(|answer| answer.map_err(Box::new));
    requests.chain(responses.map(|answer| Body::ChangeResponse { number: 6, answer })).collect()
}

/// Every possible response to a transfer request.
fn transfer_responses<C: TypeConfig>(target: C::NodeId) -> impl Iterator<Item = TransferAnswer<C>> {
    let rejections = [
        TransferRefusal::InProgress { target },
        TransferRefusal::NotAVoter { target },
        TransferRefusal::NoTarget,
        TransferRefusal::NotActive { target },
        TransferRefusal::TooFarBehind { target, behind: u64::MAX, limit: 3 },
        TransferRefusal::TimedOut { target },
        TransferRefusal::Declined { target },
    ];
    [TransferAnswer::Begun { target }, TransferAnswer::Leads { leader: target }]
        .into_iter()
        .chain(rejections.into_iter().map(TransferAnswer::Refused))
}

pub(super) async fn large_messages_arrive<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let bytes = factory.limits().message_bytes as usize;
    // One large command, and many small ones of about the same total size.
    let many = commands_of(factory, 1, 3..3 + 512, bytes / 600);
    let many = Message::new(1, Body::Append { prev: LogId::new(1, 2), entries: many, commit: 0 });
    let messages =
        vec![append(factory, 1, 10), append(factory, 2, bytes - 1000), many, append(factory, 515, 10)];
    for message in &messages {
        a.send(&b, vec![message.clone()]);
    }
    let (seen, expectation) = ("messages of up to `message_bytes`", "all arrive, also the large ones");
    b.until(factory, &a, seen, expectation, |received| messages.len() <= received.messages.len()).await?;
    let arrived = b.recorder.received().messages.clone();
    let is_intact = arrived.len() == messages.len()
        && arrived.iter().zip(&messages).all(|(arrived, sent)| is_same(arrived, sent));
    ensure(is_intact, format!("appends at {:?} arrived", b.appends(&a)), "what was sent, in order")?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn nodes_that_speak_at_once_are_told_apart<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    let mut members = Vec::new();
    for number in 1..=4 {
        members.push(Member::start(factory, number).await);
    }
    // Every node sends to every other. The round encodes the sender and the recipient.
    for sequence in 1..=50 {
        for (from, sender) in (1..).zip(&members) {
            for (to, peer) in (1..).zip(&members) {
                if from != to {
                    sender.send(peer, vec![heartbeat(100_000 * from + 1000 * to + sequence)]);
                }
            }
        }
    }
    for (to, peer) in (1..).zip(&members) {
        for (from, sender) in (1..).zip(&members) {
            if from == to {
                continue;
            }
            let what = format!("50 heartbeats from {} to {}", sender.id, peer.id);
            eventually(factory, &what, "all arrive", || 50 <= peer.heartbeats(sender).len()).await?;
            let expected: Vec<u64> = (1..=50).map(|sequence| 100_000 * from + 1000 * to + sequence).collect();
            ensure_eq(what, peer.heartbeats(sender), expected)?;
        }
    }
    for member in members {
        member.stop(factory).await;
    }
    Ok(())
}

pub(super) async fn small_messages_pass_bulk_data<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    if !factory.limits().passes_bulk {
        return skip("`passes_bulk`: priority for small messages over bulk data");
    }
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    b.recorder.stall_bulk();
    // Enough to fill any window or buffer on the path. The network may drop some of it.
    for index in 1..=24 {
        a.send(&b, vec![append(factory, index, 1 << 20)]);
    }
    for round in 1..=50 {
        a.send(&b, vec![heartbeat(round)]);
        let expectation = "it arrives while appends are stalled";
        eventually(factory, &format!("heartbeat {round}"), expectation, || {
            b.heartbeats(&a).last() == Some(&round)
        })
        .await?;
    }
    ensure_eq("the appends delivered during the stall", b.appends(&a), Vec::new())?;
    b.recorder.release();
    eventually(factory, "stalled appends", "they arrive after the stall", || !b.appends(&a).is_empty())
        .await?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn sending_does_not_wait<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let stopped = Member::start(factory, 3).await;
    let (stopped_id, stopped_node) = (stopped.id, stopped.node.clone());
    stopped.stop(factory).await;
    b.recorder.stall_bulk();
    // Far more than any queue holds, to a stalled peer and to a stopped one.
    let (network, id, node) = (a.network.clone(), b.id, b.node.clone());
    let messages: Vec<_> = (1..=64).map(|index| append(factory, index, 64 << 10)).collect();
    let mut sending = spawn(&factory.runtime(), async move {
        for _ in 0..40 {
            network.send(id, Some(&node), messages.clone());
            network.send(stopped_id, Some(&stopped_node), messages.clone());
        }
    });
    let is_done = std::cell::RefCell::new(&mut sending);
    let ended = eventually(factory, "2560 appends of 64 KiB to a stalled peer", "`send` returns", || {
        matches!(is_done.borrow_mut().try_recv(), Ok(Some(())))
    })
    .await;
    b.recorder.release();
    ended?;
    // The network recovers when the peer does.
    let (id, node) = (b.id, b.node.clone());
    a.heartbeat_until(factory, id, &node, 1, "a heartbeat arrives", || !b.heartbeats(&a).is_empty()).await?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}
