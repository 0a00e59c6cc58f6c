//! Random faults under load: crashes, restarts, partitions, membership changes and storage failures.
//!
//! The seed determines the sequence of faults and which messages they hit. It does not control task
//! scheduling, so a failure may take several runs to reproduce.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{Config, MembershipChange, SnapshotPolicy, Tuning};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults, Load, StateKind};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::register_load::RegisterLoad;
use crate::run_clock;

/// The number of nodes. The first three are the initial voters.
const NODES: u64 = 5;

/// How long faults are injected before the cluster is healed and checked.
const DURATION: Duration = Duration::from_secs(5);

/// The timeout of a whole run.
const DURATION_MAX: Duration = Duration::from_mins(1);

/// On a panic, prints the steps taken and the command that repeats the run.
#[derive(Clone)]
struct Report {
    seed: u64,
    steps: Arc<Mutex<Vec<String>>>,
}

impl Report {
    fn step(&self, what: impl Into<String>) {
        self.steps.lock().expect("the lock is not poisoned").push(what.into());
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let steps = std::mem::take(&mut *self.steps.lock().expect("the lock is not poisoned"));
            if steps.is_empty() {
                return;
            }
            eprintln!("steps taken: {}", steps.join("; "));
            let seed = self.seed;
            eprintln!(
                "repeat with: SEED={seed} cargo test -p openconsensus-internal-tests --test cluster churn -- --include-ignored"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn volatile_state_survives_random_faults() {
    let _clock = run_clock();
    churn(StateKind::Volatile).await;
}

#[tokio::test(start_paused = true)]
async fn persistent_state_survives_random_faults() {
    let _clock = run_clock();
    churn(StateKind::Persistent).await;
}

/// In real time, to find races between threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a long run"]
async fn lagging_state_survives_random_faults_multi_threaded() {
    churn(StateKind::Lagging(50)).await;
}

async fn churn(state: StateKind) {
    let seed = match std::env::var("SEED") {
        Ok(seed) => seed.parse().expect("SEED must be a number"),
        Err(_) => 1,
    };
    let report = Report { seed, steps: Arc::default() };
    timeout(DURATION_MAX, churn_with(state, report.clone())).await.expect("the run timed out");
}

async fn churn_with(state: StateKind, report: Report) {
    let seed = report.seed;
    let config = Config {
        forward_writes: true,
        election_timeout_ms: 200,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(200),
        log_keep_entries: 20,
        tuning: Tuning {
            heartbeat_interval_ms: Some(30),
            log_hold_entries_max: 400,
            tail_bytes_max: 10_000,
            snapshot_progress_timeout_ms: 300,
            snapshot_install_timeout_ms: 1000,
            write_stall_timeout_ms: 1000,
            transfer_timeout_ms: 500,
            write_outcome_timeout_ms: 300,
            read_timeout_ms: 300,
            ..ClusterOptions::config().tuning
        },
        ..ClusterOptions::config()
    };
    let cluster = Cluster::of_voters(3, ClusterOptions { config, state, seed }).await;
    for id in 4..=NODES {
        cluster.start(id).await;
    }
    let load = Load::start(&cluster, "load", 4);
    let readers = RegisterLoad::start(&cluster);
    let mut churn = Churn {
        cluster: cluster.clone(),
        random: fastrand::Rng::with_seed(seed),
        requests: JoinSet::new(),
        report: report.clone(),
    };
    let end = Instant::now() + DURATION;
    while Instant::now() < end {
        churn.inject_fault().await;
        sleep(Duration::from_millis(churn.random.u64(10..150))).await; // paces the faults
    }
    churn.repair().await;
    report.step("repaired");
    load.acknowledged(20).await;
    let history = load.stop().await;
    report.step("writers stopped");
    readers.stop().await;
    report.step("readers stopped");

    let leader = cluster.leader().await;
    let members: Vec<u64> = cluster.metrics(leader).membership.membership.nodes().keys().copied().collect();
    cluster.wait_equal(&members).await;
    for id in members {
        history.check(&cluster.reader(id).view());
    }
}

struct Churn {
    cluster: Cluster,
    random: fastrand::Rng,
    /// Background requests whose outcome is ignored.
    requests: JoinSet<()>,
    report: Report,
}

impl Churn {
    async fn inject_fault(&mut self) {
        self.restart_failed().await;
        let node = self.random.u64(1..=NODES);
        let other = self.random.u64(1..=NODES);
        let network = self.cluster.network().clone();
        let is_running = self.cluster.running().contains(&node);
        let action = self.random.u32(0..14);
        self.report.step(format!("action {action} with {node} and {other}"));
        match action {
            0 | 1 if is_running && 2 < self.cluster.running().len() => self.cluster.crash(node).await,
            2 if is_running && 2 < self.cluster.running().len() => self.stop(node).await,
            0..=4 => self.start_all().await,
            5 => network.isolate(node),
            6 if node != other => network.cut_one_way(node, other),
            6 | 7 => network.heal(),
            8 => {
                let is_rough = self.random.bool();
                network.set_faults(if is_rough { LinkFaults::rough() } else { LinkFaults::default() });
            }
            9 => self.request_transfer(),
            10 => self.request_change(node, other),
            11 if is_running => self.request_snapshot(node),
            12 => self.inject_store_fault(node),
            _ => self.release_stores(),
        }
    }

    /// Restarts the nodes that stopped on a storage failure.
    async fn restart_failed(&self) {
        for id in self.cluster.running() {
            if self.cluster.metrics(id).fatal.is_some() {
                self.stop(id).await;
                self.start(id).await;
            }
        }
    }

    async fn start_all(&self) {
        let running: BTreeSet<u64> = self.cluster.running().into_iter().collect();
        for id in (1..=NODES).filter(|id| !running.contains(id)) {
            self.start(id).await;
        }
    }

    fn inject_store_fault(&mut self, id: u64) {
        let faults =
            if self.random.bool() { self.cluster.log_faults(id) } else { self.cluster.machine_faults(id) };
        match self.random.u32(0..3) {
            0 => faults.fail_write(self.random.u64(1..20)),
            1 => faults.slow_down(Duration::from_millis(self.random.u64(0..20))),
            _ => faults.stall(),
        }
    }

    fn release_stores(&self) {
        (1..=NODES).for_each(|id| self.release_stores_of(id));
    }

    fn release_stores_of(&self, id: u64) {
        for faults in [self.cluster.log_faults(id), self.cluster.machine_faults(id)] {
            faults.release();
            faults.slow_down(Duration::ZERO);
        }
    }

    /// Starts a node. A scheduled write failure may fail the first attempt, but not the second.
    async fn start(&self, id: u64) {
        self.release_stores_of(id);
        if self.cluster.try_start(id).await.is_err() {
            self.cluster.start(id).await;
        }
    }

    /// Stops a node. Shutdown waits for pending writes, so stalled stores are released first.
    async fn stop(&self, id: u64) {
        self.release_stores_of(id);
        self.cluster.stop(id).await;
    }

    fn request_snapshot(&mut self, id: u64) {
        let raft = self.cluster.raft(id);
        self.requests.spawn(async move { drop(raft.snapshot().await) });
    }

    fn request_transfer(&mut self) {
        for id in self.cluster.running() {
            let raft = self.cluster.raft(id);
            self.requests.spawn(async move { drop(raft.transfer_leadership(None).await) });
        }
    }

    /// Submits one random change to every node. Only a leader can start it.
    fn request_change(&mut self, node: u64, other: u64) {
        let set = BTreeSet::from([node, other, self.random.u64(1..=NODES)]);
        let change: MembershipChange<Kv> = match self.random.u32(0..6) {
            0 | 1 => MembershipChange::AddLearners([(node, Cluster::address(node))].into()),
            2 => MembershipChange::Promote([node].into()),
            3 => MembershipChange::Demote([node].into()),
            4 => MembershipChange::Remove([node].into()),
            _ => MembershipChange::SetVoters(set),
        };
        for id in self.cluster.running() {
            let (raft, change) = (self.cluster.raft(id), change.clone());
            self.requests.spawn(async move { drop(raft.change_membership(change, None).await) });
        }
    }

    async fn repair(&mut self) {
        self.requests.abort_all();
        self.cluster.network().heal();
        self.cluster.network().calm();
        for id in 1..=NODES {
            // Push scheduled write failures out of reach, so that none fires during the final checks.
            self.cluster.log_faults(id).fail_write(u64::MAX / 2);
            self.cluster.machine_faults(id).fail_write(u64::MAX / 2);
        }
        self.release_stores();
        self.restart_failed().await;
        self.start_all().await;
    }
}
