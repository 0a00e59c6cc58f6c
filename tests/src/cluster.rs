//! `Cluster`: in-process nodes that a test can start, stop, crash and partition.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{BoxFuture, Config, Raft, RaftMetrics, RoleName, StartError, Tuning, TypeConfig};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, KvReader, MemLog, MemStateMachine};
use tokio::time::timeout;

use crate::client::Client;
use crate::eventually::eventually;
use crate::faulty_log::FaultyLog;
use crate::faulty_state_machine::FaultyStateMachine;
use crate::network::MemNetwork;
use crate::runtime::CrashRuntime;
use crate::store_faults::StoreFaults;

/// The wait for a leader after the first campaign. The nth campaign waits n times as long, so that a slow
/// machine eventually gets enough time.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_millis(500);

/// The waits of all campaigns add up to a minute.
const CAMPAIGNS_MAX: u32 = 15;

/// A key-value cluster over a [`MemNetwork`], with in-memory stores. Clones share the cluster.
///
/// A node's stores survive a stop or crash. Most methods panic on misuse, such as stopping a node that is not
/// running.
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
}

/// The settings of a [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Timeouts and limits of every node.
    pub config: Config,
    /// The durability of every node's state machine.
    pub state: StateKind,
    /// Seeds the network and the election timeouts.
    pub seed: u64,
}

/// What a state machine retains when its node stops or crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateKind {
    /// Only its snapshot.
    Volatile,
    /// Everything.
    Persistent,
    /// Its snapshot, and a state that may lag by this many entries.
    Lagging(u64),
}

impl ClusterOptions {
    /// A configuration with long timeouts, so that a starved thread causes no election, aborted transfer or
    /// step-down. A test that removes the leader can call [`Cluster::elect_instead_of`] instead of waiting
    /// for the election timeout.
    pub fn config() -> Config {
        Config {
            // Most tests check a node's own response, including `NotLeader`.
            forward_writes: false,
            election_timeout_ms: 5000,
            tuning: Tuning {
                heartbeat_interval_ms: Some(40),
                write_stall_timeout_ms: 20_000,
                transfer_timeout_ms: 20_000,
                metrics_interval_ms: 1,
                ..Tuning::default()
            },
            ..Config::default()
        }
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { config: Self::config(), state: StateKind::Volatile, seed: 1 }
    }
}

struct Shared {
    options: ClusterOptions,
    network: MemNetwork<Kv>,
    nodes: Mutex<BTreeMap<u64, NodeSlot>>,
}

/// A node's stores and faults, which outlive its restarts.
struct NodeSlot {
    log: MemLog<Kv>,
    disk: KvDisk,
    log_faults: StoreFaults,
    machine_faults: StoreFaults,
    starts: u64,
    running: Option<RunningNode>,
}

/// The handles of a running node. A clone may outlive the node.
#[derive(Clone)]
pub(crate) struct RunningNode {
    pub(crate) raft: Raft<Kv>,
    pub(crate) reader: KvReader,
    pub(crate) runtime: CrashRuntime,
}

impl Cluster {
    /// A cluster without nodes.
    pub fn new(options: ClusterOptions) -> Self {
        let network = MemNetwork::new(options.seed);
        Self { shared: Arc::new(Shared { options, network, nodes: Mutex::default() }) }
    }

    /// Starts voters `1..=voters` and waits for a leader.
    pub async fn of_voters(voters: u64, options: ClusterOptions) -> Self {
        let cluster = Self::new(options);
        for id in 1..=voters {
            cluster.start(id).await;
        }
        let nodes = (1..=voters).map(|id| (id, Self::address(id))).collect();
        cluster.raft(1).initialize(nodes).await.expect("failed to initialize a fresh node");
        cluster.leader().await;
        cluster
    }

    /// The address of node `id` in the membership. [`MemNetwork`] ignores it.
    pub fn address(id: u64) -> String {
        format!("node-{id}")
    }

    /// The network between the nodes.
    pub fn network(&self) -> &MemNetwork<Kv> {
        &self.shared.network
    }

    /// Starts node `id`, with empty stores the first time and with its existing stores afterwards.
    ///
    /// # Panics
    ///
    /// If the node is already running or fails to start.
    pub async fn start(&self, id: u64) -> Raft<Kv> {
        self.try_start(id).await.unwrap_or_else(|error| panic!("node {id} failed to start: {error}"))
    }

    /// Like [`start`](Self::start), but returns a start error instead of panicking.
    pub async fn try_start(&self, id: u64) -> Result<Raft<Kv>, StartError> {
        self.launch_boxed(id).await
    }

    /// The box makes this crate compile the node. Without optimization, all test programs then share that
    /// code.
    fn launch_boxed(&self, id: u64) -> BoxFuture<'_, Result<Raft<Kv>, StartError>> {
        Box::pin(self.launch(id))
    }

    async fn launch(&self, id: u64) -> Result<Raft<Kv>, StartError> {
        let options = &self.shared.options;
        let (log, machine, runtime) = {
            let mut nodes = self.nodes();
            let slot = nodes.entry(id).or_insert_with(NodeSlot::new);
            assert!(slot.running.is_none(), "node {id} is already running");
            slot.starts += 1;
            let seed = options.seed.wrapping_mul(1_000_003).wrapping_add(id * 1009 + slot.starts);
            let machine = match options.state {
                StateKind::Volatile => MemStateMachine::volatile(&slot.disk),
                StateKind::Persistent => MemStateMachine::persistent(&slot.disk),
                StateKind::Lagging(entries) => MemStateMachine::persistent_with_lag(&slot.disk, entries),
            };
            (
                FaultyLog::new(slot.log.clone(), slot.log_faults.clone()),
                (machine.reader(), FaultyStateMachine::new(machine, slot.machine_faults.clone())),
                CrashRuntime::new(seed),
            )
        };
        let (reader, machine) = machine;
        let network = self.network().node(id);
        let raft = Raft::start(id, options.config.clone(), runtime.clone(), network, log, machine).await?;
        // With these long election timeouts, it would take seconds.
        raft.skip_start_wait();
        self.network().connect(raft.clone());
        self.slot(id, |slot| slot.running = Some(RunningNode { raft: raft.clone(), reader, runtime }));
        Ok(raft)
    }

    /// Shuts node `id` down gracefully.
    pub async fn stop(&self, id: u64) {
        let node = self.take_running(id);
        node.raft.shutdown().await;
        self.network().disconnect(id);
    }

    /// Crashes node `id`: its tasks are aborted at their current await points.
    pub async fn crash(&self, id: u64) {
        let node = self.take_running(id);
        self.network().disconnect(id);
        node.runtime.crash().await;
    }

    /// Drops every handle to node `id` that this cluster and its network hold.
    pub fn forget(&self, id: u64) {
        drop(self.take_running(id));
        self.network().disconnect(id);
    }

    /// Empties all stores of node `id`, as if its disk had been replaced.
    ///
    /// # Panics
    ///
    /// If the node is running.
    pub fn wipe(&self, id: u64) {
        self.slot(id, |slot| {
            assert!(slot.running.is_none(), "node {id} is running; stop it before wiping its disk");
            slot.log = MemLog::new();
            slot.disk = KvDisk::new();
        });
    }

    /// Gives a stopped node other stores, such as an old copy of its own.
    pub fn replace_disk(&self, id: u64, stores: (MemLog<Kv>, KvDisk)) {
        self.slot(id, |slot| {
            assert!(slot.running.is_none(), "node {id} is running; stop it before replacing its disk");
            (slot.log, slot.disk) = stores;
        });
    }

    /// Empties the log of node `id`, but keeps its state machine.
    ///
    /// # Panics
    ///
    /// If the node is running.
    pub fn wipe_log(&self, id: u64) {
        self.slot(id, |slot| {
            assert!(slot.running.is_none(), "node {id} is running; stop it before wiping its log");
            slot.log = MemLog::new();
        });
    }

    /// Changes the configuration of node `id` only, until its next start. For example, a short election
    /// timeout lets an isolated node notice the partition quickly while the others stay stable.
    ///
    /// # Panics
    ///
    /// If the node is not running, or the configuration is invalid.
    pub fn reconfigure(&self, id: u64, change: impl FnOnce(&mut Config)) {
        let raft = self.raft(id);
        let mut config = raft.config();
        change(&mut config);
        raft.reconfigure(config).unwrap_or_else(|error| panic!("node {id}: {error}"));
    }

    /// The handle of node `id`.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn raft(&self, id: u64) -> Raft<Kv> {
        self.running_node(id).unwrap_or_else(|| panic!("node {id} is not running")).raft
    }

    /// Reads the state of node `id`.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn reader(&self, id: u64) -> KvReader {
        self.running_node(id).unwrap_or_else(|| panic!("node {id} is not running")).reader
    }

    /// The latest metrics of node `id`.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn metrics(&self, id: u64) -> Arc<RaftMetrics<Kv>> {
        self.raft(id).metrics().latest()
    }

    /// The stored log of node `id`, which need not be running.
    pub fn log(&self, id: u64) -> MemLog<Kv> {
        self.slot(id, |slot| slot.log.clone())
    }

    /// The fault injector for the log of node `id`. Faults persist across restarts.
    pub fn log_faults(&self, id: u64) -> StoreFaults {
        self.slot(id, |slot| slot.log_faults.clone())
    }

    /// The fault injector for the state machine of node `id`. Faults persist across restarts.
    pub fn machine_faults(&self, id: u64) -> StoreFaults {
        self.slot(id, |slot| slot.machine_faults.clone())
    }

    /// The simulated disk that holds the state and snapshot of node `id`.
    pub fn machine_disk(&self, id: u64) -> KvDisk {
        self.slot(id, |slot| slot.disk.clone())
    }

    /// The ids of the running nodes, ascending.
    pub fn running(&self) -> Vec<u64> {
        self.nodes().iter().filter(|(_, slot)| slot.running.is_some()).map(|(id, _)| *id).collect()
    }

    /// A client of this cluster.
    pub fn client(&self) -> Client {
        Client::new(self.clone())
    }

    /// Waits for a ready leader among the running nodes: one that a quorum follows and that has applied an
    /// entry of its term.
    pub async fn leader(&self) -> u64 {
        self.leader_among(&self.running()).await
    }

    /// Like [`leader`](Self::leader), but considers only `ids`.
    pub async fn leader_among(&self, ids: &[u64]) -> u64 {
        eventually("a leader", || self.find_leader(ids).ok_or_else(|| self.clone())).await
    }

    /// Elects a successor to the crashed or partitioned leader `old`, without waiting for an election
    /// timeout.
    pub async fn elect_instead_of(&self, old: u64) -> u64 {
        let ids: Vec<u64> = self.running().into_iter().filter(|id| *id != old).collect();
        self.elect_among(&ids).await
    }

    /// Forces an election among `ids` unless one of them leads, and waits for a ready leader.
    pub async fn elect_among(&self, ids: &[u64]) -> u64 {
        for campaign in 1..=CAMPAIGNS_MAX {
            if self.find_leader(ids).is_none() {
                self.campaign_among(ids).await;
            }
            if let Ok(leader) = timeout(CAMPAIGN_TIMEOUT * campaign, self.leader_among(ids)).await {
                return leader;
            }
        }
        panic!("no leader elected among {ids:?}: {self:?}");
    }

    /// Makes the voters among `ids` forget their leader, then makes the most up-to-date one campaign. Does
    /// nothing if one of them is the leader.
    async fn campaign_among(&self, ids: &[u64]) {
        let rafts = ids.iter().filter_map(|id| Some(self.running_node(*id)?.raft));
        let mut nodes: Vec<_> = rafts.map(|raft| (raft.metrics().latest(), raft)).collect();
        nodes.retain(|(node, _)| node.fatal.is_none() && node.membership.membership.is_voter(node.id));
        if nodes.iter().any(|(node, _)| node.role == RoleName::Leader) {
            return;
        }
        // These calls fail if a node has just become leader or stopped. The next attempt handles that.
        for (_, raft) in &nodes {
            let _ = raft.forget_leader().await;
        }
        if let Some((_, raft)) = nodes.iter().max_by_key(|(node, _)| node.last) {
            let _ = raft.force_campaign();
        }
    }

    fn find_leader(&self, ids: &[u64]) -> Option<u64> {
        let metrics: BTreeMap<u64, _> = ids
            .iter()
            .filter_map(|id| Some((*id, self.running_node(*id)?.raft.metrics().latest())))
            .collect();
        followed_leader(&metrics)
    }

    /// Waits until all of `ids` have committed and applied the same log, asserts that their states are equal,
    /// and returns the last index.
    #[doc(alias = "converge")]
    pub async fn wait_equal(&self, ids: &[u64]) -> u64 {
        let what = format!("nodes {ids:?} to converge");
        eventually(&what, || {
            let position = |id: &u64| {
                // Metrics can lag. The state machine already has every acknowledged write.
                let (metrics, state) = (self.metrics(*id), self.reader(*id).last_applied());
                (metrics.last, metrics.committed, metrics.applied, state)
            };
            let first = position(&ids[0]);
            let (last, committed, applied, state) = first;
            let is_done = committed == last.index && applied == last && state == last;
            if !is_done || !ids.iter().all(|id| position(id) == first) {
                return Err(self.clone());
            }
            let checksum = |id: &u64| self.reader(*id).checksum();
            let sum = checksum(&ids[0]);
            for id in ids {
                assert_eq!(checksum(id), sum, "the states of nodes {} and {id} differ at {last}", ids[0]);
            }
            Ok(last.index)
        })
        .await
    }

    pub(crate) fn running_node(&self, id: u64) -> Option<RunningNode> {
        self.nodes().get(&id)?.running.clone()
    }

    fn take_running(&self, id: u64) -> RunningNode {
        self.slot(id, |slot| slot.running.take()).unwrap_or_else(|| panic!("node {id} is not running"))
    }

    fn slot<R>(&self, id: u64, access: impl FnOnce(&mut NodeSlot) -> R) -> R {
        access(self.nodes().get_mut(&id).unwrap_or_else(|| panic!("unknown node {id}")))
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<u64, NodeSlot>> {
        self.shared.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeSlot {
    fn new() -> Self {
        Self {
            log: MemLog::new(),
            disk: KvDisk::new(),
            log_faults: StoreFaults::new(),
            machine_faults: StoreFaults::new(),
            starts: 0,
            running: None,
        }
    }
}

impl fmt::Debug for Cluster {
    /// Prints the network and the metrics of each running node.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.network())?;
        for id in self.running() {
            let Some(node) = self.running_node(id) else { continue };
            writeln!(f, "{:?}", node.raft.metrics().latest())?;
        }
        Ok(())
    }
}

/// Finds a leader that a quorum follows and that has applied an entry of its term.
pub(crate) fn followed_leader<C: TypeConfig<NodeId = u64>>(
    nodes: &BTreeMap<u64, Arc<RaftMetrics<C>>>,
) -> Option<u64> {
    let leads = |id: &u64| {
        let leader = &nodes[id];
        let follows = |peer: u64| {
            nodes.get(&peer).is_some_and(|peer| peer.term == leader.term && peer.leader == Some(*id))
        };
        leader.fatal.is_none()
            && leader.role == RoleName::Leader
            && leader.applied.term == leader.term
            && leader.membership.membership.is_quorum(follows)
    };
    nodes.keys().copied().find(leads)
}
