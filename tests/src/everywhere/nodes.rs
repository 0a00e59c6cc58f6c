//! Starts, stops and kills nodes on any runtime.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use openconsensus::{
    AsyncRuntime, Config, Membership, Raft, RaftMetrics, RoleName, SnapshotPolicy, Standing, Term, Tuning,
};
use openconsensus_memstore::kv::Kv;

use super::outcomes::Outcomes;
use super::process::Process;
use super::requests::{Peers, Requests};
use super::stores::{Disk, Machine, Reader};
use crate::any_runtime::AnyRuntime;
use crate::network::MemNetwork;

/// The deadline of each wait, by the runtime's clock.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The ids that the steps give to nodes.
const IDS: RangeInclusive<u64> = 1..=5;

/// The interval between polls and between retries.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The nodes of one cluster. Their stores survive a stop or kill.
pub(super) struct Nodes<R, F> {
    factory: F,
    runtime: AnyRuntime,
    network: MemNetwork<Kv>,
    /// If set, the nodes use a `RequestNetwork` to these peers instead of `network`.
    peers: Option<Peers>,
    disks: BTreeMap<u64, Disk>,
    running: BTreeMap<u64, Running<R>>,
    /// The leader observed in each term.
    leaders: BTreeMap<Term, u64>,
    pub(super) outcomes: Outcomes,
}

struct Running<R> {
    raft: Raft<Kv>,
    reader: Reader,
    process: Process<R>,
}

impl<R, F> Nodes<R, F> {
    fn disconnect(&self, id: u64) {
        match &self.peers {
            Some(peers) => drop(peers.with(|peers| peers.remove(&id))),
            None => self.network.disconnect(id),
        }
    }
}

impl<R, F> Drop for Nodes<R, F> {
    /// Breaks the reference cycle between network and nodes, so that a failed test leaves no node running.
    fn drop(&mut self) {
        self.running.keys().for_each(|id| self.disconnect(*id));
    }
}

impl<R: AsyncRuntime, F: Fn() -> R> Nodes<R, F> {
    pub(super) fn new(factory: F) -> Self {
        let runtime = AnyRuntime::new(factory());
        Self {
            network: MemNetwork::on(runtime.clone(), 1),
            factory,
            runtime,
            peers: None,
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            leaders: BTreeMap::new(),
            outcomes: Outcomes::default(),
        }
    }

    pub(super) fn by_requests(mut self) -> Self {
        self.peers = Some(Peers::default());
        self
    }

    /// Snapshots are frequent and purge the whole log prefix that they cover.
    fn config() -> Config {
        Config {
            election_timeout_ms: 200,
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(100),
            log_keep_entries: 0,
            tuning: Tuning { metrics_interval_ms: 1, log_hold_entries_max: 100, ..Tuning::default() },
            ..Config::default()
        }
    }

    pub(super) fn address(id: u64) -> String {
        format!("node-{id}")
    }

    /// Starts a node on its existing disk, if it has one.
    pub(super) async fn start(&mut self, id: u64) {
        let disk = self.disks.entry(id).or_default();
        assert_eq!(disk.handles(), 1, "node {id} still holds its disk");
        let machine = Machine::new(disk);
        let (reader, process) = (machine.reader(), Process::new((self.factory)()));
        let (config, log) = (Self::config(), disk.log());
        let started = if let Some(peers) = &self.peers {
            let network = Requests::network(process.clone(), id, peers.clone());
            // A new node needs the address of its first leader.
            IDS.for_each(|peer| network.remember(peer, Self::address(peer)));
            Raft::start(id, config, process.clone(), network.clone(), log, machine).await.inspect(|raft| {
                network.attach(raft);
                peers.with(|peers| peers.insert(id, raft.clone()));
            })
        } else {
            let started = Raft::start(id, config, process.clone(), self.network.node(id), log, machine).await;
            started.inspect(|raft| self.network.connect(raft.clone()))
        };
        let raft = started.unwrap_or_else(|error| panic!("node {id} failed to start: {error}"));
        self.running.insert(id, Running { raft, reader, process });
    }

    /// Shuts a node down gracefully, checks that it released its stores, and returns its handle.
    pub(super) async fn stop(&mut self, id: u64) -> Raft<Kv> {
        let node = self.running.remove(&id).expect("the node is running");
        self.disconnect(id);
        node.raft.shutdown().await;
        self.assert_disk_released(id);
        node.raft
    }

    /// Kills a node: its tasks are dropped at their current await points.
    pub(super) async fn kill(&mut self, id: u64) {
        let node = self.running.remove(&id).expect("the node is running");
        self.disconnect(id);
        node.process.kill().await;
        self.assert_disk_released(id);
    }

    fn assert_disk_released(&self, id: u64) {
        assert_eq!(self.disks[&id].handles(), 1, "stopped node {id} still holds its disk");
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    pub(super) fn raft(&self, id: u64) -> Raft<Kv> {
        self.running[&id].raft.clone()
    }

    pub(super) fn disk(&self, id: u64) -> &Disk {
        &self.disks[&id]
    }

    pub(super) fn pairs(&self, id: u64) -> BTreeMap<String, Vec<u8>> {
        self.running[&id].reader.pairs()
    }

    /// Polls the metrics of the running nodes until `condition` returns `Some`.
    pub(super) async fn until<T>(
        &mut self,
        what: &str,
        condition: impl Fn(&BTreeMap<u64, std::sync::Arc<RaftMetrics<Kv>>>) -> Option<T>,
    ) -> T {
        let deadline = AsyncRuntime::now(&self.runtime) + TIMEOUT;
        loop {
            let seen: BTreeMap<_, _> =
                self.running.iter().map(|(id, node)| (*id, node.raft.metrics().latest())).collect();
            seen.values().for_each(|metrics| self.check_election_safety(metrics));
            if let Some(found) = condition(&seen) {
                return found;
            }
            let is_late = deadline < AsyncRuntime::now(&self.runtime);
            assert!(!is_late, "still waiting for {what} after {TIMEOUT:?}; last seen: {seen:#?}");
            self.pause().await;
        }
    }

    /// Sleeps between two attempts.
    pub(super) async fn pause(&self) {
        self.runtime.let_pass(POLL_INTERVAL).await; // paces the attempts
    }

    /// Election Safety: at most one leader per term (Raft paper, figure 3).
    fn check_election_safety(&mut self, metrics: &RaftMetrics<Kv>) {
        if metrics.role == RoleName::Leader {
            let first = *self.leaders.entry(metrics.term).or_insert(metrics.id);
            assert_eq!(first, metrics.id, "two leaders in term {}", metrics.term);
        }
    }

    /// Waits for a leader that has applied an entry of its term and that every running member follows.
    pub(super) async fn leader(&mut self) -> Raft<Kv> {
        let leader = self.until("a leader that all follow", |seen| {
            let leader = seen
                .values()
                .find(|metrics| metrics.role == RoleName::Leader && metrics.applied.term == metrics.term)?;
            let follows =
                |metrics: &RaftMetrics<Kv>| metrics.term == leader.term && metrics.leader == Some(leader.id);
            let members = seen.values().filter(|metrics| metrics.standing != Standing::Outsider);
            members.into_iter().all(|metrics| follows(metrics)).then_some(leader.id)
        });
        let leader = leader.await;
        self.raft(leader)
    }

    /// Any running node other than `leader`.
    pub(super) fn follower_of(&self, leader: u64) -> u64 {
        self.running().into_iter().find(|id| *id != leader).expect("another node is running")
    }

    /// The leader's effective membership.
    pub(super) async fn membership(&mut self) -> Membership<Kv> {
        self.leader().await.metrics().latest().membership.membership.clone()
    }

    pub(super) async fn term(&mut self) -> Term {
        self.leader().await.metrics().latest().term
    }
}
