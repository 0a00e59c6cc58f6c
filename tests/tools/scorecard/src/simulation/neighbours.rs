//! The writes to the groups that are not measured.

use openconsensus::GroupId;

use super::command::Put;
use super::machines::{leader, neighbours};
use super::world::{POLL, sleep, surroundings, world};
use crate::surroundings::Writers;

/// Together they have far more bytes in flight than fill the link.
const HOT_WRITERS: u64 = 256;
const STEADY_PERIOD: u64 = 100;

/// Starts the writers that the surroundings have. They run as long as the clients.
pub(super) fn start() {
    for group in neighbours() {
        match surroundings().neighbours.writers {
            Writers::None => {}
            Writers::Steady => drop(tokio::spawn(write_steadily(group))),
            Writers::Hot => (0..HOT_WRITERS).for_each(|_| drop(tokio::spawn(saturate(group)))),
        }
    }
}

/// Tries until one write has succeeded.
pub(super) async fn write(group: GroupId) {
    while !try_write(group).await {
        sleep(POLL).await;
    }
}

async fn try_write(group: GroupId) -> bool {
    let Some(leader) = leader(group) else { return false };
    leader.write(Put(surroundings().neighbours.command_bytes)).await.is_ok()
}

async fn write_steadily(group: GroupId) {
    while world(|world| world.meter.are_clients_running) {
        tokio::spawn(try_write(group));
        sleep(STEADY_PERIOD).await;
    }
}

async fn saturate(group: GroupId) {
    while world(|world| world.meter.are_clients_running) {
        write(group).await;
        world(|world| world.meter.hot_writes += 1);
    }
}
