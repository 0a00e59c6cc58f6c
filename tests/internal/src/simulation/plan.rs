//! The parameters that a seed fixes before a run starts: cluster size, configuration and fault rates.

use fastrand::Rng;
use openconsensus::{Config, SnapshotPolicy, Tuning};

use super::event::Ids;
use super::features::{Feature, Features};
use super::layout::Layout;
use super::lost_reports;
use super::priority::{self, Defect};

/// How the cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bootstrap {
    /// Node 1 is asked to initialize it.
    Initialized,
    /// The members start with the first membership already in their logs.
    Preloaded,
    /// The same without store ids, as with a custom driver.
    Anonymous,
    /// The group is split off from another one, with node 1 as its leader.
    SplitOff,
}

impl Bootstrap {
    fn draw(rng: &mut Rng, features: Features) -> Self {
        let needs_stores =
            [Feature::Witnesses, Feature::Zones, Feature::LostStores].iter().any(|it| features.has(*it));
        match rng.u64(0..3) {
            _ if features.has(Feature::SplitOff) => Self::SplitOff,
            0 => Self::Initialized,
            1 if !needs_stores => Self::Anonymous,
            _ => Self::Preloaded,
        }
    }
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) config: Config,
    pub(super) features: Features,
    pub(super) layout: Layout,
    pub(super) bootstrap: Bootstrap,
    pub(super) keeps_commit_hint: bool,
    /// Whether leaders delay their commit messages.
    pub(super) delays_commits: bool,
    /// The number of events in the fault phase.
    pub(super) events: usize,
    /// The maximum election timeout.
    pub(super) election_us: u64,
    pub(super) net: Net,
    pub(super) disk: Latency,
    pub(super) machine: Latency,
    /// The percentage of write completions that may cover several writes.
    pub(super) coalesce_percent: u64,
    /// The percentage of inputs whose effects are deferred, to batch them with later inputs.
    pub(super) batch_percent: u64,
    /// The percentage of snapshot builds and installations that fail.
    pub(super) snapshot_failure_percent: u64,
    pub(super) is_volatile: bool,
    /// The maximum size of a command.
    pub(super) command_bytes_max: u64,
    /// The percentage of new leaders that are crashed or isolated right away.
    pub(super) leader_fault_percent: u64,
    /// The percentage of multi-part writes that a crash tears.
    pub(super) tear_percent: u64,
    /// The mean time between faults. The next two fields are the same for client and operator requests.
    pub(super) fault_us: u64,
    pub(super) client_us: u64,
    pub(super) admin_us: u64,
    /// The maximum clock drift.
    pub(super) skew_ppm: u64,
    /// Election priorities by node id, or empty.
    pub(super) priorities: Vec<u32>,
    pub(super) defect: Option<Defect>,
    /// The limit of the retained log, if it is not the default.
    pub(super) log_hold_bytes_max: Option<u64>,
    /// How many former members a membership records, if that is not the default, which no run reaches.
    pub(super) former_members_max: Option<usize>,
    /// The nodes whose links lose all health reports.
    pub(super) unreported: Ids,
}

/// The delays and fault rates of the network.
#[derive(Clone, Debug)]
pub(super) struct Net {
    pub(super) delay_us: u64,
    pub(super) loss_percent: u64,
    pub(super) duplicate_percent: u64,
    pub(super) slow_percent: u64,
    pub(super) slow_us: u64,
}

impl Net {
    fn of(rng: &mut Rng, election_us: u64) -> Self {
        Self {
            delay_us: one_of(rng, &[100, 500, 2_000, election_us / 20]),
            loss_percent: one_of(rng, &[0, 1, 5, 20]),
            duplicate_percent: one_of(rng, &[0, 2, 10]),
            slow_percent: one_of(rng, &[0, 2, 15]),
            slow_us: one_of(rng, &[election_us / 4, election_us, 4 * election_us]),
        }
    }
}

/// A latency distribution: up to `usual_us`, or in `slow_percent` of the cases up to `slow_us`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latency {
    pub(super) usual_us: u64,
    pub(super) slow_us: u64,
    pub(super) slow_percent: u64,
}

impl Latency {
    pub(super) fn draw(&self, rng: &mut Rng) -> u64 {
        let is_slow = rng.u64(0..100) < self.slow_percent;
        let max_us = if is_slow { self.slow_us } else { self.usual_us };
        1 + rng.u64(0..max_us.max(1))
    }
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let features = Features::draw(rng);
        Self::with_features(seed, features, rng)
    }

    pub(super) fn with_features(seed: u64, features: Features, rng: &mut Rng) -> Self {
        let has = |feature| features.has(feature);
        let config = config(rng, features);
        let election_us = 1000 * config.election_timeout_ms_max();
        let layout = Layout::draw(rng, features);
        let latency = |rng: &mut Rng| Latency {
            usual_us: one_of(rng, &[20, 200, 2_000]),
            slow_us: one_of(rng, &[2_000, election_us / 3, 2 * election_us]),
            slow_percent: one_of(rng, &[0, 3, 20]),
        };
        let (priorities, defect) = priority::draw(rng, features, &layout);
        let plan = Self {
            seed,
            features,
            bootstrap: Bootstrap::draw(rng, features),
            keeps_commit_hint: rng.bool(),
            delays_commits: rng.u64(0..3) == 0,
            events: rng.usize(1_500..6_000),
            election_us,
            net: Net::of(rng, election_us),
            disk: latency(rng),
            machine: latency(rng),
            coalesce_percent: one_of(rng, &[0, 30, 80]),
            batch_percent: if has(Feature::Batching) { one_of(rng, &[10, 50]) } else { 0 },
            snapshot_failure_percent: one_of(rng, &[0, 10, 40]),
            is_volatile: rng.bool(),
            command_bytes_max: one_of(rng, &[8, 300, 1_500]),
            leader_fault_percent: one_of(rng, &[0, 0, 15, 50, 95]),
            tear_percent: one_of(rng, &[0, 2, 20]),
            fault_us: one_of(rng, &[election_us / 4, election_us, 5 * election_us]),
            client_us: one_of(rng, &[300, 2_000, 10_000]),
            admin_us: one_of(rng, &[election_us / 4, election_us, 4 * election_us]),
            // The drift of a monotonic clock shortens a lease in log time too.
            skew_ppm: if has(Feature::WallClocks) {
                0
            } else {
                skew_ppm(rng, config.lease_clock_drift_ppm_max)
            },
            priorities,
            defect,
            log_hold_bytes_max: None,
            former_members_max: one_of(&mut Rng::with_seed(!seed), &[None, None, Some(0), Some(1)]),
            unreported: lost_reports::draw(rng, features, layout.nodes),
            layout,
            config,
        };
        let plan = if has(Feature::LastingFaults) { plan.with_scaled_limits(rng) } else { plan };
        // Some features need a quiet spell to act in the fault phase. One of them may set the pace for all.
        let paced =
            [Feature::Leases, Feature::LostStores, Feature::Priorities].into_iter().filter(|it| has(*it));
        match one_of(rng, &paced.map(Some).chain([None]).collect::<Vec<_>>()) {
            Some(Feature::Leases) => plan.for_leases(),
            Some(Feature::LostStores) => plan.for_store_losses(),
            Some(_) => plan.for_priorities(),
            None => plan,
        }
    }

    /// Makes random faults rare, so that leaders hold a lease when a hidden election starts.
    fn for_leases(self) -> Self {
        let latency = Latency { usual_us: 200, slow_us: 2_000, slow_percent: 1 };
        Self {
            net: Net { delay_us: 500, loss_percent: 0, slow_percent: 2, ..self.net },
            disk: latency,
            machine: latency,
            leader_fault_percent: 0,
            tear_percent: 0,
            fault_us: 20 * self.election_us,
            client_us: self.election_us / 4,
            admin_us: 20 * self.election_us,
            ..self
        }
    }

    /// Makes membership changes rare, because a removed node cannot rejoin and the run would soon be out of
    /// nodes.
    fn for_store_losses(self) -> Self {
        Self {
            leader_fault_percent: 0,
            fault_us: 5 * self.election_us,
            admin_us: 10 * self.election_us,
            ..self
        }
    }

    /// Makes the fault phase long, and faults and requests rare enough for a probation to pass.
    fn for_priorities(self) -> Self {
        Self {
            events: 4 * self.events,
            net: Net { loss_percent: self.net.loss_percent.min(5), ..self.net },
            leader_fault_percent: self.leader_fault_percent.min(15),
            tear_percent: 0,
            fault_us: 30 * self.election_us,
            client_us: 2 * self.election_us,
            admin_us: 30 * self.election_us,
            ..self
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    /// The ids of all nodes.
    pub(super) fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.layout.nodes
    }

    pub(super) fn stall_us(&self) -> u64 {
        1000 * self.config.tuning.write_stall_timeout_ms
    }
}

/// The most by which a clock's rate differs from true time.
fn skew_ppm(rng: &mut Rng, lease_drift_ppm: Option<u64>) -> u64 {
    let skew_ppm = one_of(rng, &[0, 1_000, 30_000, 150_000]);
    match lease_drift_ppm {
        None => skew_ppm,
        Some(_) if rng.u64(0..4) == 0 => 0,
        // The fastest clock then exceeds the slowest by exactly the allowed drift.
        Some(drift) => drift * 1_000_000 / (2_000_000 + drift),
    }
}

fn config(rng: &mut Rng, features: Features) -> Config {
    let election_timeout_ms = rng.u64(20..60);
    let pre_vote = rng.u64(0..4) > 0;
    let defaults = Config::default();
    let (uncommitted_bytes_max, command_bytes_max) = if rng.u64(0..4) == 0 {
        (2048, 2048)
    } else {
        (defaults.uncommitted_bytes_max, defaults.command_bytes_max)
    };
    Config {
        compare_interval_ms: None,
        election_timeout_ms,
        uncommitted_bytes_max,
        command_bytes_max,
        lease_clock_drift_ppm_max: features
            .has(Feature::Leases)
            .then(|| one_of(rng, &[1_000, 50_000, 500_000])),
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_bytes: one_of(rng, &[None, None, Some(1_000), Some(6_000)]),
        snapshot_after_entries: one_of(rng, &[None, Some(5), Some(30)]),
        log_keep_entries: rng.u64(0..8),
        unstable: defaults.unstable.clone(),
        tuning: Tuning {
            heartbeat_interval_ms: Some(election_timeout_ms / rng.u64(3..7)),
            pre_vote,
            // With neither pre-vote nor check-quorum, a removed node can disrupt the cluster forever (thesis
            // 4.2.3).
            check_quorum: !pre_vote || rng.u64(0..4) > 0,
            write_stall_timeout_ms: one_of(rng, &[10, 40, 5_000]),
            append_bytes_max: one_of(rng, &[1_024, 4_096, 1 << 20]),
            inflight_appends_max: rng.u64(1..6),
            inflight_bytes_max: 1 << 20,
            tail_bytes_max: one_of(rng, &[0, 300, 2_000, 1 << 20]),
            apply_entries_max: one_of(rng, &[1, 7, 4_096]),
            apply_bytes_max: one_of(rng, &[1_024, 1 << 20]),
            // This is also how far a full voter may lag before a witness cannot catch it up.
            log_hold_entries_max: if features.has(Feature::Witnesses) && rng.bool() {
                1_000
            } else {
                8 + rng.u64(0..30)
            },
            log_keep_bytes: one_of(rng, &[u64::MAX, u64::MAX, 0, 500]),
            snapshot_after_ms: one_of(rng, &[None, None, Some(50), Some(1_000)]),
            snapshot_jitter_percent: one_of(rng, &[0, 10, 50]),
            promotion_lag_entries_max: one_of(rng, &[0, 5, 100]),
            transfer_timeout_ms: one_of(rng, &[10, 100]),
            write_outcome_timeout_ms: one_of(rng, &[0, 50, 200]),
            read_timeout_ms: one_of(rng, &[20, 300]),
            ..Tuning::default()
        },
        forward_writes: rng.u64(0..4) > 0,
    }
}

pub(super) fn one_of<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.usize(0..from.len())]
}
