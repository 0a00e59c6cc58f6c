//! Peers that stop, restart, move, or have the wrong identity.

use std::time::Duration;

use openconsensus::wire::{Body, NodeIdentity};
use openconsensus::{AsyncRuntime, Message, RaftNetwork, TypeConfig};

use super::NetworkFactory;
use super::member::{Member, eventually, heartbeat};
use super::recorder::Recorder;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, skip};

pub(super) async fn a_peer_that_is_down_is_reported<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b, c) =
        (Member::start(factory, 1).await, Member::start(factory, 2).await, Member::start(factory, 3).await);
    let b_id = b.id;
    let b_node = b.stop(factory).await;
    let is_reported = || a.recorder.received().unreachable.contains(&b_id);
    a.heartbeat_until(factory, b_id, &b_node, 1, "a report that the peer is unreachable", is_reported)
        .await?;
    // Other peers are unaffected.
    a.send(&c, vec![heartbeat(7)]);
    eventually(factory, "a heartbeat to another peer", "it arrives", || c.heartbeats(&a) == [7]).await?;
    let mut reported = a.recorder.received().unreachable.clone();
    reported.dedup();
    ensure_eq("the peers that were reported", reported, vec![b_id])?;
    a.stop(factory).await;
    c.stop(factory).await;
    Ok(())
}

pub(super) async fn a_peer_that_comes_back_is_reached_again<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (id, mut node) = (b.id, b.node.clone());
    let expectation = "heartbeats arrive";
    let mut round =
        a.heartbeat_until(factory, id, &node, 1, expectation, || 3 <= b.heartbeats(&a).len()).await?;
    let mut b = b;
    // Restart twice, to expose state that the first restart left over.
    for _ in 0..2 {
        node = b.stop(factory).await;
        a.recorder.received().unreachable.clear();
        let is_reported = || a.recorder.received().unreachable.contains(&id);
        round = a.heartbeat_until(factory, id, &node, round, "a report of the peer", is_reported).await?;
        b = Member::start_as(factory, factory.node_id(2), Some(&node), Recorder::new()).await;
        let expectation = "heartbeats arrive again after the restart";
        let first = round;
        let arrived = || b.heartbeats(&a).iter().filter(|arrived| first <= **arrived).count();
        round = a.heartbeat_until(factory, id, &b.node, round, expectation, || 3 <= arrived()).await?;
        let rounds = b.heartbeats(&a);
        let is_sorted = rounds.array_windows().all(|[round, next]| round < next);
        ensure(
            is_sorted,
            format!("after a restart of the peer: {rounds:?}"),
            "heartbeats may be lost, but stay in order",
        )?;
        // The reverse direction works too.
        b.send(&a, vec![heartbeat(round)]);
        eventually(factory, "a response", "it arrives", || a.heartbeats(&b).last() == Some(&round)).await?;
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn a_peer_that_moves_is_followed<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    if !factory.limits().has_addresses {
        return skip("`has_addresses`: addresses that could change");
    }
    let (a, old) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (id, node) = (old.id, old.node.clone());
    a.heartbeat_until(factory, id, &node, 1, "heartbeats arrive", || !old.heartbeats(&a).is_empty()).await?;
    // The old endpoint keeps listening. Only the address in the membership changes.
    let new = Member::start(factory, 2).await;
    let moved = format!("the moved peer still has the address {:?}", new.node);
    ensure(new.node != old.node, moved, "a different address")?;
    let before = old.heartbeats(&a).len();
    a.heartbeat_until(factory, id, &new.node, 1000, "heartbeats arrive at the new address", || {
        3 <= new.heartbeats(&a).len()
    })
    .await?;
    let stray: Vec<u64> =
        old.heartbeats(&a)[before..].iter().copied().filter(|round| 1000 <= *round).collect();
    ensure_eq("heartbeats that were sent to the new address and arrived at the old one", stray, Vec::new())?;
    for member in [a, old, new] {
        member.stop(factory).await;
    }
    Ok(())
}

pub(super) async fn a_message_for_another_node_is_refused<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    if !factory.limits().has_addresses {
        return skip("`has_addresses`: addresses that could be wrong");
    }
    let (a, c) = (Member::start(factory, 1).await, Member::start(factory, 3).await);
    // Send to node 2 at the address of node 3.
    let (absent, runtime) = (factory.node_id(2), factory.runtime());
    for round in 1..=40 {
        a.network.send(absent, Some(&c.node), vec![heartbeat(9000 + round)]);
        a.send(&c, vec![heartbeat(round)]);
        eventually(factory, "a correctly addressed heartbeat", "it arrives", || {
            c.heartbeats(&a).contains(&round)
        })
        .await?;
        runtime.sleep_until(runtime.now() + Duration::from_millis(5)).await; // paces the heartbeats
    }
    let stray: Vec<u64> = c.heartbeats(&a).into_iter().filter(|round| 9000 < *round).collect();
    ensure_eq("heartbeats for node 2 that node 3 received", stray, Vec::new())?;
    a.stop(factory).await;
    c.stop(factory).await;
    Ok(())
}

pub(super) async fn an_answer_to_a_stranger_goes_back_or_is_dropped<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, fresh, other) =
        (Member::start(factory, 1).await, Member::start(factory, 2).await, Member::start(factory, 3).await);
    // The new node has no inbound route yet, so this message cannot be delivered.
    fresh.network.send(a.id, None, vec![heartbeat(1)]);
    a.send(&fresh, vec![heartbeat(2)]);
    eventually(factory, "a heartbeat to a fresh node", "it arrives", || fresh.heartbeats(&a) == [2]).await?;
    // Its arrival is not required: the application may supply return routes from its configuration.
    // `check_cluster` needs them.
    fresh.network.send(a.id, None, vec![heartbeat(3)]);
    // Now it learns the sender's address from the membership.
    a.recorder.received().heartbeats.clear();
    fresh
        .heartbeat_until(factory, a.id, &a.node, 4, "a response arrives", || {
            a.heartbeats(&fresh).last().is_some_and(|round| 4 <= *round)
        })
        .await?;
    ensure_eq("what a third node received", other.recorder.received().messages.len(), 0)?;
    for member in [a, fresh, other] {
        member.stop(factory).await;
    }
    Ok(())
}

pub(super) async fn an_answer_to_a_stranger_does_not_move_the_member_with_its_id<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    if !factory.limits().has_addresses {
        return skip("`has_addresses`: addresses that distinguish nodes with the same id");
    }
    let (a, member, foreign) =
        (Member::start(factory, 1).await, Member::start(factory, 2).await, Member::start(factory, 2).await);
    for round in 1..=20 {
        foreign.send(&a, vec![heartbeat(round)]);
        eventually(factory, "a heartbeat from another cluster", "it arrives", || {
            a.heartbeats(&foreign).contains(&round)
        })
        .await?;
        let response = Body::IdentityResponse {
            request_id: None,
            who: Box::<NodeIdentity>::default(),
            deployment: Default::default(),
        };
        a.network.send(member.id, None, vec![Message::new(0, response)]);
        a.send(&member, vec![heartbeat(round)]);
        eventually(factory, "a heartbeat to the member with its id", "it arrives", || {
            member.heartbeats(&a).contains(&round)
        })
        .await?;
    }
    ensure_eq(
        "heartbeats for the member that the other cluster received",
        foreign.heartbeats(&a),
        Vec::new(),
    )?;
    for node in [a, member, foreign] {
        node.stop(factory).await;
    }
    Ok(())
}
