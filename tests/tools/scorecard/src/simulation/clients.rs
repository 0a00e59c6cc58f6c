//! The clients that write and read during a run.

use openconsensus::{GroupId, Raft, WriteError};

use super::command::Put;
use super::machines::{groups, leader, nodes};
use super::stores::App;
use super::world::{POLL, now, sleep, surroundings, until, within, world};
use crate::surroundings::{CLIENTS, Call, Load, PATIENCE};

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

/// Begins no further call, and waits for the open ones.
pub(super) async fn stop() {
    world(|world| world.meter.are_clients_running = false);
    until(|| world(|world| !world.meter.has_open_calls())).await;
}

/// The groups in turn, until the clients stop.
fn turns() -> impl Iterator<Item = GroupId> {
    groups().cycle().take_while(|_| world(|world| world.meter.are_clients_running))
}

async fn pace(period: u64) {
    for group in turns() {
        tokio::spawn(call(group));
        sleep(period).await;
    }
}

async fn saturate() {
    for group in turns() {
        if !call(group).await {
            sleep(POLL).await;
        }
    }
}

/// Times one call, and returns whether it has succeeded.
async fn call(group: GroupId) -> bool {
    let (began, call) = (now(), surroundings().call);
    world(|world| world.meter.on_call_begun(group));
    let result =
        within(PATIENCE, with_retries(group, call)).await.unwrap_or_else(|| Err("Timeout".to_owned()));
    let is_ok = result.is_ok();
    world(|world| world.meter.on_call_ended(group, began, result));
    if call == Call::Read {
        tokio::spawn(within(PATIENCE, with_retries(group, Call::Write)));
    }
    is_ok
}

/// Retries a read, and what a change of leader has certainly not written. Returns the name of any other
/// error.
async fn with_retries(group: GroupId, call: Call) -> Result<(), String> {
    loop {
        if let Some(node) = entry_point(group) {
            let put = Put(surroundings().command_bytes);
            let result = match call {
                Call::Write => node.write(put).await,
                Call::SessionWrite => node.session().write(&put).await,
                Call::Read => node.read().await.map(drop).map_err(|_| WriteError::Dropped),
            };
            match result {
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
            && !node.is_witness()
            && metrics.leader == Some(leader.id())
            && metrics.membership.membership.is_voter(node.id())
            && metrics.committed <= metrics.applied.index + FOLLOWER_LAG_ENTRIES_MAX
    };
    nodes(group).into_iter().find(can_forward).or(Some(leader))
}
