//! `KvCampaign` and `FeatureCampaign`: randomized tests of a key-value cluster under load and faults.

mod calls;
mod connections;
mod endpoint;
mod features;
mod forming;
mod links;
mod site;
mod state;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{Config, SnapshotPolicy, Tuning};

use super::coverage::Coverage;
use super::disturb::Disturbances;
use super::group::{RECOVERY_MAX, SimGroup};
use super::hosts::SimHosts;
use super::lasting;
use super::misbehaving::MisbehavingClients;
use super::options::SimOptions;
use super::program::ONLY_GROUP;
use super::runtime::Sim;
use super::workload::{KvWorkload, WorkloadOptions};
use crate::client::{Outcome, put};
use crate::cluster::StateKind;
use crate::linearizability::{Counts, KvModel, Limits, check};
use crate::network::Traffic;
use crate::verdict::Delay;
use features::{Api, Features, Phases, Pooling, Transport};
use forming::assign_zones;
pub(super) use forming::form;
pub(super) use site::Site;
use site::Stores;
pub(super) use state::{LARGE_BYTES, LARGE_KEY, RankedKv, View as SnapshotView};

type Hosts = SimHosts<RankedKv, Stores>;
pub(super) type Group = SimGroup<RankedKv, Stores>;

/// After the repair, a write must be acknowledged within this many maximum election timeouts.
const RECOVERY_TIMEOUTS_MAX: u64 = 5;

/// One randomized run of a key-value cluster.
///
/// Clients read and write during random faults, alongside misbehaving clients that cancel and abandon their
/// calls. Then all faults are repaired. The cluster must recover by itself and converge, and the clients'
/// history must be linearizable.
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

/// A [`KvCampaign`] whose seed also draws witnesses, zones, priorities, hosts, learners, batching, full
/// disks, a `RequestNetwork` or `ByteNetwork`, and lasting faults, each independently of the others.
///
/// Lasting faults follow the transient ones, or replace them. They heal only at the end, and meanwhile the
/// cluster must keep its [liveness guarantee](openconsensus::guide::health#the-liveness-guarantee).
#[derive(Clone, Debug)]
pub struct FeatureCampaign {
    base: KvCampaign,
    features: Features,
}

/// Statistics of a successful [`FeatureCampaign`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FeatureReport {
    /// Those that a [`KvCampaign`] also has.
    pub totals: CampaignReport,
    /// Everything that lasting faults can exercise, and whether this run did.
    pub events: Vec<(&'static str, bool)>,
    /// What was overdue, if the cluster has missed a deadline and then recovered.
    #[doc(hidden)]
    pub delay: Option<Delay>,
}

impl KvCampaign {
    /// Derives a run from `seed`: most often three voters, any kind of state machine, all or some kinds of
    /// fault, and randomized limits.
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
    /// [converge](SimGroup::converge).
    pub fn run(&self, sim: &Sim) -> CampaignReport {
        FeatureCampaign { base: self.clone(), features: Features::default() }.run(sim).totals
    }
}

impl FeatureCampaign {
    /// Derives a run from `seed`.
    pub fn of_seed(seed: u64) -> Self {
        let mut base = KvCampaign::of_seed(seed);
        let mut random = fastrand::Rng::with_seed(!seed).fork();
        let mut features = Features::draw(&mut random, base.voters, base.spare_nodes);
        if features.faults != Phases::Transient {
            base.options.config = lasting::limit(base.options.config, &mut random);
            // With these limits, slower disks would not be healthy.
            base.options.log_latency.end = base.options.log_latency.end.min(Duration::from_millis(5));
            base.options.config.tuning.log_hold_bytes_max = Some(lasting::HOLD_BYTES);
        }
        base.options.config.tuning.follower_batching_ms = Some(features.batching_ms);
        if features.is_hosted && random.bool() {
            base.workload.pause_max = Duration::from_millis(random.u64(300..3000));
        }
        let api = [Some(Api::Requests), None, Some(Api::Bytes), None][usize::from(random.u8(..4))];
        features.is_stored_once = random.u8(..3) == 0;
        features.transport = api.map(|api| Transport::draw(&mut random, api, features.faults));
        Self { base, features }
    }

    /// Every feature that a seed can draw, and whether this run has it.
    pub fn features(&self) -> Vec<(&'static str, bool)> {
        let Self { base, features } = self;
        vec![
            ("witnesses", features.witnesses.iter().any(|id| *id <= base.voters)),
            ("zones", BTreeSet::from_iter(&features.zones).len() > 1 && 1 < features.commit_zones),
            ("priorities", features.has_priorities()),
            ("leases", base.options.config.lease_clock_drift_ppm_max.is_some()),
            ("quiescence", features.is_hosted),
            ("learners", 0 < features.learners),
            ("batching", features.has_batching),
            ("full disks", features.has_full_disks),
            // A `ByteNetwork` makes requests too.
            ("requests", features.transport.is_some()),
            ("bytes", features.transport.is_some_and(|it| it.api == Api::Bytes)),
            ("limited connections", features.transport.is_some_and(|it| it.pooling != Pooling::OnDemand)),
            ("dead connections", features.has_nat()),
            ("transient faults", features.faults != Phases::Lasting),
            ("lasting faults", features.faults != Phases::Transient),
        ]
    }

    /// Runs the test in `sim`.
    ///
    /// # Panics
    ///
    /// As [`KvCampaign::run`], and if the cluster breaks its [liveness
    /// guarantee](openconsensus::guide::health#the-liveness-guarantee).
    pub fn run(&self, sim: &Sim) -> FeatureReport {
        let report = self.run_allowing_delay(sim);
        if let Some(delay) = report.delay.as_ref().filter(|delay| delay.is_late) {
            panic!("the cluster recovers late: {}", delay.what);
        }
        report
    }

    /// Like [`run`](Self::run), but only reports a late recovery.
    #[doc(hidden)]
    pub fn run_allowing_delay(&self, sim: &Sim) -> FeatureReport {
        sim.run(self.run_in(sim))
    }

    async fn run_in(&self, sim: &Sim) -> FeatureReport {
        let Self { base, features } = self;
        let site = Site::new(features.clone(), base.state);
        let hosts = SimHosts::of(sim, base.options.clone(), site.clone());
        for id in 1..=base.voters + base.spare_nodes {
            hosts.start(id).await;
        }
        let learners = (1..=features.learners).map(|number| base.voters + number).collect();
        let group = form(&hosts, &site, ONLY_GROUP, &(1..=base.voters).collect(), &learners).await;
        let (mut operations, mut events, mut delays) = (Counts::default(), BTreeSet::new(), [None, None]);
        if features.faults != Phases::Lasting {
            (operations, delays[0]) = self.run_transient_faults(&group, &site).await;
        }
        if features.faults != Phases::Transient {
            assign_zones(&group, &site).await;
            (events, delays[1]) = lasting::run(&group, &site).await;
            join_all(hosts.groups().iter().map(SimGroup::converge)).await;
            if features.is_stored_once && lasting::builds::run(&group, &site).await {
                events.insert(lasting::EVENTS[6]);
                group.converge().await;
            }
        }
        let totals =
            CampaignReport { coverage: group.coverage(), traffic: group.network().traffic(), operations };
        let events = lasting::EVENTS.map(|event| (event, events.contains(event))).into();
        FeatureReport { totals, events, delay: Delay::worst(delays) }
    }

    async fn run_transient_faults(&self, group: &Group, site: &Site) -> (Counts, Option<Delay>) {
        let base = &self.base;
        let read_key = |stores: &Stores, key: &str| stores.reader(ONLY_GROUP).get(key);
        let workload = KvWorkload::start(group, base.workload, read_key);
        // They would keep a group from quiescing between the calls of slow clients.
        let is_quiet = Duration::from_millis(300) <= base.workload.pause_max && self.features.is_hosted;
        let misbehaving = (!is_quiet).then(|| MisbehavingClients::start(group));
        futures::join!(
            group.disturb(base.disturbances, base.duration),
            group.keep_comparing(base.duration),
            self.fill_disks(group),
            self.kill_idle_connections(group, site)
        );
        // The misbehaving clients can overload a slow disk, which would delay the timed write below.
        drop(misbehaving);
        group.repair().await;
        if !base.options.config.tuning.pre_vote || !self.features.zones.is_empty() {
            // With one of three voters lost, perhaps only one survivor can win, and without pre-vote both may
            // campaign many times. With the only member of a zone lost, writes wait for the operator.
            let all_replaced = || (!group.has_lost_disks()).then_some(());
            group.until(RECOVERY_MAX, "lost members to be replaced", all_replaced).await;
        }
        let delay = self.await_write(group).await;
        let misbehaving = (!is_quiet).then(|| MisbehavingClients::start(group));
        let goal = workload.returned() + if is_quiet { 3 } else { 20 };
        group.until(RECOVERY_MAX, "more responses", || (goal <= workload.returned()).then_some(())).await;
        drop(misbehaving);
        let history = workload.stop().await;
        group.converge().await;
        let comparison = group.compare_replicas().await.expect("the state machine has digests");
        assert!(comparison.is_consistent(), "the cluster has converged, but {comparison}");
        if !base.disturbances.membership {
            let membership = &group.metrics(group.leader().await).membership.membership;
            let voters = membership.voters().len() as u64;
            assert_eq!(voters, base.voters, "the number of voters changed without a request: {membership}");
        }
        check(&KvModel::new(), &history, &Limits::default()).assert_linearizable();
        (history.counts(), delay)
    }

    /// Tells random nodes that their disks are full, or no longer are. In the end none is.
    async fn fill_disks(&self, group: &Group) {
        let (world, mut random) = (group.world(), group.world().generator());
        let end = world.elapsed() + self.base.duration;
        while self.features.has_full_disks && world.elapsed() < end {
            let node = if random.bool() { group.some_leader() } else { group.some_node() };
            if let Some(id) = node {
                // This fails on a stopped node.
                drop(group.raft(id).set_disk_full(random.bool()));
            }
            world.let_pass(Duration::from_millis(random.u64(1..500))).await;
        }
        group.nodes().iter().for_each(|node| drop(node.raft.set_disk_full(false)));
    }

    async fn kill_idle_connections(&self, group: &Group, site: &Site) {
        let world = group.world();
        let end = world.elapsed() + self.base.duration;
        while self.features.has_nat() && world.elapsed() < end {
            site.nat.forget_idle_connections(world);
            world.let_pass(Duration::from_millis(world.random() % 2000).min(end - world.elapsed())).await;
        }
        site.nat.repair();
    }

    /// Waits for an acknowledged write, which is late after [`RECOVERY_TIMEOUTS_MAX`] election timeouts. A
    /// witness may be elected first, and a zone may have to catch up, so those get the time of the liveness
    /// guarantee.
    async fn await_write(&self, group: &Group) -> Option<Delay> {
        let config = &self.base.options.config;
        let is_plain = self.features.witnesses.is_empty() && self.features.zones.is_empty();
        let limit_ms = RECOVERY_TIMEOUTS_MAX * config.election_timeout_ms_max();
        let limit = if is_plain { Duration::from_millis(limit_ms) } else { lasting::recovery_max(config) };
        // The repair may have restarted a sole voter.
        let is_sole = |id| group.metrics(id).membership.membership.voters().len() == 1;
        let has_sole_voter = group.running().into_iter().any(is_sole);
        let limit =
            limit + if has_sole_voter { config.start_wait(Duration::from_secs(1)) } else { Duration::ZERO };
        let (world, begin) = (group.world(), group.world().elapsed());
        loop {
            let outcome = group.write_within(put("repaired", "yes"), limit).await;
            let took = world.elapsed() - begin;
            assert!(took <= RECOVERY_MAX, "no recovery: {outcome:?} {took:?} after the repair: {group:?}");
            if matches!(outcome, Outcome::Applied(_)) {
                let what =
                    format!("the first write succeeds {took:?} after the repair, not within {limit:?}");
                return (limit < took).then(|| Delay::late(what));
            }
            world.let_pass(Duration::from_millis(5)).await;
        }
    }
}

/// Enables all kinds of fault for half of the seeds. Otherwise picks a random subset, so that rare
/// combinations get time to occur.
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
    // Never disable both: a node that is unaware of its removal would depose one leader after another (Raft
    // paper, section 6), and the cluster would never converge.
    let (pre_vote, check_quorum) = [(false, true), (true, false), (true, true)][random.usize(..8).min(2)];
    let leases = random.u8(0..3) != 0;
    let config = Config {
        // Skewed clocks drift by up to 5% either way, and 1.05 / 0.95 is just below 1.106.
        lease_clock_drift_ppm_max: leases.then_some(106_000),
        snapshot_policy: SnapshotPolicy::Fixed,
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
