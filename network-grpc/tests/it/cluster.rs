//! Clusters of real nodes over gRPC, in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{
    ChangeMembershipError, Config, MembershipChange, PostcardCodec, Raft, RoleName, SnapshotPolicy, Standing,
    TokioRuntime, Tuning, WriteError,
};
use openconsensus_harness::Proxy;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, KvReader, MemLog, MemStateMachine};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};

use crate::common::{DEADLINE, eventually, free_address};

/// Timeouts for debug builds on a busy machine, so that a delayed thread starts no election.
fn config() -> Config {
    Config {
        election_timeout_ms: 5000,
        tuning: Tuning {
            heartbeat_interval_ms: Some(40),
            write_stall_timeout_ms: 20_000,
            ..Tuning::default()
        },
        ..Config::default()
    }
}

/// Like [`config`], with a short election timeout.
fn fast_elections() -> Config {
    Config { election_timeout_ms: 500, ..config() }
}

/// The state of a node that survives a restart.
#[derive(Clone)]
struct Stores {
    id: u64,
    log: MemLog<Kv>,
    disk: KvDisk,
}

impl Stores {
    fn new(id: u64) -> Self {
        Self { id, log: MemLog::new(), disk: KvDisk::new() }
    }
}

struct Running {
    stores: Stores,
    address: String,
    raft: Raft<Kv>,
    reader: KvReader,
    network: GrpcNetwork<Kv, PostcardCodec>,
    serving: Serving,
}

impl Running {
    async fn start(stores: Stores, config: Config, listen: &str) -> Self {
        let server = GrpcServer::bind(listen).await.unwrap();
        let address = server.local_addr().to_string();
        let network = GrpcNetwork::<Kv, PostcardCodec>::new(GrpcConfig::new("cluster"), stores.id).unwrap();
        let machine = MemStateMachine::persistent(&stores.disk);
        let reader = machine.reader();
        let raft = Raft::start(stores.id, config, TokioRuntime, network.clone(), stores.log.clone(), machine)
            .await
            .unwrap();
        let serving = server.serve(network.service(raft.clone()), None);
        Self { stores, address, raft, reader, network, serving }
    }

    /// Stops the node, and returns its stores and its address.
    async fn stop(self) -> (Stores, String) {
        self.serving.shutdown().await;
        self.raft.shutdown().await;
        (self.stores, self.address)
    }

    fn id(&self) -> u64 {
        self.stores.id
    }
}

/// Starts and initializes a cluster of three nodes, and waits for a leader.
async fn start_three_nodes(config: &Config) -> BTreeMap<u64, Running> {
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, Running::start(Stores::new(id), config.clone(), &free_address()).await);
    }
    let members = nodes.iter().map(|(id, node)| (*id, node.address.clone())).collect();
    nodes[&1].raft.skip_start_wait();
    nodes[&1].raft.initialize(members).await.unwrap();
    leader(&nodes).await;
    nodes
}

/// Waits for a leader that can serve a linearizable read.
async fn leader(nodes: &BTreeMap<u64, Running>) -> &Running {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        assert!(tokio::time::Instant::now() < deadline, "no leader in time");
        for node in nodes.values() {
            if let Ok(id) = node.raft.wait(Duration::from_millis(100)).leader().await
                && let Some(leader) = nodes.get(&id)
                && leader.raft.read().await.is_ok()
            {
                return leader;
            }
        }
    }
}

fn put(number: usize, bytes: usize) -> Command {
    Command::Put { key: format!("key {number:06}"), value: vec![number as u8; bytes] }
}

/// Writes through the current leader, and retries until the write is acknowledged.
async fn write(nodes: &BTreeMap<u64, Running>, command: &Command) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        assert!(tokio::time::Instant::now() < deadline, "not written in time");
        match leader(nodes).await.raft.write(command.clone()).await {
            Ok(_) => return,
            // The commands are idempotent, so retrying is safe.
            Err(WriteError::NotLeader { .. } | WriteError::Dropped | WriteError::Unknown { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Waits until all nodes have the same state, with `keys` keys.
async fn wait_for_convergence(nodes: &BTreeMap<u64, Running>, keys: usize) {
    eventually("one state on all nodes", || {
        let states: BTreeSet<_> =
            nodes.values().map(|node| (node.reader.len(), node.reader.checksum())).collect();
        states.len() == 1 && states.iter().all(|(len, _)| *len == keys)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_leader_loss_and_rejoin() {
    let config = config();
    let mut nodes = start_three_nodes(&config).await;
    for number in 0..100 {
        write(&nodes, &put(number, 100)).await;
    }
    wait_for_convergence(&nodes, 100).await;
    // A linearizable read on a follower makes a round trip to the leader.
    let lead = leader(&nodes).await.id();
    let follower = nodes.values().find(|node| node.id() != lead).unwrap();
    follower.raft.read().await.unwrap();
    assert_eq!(follower.reader.get("key 000099"), Some(vec![99; 100]));

    let lost = nodes.remove(&lead).unwrap();
    for node in nodes.values() {
        node.raft.reconfigure(fast_elections()).unwrap();
    }
    let (stores, address) = lost.stop().await;
    for number in 100..200 {
        write(&nodes, &put(number, 100)).await;
    }
    assert_ne!(leader(&nodes).await.id(), lead);
    wait_for_convergence(&nodes, 200).await;

    nodes.insert(lead, Running::start(stores, config, &address).await);
    write(&nodes, &put(200, 100)).await;
    wait_for_convergence(&nodes, 201).await;
    eventually("all peer errors to clear", || {
        nodes.values().all(|node| node.network.peers().values().all(|peer| peer.last_error.is_none()))
    })
    .await;
    for node in nodes.into_values() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_node_gets_snapshot_and_becomes_voter() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(50),
        log_keep_entries: 10,
        tuning: Tuning { log_hold_entries_max: 10, ..config().tuning },
        ..config()
    };
    let mut nodes = start_three_nodes(&config).await;
    for number in 0..200 {
        // The state spans several snapshot chunks.
        write(&nodes, &put(number, 10_000)).await;
    }
    let lead = leader(&nodes).await;
    let raft = lead.raft.clone();
    eventually("the log to be purged", || 100 < lead.stores.log.state().purged.index).await;

    let joining = Running::start(Stores::new(4), config, "127.0.0.1:0").await;
    raft.add_learner(4, joining.address.clone(), Some(DEADLINE)).await.unwrap();
    assert!(100 < joining.stores.disk.snapshot().unwrap().last.index);
    raft.change_membership(MembershipChange::Promote(BTreeSet::from([4])), None).await.unwrap();
    nodes.insert(4, joining);
    write(&nodes, &put(200, 100)).await;
    wait_for_convergence(&nodes, 201).await;
    for node in nodes.into_values() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stops_with_last_handle() {
    let node = Running::start(Stores::new(1), config(), "127.0.0.1:0").await;
    node.raft.skip_start_wait();
    node.raft.initialize(BTreeMap::from([(1, node.address.clone())])).await.unwrap();
    node.raft.wait(DEADLINE).leader_is(1).await.unwrap();
    let Running { raft, serving, network, .. } = node;
    let weak = raft.downgrade();
    drop(raft);
    // The server still holds a handle.
    assert!(weak.upgrade().is_some());
    serving.shutdown().await;
    eventually("the node to be dropped", || weak.upgrade().is_none()).await;
    drop(network);
}

/// After their restart the members no longer know the removed node's address, so they respond on its inbound
/// route.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_members_notify_node_removed_while_down() {
    let mut nodes = start_three_nodes(&config()).await;
    let absent = *nodes.keys().find(|id| nodes[id].raft.metrics().latest().role != RoleName::Leader).unwrap();
    // A quorum of two elects the leader, so the third node may not have received the first membership yet.
    let raft = &nodes[&absent].raft;
    eventually("its membership", || raft.metrics().latest().standing == Standing::Voter).await;
    let (stores, address) = nodes.remove(&absent).unwrap().stop().await;
    let remove = MembershipChange::Remove(BTreeSet::from([absent]));
    loop {
        match leader(&nodes).await.raft.change_membership(remove.clone(), None).await {
            Ok(_) => break,
            // An earlier attempt succeeded, but its leader stepped down before it responded.
            Err(ChangeMembershipError::UnknownNode { .. }) => break,
            Err(error) => tracing::debug!("again: {error}"),
        }
    }
    for id in nodes.keys().copied().collect::<Vec<_>>() {
        let (stores, address) = nodes.remove(&id).unwrap().stop().await;
        nodes.insert(id, Running::start(stores, fast_elections(), &address).await);
    }
    leader(&nodes).await;
    let removed = Running::start(stores, fast_elections(), &address).await;
    assert_eq!(
        removed.raft.metrics().latest().standing,
        Standing::Voter,
        "the node has not learned of its removal yet"
    );
    eventually("its removal", || removed.raft.metrics().latest().standing == Standing::Removed).await;
    // The cluster still accepts writes.
    write(&nodes, &put(1, 10)).await;
}

/// If every attempt started over, a large snapshot would never arrive over a link that fails every few
/// minutes.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_resumes_after_connection_breaks() {
    const MIB: u64 = 1 << 20;
    let tuning = Tuning { log_hold_entries_max: 0, ..config().tuning };
    let config = Config { log_keep_entries: 0, tuning, ..config() };
    let first = Running::start(Stores::new(1), config.clone(), "127.0.0.1:0").await;
    first.raft.skip_start_wait();
    first.raft.initialize(BTreeMap::from([(1, first.address.clone())])).await.unwrap();
    first.raft.wait(DEADLINE).leader().await.unwrap();
    for number in 0..30 {
        first.raft.write(put(number, MIB as usize)).await.unwrap();
    }
    first.raft.snapshot().await.unwrap();

    let second = Running::start(Stores::new(2), config, "127.0.0.1:0").await;
    let link = Proxy::to(&second.address).await.unwrap();
    link.cut_after(&[12 * MIB, 9 * MIB]);
    first.raft.add_learner(2, link.address.clone(), Some(DEADLINE)).await.unwrap();
    eventually("the state", || second.reader.checksum() == first.reader.checksum()).await;
    assert_eq!((link.cuts(), second.raft.metrics().latest().counters.snapshots_installed), (2, 1));
    // The margin covers the data that is in flight when a connection breaks.
    assert!(link.bytes() < 42 * MIB, "{} MiB were sent for a snapshot of 30", link.bytes() / MIB);
    assert_eq!(first.raft.metrics().latest().counters.snapshots_unsent, 0);
}
