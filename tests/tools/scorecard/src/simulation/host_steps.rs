//! Prepares and performs the operations for hosts.

use anyhow::{Context, ensure};
use futures::future::{join, join_all, try_join_all};
use openconsensus::{GroupId, MembershipChange};

use super::command::Put;
use super::machines::{
    all_groups, drain, groups, hand_over, leader, members, neighbours, node, nodes, start, stop,
};
use super::steps::wait;
use super::stores::State;
use super::transport::{SECOND_ADDRESS, partition};
use super::world::{sleep, surroundings, until, world};
use super::{SETUP_MAX, clients, neighbours};
use crate::figures::Figure;
use crate::operation::Operation;
use crate::operation::hosts::{
    DRAIN_TIMEOUT, FILL_PERIOD, MISSED_COMMANDS, SLOW_HOST_COMMANDS, SLOW_HOST_PERIOD, fill_commands,
    interval_commands,
};
use crate::surroundings::SECOND;

/// The time in which all groups notice that a host is gone.
const NOTICE: u64 = 3 * SECOND;
/// The time in which the manual guarantees that a group is past a stall: the stall timeout, and ten maximum
/// election timeouts.
const REVELATION: u64 = 15 * SECOND;
/// The time in which the leaders ask for the snapshots of a host that has returned.
const QUEUEING: u64 = SECOND;
/// The batches of commands that each neighbour's busy replica has missed, and their length.
const BACKLOG_BATCHES: u64 = 30;
const BATCH_COMMANDS: usize = 50;

/// Continues the setup, once each group has its leader.
pub(super) async fn prepare(operation: Operation) -> anyhow::Result<()> {
    match operation {
        Operation::HostReturns => {
            partition(1, [4, 5], SETUP_MAX);
            sleep(NOTICE).await;
            let missed = vec![Put(surroundings().neighbours.command_bytes); MISSED_COMMANDS as usize];
            for group in neighbours() {
                node(4, group)?.write_many(missed.clone()).await?;
            }
        }
        Operation::WrongAddress => {
            // The address still works, so no check can reject it.
            for group in neighbours() {
                let change = MembershipChange::UpdateNodes([(3, SECOND_ADDRESS.to_owned())].into());
                node(1, group)?.change_membership(change, None).await?;
            }
            lose(&[2]).await;
        }
        Operation::FillDisk if surroundings().state_bytes.is_some() => {
            // A node learns the size of its state from a snapshot.
            for node in groups().flat_map(nodes) {
                node.snapshot().await?;
            }
        }
        Operation::NeededSnapshot => compact_without(&[3]).await?,
        Operation::LongInstalls => compact_without(&[4]).await?,
        Operation::SlowReceivers => compact_without(&[3, 4, 5]).await?,
        Operation::Drain => lose(&[2]).await,
        Operation::SlowHost => lose(&[5]).await,
        Operation::HandOverToBusy => {
            lose(&[3]).await;
            let batch = vec![Put(surroundings().neighbours.command_bytes); BATCH_COMMANDS];
            for group in (0..BACKLOG_BATCHES).flat_map(|_| neighbours()) {
                node(2, group)?.write_many(batch.clone()).await?;
            }
        }
        _ => {}
    }
    Ok(())
}

pub(super) async fn perform(operation: Operation) -> anyhow::Result<()> {
    match operation {
        Operation::HotGroup => {}
        Operation::HostReturns => {
            ensure!(!neighbours().any(|group| has_caught_up(1, group)), "a neighbour has missed nothing");
            // The calls that began earlier still hang.
            partition(1, [4, 5], 0);
            until(|| neighbours().all(|group| has_caught_up(1, group))).await;
        }
        Operation::HandOver => {
            if surroundings().sickness.is_some() {
                reveal_sickness().await?;
            }
            clients::start();
            count_failed_transfers(hand_over(1).await?);
            count_misplaced_leaders();
        }
        Operation::DatabaseHangs => {
            reveal_sickness().await?;
            clients::start();
        }
        Operation::WrongAddress => world(|world| world.is_second_address_silent = true),
        Operation::FillDisk => write_in_turn(fill_commands(&surroundings()), FILL_PERIOD).await,
        Operation::SlowHost => write_in_turn(SLOW_HOST_COMMANDS, SLOW_HOST_PERIOD).await,
        Operation::NeededSnapshot => {
            start(3).await?;
            wait(QUEUEING).await;
            stop(2).await;
            clients::start();
            until(|| groups().all(|group| has_caught_up(3, group))).await;
        }
        // If a group allows these changes, its clients show the harm.
        Operation::Drain => drop(drain(1, DRAIN_TIMEOUT).await?),
        Operation::RemoveAfterCrash => {
            stop(2).await;
            join_all(groups().map(remove_node_3)).await;
        }
        Operation::LongBuilds => build_all().await,
        Operation::LongInstalls => {
            start(4).await?;
            until(|| neighbours().all(|group| has_snapshot(4, group))).await;
        }
        Operation::SlowReceivers => {
            try_join_all([4, 5].map(start)).await?;
            wait(QUEUEING).await;
            start(3).await?;
            until(|| groups().all(|group| has_snapshot(3, group))).await;
        }
        Operation::HandOverToBusy => {
            start(3).await?;
            wait(NOTICE).await;
            clients::start();
            count_failed_transfers(hand_over(1).await?);
        }
        _ => unreachable!("{operation:?} is not for hosts"),
    }
    Ok(())
}

async fn lose(ids: &[u64]) {
    join_all(ids.iter().copied().map(stop)).await;
    sleep(NOTICE).await;
}

/// Stops these hosts, and makes them need a snapshot in each of their groups.
async fn compact_without(ids: &[u64]) -> anyhow::Result<()> {
    lose(ids).await;
    try_join_all(all_groups().map(compact)).await.map(drop)
}

async fn write_in_turn(commands: u64, period: u64) {
    for group in neighbours() {
        for _ in 0..commands {
            join(neighbours::write(group), sleep(period)).await;
        }
    }
}

async fn remove_node_3(group: GroupId) -> anyhow::Result<()> {
    node(1, group)?.change_membership(MembershipChange::Remove([3].into()), None).await?;
    Ok(())
}

async fn build_all() {
    for group in (0..interval_commands(&surroundings())).flat_map(|_| neighbours()) {
        neighbours::write(group).await;
    }
    until(|| neighbours().all(|group| has_snapshot(1, group))).await;
}

/// Whether the replica has built or installed one, also if it has removed it since.
fn has_snapshot(id: u64, group: GroupId) -> bool {
    State { id, group }.replica(|replica| replica.has_had_snapshot)
}

/// Makes the running nodes purge an entry that the others lack.
async fn compact(group: GroupId) -> anyhow::Result<()> {
    neighbours::write(group).await;
    for node in nodes(group) {
        node.read().await?;
        node.purge_log(node.snapshot().await?.last.index).await?;
    }
    Ok(())
}

/// It asks the logs, because a call of a node could wake its group.
fn has_caught_up(id: u64, group: GroupId) -> bool {
    let last = |id| State { id, group }.replica(|replica| replica.log.state().last.index);
    last(members(group)[0]) <= last(id)
}

/// Writes to the first group only, and gives its nodes the time to find the stall.
async fn reveal_sickness() -> anyhow::Result<()> {
    let leader = all_groups().find_map(leader).context("no node leads")?;
    tokio::spawn(async move { leader.write(Put(surroundings().command_bytes)).await.is_ok() });
    wait(REVELATION).await;
    Ok(())
}

/// Each counts like a failed call of a client.
fn count_failed_transfers(count: usize) {
    (0..count).for_each(|_| world(|world| world.meter.count_noted(Figure::Failed, "failed_transfer")));
}

/// Counts the changes of leader that it would still take until the healthy hosts other than 1 lead equal
/// shares.
fn count_misplaced_leaders() {
    let it = surroundings();
    let successors = Vec::from_iter((2..=it.voters).filter(|id| !it.is_sick(*id)));
    let share = groups().count().div_ceil(successors.len().max(1));
    let led_by = |id: &u64| groups().filter_map(leader).filter(|leader| leader.id() == *id).count();
    let placed: usize = successors.iter().map(|id| led_by(id).min(share)).sum();
    for _ in placed..groups().count() {
        world(|world| world.meter.count_noted(Figure::Leaders, "uneven"));
    }
}
