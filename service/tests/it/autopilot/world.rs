//! Raft nodes with autopilot in virtual time, with a steady write load. The oracle checks each step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{Config, LeadershipEvent, Membership, RaftMetrics, RoleName, Tuning};
use openconsensus_memstore::kv::Kv;
use openconsensus_service::Autopilot;
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults, put};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use super::oracle::{DEAD_TIME, Oracle, STABLE_TIME};

/// Shorter than autopilot's sample interval, so that the oracle sees each decision separately.
const STEP: Duration = Duration::from_millis(40);
const STEPS_PER_WRITE: u64 = 10;
/// Far more than an election and the longest chain of repairs.
const CONVERGENCE_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) oracle: Oracle,
    /// The ids are `1..=nodes`.
    pub(super) nodes: u64,
    /// Nodes that are stopped for good, or wiped.
    pub(super) lost: BTreeSet<u64>,
    autopilot: Autopilot,
    /// The autopilot task of each running node.
    pilots: BTreeMap<u64, JoinHandle<()>>,
    cuts: BTreeSet<(u64, u64)>,
    steps: u64,
    /// Each returns its key if it was acknowledged.
    writes: JoinSet<Option<String>>,
}

impl World {
    /// The oracle expects `target`, `STABLE_TIME` and `DEAD_TIME`, whatever `autopilot` is set to.
    pub(super) async fn with_policy(seed: u64, voters: u64, target: usize, autopilot: Autopilot) -> Self {
        let tuning = Tuning {
            heartbeat_interval_ms: Some(100),
            write_stall_timeout_ms: 1000,
            metrics_interval_ms: 50,
            ..Tuning::default()
        };
        let config = Config { election_timeout_ms: 300, forward_writes: false, tuning, ..Config::default() };
        let cluster =
            Cluster::of_voters(voters, ClusterOptions { config, seed, ..ClusterOptions::default() }).await;
        let wait = cluster.raft(1).wait(CONVERGENCE_TIME_MAX);
        let all_vote =
            |members: &Membership<Kv>| members.voters().len() as u64 == voters && !members.is_joint();
        wait.membership("all nodes to vote", all_vote).await.unwrap();
        cluster.network().set_faults(LinkFaults { delay: Duration::ZERO..STEP / 2, ..LinkFaults::default() });
        let mut world = Self {
            cluster,
            oracle: Oracle::new(target),
            nodes: voters,
            lost: BTreeSet::new(),
            autopilot,
            pilots: BTreeMap::new(),
            cuts: BTreeSet::new(),
            steps: 0,
            writes: JoinSet::new(),
        };
        (1..=voters).for_each(|id| world.spawn_autopilot(id));
        world
    }

    pub(super) async fn new(seed: u64, voters: u64, target: usize) -> Self {
        Self::with_policy(seed, voters, target, super::autopilot(target, STABLE_TIME, DEAD_TIME)).await
    }

    fn spawn_autopilot(&mut self, id: u64) {
        let (raft, autopilot) = (self.cluster.raft(id), self.autopilot);
        let task = tokio::spawn(async move {
            let mut events = raft.leadership();
            while let Some(event) = events.next().await {
                if matches!(event, LeadershipEvent::Ready { .. }) {
                    autopilot.run(&raft).await;
                }
            }
        });
        self.pilots.insert(id, task);
    }

    /// Starts node `id`, unless it runs.
    pub(super) async fn start(&mut self, id: u64) {
        if !self.pilots.contains_key(&id) {
            self.cluster.start(id).await;
            self.spawn_autopilot(id);
        }
    }

    /// Crashes node `id`, if it runs.
    pub(super) async fn crash(&mut self, id: u64) {
        if let Some(task) = self.pilots.remove(&id) {
            task.abort();
            self.cluster.crash(id).await;
        }
    }

    pub(super) async fn kill(&mut self, id: u64) {
        self.crash(id).await;
        self.lost.insert(id);
    }

    /// Restarts node `id` with empty stores.
    pub(super) async fn wipe(&mut self, id: u64) {
        self.kill(id).await;
        self.cluster.wipe(id);
        self.start(id).await;
    }

    /// Starts a new node, and asks the leader to add it as a learner. That may fail.
    pub(super) async fn join(&mut self) -> u64 {
        self.nodes += 1;
        let id = self.nodes;
        self.start(id).await;
        if let Some(leader) = self.leader() {
            let raft = self.cluster.raft(leader.id);
            tokio::spawn(async move { raft.add_learner(id, Cluster::address(id), None).await });
        }
        id
    }

    /// Drops the messages on exactly these directed links.
    pub(super) fn set_cuts(&mut self, cuts: BTreeSet<(u64, u64)>) {
        if cuts != self.cuts {
            self.cluster.network().heal();
            cuts.iter().for_each(|(from, to)| self.cluster.network().cut_one_way(*from, *to));
            self.cuts = cuts;
        }
    }

    /// All links from and to node `id`.
    pub(super) fn links_of(&self, id: u64) -> BTreeSet<(u64, u64)> {
        (1..=self.nodes).flat_map(|other| [(id, other), (other, id)]).collect()
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<Arc<RaftMetrics<Kv>>> {
        let nodes = self.pilots.keys().map(|id| self.cluster.metrics(*id));
        nodes.filter(|node| node.role == RoleName::Leader).max_by_key(|node| node.term)
    }

    pub(super) fn membership(&self) -> Membership<Kv> {
        self.leader().expect("there is no leader").membership.membership.clone()
    }

    pub(super) async fn step(&mut self) -> Result<(), String> {
        tokio::time::sleep(STEP).await; // paces the oracle, in virtual time
        let now = Instant::now();
        let works = |id| self.pilots.contains_key(&id) && !self.lost.contains(&id);
        for high in 1..=self.nodes {
            for low in 1..high {
                let is_cut = self.cuts.contains(&(low, high)) || self.cuts.contains(&(high, low));
                self.oracle.observe_link(now, low, high, works(low) && works(high) && !is_cut);
            }
        }
        self.steps += 1;
        for id in self.pilots.keys() {
            let raft = self.cluster.raft(*id);
            let metrics = raft.metrics().latest();
            if metrics.role == RoleName::Leader && self.steps.is_multiple_of(STEPS_PER_WRITE) {
                let key = format!("{}/{id}", self.steps);
                self.writes.spawn(async move { raft.write(put(&key, "value")).await.ok().map(|_| key) });
            }
            self.oracle.observe_node(now, metrics)?;
        }
        Ok(())
    }

    pub(super) async fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.step().await?;
        }
        Ok(())
    }

    /// Heals all faults, and adds nodes while fewer than `target` members are left. The cluster must then reach the target, shed its
    /// lost members, change no further, and have every acknowledged write.
    pub(super) async fn converge(&mut self, target: usize) -> Result<(), String> {
        self.set_cuts(BTreeSet::new());
        for id in 1..=self.nodes {
            if !self.lost.contains(&id) {
                self.start(id).await;
            }
        }
        let deadline = Instant::now() + CONVERGENCE_TIME_MAX;
        loop {
            self.run_for(Duration::from_secs(1)).await?;
            if deadline <= Instant::now() {
                return Err(format!(
                    "no convergence: {:?}",
                    self.leader().map(|leader| leader.membership.clone())
                ));
            }
            let Some(leader) = self.leader() else { continue };
            let members = &leader.membership.membership;
            let live = members.nodes().keys().filter(|id| !self.lost.contains(id)).count();
            if live < target {
                self.join().await;
            } else if live == members.nodes().len() && target <= members.voters().len() && !members.is_joint()
            {
                break;
            }
        }
        let changes = self.oracle.changes.total();
        self.run_for(DEAD_TIME + STABLE_TIME).await?;
        // A node is promoted at most once, and removed at most once.
        if self.oracle.changes.total() != changes || 2 * self.nodes < changes as u64 {
            return Err(format!("too many changes: {:?}", self.oracle.changes));
        }
        self.check_writes().await
    }

    async fn check_writes(&mut self) -> Result<(), String> {
        let keys: Vec<String> =
            std::mem::take(&mut self.writes).join_all().await.into_iter().flatten().collect();
        assert!(!keys.is_empty(), "no write was acknowledged");
        let members: Vec<u64> = self.membership().nodes().keys().copied().collect();
        self.cluster.wait_equal(&members).await;
        let state = self.cluster.reader(members[0]);
        match keys.iter().find(|key| state.get(key).is_none()) {
            Some(key) => Err(format!("the acknowledged write {key} is lost")),
            None => Ok(()),
        }
    }
}
