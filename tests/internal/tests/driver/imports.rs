//! Imports data and grows the cluster, under random crashes, power losses and partitions.

mod in_place;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join, select};
use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, Membership, MembershipChange, Payload, RaftStateMachine,
    RepairError, import_cluster,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::sim_runtime::{
    Disturbances, KvApplication, Sim, SimApplication, SimCluster, SimOptions, for_seeds,
};
use openconsensus_tests::{FaultyLog, FaultyStateMachine, Outcome, StateKind, put};

type Cluster = SimCluster<KvApplication>;

const IMPORTED: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn imported_cluster_grows_under_faults_and_loses_nothing() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver imports", 12, |sim| {
        sim.run(simulate(sim))
    });
}

#[test]
fn import_can_be_repeated_after_a_crash_at_any_write() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver imports", 20, |sim| {
        let cluster = Cluster::new(sim, SimOptions::default(), KvApplication::new(StateKind::Persistent));
        sim.run(async {
            import(&cluster).await;
            cluster.start(1).await;
            cluster.leader().await;
            assert_eq!(cluster.state(1).len(), IMPORTED.len());
        });
    });
}

async fn simulate(sim: &Sim) {
    let mut random = sim.world().generator();
    let mut options = SimOptions::default();
    options.link_faults.delay.end = Duration::from_millis(random.u64(1..30));
    let kind = [StateKind::Volatile, StateKind::Persistent, StateKind::Lagging(5)][random.usize(..3)];
    let cluster = Cluster::new(sim, options, KvApplication::new(kind));
    import(&cluster).await;
    cluster.start(1).await;

    let (voters, is_done) = (random.u64(2..=4), Cell::new(false));
    let growth = async {
        for count in 2..=voters {
            cluster.start(count).await;
            // Sometimes several nodes join at once.
            if count == voters || 0 < random.u8(..4) {
                join(grow(&cluster, count), disturb(&cluster, count)).await;
            }
        }
        is_done.set(true);
    };
    let ((), acknowledged) = join(growth, write_until(&cluster, &is_done)).await;

    cluster.leader().await;
    cluster.converge().await;
    for id in 1..=voters {
        let state = BTreeMap::from_iter(cluster.state(id));
        for key in acknowledged.iter().map(String::as_str).chain(IMPORTED) {
            assert_eq!(state.get(key).map(Vec::as_slice), Some(key.as_bytes()), "{key} on node {id}");
        }
    }
}

async fn pause(cluster: &Cluster, ms_max: u64) {
    cluster.world().let_pass(Duration::from_micros(cluster.world().random() % (1000 * ms_max))).await;
}

/// Imports on node 1, and repeats that after each crash.
async fn import(cluster: &Cluster) {
    // This creates the host, whose disks have the latency in which a crash can fall.
    cluster.start(1).await;
    cluster.stop(1).await;
    cluster.app().replace_disk(1, None);
    for crashes in 0.. {
        let (log, mut state, _) = cluster.app().open(1);
        if state.applied_state().await.unwrap().last_applied == LogId::ZERO {
            let row = |(index, key)| Entry::new(LogId::new(1, index), Payload::Command(put(key, key)));
            let rows: Vec<_> = (1..).zip(IMPORTED).map(row).collect();
            state.apply(ApplyBatch::new(&AppliedState::default(), rows.into())).await.unwrap();
        }
        let log = FaultyLog::new(log, cluster.log_faults(1));
        let state = FaultyStateMachine::new(state, cluster.machine_faults(1));
        let import = import_cluster(1, cluster.app().address(1), cluster.world().clone(), log, state);
        match select(pin!(import), pin!(pause(cluster, 15))).await {
            Either::Left((Ok(_), _)) => return,
            Either::Left((Err(RepairError::AlreadyInitialized { .. }), _)) if 0 < crashes => return,
            Either::Left((Err(error), _)) => panic!("the import fails after {crashes} crashes: {error}"),
            Either::Right(_) => cluster.world().note(format_args!("the import crashes")),
        }
    }
}

/// Acts as an operator, until the nodes `1..=count` are the committed voters.
async fn grow(cluster: &Cluster, count: u64) {
    let end = cluster.world().elapsed() + TIMEOUT;
    loop {
        let raft = cluster.raft(cluster.until(TIMEOUT, "a leader", || cluster.some_leader()).await);
        let metrics = raft.metrics().latest();
        let at = &metrics.membership;
        if at.membership.is_voter(count) && !at.membership.is_joint() && at.log_id.index <= metrics.committed
        {
            return;
        }
        assert!(cluster.world().elapsed() < end, "the cluster does not grow: {cluster:?}");
        let nodes = (1..=count).map(|id| (id, cluster.app().address(id))).collect();
        let change = MembershipChange::Set { voters: (1..=count).collect(), nodes };
        select(pin!(raft.change_membership(change, None)), pin!(pause(cluster, 2000))).await;
        pause(cluster, 200).await;
    }
}

/// Injects faults from a random step of the addition of `new` on, and then repairs them. The steps are too
/// short for faults at random times to hit them often.
async fn disturb(cluster: &Cluster, new: u64) {
    let mut random = cluster.world().generator();
    let step = random.u8(..4);
    let is_due = |membership: &Membership<Kv>| match step {
        0 => true,
        1 => membership.is_member(new),
        _ => membership.is_voter(new),
    };
    let has_step = |id: &u64| is_due(&cluster.metrics(*id).membership.membership);
    while !cluster.running().iter().any(has_step) {
        pause(cluster, 4).await;
    }
    let delay_ms_max = if step == 1 { 100 } else { 5 };
    pause(cluster, delay_ms_max).await;
    match random.u8(..3) {
        0 => cluster.kill(random.u64(1..=new)),
        1 => cluster.network().isolate(random.u64(1..=new)),
        // A power loss. The state machines keep only what their kind stores.
        _ => cluster.running().into_iter().for_each(|id| cluster.kill(id)),
    }
    pause(cluster, 1500).await;
    let faults = Disturbances { stops: true, cuts: true, messages: true, ..Disturbances::none() };
    cluster.disturb(faults, Duration::from_millis(random.u64(..2000))).await;
    cluster.repair().await;
}

/// Returns the keys of the acknowledged writes.
async fn write_until(cluster: &Cluster, is_done: &Cell<bool>) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for key in (0..).map(|number| format!("k{number}")) {
        if let Outcome::Applied(_) = cluster.write(put(key.as_str(), key.as_str())).await {
            acknowledged.push(key);
            if is_done.get() {
                break;
            }
        }
        assert!(cluster.world().elapsed() < 5 * TIMEOUT, "writes do not resume: {cluster:?}");
        pause(cluster, 100).await;
    }
    acknowledged
}
