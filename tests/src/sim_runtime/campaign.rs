//! `KvCampaign`: a randomized test of a key-value cluster under load and faults.

use std::time::Duration;

use openconsensus::{Config, Tuning};
use openconsensus_memstore::KvReader;

use super::cluster::SimCluster;
use super::coverage::Coverage;
use super::disturb::Disturbances;
use super::kv::KvApplication;
use super::misbehaving::MisbehavingClients;
use super::options::SimOptions;
use super::runtime::Sim;
use super::workload::{KvWorkload, WorkloadOptions};
use crate::client::{Outcome, put};
use crate::cluster::StateKind;
use crate::linearizability::{Counts, KvModel, Limits, check};
use crate::network::Traffic;

/// After the repair, a write must be acknowledged within this many maximum election timeouts.
const RECOVERY_TIMEOUTS_MAX: u32 = 5;

/// One randomized run of a key-value cluster.
///
/// Clients read and write during random faults, alongside misbehaving clients that cancel and abandon their calls. Then
/// all faults are repaired. The cluster must recover by itself and converge, and the clients' history must be
/// linearizable.
#[derive(Clone, Debug)]
pub struct KvCampaign {
    /// The number of initial voters.
    pub voters: u64,
    /// The number of nodes that start outside the cluster and may be added.
    pub spare_nodes: u64,
    /// The length of the fault phase, in virtual time.
    pub duration: Duration,
    /// The kinds of fault to inject.
    pub disturbances: Disturbances,
    /// What the state machines keep across a restart.
    pub state: StateKind,
    /// The configuration of nodes, disks and links.
    pub options: SimOptions,
    /// The client workload.
    pub workload: WorkloadOptions,
}

/// Statistics of a successful [`KvCampaign`].
#[derive(Clone, Copy, Debug)]
pub struct CampaignReport {
    /// What the nodes exercised.
    pub coverage: Coverage,
    /// The network traffic.
    pub traffic: Traffic,
    /// The outcomes of client operations.
    pub operations: Counts,
}

impl KvCampaign {
    /// Derives a run from `seed`: most often three voters, any kind of state machine, all or some kinds of fault, and
    /// randomized limits.
    pub fn of_seed(seed: u64) -> Self {
        // Inverted, so that these draws differ from those of the simulation with the same seed.
        let mut random = fastrand::Rng::with_seed(!seed);
        let states = [StateKind::Volatile, StateKind::Persistent, StateKind::Lagging(20)];
        let voters = [3, 3, 3, 3, 5, 5, 1, 2, 4][random.usize(..9)];
        Self {
            voters,
            spare_nodes: random.u64(0..3),
            duration: Duration::from_millis(random.u64(3_000..10_000)),
            disturbances: random_disturbances(&mut random),
            state: states[random.usize(..3)],
            options: random_options(&mut random),
            workload: WorkloadOptions {
                clients: random.u64(2..8),
                pause_max: Duration::from_millis(random.u64(0..60)),
                ..WorkloadOptions::default()
            },
        }
    }

    /// Runs the test in `sim`.
    ///
    /// # Panics
    ///
    /// If a safety check fails, the history is not linearizable, or the cluster does not
    /// [converge](SimCluster::converge).
    pub fn run(&self, sim: &Sim) -> CampaignReport {
        sim.run(self.run_in(sim))
    }

    async fn run_in(&self, sim: &Sim) -> CampaignReport {
        let app = KvApplication::new(self.state);
        let cluster = SimCluster::of_voters(sim, self.voters, self.options.clone(), app).await;
        for id in self.voters + 1..=self.voters + self.spare_nodes {
            cluster.start(id).await;
        }
        let workload = KvWorkload::start(&cluster, self.workload, KvReader::get);
        let misbehaving = MisbehavingClients::start(&cluster);
        futures::join!(
            cluster.disturb(self.disturbances, self.duration),
            cluster.keep_comparing(self.duration)
        );
        // The misbehaving clients can overload a slow disk, which would delay the timed write below.
        drop(misbehaving);
        cluster.repair().await;
        if !self.options.config.tuning.pre_vote {
            // With one of three voters lost, perhaps only one survivor can win, and without pre-vote both may campaign
            // many times.
            let all_replaced = || (!cluster.has_lost_disks()).then_some(());
            cluster.until(Duration::from_secs(60), "lost members to be replaced", all_replaced).await;
        }
        self.assert_write_recovers(&cluster).await;
        let misbehaving = MisbehavingClients::start(&cluster);
        let goal = workload.returned() + 20;
        let limit = Duration::from_secs(60);
        cluster.until(limit, "twenty more responses", || (goal <= workload.returned()).then_some(())).await;
        drop(misbehaving);
        let history = workload.stop().await;
        cluster.converge().await;
        let comparison = cluster.compare_replicas().await.expect("the state machine has digests");
        assert!(comparison.is_consistent(), "the cluster has converged, but {comparison}");
        if !self.disturbances.membership {
            let membership = &cluster.metrics(cluster.leader().await).membership.membership;
            let voters = membership.voters().len() as u64;
            assert_eq!(voters, self.voters, "the number of voters changed without a request: {membership}");
        }
        check(&KvModel::new(), &history, &Limits::default()).assert_linearizable();
        CampaignReport {
            coverage: cluster.coverage(),
            traffic: cluster.network().traffic(),
            operations: history.counts(),
        }
    }

    /// Asserts that a write is acknowledged within [`RECOVERY_TIMEOUTS_MAX`] election timeouts.
    async fn assert_write_recovers(&self, cluster: &SimCluster<KvApplication>) {
        let timeout = Duration::from_millis(self.options.config.election_timeout_ms_max());
        let limit = timeout * RECOVERY_TIMEOUTS_MAX;
        let (world, begin) = (cluster.world(), cluster.world().elapsed());
        loop {
            let outcome = cluster.write_within(put("repaired", "yes"), limit).await;
            let took = world.elapsed() - begin;
            assert!(
                took <= limit,
                "{outcome:?} {took:?} after the repair, not within {limit:?}: {cluster:?}"
            );
            if matches!(outcome, Outcome::Applied(_)) {
                return;
            }
            world.let_pass(Duration::from_millis(5)).await;
        }
    }
}

/// Enables all kinds of fault for half of the seeds. Otherwise picks a random subset, so that rare combinations get
/// time to occur.
fn random_disturbances(random: &mut fastrand::Rng) -> Disturbances {
    if random.bool() {
        return Disturbances::all();
    }
    Disturbances {
        stops: random.bool(),
        pauses: random.bool(),
        cuts: random.bool(),
        messages: random.bool(),
        disks: random.bool(),
        membership: random.bool(),
        administration: random.bool(),
        losses: random.bool(),
    }
}

fn random_options(random: &mut fastrand::Rng) -> SimOptions {
    let defaults = SimOptions::default();
    // Never disable both: a node that is unaware of its removal would depose one leader after another (Raft paper,
    // section 6), and the cluster would never converge.
    let (pre_vote, check_quorum) = [(false, true), (true, false), (true, true)][random.usize(..8).min(2)];
    let leases = random.u8(0..3) != 0;
    let config = Config {
        // Skewed clocks drift by up to 5% either way, and 1.05 / 0.95 is just below 1.106.
        lease_clock_drift_ppm_max: leases.then_some(106_000),
        snapshot_after_entries: [Some(10), Some(60), Some(300), None][random.usize(..4)],
        log_keep_entries: random.u64(0..30),
        tuning: Tuning {
            pre_vote,
            check_quorum,
            inflight_appends_max: [1, 2, 256][random.usize(..3)],
            tail_bytes_max: [0, 4_000, 1 << 20][random.usize(..3)],
            apply_entries_max: [1, 7, 4096][random.usize(..3)],
            metrics_interval_ms: random.u64(0..6),
            ..defaults.config.clone().tuning
        },
        ..defaults.config.clone()
    };
    // Tiny limits make clients wait or get rejected, and expose any queue that exceeds its limit.
    let config = match random.u8(..3) {
        0 => Config { command_bytes_max: 1 << 10, ..config },
        _ => Config {
            command_bytes_max: 1 << 10,
            uncommitted_bytes_max: 1 << 10,
            tuning: Tuning {
                append_bytes_max: 1 << 10,
                inflight_bytes_max: 2 << 10,
                apply_bytes_max: 1 << 10,
                ..config.tuning
            },
            ..config
        },
    };
    let latency_max = Duration::from_millis([0, 1, 5, 30][random.usize(..4)]);
    SimOptions {
        config,
        has_skewed_clocks: random.u8(0..4) != 0,
        log_latency: Duration::ZERO..latency_max,
        ..defaults
    }
}
