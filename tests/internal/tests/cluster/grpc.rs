//! Durable in-process clusters: gRPC on loopback ports, and stores on disk.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus::{
    ChangeMembershipError, Config, InitializeError, JoinError, PostcardCodec, Raft, SnapshotPolicy,
    WriteError,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Identity, OpenError, StoresBuilder};
use openconsensus_tests::conformance::unused_address;
use openconsensus_tests::{ClusterOptions, CrashRuntime, Outcome, Writes, eventually, put};
use tempfile::TempDir;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

const CLUSTER: &str = "grpc test";

/// The nodes of one cluster, each with its own directory and port.
struct Nodes {
    dir: TempDir,
    addresses: BTreeMap<u64, String>,
    running: Mutex<BTreeMap<u64, Node>>,
}

/// A running node.
struct Node {
    raft: Raft<Kv>,
    reader: KvReader,
    network: GrpcNetwork<Kv, PostcardCodec>,
    runtime: CrashRuntime,
    serving: Serving,
}

impl Nodes {
    /// Starts nodes `1..=count` on free ports, without initializing a cluster.
    async fn start(count: u64) -> Self {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let mut servers = Vec::new();
        for id in 1..=count {
            servers.push((id, GrpcServer::bind(unused_address()).await.unwrap()));
        }
        let addresses = servers.iter().map(|(id, server)| (*id, server.local_addr().to_string())).collect();
        let nodes = Self { dir, addresses, running: Mutex::default() };
        for (id, server) in servers {
            nodes.start_on(id, CLUSTER, server).await;
        }
        nodes
    }

    fn data_dir(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("node-{id}"))
    }

    async fn start_on(&self, id: u64, cluster: &str, server: GrpcServer) {
        let identity = Identity::new(cluster, id);
        let (log, machine) = StoresBuilder::with_codec(self.data_dir(id), &identity, PostcardCodec)
            .open(KvApplication)
            .expect("failed to open the stores");
        let reader = KvReader::new(&machine);
        // A handshake can take seconds on a busy machine.
        let grpc = GrpcConfig { connect_timeout_ms: 20_000, ..GrpcConfig::new(cluster) };
        let network = GrpcNetwork::new(grpc, id).unwrap();
        let runtime = CrashRuntime::new(id);
        let config = Config {
            election_timeout_ms: 1000,
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(100),
            log_keep_entries: 10,
            tuning: openconsensus::Tuning { log_hold_entries_max: 100, ..ClusterOptions::config().tuning },
            ..ClusterOptions::config()
        };
        let raft = Raft::start(id, config, runtime.clone(), network.clone(), log, machine).await.unwrap();
        let serving = server.serve(network.service(raft.clone()), None);
        let node = Node { raft, reader, network, runtime, serving };
        assert!(self.running.lock().await.insert(id, node).is_none(), "node {id} is already running");
    }

    /// Restarts `id` on its old port and data.
    async fn restart(&self, id: u64) {
        let server = GrpcServer::bind(&self.addresses[&id]).await.expect("failed to rebind the node's port");
        self.start_on(id, CLUSTER, server).await;
    }

    /// Aborts the tasks of `id` and breaks its connections.
    async fn kill(&self, id: u64) {
        let node = self.running.lock().await.remove(&id).expect("the node is running");
        let Node { raft, reader, network, runtime, serving } = node;
        runtime.crash().await;
        drop((raft, reader, network));
        serving.shutdown().await;
    }

    async fn stop(&self, id: u64) {
        let node = self.running.lock().await.remove(&id).expect("the node is running");
        node.raft.shutdown().await;
        node.serving.shutdown().await;
    }

    async fn node<R>(&self, id: u64, access: impl FnOnce(&Node) -> R) -> Option<R> {
        self.running.lock().await.get(&id).map(access)
    }

    /// Waits until all running nodes agree on a running, ready leader.
    async fn leader(&self) -> u64 {
        let metrics: Vec<_> = self.running.lock().await.values().map(|node| node.raft.metrics()).collect();
        eventually("a leader", || {
            let seen: Vec<_> = metrics.iter().map(openconsensus::MetricsWatch::latest).collect();
            let is_ready = |id: u64| seen.iter().any(|node| node.id == id && node.applied.term == node.term);
            let leader = seen[0].leader.filter(|leader| is_ready(*leader));
            let agree = seen.iter().all(|node| node.leader == leader && node.term == seen[0].term);
            leader.filter(|_| agree).ok_or(seen)
        })
        .await
    }

    /// Waits until every running node has purged past the current end of the log. Needs concurrent writers.
    async fn wait_for_purge(&self) {
        let metrics: Vec<_> = self.running.lock().await.values().map(|node| node.raft.metrics()).collect();
        let last = metrics.iter().map(|node| node.latest().last).max().expect("a node is running");
        eventually("purged logs", || {
            let purged: Vec<_> = metrics.iter().map(|node| node.latest().purged).collect();
            purged.iter().all(|purged| last < *purged).ok_or((last, purged))
        })
        .await;
    }

    async fn write(&self, key: &str) -> Outcome {
        loop {
            for id in self.addresses.keys() {
                let Some((raft, runtime)) =
                    self.node(*id, |node| (node.raft.clone(), node.runtime.clone())).await
                else {
                    continue;
                };
                match raft.write(put(key, Writes::value_of(key))).await {
                    Ok(response) => return Outcome::Applied(response),
                    Err(_) if runtime.is_crashed() => return Outcome::Unknown,
                    Err(WriteError::NotLeader { .. }) => tokio::task::yield_now().await,
                    Err(WriteError::Dropped) => return Outcome::Absent,
                    Err(_) => return Outcome::Unknown,
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await; // paces the attempts
        }
    }

    /// Waits until all nodes have applied the same log, and checks their states.
    async fn check(&self, history: &Writes) {
        let nodes = self.running.lock().await;
        eventually("the nodes to converge", || {
            let seen: Vec<_> = nodes.values().map(|node| node.raft.metrics().latest()).collect();
            let is_equal = seen.iter().all(|node| {
                node.last == seen[0].last && node.applied == node.last && node.committed == node.last.index
            });
            // Metrics may lag the state machines.
            let is_current = nodes.values().all(|node| node.reader.last_applied().unwrap() == seen[0].last);
            if is_equal && is_current { Ok(()) } else { Err(seen) }
        })
        .await;
        let checksum = nodes.values().next().expect("a node is running").reader.checksum().unwrap();
        for node in nodes.values() {
            assert_eq!(node.reader.checksum().unwrap(), checksum);
            history.check_values(|key| node.reader.get(key).unwrap());
        }
    }

    fn voters(&self) -> BTreeMap<u64, String> {
        self.addresses.clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a long run"]
async fn leader_kills_lose_no_write() {
    let nodes = Arc::new(Nodes::start(3).await);
    let raft = nodes.node(1, |node| node.raft.clone()).await.unwrap();
    raft.initialize(nodes.voters()).await.unwrap();
    drop(raft);
    nodes.leader().await;

    let history = Arc::new(Writes::new());
    let is_stopping = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for writer in 0..4 {
        let (nodes, history, is_stopping) = (nodes.clone(), history.clone(), is_stopping.clone());
        writers.spawn(async move {
            let mut count = 0;
            while !is_stopping.load(Ordering::Relaxed) {
                count += 1;
                let key = format!("{writer}/{count:06}");
                let outcome = nodes.write(&key).await;
                history.record(&key, &outcome);
            }
        });
    }
    let acknowledged = |more: usize| {
        let (goal, history) = (history.acknowledged() + more, history.clone());
        async move {
            eventually("acknowledged writes", || {
                let count = history.acknowledged();
                if goal <= count { Ok(()) } else { Err(count) }
            })
            .await;
        }
    };
    for _ in 0..2 {
        acknowledged(100).await;
        let leader = nodes.leader().await;
        nodes.kill(leader).await;
        nodes.leader().await;
        acknowledged(100).await;
        nodes.restart(leader).await;
    }
    nodes.kill(2).await;
    nodes.wait_for_purge().await;
    nodes.restart(2).await;
    acknowledged(50).await;
    is_stopping.store(true, Ordering::Relaxed);
    while let Some(ended) = writers.join_next().await {
        ended.expect("a writer panicked");
    }
    nodes.check(&history).await;
    let installed = nodes.node(2, |node| node.raft.metrics().latest().counters.snapshots_installed).await;
    assert!(Some(1) <= installed, "node 2 must catch up by snapshot");

    for id in 1..=3 {
        nodes.stop(id).await;
    }
    for id in 1..=3 {
        nodes.restart(id).await;
    }
    nodes.leader().await;
    nodes.check(&history).await;
    for id in 1..=3 {
        let raft = nodes.node(id, |node| node.raft.clone()).await.unwrap();
        raft.read().await.expect("linearizable read failed");
    }
}

#[tokio::test]
async fn wrong_address_is_rejected_with_both_node_ids() {
    let nodes = Nodes::start(3).await;
    let mut voters = nodes.voters();
    voters.insert(2, nodes.addresses[&3].clone());
    let raft = nodes.node(1, |node| node.raft.clone()).await.unwrap();
    let rejected = raft.initialize(voters).await.unwrap_err();
    let InitializeError::Join(JoinError::Refused { id: 2, reason }) = rejected else { panic!("{rejected}") };
    assert!(reason.contains("it wants to reach node 2, this is node 3"), "{reason}");

    // The failed attempt changed nothing, so a retry with the right address succeeds.
    raft.initialize(nodes.voters()).await.unwrap();
    assert_matches!(nodes.write("k").await, Outcome::Applied(_));
    let history = Writes::new();
    history.record("k", &Outcome::Applied(openconsensus_memstore::kv::Response::Previous(None)));
    nodes.check(&history).await;
}

#[tokio::test]
async fn foreign_node_is_rejected_with_both_cluster_names() {
    let nodes = Nodes::start(1).await;
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    let foreign = Nodes {
        dir: tempfile::tempdir().unwrap(),
        addresses: [(2, address.clone())].into(),
        running: Mutex::default(),
    };
    foreign.start_on(2, "another cluster", server).await;
    let raft = nodes.node(1, |node| node.raft.clone()).await.unwrap();
    raft.initialize(nodes.voters()).await.unwrap();
    nodes.leader().await;
    let rejected = raft.add_learner(2, address, None).await.unwrap_err();
    let ChangeMembershipError::Join(JoinError::Refused { id: 2, reason }) = rejected else {
        panic!("{rejected}")
    };
    assert!(reason.contains(CLUSTER) && reason.contains("another cluster"), "{reason}");

    let closed_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let unreachable = raft.add_learner(3, closed_port, None).await.unwrap_err().to_string();
    assert!(
        unreachable.contains("nodes {3} are unreachable") && unreachable.contains("Connection refused"),
        "{unreachable}"
    );
}

#[tokio::test]
async fn wrong_data_dir_is_rejected_with_both_node_ids() {
    let nodes = Nodes::start(1).await;
    nodes.stop(1).await;
    let error = StoresBuilder::with_codec(nodes.data_dir(1), &Identity::new(CLUSTER, 2), PostcardCodec)
        .open::<Kv, _>(KvApplication)
        .map(|_| ())
        .unwrap_err();
    assert_matches!(error, OpenError::WrongIdentity { .. });
    let text = error.to_string();
    assert!(text.contains("node 1 of") && text.contains("node 2 of"), "{text}");
}

/// Two nodes were each bootstrapped as a cluster by mistake, and both added a third node. It followed two
/// leaders of the same term, whose logs had different entries with equal log ids. Here every connection names
/// its cluster before any term is compared, and a member never bootstraps a second cluster, even after a
/// restart.
///
/// `eBay/NuRaft#233`, `hashicorp/raft#114`, `microsoft/CCF#4582`, `databendlabs/openraft#1557`
#[tokio::test]
async fn known_bug_node_joins_only_one_cluster() {
    let nodes = Nodes::start(2).await;
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    let other = Nodes {
        dir: tempfile::tempdir().unwrap(),
        addresses: [(3, address.clone())].into(),
        running: Mutex::default(),
    };
    other.start_on(3, "second cluster", server).await;
    let first = nodes.node(1, |node| node.raft.clone()).await.unwrap();
    let third = other.node(3, |node| node.raft.clone()).await.unwrap();
    first.skip_start_wait();
    first.initialize([(1, nodes.addresses[&1].clone())].into()).await.unwrap();
    third.skip_start_wait();
    third.initialize([(3, address)].into()).await.unwrap();
    for raft in [&first, &third] {
        eventually("a leader that is ready", || {
            let metrics = raft.metrics().latest();
            let is_ready = metrics.leader.is_some() && metrics.applied.term == metrics.term;
            is_ready.ok_or(metrics)
        })
        .await;
    }
    // The wrong cluster reaches node 2 first.
    third.add_learner(2, nodes.addresses[&2].clone(), None).await.unwrap_err();
    let network = other.node(3, |node| node.network.clone()).await.unwrap();
    assert!(network.last_error(2).is_some());
    let second = nodes.node(2, |node| node.raft.clone()).await.unwrap();
    assert_eq!(second.metrics().latest().term, 0, "node 2 must not adopt the foreign term");
    first.add_learner(2, nodes.addresses[&2].clone(), None).await.unwrap();
    eventually("node 2 to follow", || {
        let metrics = second.metrics().latest();
        let follows = metrics.leader == Some(1) && metrics.membership.membership.is_member(2);
        follows.ok_or(metrics)
    })
    .await;
    assert!(!second.metrics().latest().membership.membership.is_member(3));

    // Restarted and without a reachable leader, node 2 still rejects a bootstrap.
    nodes.kill(1).await;
    nodes.kill(2).await;
    nodes.restart(2).await;
    let second = nodes.node(2, |node| node.raft.clone()).await.unwrap();
    let rejected = second.initialize([(2, nodes.addresses[&2].clone())].into()).await.unwrap_err();
    assert_matches!(rejected, InitializeError::AlreadyInitialized { .. }, "{rejected}");
}
