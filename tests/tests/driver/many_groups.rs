//! Many groups on a few hosts, with everything at once and at random: clients write and read while hosts are killed, stand still and are cut off,
//! disks fail, and groups move. What the clients of each group saw must be linearizable, and all groups must become well again by themselves.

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

/// How many seeds are run by default: each takes seconds. `SEEDS` asks for others.
const SEEDS: u64 = 1;
const GROUPS: u64 = 20;

type Hosts = SimHosts<Kv, MemGroups>;
type Group = SimGroup<Kv, MemGroups>;

#[test]
fn many_groups_survive_whatever_goes_wrong() {
    for_seeds("cargo test -p openconsensus-tests --test driver many_groups", SEEDS, |sim| {
        sim.run(many_groups_survive(sim));
    });
}

async fn many_groups_survive(sim: &Sim) {
    let mut random = sim.world().generator();
    let hosts = start(sim, random.u64(3..=5)).await;
    let clients = WorkloadOptions {
        clients: 2,
        keys: 2,
        // Most groups rest most of the time.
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
    wake_when_a_host_dies(&hosts).await;
    wake_when_leaders_die_alone(&hosts).await;
    hosts.check();
}

#[test]
#[ignore = "needs a long run"]
fn cancelled_and_repeated_drains_lose_no_group() {
    for_seeds("cargo test -p openconsensus-tests --test driver repeated_drains -- --ignored", 4, |sim| {
        sim.run(drain_under_faults(sim));
    });
}

async fn drain_under_faults(sim: &Sim) {
    let hosts = start_empty(sim, 5).await;
    let on = |group: u64| (group..group + 2 + group % 2).map(|place| place % 4 + 1).collect::<Vec<_>>();
    let groups = join_all((1..=6).map(async |group| hosts.begin(group, &on(group)).await)).await;
    hosts.answer_soon(|_| put("first", "yes")).await;
    let faults = Disturbances { membership: false, administration: false, ..Disturbances::all() };
    let duration = Duration::from_secs(5);
    join(hosts.disturb(faults, duration), hosts.operate(duration)).await;
    hosts.check();
    hosts.repair().await;
    for group in groups {
        let leader = group.leader().await;
        let stores = group.read(leader).await.expect("nothing is wrong any more");
        assert_eq!(stores.reader(group.id()).unwrap().get("first"), Some(b"yes".to_vec()));
    }
    // A shutdown that has to wait for its stores.
    for host in hosts.hosts() {
        hosts.log_faults(host).slow_down(Duration::from_millis(200));
    }
    for group in hosts.groups() {
        group.write_within(put("last", "yes"), Duration::from_millis(1)).await;
    }
    join_all(hosts.hosts().into_iter().map(|host| hosts.stop(host))).await;
    hosts.check();
}

/// Hosts `1..=count`, and groups with three nodes each.
async fn start(sim: &Sim, count: u64) -> Hosts {
    let hosts = start_empty(sim, count).await;
    let on = |group: u64| [group, group + 1, group + 2].map(|place| place % count + 1);
    join_all((1..=GROUPS).map(async |group| hosts.begin(group, &on(group)).await)).await;
    hosts
}

async fn start_empty(sim: &Sim, count: u64) -> Hosts {
    let disks: BTreeMap<u64, MemGroups> = (1..=count).map(|host| (host, MemGroups::new())).collect();
    let addresses = (1..=count).map(|host| (host, format!("host-{host}"))).collect();
    let mut options = SimOptions::default();
    // Who has many groups has long timeouts.
    options.config.election_timeout_ms = 500;
    SimHosts::start_all(sim, options, addresses, move |host| disks[&host].clone()).await
}

/// All groups are at rest, and a host dies. Nobody asks for anything, and still all groups have leaders soon.
async fn wake_when_a_host_dies(hosts: &Hosts) {
    join_all(hosts.groups().into_iter().map(let_all_vote)).await;
    hosts.rest().await;
    // The one that leads most groups. Nodes have the names of their hosts.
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

/// All groups are at rest, and their leaders die alone, on hosts that live. Whoever asks waits for an election.
async fn wake_when_leaders_die_alone(hosts: &Hosts) {
    hosts.rest().await;
    for group in hosts.groups() {
        let leader = group.leader().await;
        group.raft(leader).shutdown().await;
    }
    hosts.answer_soon(|_| put("alone", "yes")).await;
    hosts.repair().await;
}

/// All members of a group become voters.
async fn let_all_vote(group: Group) {
    let deadline = group.world().elapsed() + Duration::from_secs(10);
    loop {
        let leader = group.leader().await;
        let nodes = group.metrics(leader).membership.membership.nodes().clone();
        let change = MembershipChange::SetVoters(nodes.into_keys().collect());
        match group.raft(leader).change_membership(change, None).await {
            // It was like that already.
            Ok(_) | Err(ChangeMembershipError::Empty) => return,
            // A change of before is not done yet, say.
            Err(error) => assert!(group.world().elapsed() < deadline, "{error}: {group:?}"),
        }
        group.world().let_pass(Duration::from_millis(10)).await;
    }
}
