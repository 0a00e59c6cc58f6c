//! Performs each operation as the manual describes it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use openconsensus::{ChangeMembershipError, GroupId, MembershipChange};
use openconsensus_service::Autopilot;

use super::machines::{
    address, all_leaders, groups, leader, node, preferred_voter_leads, start, stop, stop_gracefully,
    until_all_serve,
};
use super::setup::returning_voters;
use super::transport::partition;
use super::world::{POLL, now, sleep, surroundings, until, within, world};
use super::{clients, host_steps, meter};
use crate::figures::Figure;
use crate::operation::{
    DEAD_TIME, DOWNTIME, FAILING_CALLS, FAILING_CALLS_PERCENT, LONG_DOWNTIME, MAINTENANCE, Operation,
    PARTITION, RESTARTS, UPTIME,
};
use crate::surroundings::{BACKUP_PERIOD, SECOND};

/// The timeout of a call that should never reach it.
const NO_TIMEOUT: Duration = Duration::from_hours(24);
/// The time in which a leader hears from a restarted follower.
const RECONNECTION: u64 = 300;
/// The time in which the writes through a removed node end.
const DRAIN: u64 = 100;
/// How long a group stays idle after its preferred voter has returned.
const IDLENESS: u64 = 20 * SECOND;
/// The throughput is back once it reaches this share of its earlier value, for one period.
const BACK_PERCENT: u64 = 90;
const THROUGHPUT_PERIOD: u64 = 500;

/// Returns the operation's duration, without its deliberate waits. Fails if that exceeds `limit`.
pub(super) async fn perform_within(operation: Operation, limit: u64) -> anyhow::Result<u64> {
    let began = now();
    let mut work = std::pin::pin!(perform(operation));
    let duration = || (now() - began).saturating_sub(world(|world| world.deliberate_waits));
    while duration() < limit {
        if let Some(result) = within(limit - duration(), &mut work).await {
            return result.map(|()| duration());
        }
    }
    anyhow::bail!("it has not ended in {limit} ms")
}

/// Whether the measurement should go on until no voter outranks the leader.
pub(super) fn ends_with_preferred_leader(operation: Operation) -> bool {
    !operation.is_for_hosts() && returning_voters(operation).next().is_none()
}

async fn perform(operation: Operation) -> anyhow::Result<()> {
    match operation {
        Operation::Nothing => return Ok(()),
        Operation::RestartFollower => restart(3, DOWNTIME).await?,
        Operation::RestartLeader => restart(1, DOWNTIME).await?,
        Operation::RollingRestart => {
            for id in [3, 2, 1] {
                restart(id, DOWNTIME).await?;
            }
        }
        Operation::CrashLeader => crash(1, DOWNTIME).await?,
        Operation::AddVoter => {
            start(4).await?;
            try_join_all(groups().map(add_voter)).await?;
        }
        Operation::ReplaceFollower => replace(3).await?,
        Operation::ReplaceLeader => replace(1).await?,
        Operation::NewMachines => move_to_new_machines().await?,
        Operation::Transfer => drop(try_join_all(groups().map(transfer_to_node_3)).await?),
        Operation::Partition => {
            partition(3, [1, 2], PARTITION);
            wait(PARTITION).await;
        }
        Operation::Backup => drop(try_join_all(groups().map(back_up)).await?),
        Operation::RestartOften => restart_often().await?,
        Operation::AutopilotReplaces => run_autopilot(&[4], Some(3)).await?,
        Operation::AutopilotGrows => run_autopilot(&[4, 5], None).await?,
        Operation::Maintenance => restart(3, MAINTENANCE).await?,
        Operation::MissEntries | Operation::MissBytes => start(3).await?,
        Operation::TransferToLagging => transfer_to_lagging().await?,
        Operation::FailingCalls => return fail_calls().await,
        Operation::FallSick => return until_healthy_voter_leads().await,
        Operation::FallSickAfterSlowStart => {
            partition(3, [1], NO_TIMEOUT.as_millis() as u64);
            clients::start();
            return until_healthy_voter_leads().await;
        }
        Operation::StandIn => return stand_in().await,
        Operation::PreferredReturns | Operation::RanksReturn => return return_preferred(operation).await,
        Operation::TransferDuringProbation => transfer_during_probation().await?,
        Operation::PreferredReturnsIdle => {
            start(1).await?;
            wait(IDLENESS).await;
            clients::start();
            return Ok(());
        }
        Operation::PreferredReachesLeader => return return_to_leader_only().await,
        Operation::PreferredCrashesEarly => return keep_crashing(2 * SECOND).await,
        Operation::PreferredCrashesLate => return keep_crashing(6 * SECOND).await,
        Operation::HotGroup
        | Operation::HostReturns
        | Operation::HandOver
        | Operation::DatabaseHangs
        | Operation::WrongAddress
        | Operation::FillDisk
        | Operation::NeededSnapshot
        | Operation::Drain
        | Operation::RemoveAfterCrash
        | Operation::LongBuilds
        | Operation::LongInstalls
        | Operation::SlowHost
        | Operation::SlowReceivers
        | Operation::HandOverToBusy => return host_steps::perform(operation).await,
    }
    until_all_serve().await;
    Ok(())
}

/// A wait that does not count for the duration.
pub(super) async fn wait(time: u64) {
    world(|world| world.deliberate_waits += time);
    sleep(time).await;
}

async fn restart(id: u64, downtime: u64) -> anyhow::Result<()> {
    stop_gracefully(id).await?;
    wait(downtime).await;
    start(id).await?;
    until_all_serve().await;
    Ok(())
}

async fn restart_often() -> anyhow::Result<()> {
    for _ in 0..RESTARTS {
        restart(3, LONG_DOWNTIME).await?;
        wait(UPTIME).await;
    }
    Ok(())
}

/// Adds the `standbys` as learners, stops the voter `dead`, and waits until autopilot has given the standbys
/// their votes.
async fn run_autopilot(standbys: &[u64], dead: Option<u64>) -> anyhow::Result<()> {
    let leader = groups().find_map(leader).context("no node leads")?;
    for id in standbys {
        start(*id).await?;
        leader.add_learner(*id, address(*id), None).await?;
    }
    join_all(dead.map(stop)).await;
    let voters = surroundings().voters as usize + standbys.len() - dead.iter().len();
    let autopilot = Autopilot::new(voters).and_then(|it| it.dead_time(Duration::from_millis(DEAD_TIME)));
    let (autopilot, node) = (autopilot.ok().context("the policy is invalid")?, leader.clone());
    tokio::spawn(async move { autopilot.run(&node).await });
    until(|| standbys.iter().all(|id| leader.metrics().latest().membership.membership.is_voter(*id))).await;
    Ok(())
}

async fn crash(id: u64, downtime: u64) -> anyhow::Result<()> {
    stop(id).await;
    wait(downtime).await;
    start(id).await
}

/// Goes on with the next leader, if one loses its leadership while it waits.
async fn add_voter(group: GroupId) -> anyhow::Result<()> {
    loop {
        if let Some(leader) = leader(group) {
            match leader.add_learner(4, address(4), Some(NO_TIMEOUT)).await {
                Ok(_) => return Ok(leader.promote([4]).await.map(drop)?),
                Err(
                    ChangeMembershipError::StillCatchingUp { .. } | ChangeMembershipError::NotLeader { .. },
                ) => {}
                Err(error) => return Err(error.into()),
            }
        }
        sleep(POLL).await;
    }
}

/// Node 4 inherits the priority of `old`.
async fn replace(old: u64) -> anyhow::Result<()> {
    start(4).await?;
    let replace = async |group| anyhow::Ok(node(2, group)?.replace(old, 4, address(old), NO_TIMEOUT).await?);
    try_join_all(groups().map(replace)).await?;
    retire(&[old]).await;
    Ok(())
}

async fn move_to_new_machines() -> anyhow::Result<()> {
    try_join_all((4..=6).map(start)).await?;
    let nodes = BTreeMap::from([1, 2, 3].map(|old| (old + 3, address(old))));
    let change = async |group| {
        let change = MembershipChange::Set { voters: nodes.keys().copied().collect(), nodes: nodes.clone() };
        anyhow::Ok(node(1, group)?.change_membership(change, None).await?)
    };
    try_join_all(groups().map(change)).await?;
    retire(&[1, 2, 3]).await;
    Ok(())
}

/// Stops these machines, once other leaders have committed their removal.
async fn retire(ids: &[u64]) {
    until(|| {
        all_leaders(|leader| {
            let metrics = leader.metrics().latest();
            let is_out = |id: &u64| *id != leader.id() && !metrics.membership.membership.is_member(*id);
            metrics.membership.log_id.index <= metrics.committed && ids.iter().all(is_out)
        })
    })
    .await;
    wait(DRAIN).await;
    join_all(ids.iter().copied().map(stop)).await;
}

async fn transfer_to_lagging() -> anyhow::Result<()> {
    start(3).await?;
    sleep(RECONNECTION).await;
    // The leader may reject it.
    join_all(groups().map(transfer_to_node_3)).await;
    Ok(())
}

async fn transfer_to_node_3(group: GroupId) -> anyhow::Result<()> {
    node(1, group)?.transfer_leadership(Some(3)).await?;
    Ok(())
}

async fn back_up(group: GroupId) -> anyhow::Result<()> {
    let leader = node(1, group)?;
    let mut data = leader.open_snapshot(leader.read().await?).await?.data;
    while data.try_next().await?.is_some() {}
    Ok(())
}

/// Takes backups from node 1 until the cell's shortest measurement ends. A failure counts like that of a
/// client's call.
pub(super) async fn keep_backing_up() {
    let end = now() + surroundings().watch;
    while now() < end {
        if try_join_all(groups().map(back_up)).await.is_err() {
            world(|world| world.meter.count(Figure::Failed));
        }
        sleep(BACKUP_PERIOD).await;
    }
}

/// The cell's throughput is that while the calls fail.
async fn fail_calls() -> anyhow::Result<()> {
    let acknowledged = || world(|world| world.meter.acknowledged);
    let before = world(|world| world.meter.acknowledged_before) * THROUGHPUT_PERIOD / surroundings().warm_up;
    world(|world| world.costs.failing_calls_percent = FAILING_CALLS_PERCENT);
    wait(FAILING_CALLS).await;
    meter::end_throughput();
    world(|world| world.costs.failing_calls_percent = 0);
    loop {
        let earlier = acknowledged();
        sleep(THROUGHPUT_PERIOD).await;
        if before * BACK_PERCENT / 100 <= acknowledged() - earlier {
            return Ok(());
        }
    }
}

async fn until_healthy_voter_leads() -> anyhow::Result<()> {
    let it = surroundings();
    if !(1..=it.voters).all(|id| it.is_sick(id)) {
        until(|| all_leaders(|leader| !it.is_sick(leader.id()))).await;
    }
    Ok(())
}

async fn stand_in() -> anyhow::Result<()> {
    // The slow voter misses the last entries, so it cannot win.
    partition(3, [1], 3 * DOWNTIME);
    wait(SECOND).await;
    crash(1, 3 * DOWNTIME).await?;
    until(|| all_leaders(|leader| Some(leader.id()) != surroundings().paused)).await;
    Ok(())
}

async fn return_preferred(operation: Operation) -> anyhow::Result<()> {
    try_join_all(returning_voters(operation).map(start)).await?;
    if !surroundings().is_sick(1) {
        until(preferred_voter_leads).await;
    }
    Ok(())
}

async fn transfer_during_probation() -> anyhow::Result<()> {
    start(1).await?;
    for leader in groups().filter_map(leader) {
        leader.transfer_leadership(Some(if leader.id() == 2 { 3 } else { 2 })).await?;
    }
    until(preferred_voter_leads).await;
    Ok(())
}

async fn return_to_leader_only() -> anyhow::Result<()> {
    let it = surroundings();
    let leader = groups().find_map(leader).context("no node leads")?.id();
    partition(1, (2..=it.voters).filter(|id| *id != leader), 2 * it.watch);
    start(1).await
}

async fn keep_crashing(uptime: u64) -> anyhow::Result<()> {
    let end = now() + surroundings().watch;
    start(1).await?;
    while now() + uptime + DOWNTIME < end {
        wait(uptime).await;
        crash(1, DOWNTIME).await?;
    }
    Ok(())
}
