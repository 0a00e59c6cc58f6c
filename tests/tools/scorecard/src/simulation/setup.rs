//! Brings the machines into the state in which an operation begins. Nothing here is measured.

use futures::future::{join_all, try_join_all};
use openconsensus::{Raft, RaftLogStorage, SnapshotMeta};

use super::command::Put;
use super::host_steps;
use super::machines::{
    address, all_groups, all_leaders, first_machines, groups, members, node, start, stop, stop_gracefully,
    until_all_serve,
};
use super::stores::State;
use super::world::{sleep, surroundings, until, world};
use crate::operation::{Missed, Operation};
use crate::surroundings::{MINUTE, SECOND};

/// For how long a follower misses commands.
const ABSENCE_SECONDS: u64 = 30;
/// How long a preferred voter has been down when it returns. That outlasts its back-off.
const ABSENCE: u64 = 35 * SECOND;
/// The time between two attempts to make a group's first member its leader.
const RETRY: u64 = 100;
/// An fsync while many groups start on one disk.
const CROWDED_FSYNC: u64 = 20 * SECOND;

pub(super) async fn set_up(operation: Operation) -> anyhow::Result<()> {
    write_history().await?;
    if operation == Operation::FallSickAfterSlowStart {
        start_on_slow_disks().await?;
    } else {
        try_join_all(first_machines().map(start)).await?;
    }
    elect_first_members().await?;
    host_steps::prepare(operation).await?;
    if let Some(missed) = operation.missed() {
        write_without_node_3(missed).await?;
    }
    for id in returning_voters(operation).rev() {
        stop_gracefully(id).await?;
    }
    if returning_voters(operation).next().is_some() {
        sleep(ABSENCE).await;
    }
    Ok(())
}

/// The preferred voters that are down when the operation begins.
pub(super) fn returning_voters(operation: Operation) -> impl DoubleEndedIterator<Item = u64> {
    1..=operation.surroundings().priorities.len() as u64
}

/// Leaves the voters stopped, so that the history is in no cache.
async fn write_history() -> anyhow::Result<()> {
    let it = surroundings();
    for id in first_machines() {
        let own = all_groups().filter(|group| members(*group).contains(&id));
        own.for_each(|group| State { id, group }.replica(|_| ()));
        start(id).await?;
    }
    let write = async |group| {
        let first = node(members(group)[0], group)?;
        first.skip_start_wait();
        first.initialize(members(group).into_iter().map(|id| (id, address(id))).collect()).await?;
        until(|| first.metrics().latest().leader.is_some()).await;
        first.write_many(vec![Put(it.command_bytes); it.history as usize]).await?;
        anyhow::Ok(())
    };
    try_join_all(all_groups().map(write)).await?;
    until_all_serve().await;
    join_all(first_machines().map(stop)).await;
    if it.is_purged {
        try_join_all((1..=it.voters).flat_map(|id| groups().map(move |group| purge(State { id, group }))))
            .await?;
    }
    Ok(())
}

async fn purge(state: State) -> anyhow::Result<()> {
    let (mut log, meta) =
        state.replica(|replica| (replica.log.clone(), SnapshotMeta::of(&replica.state, None)));
    log.load().await?;
    log.purge(meta.last).await?;
    let snapshot = surroundings().is_in_memory.then_some(meta);
    state.replica(|replica| replica.snapshot = snapshot);
    Ok(())
}

async fn start_on_slow_disks() -> anyhow::Result<()> {
    world(|world| world.costs.fsync = CROWDED_FSYNC);
    try_join_all((1..=surroundings().voters).map(start)).await?;
    groups().try_for_each(|group| anyhow::Ok(node(1, group)?.campaign()?))?;
    let has_applied_own_entry = |leader: &Raft<_>| {
        let metrics = leader.metrics().latest();
        metrics.applied.term == metrics.term
    };
    until(|| all_leaders(has_applied_own_entry)).await;
    world(|world| world.costs.fsync = 0);
    sleep(MINUTE).await;
    Ok(())
}

async fn elect_first_members() -> anyhow::Result<()> {
    let elect = async |group| {
        let id = members(group)[0];
        let first = node(id, group)?;
        if first.metrics().latest().leader.is_none() {
            first.campaign()?;
        }
        while first.metrics().latest().leader != Some(id)
            && first.transfer_leadership(Some(id)).await.is_err()
        {
            sleep(RETRY).await;
        }
        anyhow::Ok(())
    };
    try_join_all(all_groups().map(elect)).await?;
    until_all_serve().await;
    Ok(())
}

async fn write_without_node_3(missed: Missed) -> anyhow::Result<()> {
    stop(3).await;
    let batch = vec![Put(missed.command_bytes); (missed.commands / ABSENCE_SECONDS) as usize];
    for _ in 0..ABSENCE_SECONDS {
        for group in groups() {
            node(1, group)?.write_many(batch.clone()).await?;
        }
        sleep(SECOND).await;
    }
    Ok(())
}
