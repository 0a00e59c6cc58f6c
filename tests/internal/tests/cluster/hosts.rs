//! Multi-Raft: many groups on a few hosts.

mod lifecycle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{assert_matches, io};

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::wire::{Body, Route};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Fatal, GroupId, Groups, Host, MembershipChange, Message,
    OpenError, Raft, RaftStateMachine, Sessions, Snapshot, SnapshotMeta, TokioRuntime, Tuning, WriteError,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::{MemNetwork, SnapshotFaults, eventually, put};
use tokio::sync::Semaphore;

use crate::run_for_ms;

const GROUPS: GroupId = 100;
const TIMEOUT: Duration = Duration::from_mins(1);

/// Hosts 1 to 3 on one network, each with its stores.
struct Hosts {
    config: Config,
    network: MemNetwork<Kv>,
    stores: BTreeMap<u64, MemGroups>,
    hosts: BTreeMap<u64, Host<Kv>>,
}

impl Hosts {
    async fn start() -> Self {
        let config = Config { election_timeout_ms: 1000, ..Config::default() };
        let mut hosts =
            Self { config, network: MemNetwork::new(1), stores: BTreeMap::new(), hosts: BTreeMap::new() };
        for id in 1..=3 {
            hosts.start_one(id).await;
        }
        hosts
    }

    async fn start_one(&mut self, id: u64) {
        let (config, stores) = (self.config.clone(), self.stores.entry(id).or_default().clone());
        let host = Host::start(id, config, TokioRuntime, self.network.node(id), stores).await.unwrap();
        self.network.connect_receiver(id, Arc::new(host.clone()));
        self.hosts.insert(id, host);
    }

    async fn stop(&mut self, id: u64) {
        self.network.disconnect(id);
        self.hosts.remove(&id).unwrap().shutdown().await;
    }

    fn raft(&self, host: u64, group: GroupId) -> Raft<Kv> {
        self.hosts[&host].get(group).unwrap_or_else(|| panic!("group {group} has no node on host {host}"))
    }

    /// Bootstraps groups `1..=GROUPS`, each with a voter on every host. Node ids equal host ids.
    async fn bootstrap_groups(&self) {
        let members: BTreeMap<u64, String> = (1..=3).map(|id| (id, id.to_string())).collect();
        let bootstrap = async |group: GroupId| {
            let id = group % 3 + 1;
            let raft = self.hosts[&id].open(group, id).await.unwrap();
            raft.initialize(members.clone()).await.unwrap();
        };
        join_all((1..=GROUPS).map(bootstrap)).await;
    }

    /// Writes `key` in every group, retrying until each write is acknowledged.
    async fn write_everywhere(&self, key: &str) {
        let hosts: Vec<u64> = self.hosts.keys().copied().collect();
        let write = async |group: GroupId| {
            let host = hosts[group as usize % hosts.len()];
            let raft = self.raft(host, group);
            loop {
                match raft.write(put(key, group.to_string())).await {
                    Ok(_) => return,
                    Err(WriteError::Fatal(fatal)) => panic!("group {group} on host {host}: {fatal}"),
                    // There is no leader yet, or the outcome is unknown. The write is idempotent, so a retry
                    // is safe.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await, // paces the attempts
                }
            }
        };
        join_all((1..=GROUPS).map(write)).await;
    }

    async fn wait_for(&self, key: &str) {
        for (id, stores) in self.stores.iter().filter(|(id, _)| self.hosts.contains_key(id)) {
            for group in 1..=GROUPS {
                eventually(&format!("{key} of group {group} on host {id}"), || {
                    let value = stores.reader(group).and_then(|reader| reader.get(key));
                    if value == Some(group.to_string().into()) { Ok(()) } else { Err(value) }
                })
                .await;
            }
        }
    }

    async fn wait_for_quiescence(&self) {
        for (id, host) in &self.hosts {
            for (group, raft) in host.nodes() {
                eventually(&format!("group {group} to quiesce on host {id}"), || {
                    let metrics = raft.metrics().latest();
                    metrics.is_resting.ok_or(metrics)
                })
                .await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_groups_quiesce_and_survive_host_failure() {
    let mut hosts = Hosts::start().await;
    hosts.bootstrap_groups().await;
    hosts.write_everywhere("first").await;
    hosts.wait_for("first").await;
    hosts.wait_for_quiescence().await;

    // Quiesced groups send nothing. Each of the 3 hosts sends its 2 peers 5 host heartbeats per second.
    let before = hosts.network.traffic().sent;
    run_for_ms(2000).await;
    assert_eq!(hosts.network.traffic().sent - before, 2 * 3 * 2 * 5);

    hosts.stop(2).await;
    hosts.write_everywhere("second").await;
    hosts.start_one(2).await;
    hosts.wait_for("second").await;
    hosts.wait_for_quiescence().await;
}

#[tokio::test(start_paused = true)]
async fn host_creates_invited_node_and_removes_it_permanently() {
    let mut hosts = Hosts::start().await;
    let raft = hosts.hosts[&1].open(7, 1).await.unwrap();
    raft.initialize(BTreeMap::from([(1, "1".to_owned())])).await.unwrap();
    raft.write(put("k", "v")).await.unwrap();
    let learner = MembershipChange::AddLearners(BTreeMap::from([(2, "2".to_owned())]));
    raft.change_membership(learner, None).await.unwrap();
    eventually("the new node to have the key", || {
        hosts.stores[&2].reader(7).and_then(|reader| reader.get("k")).ok_or("nothing")
    })
    .await;

    raft.change_membership(MembershipChange::Remove([2].into()), None).await.unwrap();
    hosts.hosts[&2].remove(7, 2).await.unwrap();
    assert!(hosts.hosts[&2].get(7).is_none());
    assert!(hosts.stores[&2].reader(7).is_none());
    assert!(!hosts.stores[&2].invited(7, 2), "a node id must not be reused");
    hosts.stop(2).await;
    hosts.start_one(2).await;
    assert!(hosts.hosts[&2].nodes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn stopped_node_reopens_without_affecting_other_groups() {
    let hosts = Hosts::start().await;
    hosts.bootstrap_groups().await;
    let failed = hosts.raft(1, 5);
    failed.shutdown().await;
    hosts.raft(1, 6).write(put("k", "v")).await.unwrap();
    assert!(failed.write(put("k", "v")).await.is_err());
    hosts.hosts[&1].open(5, 1).await.unwrap();
    hosts.write_everywhere("k").await;
}

/// The limit on concurrent snapshots is per host. With a limit per group, an empty host would receive all
/// snapshots at once.
#[tokio::test(start_paused = true)]
async fn concurrent_snapshots_are_limited_per_peer() {
    const NEEDED: GroupId = 30;
    let tuning = Tuning { snapshots_max: 5, snapshots_per_peer_max: 2, ..Tuning::default() };
    let tuning = Tuning { log_hold_entries_max: 0, snapshot_progress_timeout_ms: 1000, ..tuning };
    let config = Config { election_timeout_ms: 1000, log_keep_entries: 0, tuning, ..Config::default() };
    let network = MemNetwork::new(1);
    let mut hosts = Vec::new();
    for id in 1..=2 {
        let host = Host::start(id, config.clone(), TokioRuntime, network.node(id), MemGroups::new()).await;
        hosts.push(host.unwrap());
        network.connect_receiver(id, Arc::new(hosts[hosts.len() - 1].clone()));
    }
    // Transfers are so slow that the last ones queue for longer than the progress timeout.
    let faults = SnapshotFaults { chunk_delay: Duration::from_millis(100), ..SnapshotFaults::default() };
    network.set_snapshot_faults(faults);
    let extend = async |group: GroupId| {
        let raft = hosts[0].open(group, 1).await.unwrap();
        raft.initialize(BTreeMap::from([(1, "1".to_owned())])).await.unwrap();
        raft.wait(TIMEOUT).leader().await.unwrap();
        raft.write(put("k", "v")).await.unwrap();
        raft.snapshot().await.unwrap();
        raft.add_learner(2, "2".to_owned(), Some(TIMEOUT)).await.unwrap();
        assert_eq!(raft.metrics().latest().counters.snapshots_unsent, 0);
    };
    join_all((1..=NEEDED).map(extend)).await;
    let traffic = network.traffic();
    assert_eq!((traffic.snapshots_started, traffic.snapshots_at_once), (NEEDED, 2), "{traffic:?}");
}

/// A node that opens during shutdown must stop too. Otherwise it would keep its stores open while the next
/// host uses them.
#[tokio::test(start_paused = true)]
async fn shutdown_stops_node_that_is_opening() {
    let network = MemNetwork::new(1);
    let host = Host::start(1, Config::default(), TokioRuntime, network.node(1), MemGroups::new());
    let host = host.await.unwrap();
    let (opened, ()) = tokio::join!(host.open(7, 1), host.shutdown());
    let written = opened.unwrap().write(put("k", "v")).await;
    assert_matches!(written, Err(WriteError::Fatal(Fatal::Stopped)));
    assert_matches!(host.open(8, 1).await, Err(OpenError::Stopped));
    assert!(host.nodes().is_empty());
}

/// Decommissions a host under load.
#[tokio::test(start_paused = true)]
async fn drain_moves_all_groups_and_loses_no_write() {
    let mut hosts = Hosts::start().await;
    hosts.bootstrap_groups().await;
    let mut changes = hosts.hosts[&1].changes();
    assert_eq!(changes.next().await, (1..=GROUPS).collect());
    hosts.write_everywhere("first").await;
    hosts.start_one(4).await;

    let drained = hosts.hosts[&1].clone();
    let write_until_moved = async |group| {
        // The group accepts writes on this host until it has moved.
        while let Some(raft) = drained.get(group) {
            match raft.write(put("second", group.to_string())).await {
                Ok(_) | Err(WriteError::Fatal(Fatal::Stopped)) => return,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await, // paces the attempts
            }
        }
    };
    let writing = join_all((1..=GROUPS).map(write_until_moved));
    let remaining = drained.drain(16, Duration::from_secs(30), |_, _| Some((4, "4".to_owned())));
    let (remaining, _) = futures::join!(remaining, writing);
    assert!(remaining.is_empty(), "{remaining:?}");
    assert!(drained.nodes().is_empty());
    assert!((1..=GROUPS).all(|group| hosts.stores[&1].reader(group).is_none()));
    assert_eq!(changes.next().await, (1..=GROUPS).collect());

    hosts.stop(1).await;
    hosts.write_everywhere("third").await;
    hosts.wait_for("first").await;
    hosts.wait_for("third").await;
}

/// Group storage with injectable faults.
struct FaultyGroups {
    stores: MemGroups,
    /// While set, the state machine of group 1 blocks its thread in `apply`.
    blocks: Arc<AtomicBool>,
    /// Each removal waits for a permit.
    removals: Arc<Semaphore>,
    opened: Arc<AtomicUsize>,
}

impl FaultyGroups {
    fn new() -> Self {
        let removals = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let (blocks, opened) = (Arc::default(), Arc::default());
        Self { stores: MemGroups::new(), blocks, removals, opened }
    }
}

impl Groups<Kv> for FaultyGroups {
    type Log = MemLog<Kv>;
    type StateMachine = Blocking;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        self.stores.load().await
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Blocking)> {
        self.opened.fetch_add(1, Ordering::Relaxed);
        let (log, inner) = self.stores.open(group, id).await?;
        let blocks = if group == 1 { self.blocks.clone() } else { Arc::default() };
        Ok((log, Blocking { inner, blocks }))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let _permit = self.removals.acquire().await;
        self.stores.remove(group).await
    }
}

struct Blocking {
    inner: MemStateMachine,
    blocks: Arc<AtomicBool>,
}

impl RaftStateMachine<Kv> for Blocking {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.inner.applied_state().await
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        while self.blocks.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1)); // paces the polling, and blocks the thread on purpose
        }
        self.inner.apply(batch).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.inner.build_snapshot()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.inner.install_snapshot(snapshot).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}

/// Starts hosts `1..=count`. The last one uses the faulty stores.
async fn start_with_faulty_host(
    count: u64,
    config: &Config,
    faulty: FaultyGroups,
) -> (MemNetwork<Kv>, Vec<Host<Kv>>) {
    let network = MemNetwork::new(1);
    let mut hosts = Vec::new();
    let mut faulty = Some(faulty);
    for id in 1..=count {
        let node = network.node(id);
        let host = match faulty.take_if(|_| id == count) {
            Some(stores) => Host::start(id, config.clone(), TokioRuntime, node, stores).await,
            None => Host::start(id, config.clone(), TokioRuntime, node, MemGroups::new()).await,
        };
        hosts.push(host.unwrap());
        network.connect_receiver(id, Arc::new(hosts[hosts.len() - 1].clone()));
    }
    (network, hosts)
}

/// Blocks `apply` until dropped. A runtime cannot shut down while one of its threads is blocked, so a failed
/// test would hang.
struct Blocked(Arc<AtomicBool>);

impl Blocked {
    fn new(blocks: Arc<AtomicBool>) -> Self {
        blocks.store(true, Ordering::Relaxed);
        Self(blocks)
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn blocking_apply_delays_no_other_group() {
    let tuning = Tuning { receive_bytes_max: 1 << 20, append_bytes_max: 64 << 10, ..Tuning::default() };
    let config = Config { election_timeout_ms: 5000, tuning, ..Config::default() };
    let faulty = FaultyGroups::new();
    let blocks = faulty.blocks.clone();
    let (_network, hosts) = start_with_faulty_host(2, &config, faulty).await;
    let members = BTreeMap::from([(1, "1".to_owned()), (2, "2".to_owned())]);
    for group in 1..=2 {
        hosts[0].open(group, 1).await.unwrap().initialize(members.clone()).await.unwrap();
    }
    let _blocked = Blocked::new(blocks);
    let writes = async {
        // The blocked follower receives five times as much as its host may queue.
        let flooded = hosts[0].get(1).unwrap();
        for written in join_all((0..100).map(|n| flooded.write(put(n.to_string(), vec![0; 50_000])))).await {
            written.unwrap();
        }
        // A forwarded write completes only once group 2 has applied it on the blocked host.
        let neighbour = hosts[1].get(2).unwrap();
        for n in 0..20 {
            neighbour.write(put("k", n.to_string())).await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, writes).await.expect("both groups accept writes");
}

/// Tokio's idle workers leave timers and sockets to the worker that polled them last, even if that worker now
/// blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn blocking_apply_does_not_stop_timers_of_idle_runtime() {
    let faulty = FaultyGroups::new();
    let blocks = faulty.blocks.clone();
    let (_network, hosts) = start_with_faulty_host(1, &Config::default(), faulty).await;
    for group in 1..=3 {
        let raft = hosts[0].open(group, 1).await.unwrap();
        raft.initialize(BTreeMap::from([(1, "1".to_owned())])).await.unwrap();
    }
    let pause = || tokio::time::sleep(Duration::from_millis(20)); // paces the steps, so that the runtime is idle
    // Only the first call that a poll of the worker starts yields, so the blocking group 1 takes each
    // position.
    for groups in [&[1][..], &[1, 2], &[2, 1], &[2, 1, 3]].repeat(10) {
        let blocked = Blocked::new(blocks.clone());
        let (fired, timer) = std::sync::mpsc::channel();
        let rafts: Vec<_> = groups.iter().map(|group| hosts[0].get(*group).unwrap()).collect();
        let writes = tokio::spawn(async move {
            pause().await;
            let later = pause().map(|()| fired.send(()));
            futures::join!(join_all(rafts.iter().map(|raft| raft.write(put("k", "v")))), later).0
        });
        // The test's thread is not a worker, so this timeout fires even if the runtime's timers are stuck.
        timer.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("no timer fires during writes to {groups:?}"));
        drop(blocked);
        for written in writes.await.unwrap() {
            written.unwrap();
        }
    }
}

/// An invitation can arrive during a removal. It must not reopen the node on stores that are about to be
/// deleted.
#[tokio::test(start_paused = true)]
async fn invitation_does_not_reopen_node_during_removal() {
    let faulty = FaultyGroups::new();
    let (removals, opened) = (faulty.removals.clone(), faulty.opened.clone());
    let (_network, hosts) = start_with_faulty_host(1, &Config::default(), faulty).await;
    let host = &hosts[0];
    host.open(7, 1).await.unwrap();
    removals.forget_permits(Semaphore::MAX_PERMITS);
    host.remove(7, 2).await.unwrap();
    assert!(host.get(7).is_some(), "removing another node id must have no effect");
    let removing = host.remove(7, 1);
    let invite = async {
        eventually("the node to stop", || host.get(7).is_none().ok_or("still running")).await;
        let mut invitation = Message::new(
            1,
            Body::IdentityRequest {
                request_id: 1,
                application_data: Vec::new(),
                deployment: Default::default(),
            },
        );
        invitation.recipient.group = 7;
        invitation.route = Some(Route { from: 2, to: 1 });
        host.receive(2, vec![invitation]).await;
        removals.add_permits(1);
    };
    let (removed, ()) = tokio::join!(removing, invite);
    removed.unwrap();
    assert_eq!((opened.load(Ordering::Relaxed), host.nodes().len()), (1, 0));
    host.open(7, 1).await.unwrap();
}
