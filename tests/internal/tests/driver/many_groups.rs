//! Multi-Raft under random faults: clients read and write while hosts are killed, paused and partitioned,
//! disks fail, and replicas move. Each group's history must be linearizable, and every group must recover
//! without an operator.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use openconsensus::{ChangeMembershipError, MembershipChange};
use openconsensus_memstore::MemGroups;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::linearizability::{KvModel, Limits, check};
use openconsensus_tests::put;
use openconsensus_tests::sim_runtime::{
    Disturbances, KvWorkload, Sim, SimGroup, SimHosts, SimOptions, WorkloadOptions, for_seeds,
};

/// The default number of seeds, which is low because each takes seconds. The `SEEDS` environment variable
/// overrides it.
const SEEDS: u64 = 1;
const GROUPS: u64 = 20;

type Hosts = SimHosts<Kv, MemGroups>;
type Group = SimGroup<Kv, MemGroups>;

#[test]
fn groups_survive_random_faults() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver many_groups", SEEDS, |sim| {
        sim.run(run_random_faults(sim));
    });
}

async fn run_random_faults(sim: &Sim) {
    let mut random = sim.world().generator();
    let hosts = start(sim, random.u64(3..=5)).await;
    let clients = WorkloadOptions {
        clients: 2,
        keys: 2,
        // Long pauses keep most groups quiesced most of the time.
        pause_max: Duration::from_millis(random.u64(100..3000)),
    };
    let start = |group: Group| {
        let id = group.id();
        KvWorkload::start(&group, clients, move |stores: &MemGroups, key| stores.reader(id)?.get(key))
    };
    let workloads: Vec<_> = hosts.groups().into_iter().map(start).collect();
    hosts.disturb(Disturbances::all(), Duration::from_millis(random.u64(1000..3000))).await;
    hosts.repair().await;
    join_all(hosts.groups().iter().map(Group::leader)).await;
    hosts.answer_soon(|_| put("repaired", "yes")).await;
    for history in join_all(workloads.into_iter().map(KvWorkload::stop)).await {
        check(&KvModel::new(), &history, &Limits::default()).assert_linearizable();
    }
    check_failover_after_host_crash(&hosts).await;
    check_failover_after_leaders_stop(&hosts).await;
    hosts.check();
}

#[test]
#[ignore = "needs a long run"]
fn cancelled_and_repeated_drains_lose_no_group() {
    for_seeds(
        "cargo test -p openconsensus-internal-tests --test driver repeated_drains -- --ignored",
        4,
        |sim| {
            sim.run(drain_under_faults(sim));
        },
    );
}

async fn drain_under_faults(sim: &Sim) {
    let hosts = start_empty(sim, 5).await;
    let placement = |group: u64| (group..group + 2 + group % 2).map(|slot| slot % 4 + 1).collect::<Vec<_>>();
    let groups = join_all((1..=6).map(async |group| hosts.begin(group, &placement(group)).await)).await;
    hosts.answer_soon(|_| put("first", "yes")).await;
    let faults = Disturbances { membership: false, administration: false, ..Disturbances::all() };
    let duration = Duration::from_secs(5);
    join(hosts.disturb(faults, duration), hosts.operate(duration)).await;
    hosts.check();
    hosts.repair().await;
    for group in groups {
        // A cancelled drain may still be removing the leader.
        group.converge().await;
        let leader = group.leader().await;
        let stores = group.read(leader).await.expect("all faults are repaired");
        assert_eq!(stores.reader(group.id()).unwrap().get("first"), Some(b"yes".to_vec()));
    }
    // Slow logs with writes in flight make the shutdown wait for its stores.
    for host in hosts.hosts() {
        hosts.log_faults(host).slow_down(Duration::from_millis(200));
    }
    for group in hosts.groups() {
        group.write_within(put("last", "yes"), Duration::from_millis(1)).await;
    }
    join_all(hosts.hosts().into_iter().map(|host| hosts.stop(host))).await;
    hosts.check();
}

/// Starts hosts `1..=count` and bootstraps [`GROUPS`] groups of three replicas each.
async fn start(sim: &Sim, count: u64) -> Hosts {
    let hosts = start_empty(sim, count).await;
    let placement = |group: u64| [group, group + 1, group + 2].map(|slot| slot % count + 1);
    join_all((1..=GROUPS).map(async |group| hosts.begin(group, &placement(group)).await)).await;
    hosts
}

async fn start_empty(sim: &Sim, count: u64) -> Hosts {
    let disks: BTreeMap<u64, MemGroups> = (1..=count).map(|host| (host, MemGroups::new())).collect();
    let addresses = (1..=count).map(|host| (host, format!("host-{host}"))).collect();
    let mut options = SimOptions::default();
    // Deployments with many groups use long election timeouts.
    options.config.election_timeout_ms = 500;
    SimHosts::start_all(sim, options, addresses, move |host| disks[&host].clone()).await
}

/// Kills a host while all groups are quiesced. Every group must elect a leader soon, without a client request
/// to wake it.
async fn check_failover_after_host_crash(hosts: &Hosts) {
    join_all(hosts.groups().into_iter().map(promote_all)).await;
    hosts.rest().await;
    // Kill the host that leads the most groups. Node ids equal host ids here.
    let mut led = BTreeMap::new();
    for group in hosts.groups() {
        *led.entry(group.leader().await).or_insert(0) += 1;
    }
    let (dead, _) = led.into_iter().max_by_key(|(_, groups)| *groups).expect("there are groups");
    hosts.kill(dead);
    let begin = hosts.world().elapsed();
    join_all(hosts.groups().iter().map(Group::leader)).await;
    let took = hosts.world().elapsed() - begin;
    assert!(took <= hosts.soon(), "some group had no leader for {took:?}");
    hosts.answer_soon(|_| put("without", dead.to_string())).await;
    hosts.start(dead).await;
}

/// Stops the leader of each quiesced group while its host stays up. Client requests must wait for the
/// election, then succeed.
async fn check_failover_after_leaders_stop(hosts: &Hosts) {
    hosts.rest().await;
    for group in hosts.groups() {
        let leader = group.leader().await;
        group.raft(leader).shutdown().await;
    }
    hosts.answer_soon(|_| put("alone", "yes")).await;
    hosts.repair().await;
}

/// Promotes every member of the group to voter.
async fn promote_all(group: Group) {
    let deadline = group.world().elapsed() + Duration::from_secs(10);
    loop {
        let leader = group.leader().await;
        let nodes = group.metrics(leader).membership.membership.nodes().clone();
        let change = MembershipChange::SetVoters(nodes.into_keys().collect());
        match group.raft(leader).change_membership(change, None).await {
            // `Empty` means that every member is already a voter.
            Ok(_) | Err(ChangeMembershipError::Empty) => return,
            // Retry: an earlier membership change may still be in progress.
            Err(error) => assert!(group.world().elapsed() < deadline, "{error}: {group:?}"),
        }
        group.world().let_pass(Duration::from_millis(10)).await;
    }
}
