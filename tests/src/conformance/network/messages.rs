//! Messages between healthy nodes: order, size, and a `send` that never blocks.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use openconsensus::wire::Body;
use openconsensus::{LogId, Message, RaftNetwork, TypeConfig};

use super::NetworkFactory;
use super::member::{Member, append, eventually, heartbeat, spawn};
use super::recorder::Recorder;
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::{commands_of, zero_id};
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, skip};

/// Bounds the cost of testing a network's `message_bytes_max`. It exceeds the usual frame limits of 4 and 8
/// MiB.
const PROBE_BYTES_MAX: u64 = 9 << 20;

pub(super) async fn messages_to_one_peer_keep_their_order<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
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
    ensure(back.is_sorted(), first_mismatch("responses", &back), expectation)?;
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

pub(super) async fn large_messages_arrive<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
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
    ensure_eq("the first indexes of the appends that arrived", b.appends(&a), vec![1, 2, 3, 515])?;
    ensure_eq("the number of messages that arrived", arrived.len(), messages.len())?;
    arrived
        .iter()
        .zip(&messages)
        .try_for_each(|(arrived, sent)| ensure_same("a large append", arrived, sent))?;
    check_advertised_limit(factory, &a, &b).await?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// A node accepts commands up to the network's `message_bytes_max`, whatever the factory's limits say.
async fn check_advertised_limit<C, F>(
    factory: &F,
    a: &Member<C, F>,
    b: &Member<C, F>,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let Some(limit) = a.network.message_bytes_max() else { return Ok(()) };
    // The limit applies to the encoding, and JSON takes up to four characters for a byte.
    let bytes = (limit / 4).saturating_sub(4096).min(PROBE_BYTES_MAX);
    if bytes <= factory.limits().message_bytes {
        return Ok(());
    }
    b.recorder.received().messages.clear();
    let sent = append(factory, 516, bytes as usize);
    a.send(b, vec![sent.clone()]);
    let seen = format!("a command of {bytes} bytes, where the network's `message_bytes_max` is {limit}");
    let expectation = "it arrives; otherwise a node accepts a command that stalls replication";
    b.until(factory, a, &seen, expectation, |received| !received.messages.is_empty()).await?;
    ensure_same(seen, &b.recorder.received().messages[0], &sent)
}

pub(super) async fn nodes_that_speak_at_once_are_told_apart<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let mut members = Vec::new();
    for number in 1..=4 {
        members.push(Member::start(factory, number).await);
    }
    // A transport may take id 0 for an absent sender. A factory that derives ports from ids may panic for it.
    if let Some(zero) =
        zero_id(factory).filter(|zero| members.iter().all(|other| C::host(other.id) != C::host(*zero)))
    {
        let start = Member::start_as(factory, zero, None, Recorder::new());
        members.extend(AssertUnwindSafe(start).catch_unwind().await.ok());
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
    C: TypeConfig,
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
    C: TypeConfig,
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
