//! The guide's recipe for splitting a group, through crashes, wiped hosts and snapshots.

mod application;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use openconsensus::{AsyncRuntime, Config, GroupId, HealthFault, Host, Raft, RoleName, Tuning};
use openconsensus_tests::MemNetwork;
use openconsensus_tests::sim_runtime::fleet::delay;
use openconsensus_tests::sim_runtime::{NodeClock, SimRuntime, for_seeds};

use application::{Command, Disk, SPLIT_IDS, Sets, Stores};

const PARENT: GroupId = 1;
const CHILD: GroupId = 2;
const TIMEOUT: Duration = Duration::from_secs(20);

struct Hosts {
    world: SimRuntime,
    network: MemNetwork<Sets>,
    disks: BTreeMap<u64, Disk>,
    running: BTreeMap<u64, (SimRuntime, Host<Sets>)>,
}

/// Runs `test` on five hosts. The parent group has nodes 1 to 3, and the keys 1 and 100.
fn simulate(test: impl AsyncFn(&mut Hosts)) {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver splitting", 1, |sim| {
        sim.run(async {
            let world = sim.world();
            let network = MemNetwork::on(world.any(), world.random());
            network.set_faults(delay(1));
            let mut hosts = Hosts { world, network, disks: BTreeMap::new(), running: BTreeMap::new() };
            for id in 1..=5 {
                hosts.start(id).await;
            }
            let raft = hosts.running[&1].1.open(PARENT, 1).await.unwrap();
            raft.initialize([1, 2, 3].map(|id| (id, ())).into()).await.unwrap();
            for key in [1, 100] {
                hosts.insert(PARENT, key).await;
            }
            test(&mut hosts).await;
            (1..=5).for_each(|id| hosts.kill(id));
        });
    });
}

impl Hosts {
    async fn start(&mut self, id: u64) {
        let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
        let config = Config { election_timeout_ms: 500, log_keep_entries: 0, tuning, ..Config::default() };
        let runtime = self.world.process(format!("host {id}"), NodeClock::exact());
        let (split_off, mut to_open) = mpsc::unbounded();
        let stores = Stores { disk: self.disks.entry(id).or_default().clone(), split_off };
        let host = Host::start(id, config, runtime.clone(), self.network.node(id), stores).await.unwrap();
        self.network.connect_receiver(id, Arc::new(host.clone()));
        self.running.insert(id, (runtime.clone(), host.clone()));
        // Step 4.
        runtime.spawn(async move {
            while let Some((group, id)) = to_open.next().await {
                host.open(group, id).await.unwrap();
            }
        });
    }

    fn kill(&mut self, id: u64) {
        self.network.disconnect(id);
        self.running.remove(&id).inspect(|(runtime, _)| runtime.kill());
        self.disks[&id].crash();
    }

    async fn wipe(&mut self, id: u64) {
        self.kill(id);
        self.disks.remove(&id);
        self.start(id).await;
    }

    fn nodes(&self, group: GroupId) -> impl Iterator<Item = Raft<Sets>> {
        self.running.values().filter_map(move |(_, host)| host.get(group))
    }

    /// Lets elections, replication and failure detection come to an end.
    async fn settle(&self) {
        self.world.let_pass(Duration::from_secs(5)).await;
    }

    async fn leader(&self, group: GroupId) -> Raft<Sets> {
        self.settle().await;
        let leader = self.nodes(group).find(|raft| raft.metrics().latest().role == RoleName::Leader);
        leader.unwrap_or_else(|| panic!("group {group} has no leader"))
    }

    async fn insert(&self, group: GroupId, key: u64) {
        assert!(self.leader(group).await.write(Command::Insert(key)).await.unwrap());
    }

    /// Step 1.
    async fn split(&self) {
        let raft = self.leader(PARENT).await;
        let members = raft.metrics().latest().membership.membership.nodes().clone();
        let nodes = members.into_keys().map(|id| (id, SPLIT_IDS + id)).collect();
        assert!(
            raft.write(Command::Split { at: 100, group: CHILD, nodes, leader: raft.id() }).await.unwrap()
        );
        self.settle().await;
    }

    /// Step 7: replaces the new group's unreachable members whose hosts are up. Returns them.
    async fn replace_missing(&self) -> Vec<u64> {
        let leader = self.leader(CHILD).await;
        let health = leader.metrics().health();
        let unreachable = health.peers().filter(|(_, peer)| peer.fault == Some(HealthFault::Unreachable));
        let hosts = self.running[&(leader.id() % 10)].1.peers();
        let missing: Vec<_> = unreachable.map(|(id, _)| id).filter(|id| hosts[&(id % 10)].is_alive).collect();
        for id in &missing {
            leader.replace(*id, 20 + id % 10, (), TIMEOUT).await.unwrap();
        }
        self.settle().await;
        missing
    }

    async fn purge_parent_logs(&self) {
        self.insert(PARENT, 2).await;
        self.settle().await;
        for raft in self.nodes(PARENT) {
            raft.purge_log(raft.snapshot().await.unwrap().last.index).await.unwrap();
        }
        // An append that is still in flight would have the split.
        self.settle().await;
    }
}

#[test]
fn host_that_skips_the_split_by_a_snapshot_gets_a_replica_of_the_new_group() {
    simulate(async |hosts| {
        hosts.kill(3);
        hosts.split().await;
        hosts.purge_parent_logs().await;
        hosts.start(3).await;
        hosts.settle().await;
        assert_eq!(hosts.disks[&3].replica(PARENT), Some((3, vec![1, 2])));
        assert_eq!(hosts.disks[&3].replica(CHILD), None);
        assert_eq!(hosts.replace_missing().await, [1003]);
        hosts.kill(1);
        hosts.insert(CHILD, 101).await;
        hosts.settle().await;
        assert_eq!(hosts.disks[&3].replica(CHILD), Some((23, vec![100, 101])));
    });
}

#[test]
fn wiped_host_that_replays_the_split_loses_no_write() {
    simulate(async |hosts| {
        hosts.split().await;
        for (old, new) in [(1, 4), (3, 5)] {
            hosts.leader(PARENT).await.replace(old, new, (), TIMEOUT).await.unwrap();
        }
        // Only hosts 1 and 3 get this write.
        hosts.kill(2);
        hosts.insert(CHILD, 101).await;
        hosts.kill(1);
        hosts.wipe(3).await;
        hosts.start(2).await;
        hosts.leader(PARENT).await.add_learner(13, (), Some(TIMEOUT)).await.unwrap();
        hosts.settle().await;
        assert_eq!(hosts.disks[&3].replica(PARENT), Some((13, vec![1])));
        assert_eq!(hosts.running[&3].1.get(PARENT).unwrap().metrics().latest().snapshot.index, 0);
        let survivor = hosts.running[&2].1.get(CHILD).unwrap();
        survivor.read().await.expect_err("no quorum has the write");
        hosts.start(1).await;
        assert_eq!(hosts.replace_missing().await, [1003]);
        for host in 1..=3 {
            assert_eq!(hosts.disks[&host].replica(CHILD).unwrap().1, [100, 101]);
        }
    });
}

#[test]
fn late_split_keeps_a_newer_replica_of_the_new_group() {
    simulate(async |hosts| {
        hosts.settle().await;
        hosts.running[&3].1.get(PARENT).unwrap().shutdown().await;
        hosts.split().await;
        hosts.insert(CHILD, 101).await;
        assert_eq!(hosts.replace_missing().await, [1003]);
        hosts.running[&3].1.open(PARENT, 3).await.unwrap();
        hosts.settle().await;
        assert_eq!(hosts.disks[&3].replica(PARENT), Some((3, vec![1])));
        assert_eq!(hosts.disks[&3].replica(CHILD), Some((23, vec![100, 101])));
    });
}

#[test]
fn crash_does_not_undo_a_split_whose_node_has_run() {
    simulate(async |hosts| {
        hosts.split().await;
        hosts.kill(2);
        hosts.insert(CHILD, 101).await;
        hosts.kill(3);
        assert!(hosts.disks[&3].replica(CHILD).is_some());
        hosts.kill(1);
        for host in [2, 3] {
            hosts.start(host).await;
        }
        hosts.insert(CHILD, 102).await;
        hosts.settle().await;
        assert_eq!(hosts.disks[&2].replica(CHILD), Some((1002, vec![100, 101, 102])));
    });
}

#[test]
fn only_the_split_creates_a_node_with_its_ids() {
    simulate(async |hosts| {
        hosts.kill(3);
        hosts.split().await;
        hosts.leader(CHILD).await.add_learner(1004, (), None).await.unwrap_err();
        hosts.running[&4].1.open(CHILD, 1004).await.unwrap_err();
        assert_eq!(hosts.disks[&4].replica(CHILD), None);
        hosts.start(3).await;
        hosts.settle().await;
        assert_eq!(hosts.disks[&3].replica(CHILD), Some((1003, vec![100])));
    });
}
