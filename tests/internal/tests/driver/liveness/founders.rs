//! A cluster that has grown from one node stays one, whatever happens to that node's disk.

use std::assert_matches;

use futures::StreamExt;
use openconsensus::{
    HealthFault, InitializeError, JoinError, MembershipChange, Raft, RepairError, restore_cluster,
};
use openconsensus_tests::sim_runtime::for_seeds;

use super::fleet::{
    BOTH_MODES, Counter, Fleet, Mode, TIMEOUT, config, in_both_modes, ms, on_hosts, simulate,
};

const GROUP: u64 = 1;

/// With the fleet's settings: two maximum election timeouts and a heartbeat. A host adds a third.
const START_WAIT_MS: u64 = 2100;

fn at_random(test: impl AsyncFn(&Fleet, &mut fastrand::Rng)) {
    for mode in BOTH_MODES {
        for_seeds("cargo test -p openconsensus-internal-tests --test driver founders", 12, |sim| {
            sim.run(async {
                let fleet = Fleet::with_config(sim, *mode, config()).await;
                test(&fleet, &mut fleet.world.generator()).await;
            });
        });
    }
}

async fn grow(fleet: &Fleet, group: u64, founder: &Raft<Counter>, size: u64) {
    for id in 2..=size {
        fleet.open(group, id).await;
    }
    let (voters, nodes) = ((1..=size).collect(), (1..=size).map(|id| (id, 0)).collect());
    founder.change_membership(MembershipChange::Set { voters, nodes }, None).await.unwrap();
    let all_vote =
        || fleet.metrics(group).all(|node| node.membership.membership.voters().len() as u64 == size);
    fleet.soon("all nodes to vote", all_vote).await;
    founder.write(1).await.unwrap();
}

/// Stops machine 1, which may lead a group that may be quiesced, and has `accident` happen to it. After its
/// restart, its peers take up to a second to reconnect.
async fn restart_founder(fleet: &Fleet, random: &mut fastrand::Rng, accident: impl FnOnce()) {
    if random.bool() {
        fleet.leading(GROUP).unwrap().transfer_leadership(Some(2)).await.unwrap();
    }
    fleet.world.let_pass(ms([0, 5000][random.usize(..2)])).await;
    fleet.kill(1);
    accident();
    let downtime_ms_max = [100, 2000, 30_000][random.usize(..3)];
    fleet.world.let_pass(ms(random.u64(..downtime_ms_max))).await;
    fleet.restart(1).await;
    fleet.network.isolate(1);
    let (world, network, backoff) = (fleet.world.clone(), fleet.network.clone(), ms(random.u64(..=1000)));
    fleet.spawn(async move {
        world.let_pass(backoff).await;
        network.heal();
    });
}

#[test]
fn wiped_founder_founds_no_second_cluster() {
    at_random(async |fleet, random| {
        let founder = fleet.bootstrap(GROUP, &[1]).await;
        grow(fleet, GROUP, &founder, random.u64(2..=5)).await;
        restart_founder(fleet, random, || fleet.wipe(1)).await;
        // A host may open the group long after its start.
        fleet.world.let_pass(ms([0, 10_000][random.usize(..2)])).await;
        let result = fleet.open(GROUP, 1).await.initialize([(1, 0)].into()).await;
        assert_matches!(result, Err(InitializeError::Join(JoinError::NotEmpty { .. })));
    });
}

/// The oracle fails a second leader in a term, and a second entry at an index.
#[test]
fn old_copy_of_a_sole_voter_serves_no_second_history() {
    at_random(async |fleet, random| {
        let founder = fleet.bootstrap(GROUP, &[1]).await;
        founder.write(1).await.unwrap();
        let replica = fleet.replica(GROUP, 1).unwrap();
        let (log, state) = (replica.log.copy(), replica.count.state());
        grow(fleet, GROUP, &founder, random.u64(2..=5)).await;
        let roll_back = || {
            fleet.wipe(1);
            fleet.disks[&1].replica(GROUP, 1).count.install(state);
            fleet.disks[&1].lock().replicas.get_mut(&GROUP).unwrap().log = log;
        };
        restart_founder(fleet, random, roll_back).await;
        let copy = fleet.open(GROUP, 1).await;
        if copy.read().await.is_ok() {
            assert_eq!(fleet.replica(GROUP, 1).unwrap().count.get(), 2, "the read is stale");
        }
        fleet.world.let_pass(20 * TIMEOUT).await;
        let (metrics, fault) = (copy.metrics().latest(), copy.metrics().health().own().fault);
        let has_caught_up = 1 < metrics.membership.membership.voters().len();
        assert!(has_caught_up || fault == Some(HealthFault::DataLost), "{metrics:?}");
    });
}

/// The other of two voters steps down without its quorum, and campaigns late.
#[test]
fn wiped_founder_outwaits_the_silence_of_a_former_leader() {
    in_both_modes(async |fleet| {
        for group in 1..=20 {
            let founder = fleet.bootstrap(group, &[1, 2]).await;
            founder.transfer_leadership(Some(2)).await.unwrap();
            fleet.world.let_pass(TIMEOUT).await;
            fleet.wipe(1);
            fleet.soon("the leader to step down", || fleet.leader(group).is_none()).await;
            fleet.restart(1).await;
            let result = fleet.open(group, 1).await.initialize([(1, 0)].into()).await;
            assert_matches!(result, Err(InitializeError::Join(JoinError::NotEmpty { .. })));
        }
    });
}

#[test]
fn restore_on_each_node_forms_one_cluster_from_one_backup() {
    const RESTORED: u64 = 2;
    at_random(async |fleet, random| {
        let (old, size) = (fleet.bootstrap(GROUP, &[1, 2, 3]).await, random.u64(2..=5));
        let mut ids = Vec::from_iter(1..=size);
        random.shuffle(&mut ids);
        let mut count = 0;
        // Each node gets another backup.
        for (writes, id) in (1..).zip(ids) {
            old.write(1).await.unwrap();
            let mut backup = old.open_snapshot(old.read().await.unwrap()).await.unwrap();
            let parts: Vec<_> = backup.data.collect().await;
            backup.data = Box::pin(futures::stream::iter(parts));
            let (stores, nodes) =
                (fleet.disks[&id].replica(RESTORED, id), (1..=size).map(|id| (id, 0)).collect());
            match restore_cluster(id, nodes, fleet.world.clone(), stores.log, stores.count, backup).await {
                Ok(_) if id == 1 => count = writes,
                Err(RepairError::NotFounder { .. }) if id != 1 => {}
                result => panic!("node {id}: {result:?}"),
            }
        }
        let founder = fleet.open(RESTORED, 1).await;
        grow(fleet, RESTORED, &founder, size).await;
        let are_equal = || (1..=size).all(|id| fleet.replica(RESTORED, id).unwrap().count.get() == count + 1);
        fleet.soon("equal states", are_equal).await;
    });
}

#[test]
fn calls_wait_for_the_start_wait_even_beyond_their_timeouts() {
    let mut config = config();
    config.tuning.read_timeout_ms = 100;
    simulate(BOTH_MODES, config, async |fleet| {
        let founder = fleet.open(GROUP, 1).await;
        fleet.cancel_after(ms(100), "the bootstrap", founder.initialize([(1, 0)].into())).await;
        let repeated = founder.initialize([(1, 0)].into()).await;
        assert_matches!(repeated, Err(InitializeError::AlreadyInitialized { .. }));
        founder.write(1).await.unwrap();
        fleet.open(GROUP, 2).await;
        fleet.restart(1).await;
        let (raft, began) = (fleet.open(GROUP, 1).await, fleet.world.elapsed());
        let (read, write, added) =
            futures::join!(raft.read(), raft.write(1), raft.add_learner(2, 0, Some(10 * TIMEOUT)));
        assert!(read.is_ok() && write.is_ok() && added.is_ok(), "{read:?} {write:?} {added:?}");
        let wait = ms(START_WAIT_MS + if fleet.mode == Mode::Hosted { 1000 } else { 0 });
        let took = fleet.world.elapsed() - began;
        assert!(wait - ms(50) < took && took < wait + TIMEOUT, "{took:?}");
    });
}

#[test]
fn skipped_start_wait_delays_nothing() {
    in_both_modes(async |fleet| {
        for is_new in [true, false] {
            fleet.restart(1).await;
            let raft = fleet.open(GROUP, 1).await;
            if fleet.mode == Mode::Hosted {
                fleet.host(1).skip_start_wait()
            } else {
                raft.skip_start_wait()
            }
            if is_new {
                fleet.within(ms(50), "the bootstrap", raft.initialize([(1, 0)].into())).await.unwrap();
            }
            fleet.within(ms(50), "a write", raft.write(1)).await.unwrap();
        }
    });
}

#[test]
fn running_host_adds_no_wait_to_a_new_group() {
    on_hosts(async |fleet| {
        fleet.bootstrap(GROUP, &[1]).await;
        fleet.within(ms(50), "the bootstrap", fleet.bootstrap(2, &[1])).await;
    });
}

/// No peer can reach a host before its start returns.
#[test]
fn start_wait_of_a_host_begins_when_its_last_group_is_open() {
    on_hosts(async |fleet| {
        fleet.bootstrap(GROUP, &[1]).await;
        fleet.bootstrap(2, &[1]).await;
        fleet.disks[&1].lock().replicas.get_mut(&2).unwrap().count.start_time =
            Some((ms(4000), fleet.world.any()));
        fleet.restart(1).await;
        fleet.world.let_pass(ms(START_WAIT_MS + 900)).await;
        assert_eq!(fleet.leadership(GROUP), None);
        fleet.soon("an election", || fleet.leader(GROUP).is_some()).await;
    });
}
