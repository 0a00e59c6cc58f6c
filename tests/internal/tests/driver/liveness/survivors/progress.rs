//! What the survivors owe, and the exceptions. It judges whether progress comes, and not how soon.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{GroupId, HealthFault, Index, LogId, Raft, RoleName, Standing};

use super::callers::{self, CALL_TIMEOUT};
use super::cluster::{Cluster, Stage, TICK};
use super::plan::TRIGGER_BYTES;
use crate::liveness::fleet::{Counter, ms};

const CUT_OFF: &str = "a leader that is no survivor commits, but does not reach every survivor";

pub(super) type Verdict = Result<(), Stop>;

/// Why a run ends early.
pub(super) enum Stop {
    Excused(&'static str),
    Failed(String),
}

pub(super) fn failure(cluster: &Cluster, group: GroupId, what: &str) -> Stop {
    Stop::Failed(format!("group {group}: {what}; {}", cluster.describe(group)))
}

/// The steady load goes on meanwhile.
pub(super) async fn require(cluster: &Cluster) -> Verdict {
    let mut random = cluster.random();
    for group in 1..=cluster.plan.groups {
        serve(cluster, group).await?;
    }
    if random.u8(..4) != 0 {
        callers::write_burst(cluster).await;
    }
    if cluster.change.get() == Stage::Planned {
        cluster.change.set(Stage::Begun);
    }
    let has_ended = async || cluster.change.get() == Stage::Ended;
    owed_to_members(cluster, 1, "the membership change does not end", ms(0), has_ended).await?;
    catch_up(cluster).await?;

    // From here on only the bytes matter, and fewer calls cost less time.
    cluster.pace.set(cluster.plan.pace.max(ms(500)));
    let balancers = (1..=cluster.plan.busy_groups).filter(|_| random.bool());
    let balancers = join_all(balancers.map(|group| callers::balance(cluster, group)));
    let balance = async {
        balancers.await;
        std::future::pending().await
    };
    super::beside(bound_logs(cluster), balance).await?;
    // Some of the lasting faults take effect only now.
    catch_up(cluster).await
}

/// Requires a write and a read. Returns an index that is committed.
async fn serve(cluster: &Cluster, group: GroupId) -> Result<Index, Stop> {
    let mut index = 0;
    let write = async || cluster.within(CALL_TIMEOUT, cluster.serving(group)?.write(8)).await?.ok();
    let verdict = owed(cluster, group, "no write commits", ms(0), async || write().await.is_some()).await;
    if let (Err(Stop::Failed(_)), Some(leader)) = (&verdict, leader_beyond_clients(cluster, group)) {
        let write = async || cluster.within(CALL_TIMEOUT, leader.write(8)).await.is_some_and(|it| it.is_ok());
        owed(cluster, group, "no write commits on the leader either", ms(0), write).await?;
        return Err(Stop::Excused(CUT_OFF));
    }
    verdict?;
    let read = async || cluster.within(CALL_TIMEOUT, cluster.serving(group)?.read()).await?.ok();
    owed(cluster, group, "no read returns", ms(0), async || read().await.map(|read| index = read).is_some())
        .await?;
    Ok(index)
}

/// The leader, if the only surviving voter that it reaches is the witness, which forwards no writes.
fn leader_beyond_clients(cluster: &Cluster, group: GroupId) -> Option<Raft<Counter>> {
    let leader = cluster.fleet.leading(group)?;
    let mut reached = &cluster.plan.first_voters() & &cluster.survivors.borrow();
    reached.retain(|id| !cluster.faults.borrow().is_cut(leader.id(), *id));
    (reached == [cluster.plan.witness?].into()).then_some(leader)
}

async fn catch_up(cluster: &Cluster) -> Verdict {
    for group in 1..=cluster.plan.groups {
        let index = serve(cluster, group).await?;
        for id in members(cluster, group) {
            let node = || cluster.fleet.live(group, id).map(|node| node.metrics().latest());
            let is_met = async || {
                node().is_some_and(|it| index <= it.applied.index) || reports_hang(cluster, group, id)
            };
            owed_to_members(cluster, group, &format!("node {id} does not catch up"), ms(0), is_met).await?;
        }
    }
    Ok(())
}

/// Lets the load write more than a log may keep. Then each log must be within that bound at some time.
async fn bound_logs(cluster: &Cluster) -> Verdict {
    let plan = &cluster.plan;
    let (in_flight, held) = (2 * plan.bytes_per_second, *plan.hold_bytes().end());
    let bound = |group| {
        // Entries may be retained for good only for a member that is sick and still responds.
        let is_sick =
            |id: &u64| !cluster.healthy(group).contains(id) && !cluster.faults.borrow().is_absent(*id);
        let has_sick = plan.last_voters(group).iter().chain(&plan.learner).any(is_sick);
        plan.keep_bytes + TRIGGER_BYTES + in_flight + if has_sick { held } else { 0 }
    };
    let largest = (1..=plan.busy_groups).map(bound).max().unwrap();
    cluster.let_pass(plan.time_to_write(largest + 4 * TRIGGER_BYTES)).await;
    for group in 1..=plan.busy_groups {
        for id in members(cluster, group) {
            let is_met =
                async || log_bytes(cluster, group, id, 0) <= bound(group) || reports_hang(cluster, group, id);
            let what = format!("the log of node {id} stays above {} KiB", bound(group) >> 10);
            owed_to_members(cluster, group, &what, plan.time_to_write(2 * held), is_met).await?;
        }
    }
    Ok(())
}

/// The size of the stored entries after `index`.
pub(super) fn log_bytes(cluster: &Cluster, group: GroupId, id: u64, index: Index) -> u64 {
    let Some(replica) = cluster.fleet.replica(group, id) else { return 0 };
    let state = replica.log.state();
    let range = index.max(state.purged.index) + 1..state.last.index + 1;
    if range.is_empty() { 0 } else { replica.log.entries(range).size_bytes() }
}

/// The surviving members, once the change has ended.
fn members(cluster: &Cluster, group: GroupId) -> BTreeSet<u64> {
    let all = cluster.plan.last_voters(group).into_iter().chain(cluster.plan.learner);
    all.filter(|id| cluster.survivors.borrow().contains(id)).collect()
}

/// Like [`owed`], for what needs the leader to reach each survivor.
async fn owed_to_members(
    cluster: &Cluster,
    group: GroupId,
    what: &str,
    extra: Duration,
    mut is_met: impl AsyncFnMut() -> bool,
) -> Verdict {
    let is_cut_off =
        |leader| cluster.survivors.borrow().iter().any(|id| cluster.faults.borrow().is_cut(leader, *id));
    match owed(cluster, group, what, extra, &mut is_met).await {
        Err(Stop::Failed(_)) if cluster.fleet.leader(group).is_some_and(|leader| is_cut_off(leader.id)) => {
            serve(cluster, group).await?;
            Err(Stop::Excused(CUT_OFF))
        }
        verdict => verdict,
    }
}

/// Waits until `is_met`, or an exception applies. `what` describes the failure.
async fn owed(
    cluster: &Cluster,
    group: GroupId,
    what: &str,
    extra: Duration,
    mut is_met: impl AsyncFnMut() -> bool,
) -> Verdict {
    let plan = &cluster.plan;
    let limit = ms(60_000) + 8 * plan.snapshot_time + 60 * plan.round_of_fsyncs() + extra;
    let (began, mut excused_since) = (cluster.now(), None);
    while !is_met().await {
        // An exception that passes by itself excuses nothing.
        let exception = exception(cluster, group);
        excused_since = exception.and(excused_since.or(Some(cluster.now())));
        if let Some((exception, since)) = exception.zip(excused_since) {
            if since + ms(10_000) < cluster.now() {
                return Err(Stop::Excused(exception));
            }
        } else if began + limit < cluster.now() {
            return Err(failure(cluster, group, &format!("{what} for {limit:?}")));
        }
        cluster.let_pass(TICK).await;
    }
    Ok(())
}

/// The survivors are [chosen](super::plan::Plan::suffice) so that the manual's other exceptions do not apply.
fn exception(cluster: &Cluster, group: GroupId) -> Option<&'static str> {
    let (survivors, healthy) = (cluster.survivors.borrow(), cluster.healthy(group));
    if lack_what_the_witness_has_purged(cluster, group, &survivors) {
        return Some("the witness has purged what the full voters need");
    }
    let wants_leader = |id: &u64| {
        let metrics = cluster.fleet.live(group, *id).map(|node| node.metrics().latest());
        metrics.is_none_or(|it| {
            it.role == RoleName::Leader || it.standing == Standing::Voter && !it.elections_paused
        })
    };
    if !survivors.iter().any(wants_leader) {
        return Some("each survivor has paused its elections, or has not learned that it is a voter");
    }
    if waits_for_hung_snapshot_call(cluster, group) {
        return Some(
            "a peer or a write waits for a snapshot call that hangs on the leader, which reports it",
        );
    }
    let suffice = cluster.plan.suffice(group, &healthy, &|id| !cluster.faults.borrow().paused.contains(&id))
        && !lack_what_the_witness_has_purged(cluster, group, &healthy);
    let is_reported = survivors.iter().any(|id| reports_hang(cluster, group, *id));
    (!suffice && is_reported).then_some("a call hangs on a node that is needed, which reports a fault")
}

fn waits_for_hung_snapshot_call(cluster: &Cluster, group: GroupId) -> bool {
    cluster.fleet.leading(group).filter(|leader| cluster.hangs(group, leader.id())).is_some_and(|leader| {
        let (metrics, health) = (leader.metrics().latest(), leader.metrics().health());
        let mut peers = metrics.peers.keys().filter_map(|id| health.condition(*id));
        let is_awaited = peers.any(|peer| peer.is_reachable() && peer.needs_snapshot())
            || leader.config().tuning.write_stall_timeout_ms <= health.own().apply_delay_ms;
        is_awaited && health.own().fault == Some(HealthFault::SnapshotStalled)
    })
}

fn lack_what_the_witness_has_purged(cluster: &Cluster, group: GroupId, machines: &BTreeSet<u64>) -> bool {
    let log = |id: u64| cluster.fleet.replica(group, id).map(|replica| replica.log);
    let Some(witness) = cluster.plan.witness.filter(|id| machines.contains(id)) else { return false };
    let purged: LogId = log(witness).unwrap().state().purged;
    let full_voters = (1..witness).filter(|id| machines.contains(id));
    !full_voters.filter_map(log).any(|log| {
        purged.index <= log.state().purged.index
            || log.entries(purged.index..purged.index + 1).first() == Some(purged)
    })
}

fn reports_hang(cluster: &Cluster, group: GroupId, id: u64) -> bool {
    cluster.hangs(group, id) && cluster.own_fault(group, id).is_some()
}
