//! Two histories that can reach each other never both serve, and no check stops the only good one.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::future::{Either, join_all, select};
use openconsensus::{
    HostOptions, MembershipChange, Raft, RepairOptions, Snapshot, lift_fence, recover_cluster,
    recover_cluster_with, restore_cluster,
};
use openconsensus_tests::sim_runtime::for_seeds;

use super::fleet::{BOTH_MODES, Counter, Fleet, MACHINES, Mode, TIMEOUT, config, in_both_modes, ms};

const GROUP: u64 = 1;

#[derive(Clone, Copy, Debug)]
enum Accident {
    /// Some of the first nodes lose their disks, and bootstrap again with their list.
    WipedFounders,
    /// A voter loses its disk, and the operator repeats its addition.
    RepeatedAddition,
    /// The first node returns on a copy from when it was the only voter.
    OldCopy,
    /// The cluster is restored or recovered while it is down, and then returns.
    OldQuorum,
    /// One node is restored or recovered while the others serve.
    MistakenRepair,
}

#[test]
fn histories_that_reach_each_other_never_both_serve() {
    use Accident::*;
    for_seeds("cargo test -p openconsensus-internal-tests --test driver one_history", 30, |sim| {
        sim.run(async {
            let random = &mut sim.world().generator();
            let (mode, size) = (BOTH_MODES[random.usize(..2)], random.u64(3..=5));
            let accident =
                [WipedFounders, RepeatedAddition, OldCopy, OldQuorum, MistakenRepair][random.usize(..5)];
            let fleet = &Fleet::with_config(sim, mode, config()).await;
            let good = match accident {
                WipedFounders => wipe_founders(fleet, random, size).await,
                RepeatedAddition => repeat_addition(fleet, random, size).await,
                OldCopy => start_old_copy(fleet, random, size - 1).await,
                OldQuorum => return_old_quorum(fleet, random, size).await,
                MistakenRepair => repair_by_mistake(fleet, random, size).await,
            };
            let case = format!("{accident:?} of {size} nodes, {mode:?}");
            check_one_history(fleet, good, &case).await;
            // No stored verdict keeps the good history down, or lets the other one return.
            for machine in MACHINES {
                restart(fleet, machine).await;
            }
            check_one_history(fleet, good, &format!("{case}, restarted")).await;
        });
    });
}

#[test]
fn lifted_fence_lets_the_other_history_serve() {
    in_both_modes(async |fleet| {
        let random = &mut fleet.world.generator();
        repair_by_mistake(fleet, random, 3).await;
        check_one_history(fleet, Some(2), "the mistake").await;
        for (stopped, chosen) in [(&[1][..], &[1][..]), (&[1, 2, 3], &[2, 3])] {
            stopped.iter().for_each(|machine| fleet.kill(*machine));
            for machine in chosen {
                let mut stores = fleet.replica(GROUP, *machine).unwrap();
                lift_fence(stores.id, &mut stores.log).await.unwrap();
                restart(fleet, *machine).await;
            }
            check_one_history(fleet, Some(chosen[0]), &format!("the choice of {chosen:?}")).await;
        }
    });
}

#[test]
fn rehearsal_and_its_source_both_serve() {
    in_both_modes(async |fleet| {
        found(fleet, &mut fleet.world.generator(), 3).await;
        fleet.allow_several_histories();
        fleet.kill(1);
        let (stores, options) = (fleet.replica(GROUP, 1).unwrap(), RepairOptions::default().no_fence());
        recover_cluster_with(1, 0, fleet.world.clone(), stores.log, stores.count, options).await.unwrap();
        fleet.restart(1).await;
        fleet.world.let_pass(20 * TIMEOUT).await;
        for machine in [1, 2] {
            fleet.live(GROUP, machine).unwrap().write(1).await.unwrap();
        }
    });
}

#[test]
fn concurrent_bootstraps_succeed_although_their_waits_end_apart() {
    in_both_modes(async |fleet| {
        let mut calls = Vec::new();
        for id in [3, 2, 1] {
            fleet.restart(id).await;
            let raft = fleet.open(GROUP, id).await;
            calls.push(async move { raft.initialize([1, 2, 3].map(|id| (id, 0)).into()).await });
            fleet.world.let_pass(ms(200)).await;
        }
        let results = join_all(calls).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    });
}

/// Writes twice through every node. One history counts the acknowledged writes without a gap. The machine
/// `good` must serve.
async fn check_one_history(fleet: &Fleet, good: Option<u64>, case: &str) {
    fleet.world.let_pass(14 * TIMEOUT).await;
    let mut served = Vec::new();
    for machine in MACHINES.chain(MACHINES) {
        let Some(raft) = fleet.live(GROUP, machine) else { continue };
        let timeout = Box::pin(fleet.world.let_pass(2 * TIMEOUT));
        if let Either::Left((Ok(count), _)) = select(Box::pin(raft.write(1)), timeout).await {
            served.push((machine, raft.metrics().latest().membership.membership.cluster(), count));
        }
    }
    let is_one = served.array_windows().all(|[a, b]| a.1 == b.1 && a.2 + 1 == b.2);
    assert!(is_one, "{case}: two histories serve: {served:?}");
    assert!(good.is_none_or(|good| served.iter().any(|it| it.0 == good)), "{case}: only {served:?} serve");
}

/// A node may refuse to start.
async fn restart(fleet: &Fleet, machine: u64) {
    drop(fleet.restart_as::<Counter>(machine, HostOptions::default()).await);
}

/// Restarts the machines, which their peers then take up to a second to reach.
async fn restart_with_backoff(fleet: &Fleet, random: &mut fastrand::Rng, machines: &[u64]) {
    let downtime_ms_max = [100, 2000, 30_000][random.usize(..3)];
    fleet.world.let_pass(ms(random.u64(..downtime_ms_max))).await;
    let (world, until) = (fleet.world.clone(), fleet.world.elapsed() + ms(random.u64(..=1000)));
    let late = BTreeSet::from_iter(machines.iter().copied());
    fleet.set_filter(move |from, to, _| {
        late.contains(&from) == late.contains(&to) || until <= world.elapsed()
    });
    for machine in machines {
        restart(fleet, *machine).await;
    }
}

/// Makes `voters` the only members, and lets a random one lead.
async fn set_voters(fleet: &Fleet, random: &mut fastrand::Rng, voters: &[u64]) {
    for id in voters {
        fleet.open(GROUP, *id).await;
    }
    let nodes = voters.iter().map(|id| (*id, 0)).collect();
    let change = MembershipChange::Set { voters: voters.iter().copied().collect(), nodes };
    fleet.leading(GROUP).unwrap().change_membership(change, None).await.unwrap();
    fleet.world.let_pass(4 * TIMEOUT).await;
    let target = voters[random.usize(..voters.len())];
    fleet.leading(GROUP).unwrap().transfer_leadership(Some(target)).await.unwrap();
    fleet.open(GROUP, target).await.write(1).await.unwrap();
    // A group on hosts may quiesce.
    fleet.world.let_pass(ms([0, 5000][random.usize(..2)])).await;
}

async fn found(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Raft<Counter> {
    let first = fleet.bootstrap(GROUP, &[1, 2]).await;
    set_voters(fleet, random, &Vec::from_iter(1..=size)).await;
    first
}

async fn wipe_founders(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Option<u64> {
    found(fleet, random, size).await;
    let wiped = Vec::from_iter(1..=random.u64(1..size));
    wiped.iter().for_each(|machine| fleet.wipe(*machine));
    restart_with_backoff(fleet, random, &wiped).await;
    let nodes = join_all(wiped.iter().map(|id| fleet.open(GROUP, *id))).await;
    let callers = &nodes[..random.usize(1..=nodes.len())];
    let results =
        join_all(callers.iter().map(|it| it.initialize(wiped.iter().map(|id| (*id, 0)).collect()))).await;
    assert!(results.iter().all(Result::is_err), "the wiped nodes {wiped:?} of {size} found a second cluster");
    (2 * wiped.len() < size as usize).then_some(size)
}

async fn repeat_addition(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Option<u64> {
    found(fleet, random, size).await;
    let leader = fleet.leadership(GROUP).unwrap().0;
    let (wiped, caller) = (leader % size + 1, [leader, (leader + 1) % size + 1][random.usize(..2)]);
    let caller = fleet.open(GROUP, caller).await;
    caller.add_learner(wiped, 0, None).await.unwrap();
    caller.promote([wiped]).await.unwrap();
    fleet.wipe(wiped);
    restart_with_backoff(fleet, random, &[wiped]).await;
    fleet.open(GROUP, wiped).await;
    let results = [caller.add_learner(wiped, 0, None).await, caller.promote([wiped]).await];
    assert!(results.iter().all(Result::is_err), "a change of the wiped node succeeds: {results:?}");
    Some(leader)
}

async fn start_old_copy(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Option<u64> {
    fleet.allow_several_histories();
    let (founder, is_removed) = (fleet.bootstrap(GROUP, &[1]).await, random.bool());
    // A copy that is not contacted must know a member.
    if is_removed || random.bool() {
        fleet.open(GROUP, 2).await;
        founder.add_learner(2, 0, Some(10 * TIMEOUT)).await.unwrap();
    }
    founder.write(1).await.unwrap();
    let replica = fleet.replica(GROUP, 1).unwrap();
    let (log, state) = (replica.log.copy(), replica.count.state());
    founder.write(1).await.unwrap();
    set_voters(fleet, random, &Vec::from_iter(1 + u64::from(is_removed)..=size)).await;
    fleet.wipe(1);
    fleet.disks[&1].replica(GROUP, 1).count.install(state);
    fleet.disks[&1].lock().replicas.get_mut(&GROUP).unwrap().log = log;
    if random.bool() {
        restart_with_backoff(fleet, random, &[1]).await;
    } else {
        // The copy serves while it is cut off, and each start raises its term.
        fleet.network.isolate(1);
        for _ in 0..random.u64(1..=4) {
            restart(fleet, 1).await;
            fleet.open(GROUP, 1).await.write_many(vec![1; random.usize(1..20)]).await.unwrap();
        }
        fleet.network.heal();
    }
    (is_removed || 2 < size).then_some(2)
}

async fn backup(raft: &Raft<Counter>) -> Snapshot<Counter> {
    let mut backup = raft.open_snapshot(raft.read().await.unwrap()).await.unwrap();
    let parts: Vec<_> = backup.data.collect().await;
    backup.data = Box::pin(futures::stream::iter(parts));
    backup
}

/// Stops machine 1, and puts a new cluster on it: from `backup`, or from its stores. Returns the id of its
/// node.
async fn repair(fleet: &Fleet, random: &mut fastrand::Rng, backup: Snapshot<Counter>) -> u64 {
    fleet.allow_several_histories();
    fleet.kill(1);
    if random.bool() {
        let stores = fleet.replica(GROUP, 1).unwrap();
        recover_cluster(stores.id, 0, fleet.world.clone(), stores.log, stores.count).await.unwrap();
        return stores.id;
    }
    fleet.wipe(1);
    // A host is contacted for all its nodes.
    let id = if fleet.mode == Mode::Hosted && random.bool() { 11 } else { 1 };
    let stores = fleet.disks[&1].replica(GROUP, id);
    restore_cluster(id, [(id, 0)].into(), fleet.world.clone(), stores.log, stores.count, backup)
        .await
        .unwrap();
    id
}

async fn return_old_quorum(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Option<u64> {
    let mut serving = found(fleet, random, size).await;
    // The old cluster may be the successor's grandparent.
    for _ in 0..random.u64(1..=2) {
        let backup = backup(&serving).await;
        MACHINES.for_each(|machine| fleet.kill(machine));
        let id = repair(fleet, random, backup).await;
        restart(fleet, 1).await;
        serving = fleet.open(GROUP, id).await;
        serving.write(1).await.unwrap();
    }
    let mut old = Vec::from_iter(2..=size);
    // Only a member that has joined the successor may be left to contact.
    let is_handed_over = 3 < size && random.bool();
    if is_handed_over {
        fleet.wipe(2);
        restart(fleet, 2).await;
        set_voters(fleet, random, &[2]).await;
        fleet.kill(1);
        old.remove(0);
    }
    restart_with_backoff(fleet, random, &old).await;
    Some(1 + u64::from(is_handed_over))
}

async fn repair_by_mistake(fleet: &Fleet, random: &mut fastrand::Rng, size: u64) -> Option<u64> {
    let backup = backup(&found(fleet, random, size).await).await;
    repair(fleet, random, backup).await;
    restart_with_backoff(fleet, random, &[1]).await;
    Some(2)
}
