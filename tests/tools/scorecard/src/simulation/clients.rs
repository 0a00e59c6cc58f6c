//! The clients that write during a run.

use openconsensus::{GroupId, Raft, WriteError};

use super::machines::{groups, leader, nodes};
use super::stores::{App, Put};
use super::world::{POLL, now, sleep, surroundings, until, within, world};
use crate::surroundings::{CLIENTS, Load, PATIENCE};

/// A client chooses no follower that has more committed entries to apply.
const FOLLOWER_LAG_ENTRIES_MAX: u64 = 4;

pub(super) fn start() {
    world(|world| world.meter.are_clients_running = true);
    let it = surroundings();
    match it.load {
        Load::Paced { period } => drop(tokio::spawn(pace(period))),
        Load::Excessive => drop(tokio::spawn(pace(it.costs.apply / 2))),
        Load::Saturating => {
            for _ in 0..CLIENTS {
                tokio::spawn(saturate());
            }
        }
    }
}

/// Begins no further write, and waits for the open ones.
pub(super) async fn stop() {
    world(|world| world.meter.are_clients_running = false);
    until(|| world(|world| !world.meter.has_open_writes())).await;
}

/// The groups in turn, until the clients stop.
fn turns() -> impl Iterator<Item = GroupId> {
    groups().cycle().take_while(|_| world(|world| world.meter.are_clients_running))
}

async fn pace(period: u64) {
    for group in turns() {
        tokio::spawn(write(group));
        sleep(period).await;
    }
}

async fn saturate() {
    for group in turns() {
        if !write(group).await {
            sleep(POLL).await;
        }
    }
}

/// Returns whether the write has succeeded.
async fn write(group: GroupId) -> bool {
    let began = now();
    world(|world| world.meter.on_write_begun(group));
    let result =
        within(PATIENCE, write_with_retries(group)).await.unwrap_or_else(|| Err("Timeout".to_owned()));
    let is_ok = result.is_ok();
    world(|world| world.meter.on_write_ended(group, began, result));
    is_ok
}

/// Retries what a change of leader has certainly not written. Returns the name of any other error.
async fn write_with_retries(group: GroupId) -> Result<(), String> {
    loop {
        if let Some(node) = entry_point(group) {
            match node.write(Put(surroundings().command_bytes)).await {
                Ok(()) => return Ok(()),
                Err(
                    WriteError::NotLeader { .. }
                    | WriteError::Transferring
                    | WriteError::Dropped
                    | WriteError::Fatal(_),
                ) => {}
                Err(error) => {
                    return Err(format!("{error:?}").chars().take_while(char::is_ascii_alphabetic).collect());
                }
            }
        }
        sleep(POLL).await;
    }
}

fn entry_point(group: GroupId) -> Option<Raft<App>> {
    let leader = leader(group)?;
    if !surroundings().is_forwarded {
        return Some(leader);
    }
    let can_forward = |node: &Raft<App>| {
        let metrics = node.metrics().latest();
        node.id() != leader.id()
            && metrics.leader == Some(leader.id())
            && metrics.membership.membership.is_voter(node.id())
            && metrics.committed <= metrics.applied.index + FOLLOWER_LAG_ENTRIES_MAX
    };
    nodes(group).into_iter().find(can_forward).or(Some(leader))
}
