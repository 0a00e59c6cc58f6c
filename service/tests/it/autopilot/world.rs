//! Raft nodes with autopilot in virtual time, with a steady write load. The oracle checks each step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{
    Config, LeadershipEvent, Membership, MembershipChange, Raft, RaftMetrics, RoleName, Tuning, Witness,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{MemLog, MemWitnessStorage};
use openconsensus_service::Autopilot;
use openconsensus_tests::{Cluster, ClusterOptions, CrashRuntime, LinkFaults, put};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use super::oracle::{DEAD_TIME, Oracle, STABLE_TIME};

/// Shorter than autopilot's sample interval, so that the oracle sees each decision separately.
const STEP: Duration = Duration::from_millis(40);
const STEPS_PER_WRITE: u64 = 10;
/// Far more than an election and the longest chain of repairs.
const CONVERGENCE_TIME_MAX: Duration = Duration::from_mins(1);

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) oracle: Oracle,
    /// The ids are `1..=nodes`.
    pub(super) nodes: u64,
    /// Nodes that are stopped for good, or wiped.
    pub(super) lost: BTreeSet<u64>,
    /// The zones that the nodes ask the leader to record.
    zones: BTreeMap<u64, String>,
    witnesses: BTreeMap<u64, WitnessNode>,
    autopilot: Autopilot,
    /// Each running node, and its autopilot task.
    running: BTreeMap<u64, (Raft<Kv>, JoinHandle<()>)>,
    cuts: BTreeSet<(u64, u64)>,
    steps: u64,
    /// Each returns its key if it was acknowledged.
    writes: JoinSet<Option<String>>,
}

#[derive(Default)]
struct WitnessNode {
    log: MemLog<Kv>,
    storage: MemWitnessStorage<Kv>,
    runtime: Option<CrashRuntime>,
}

fn config() -> Config {
    let tuning = Tuning {
        heartbeat_interval_ms: Some(100),
        write_stall_timeout_ms: 1000,
        metrics_interval_ms: 50,
        ..Tuning::default()
    };
    Config { election_timeout_ms: 300, forward_writes: false, tuning, ..Config::default() }
}

impl World {
    /// One voter for each [place](Self::join_at) in `layout`. The oracle expects `target`, `STABLE_TIME` and
    /// `DEAD_TIME`, whatever `autopilot` is set to.
    async fn start_voters(seed: u64, layout: &str, target: usize, autopilot: Autopilot) -> Self {
        let mut world = Self {
            cluster: Cluster::new(ClusterOptions { config: config(), seed, ..ClusterOptions::default() }),
            oracle: Oracle::new(target),
            nodes: 0,
            lost: BTreeSet::new(),
            zones: BTreeMap::new(),
            witnesses: BTreeMap::new(),
            autopilot,
            running: BTreeMap::new(),
            cuts: BTreeSet::new(),
            steps: 0,
            writes: JoinSet::new(),
        };
        for place in layout.chars() {
            world.create(place).await;
        }
        let founder = world.raft(1);
        founder.initialize((1..=world.nodes).map(|id| (id, Cluster::address(id))).collect()).await.unwrap();
        let all_vote =
            |members: &Membership<Kv>| members.voters().len() == layout.len() && !members.is_joint();
        founder.wait(CONVERGENCE_TIME_MAX).membership("all nodes to vote", all_vote).await.unwrap();
        world
            .cluster
            .network()
            .set_faults(LinkFaults { delay: Duration::ZERO..STEP / 2, ..LinkFaults::default() });
        world
    }

    pub(super) async fn with_policy(seed: u64, voters: usize, target: usize, autopilot: Autopilot) -> Self {
        Self::start_voters(seed, &"-".repeat(voters), target, autopilot).await
    }

    pub(super) async fn new(seed: u64, voters: usize, target: usize) -> Self {
        Self::placed(seed, &"-".repeat(voters), 1, target).await
    }

    /// One voter for each [place](Self::join_at) in `layout`.
    pub(super) async fn placed(seed: u64, layout: &str, commit_zones: u32, target: usize) -> Self {
        let mut world =
            Self::start_voters(seed, layout, target, super::autopilot(target, STABLE_TIME, DEAD_TIME)).await;
        if !world.zones.is_empty() {
            world.run_for(Duration::from_secs(1)).await.unwrap();
        }
        if 1 < commit_zones {
            world
                .raft(1)
                .change_membership(MembershipChange::SetCommitZones(commit_zones), None)
                .await
                .unwrap();
        }
        world
    }

    pub(super) fn raft(&self, id: u64) -> Raft<Kv> {
        self.running[&id].0.clone()
    }

    async fn create(&mut self, place: char) -> u64 {
        self.nodes += 1;
        if place.is_alphabetic() {
            self.zones.insert(self.nodes, place.to_lowercase().collect());
        }
        if place.is_uppercase() || place == '*' {
            self.witnesses.insert(self.nodes, WitnessNode::default());
        }
        self.start(self.nodes).await;
        self.nodes
    }

    /// Starts node `id`, unless it runs.
    pub(super) async fn start(&mut self, id: u64) {
        if self.running.contains_key(&id) {
            return;
        }
        let raft = match self.witnesses.get_mut(&id) {
            None => self.cluster.start(id).await,
            Some(node) => {
                let runtime = node.runtime.insert(CrashRuntime::new(self.steps * 1000 + id)).clone();
                let (network, witness) = (self.cluster.network(), Witness::new(node.storage.clone()));
                let raft = Raft::start(id, config(), runtime, network.node(id), node.log.clone(), witness)
                    .await
                    .unwrap();
                network.connect(raft.clone());
                raft
            }
        };
        let (own, autopilot) = (raft.clone(), self.autopilot);
        let task = tokio::spawn(async move {
            let mut events = own.leadership();
            while let Some(event) = events.next().await {
                if matches!(event, LeadershipEvent::Ready { .. }) {
                    autopilot.run(&own).await;
                }
            }
        });
        self.running.insert(id, (raft, task));
    }

    /// Crashes node `id`, if it runs.
    pub(super) async fn crash(&mut self, id: u64) {
        let Some((_, task)) = self.running.remove(&id) else { return };
        task.abort();
        match self.witnesses.get_mut(&id).and_then(|node| node.runtime.take()) {
            None => self.cluster.crash(id).await,
            Some(runtime) => {
                self.cluster.network().disconnect(id);
                runtime.crash().await;
            }
        }
    }

    pub(super) async fn kill(&mut self, id: u64) {
        self.crash(id).await;
        self.lost.insert(id);
    }

    /// Restarts node `id` with empty stores.
    pub(super) async fn wipe(&mut self, id: u64) {
        self.kill(id).await;
        match self.witnesses.get_mut(&id) {
            None => self.cluster.wipe(id),
            Some(node) => *node = WitnessNode::default(),
        }
        self.start(id).await;
    }

    /// Starts a new node, and asks the leader to add it as a learner. That may fail.
    ///
    /// A letter for `place` is its zone, and a capital makes it a witness. `-` is a full replica without a
    /// zone, and `*` such a witness.
    pub(super) async fn join_at(&mut self, place: char) -> u64 {
        let id = self.create(place).await;
        if let Some(leader) = self.leader() {
            let raft = self.raft(leader.id);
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
        let nodes = self.running.values().map(|(raft, _)| raft.metrics().latest());
        nodes.filter(|node| node.role == RoleName::Leader).max_by_key(|node| node.term)
    }

    pub(super) fn membership(&self) -> Membership<Kv> {
        self.leader().expect("there is no leader").membership.membership.clone()
    }

    pub(super) async fn step(&mut self) -> Result<(), String> {
        tokio::time::sleep(STEP).await; // paces the oracle, in virtual time
        let now = Instant::now();
        let works = |id| self.running.contains_key(&id) && !self.lost.contains(&id);
        for high in 1..=self.nodes {
            for low in 1..high {
                let is_cut = self.cuts.contains(&(low, high)) || self.cuts.contains(&(high, low));
                self.oracle.observe_link(now, low, high, works(low) && works(high) && !is_cut);
            }
        }
        self.steps += 1;
        for (id, (raft, _)) in &self.running {
            let raft = raft.clone();
            let metrics = raft.metrics().latest();
            if metrics.role == RoleName::Leader && self.steps.is_multiple_of(STEPS_PER_WRITE) {
                let (members, mut zones) = (&metrics.membership.membership, self.zones.clone());
                zones.retain(|id, _| members.is_member(*id) && members.zone(*id).is_none());
                if !zones.is_empty() {
                    let raft = raft.clone();
                    tokio::spawn(async move {
                        raft.change_membership(MembershipChange::SetZones(zones), None).await
                    });
                }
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

    /// Heals all faults, and adds nodes while fewer than `target` members are left. The cluster must then
    /// reach the target, shed its lost members, change no further, and have every acknowledged write.
    pub(super) async fn converge(&mut self, target: usize) -> Result<(), String> {
        self.set_cuts(BTreeSet::new());
        for id in 1..=self.nodes {
            if !self.lost.contains(&id) {
                self.start(id).await;
            }
        }
        let deadline = Instant::now() + CONVERGENCE_TIME_MAX;
        let is_placed = !self.zones.is_empty() || !self.witnesses.is_empty();
        let mut new_zones = ('f'..='z').cycle();
        for second in 1_u64.. {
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
            if live == members.nodes().len() && target <= members.voters().len() && !members.is_joint() {
                break;
            }
            // The standbys may all be witnesses, or in the wrong zones.
            if live < target || is_placed && second.is_multiple_of(DEAD_TIME.as_secs()) {
                self.join_at(new_zones.next().filter(|_| !self.zones.is_empty()).unwrap_or('-')).await;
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
        let mut members: Vec<u64> = self.membership().nodes().keys().copied().collect();
        members.retain(|id| !self.witnesses.contains_key(id));
        self.cluster.wait_equal(&members).await;
        let state = self.cluster.reader(members[0]);
        match keys.iter().find(|key| state.get(key).is_none()) {
            Some(key) => Err(format!("the acknowledged write {key} is lost")),
            None => Ok(()),
        }
    }
}
