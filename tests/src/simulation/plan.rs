//! The parameters that a seed fixes before a run starts: cluster size, configuration and fault rates.

use fastrand::Rng;
use openconsensus::{Config, Tuning};

use super::event::Ids;
use super::lasting::LASTING_FAULT_SEEDS;
use super::log_time::WALL_CLOCK_SEEDS;
use super::priority::{Defect, PRIORITY_SEEDS};

/// How the cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bootstrap {
    /// Node 1 is asked to initialize it.
    Initialized,
    /// The voters start with the first membership already in their logs.
    Preloaded,
    /// The group is split off from another one, with node 1 as its leader.
    SplitOff,
}

impl Bootstrap {
    fn of(rng: &mut Rng, seed: u64) -> Self {
        match rng.u64(0..3) {
            0 => Self::Initialized,
            // Derived from the seed without a random draw, which would change the plans of all other seeds.
            _ if seed % 5 == 1 => Self::SplitOff,
            _ => Self::Preloaded,
        }
    }
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) config: Config,
    /// The nodes are `1..=nodes`.
    pub(super) nodes: u64,
    /// The initial voters are `1..=voters`.
    pub(super) voters: u64,
    pub(super) bootstrap: Bootstrap,
    pub(super) keeps_commit_hint: bool,
    /// Whether nodes restart with an empty store, or with another node's.
    pub(super) loses_stores: bool,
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
    /// Whether nodes run on hosts that exchange heartbeats, which lets them quiesce.
    pub(super) may_quiesce: bool,
    /// Whether those hosts run the failure detector of production, instead of [`Beats`](openconsensus::engine::Beats).
    pub(super) has_monitors: bool,
    /// Election priorities by node id, or empty.
    pub(super) priorities: Vec<u32>,
    pub(super) defect: Option<Defect>,
    /// Whether faults that never heal begin in the calm phase.
    pub(super) has_lasting_faults: bool,
    /// Whether engines are given wall clocks, and those are set.
    pub(super) has_wall_clocks: bool,
    /// The limit of the held log, if it is not the default.
    pub(super) log_hold_bytes_max: Option<u64>,
    /// The nodes that behave like release 0.1.2, as far as messages show it.
    pub(super) old_nodes: Ids,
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
        let plan = Self::without_priorities(seed);
        match seed {
            ..PRIORITY_SEEDS => plan,
            PRIORITY_SEEDS..LASTING_FAULT_SEEDS => plan.with_priorities(),
            LASTING_FAULT_SEEDS..WALL_CLOCK_SEEDS => plan.with_lasting_faults(),
            WALL_CLOCK_SEEDS.. => plan.with_wall_clocks(),
        }
    }

    fn without_priorities(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let rng = &mut rng;
        let mut config = config(rng);
        // These come from a separate generator, so that they do not shift the other draws.
        let extra_rng = &mut Rng::with_seed(seed ^ 0x1EA5_E000);
        config.lease_clock_drift_ppm_max =
            one_of(extra_rng, &[None, None, None, Some(1_000), Some(50_000), Some(500_000)]);
        config.snapshot_after_bytes = one_of(extra_rng, &[None, None, Some(1_000), Some(6_000)]);
        config.tuning.snapshot_after_ms = one_of(extra_rng, &[None, None, Some(50), Some(1_000)]);
        config.tuning.snapshot_jitter_percent = one_of(extra_rng, &[0, 10, 50]);
        config.tuning.log_keep_bytes = one_of(extra_rng, &[u64::MAX, 0, 500]);
        let is_steady = extra_rng.u64(0..4) == 0;
        let tests_leases = config.lease_clock_drift_ppm_max.is_some() && extra_rng.bool();
        // Derived from the seed without a random draw, which would change the plans of all other seeds.
        if seed % 4 == 3 {
            (config.uncommitted_bytes_max, config.command_bytes_max) = (2048, 2048);
        }
        let election_us = 1000 * config.election_timeout_ms_max();
        let voters = rng.u64(1..=7);
        let net = Net::of(rng, election_us);
        let latency = |rng: &mut Rng| Latency {
            usual_us: one_of(rng, &[20, 200, 2_000]),
            slow_us: one_of(rng, &[2_000, election_us / 3, 2 * election_us]),
            slow_percent: one_of(rng, &[0, 3, 20]),
        };
        let skew_ppm = skew_ppm(extra_rng, config.lease_clock_drift_ppm_max, is_steady);
        let loses_stores = !tests_leases && extra_rng.u64(0..5) < 2;
        let plan = Self {
            seed,
            nodes: (voters + rng.u64(0..=3)).clamp(2, 8),
            voters,
            bootstrap: Bootstrap::of(rng, seed),
            loses_stores,
            keeps_commit_hint: rng.bool(),
            events: rng.usize(1_500..6_000),
            election_us,
            net,
            disk: latency(rng),
            machine: latency(rng),
            coalesce_percent: one_of(rng, &[0, 30, 80]),
            batch_percent: one_of(rng, &[0, 10, 50]),
            snapshot_failure_percent: one_of(rng, &[0, 10, 40]),
            is_volatile: rng.bool(),
            command_bytes_max: one_of(rng, &[8, 300, 1_500]),
            leader_fault_percent: one_of(rng, &[0, 0, 15, 50, 95]),
            tear_percent: one_of(rng, &[0, 2, 20]),
            fault_us: one_of(rng, &[election_us / 4, election_us, 5 * election_us]),
            client_us: one_of(rng, &[300, 2_000, 10_000]),
            admin_us: one_of(rng, &[election_us / 4, election_us, 4 * election_us]),
            skew_ppm,
            // Also derived without a random draw.
            may_quiesce: seed % 4 == 1,
            has_monitors: false,
            priorities: Vec::new(),
            defect: None,
            has_lasting_faults: false,
            has_wall_clocks: false,
            log_hold_bytes_max: None,
            old_nodes: Ids::default(),
            config,
        };
        match (tests_leases, loses_stores) {
            (true, _) => plan.for_leases(),
            (false, true) => plan.for_store_losses(),
            (false, false) => plan,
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

    /// Makes the cluster large enough to lose a voter. Membership changes are rare, because a removed node cannot
    /// rejoin and the run would soon be out of nodes.
    fn for_store_losses(self) -> Self {
        let voters = self.voters.clamp(3, 5);
        Self {
            voters,
            nodes: voters.max(self.nodes),
            // Only a cluster that was bootstrapped through `initialize` records the store ids of its members.
            bootstrap: Bootstrap::Initialized,
            leader_fault_percent: 0,
            fault_us: 5 * self.election_us,
            admin_us: 10 * self.election_us,
            ..self
        }
    }
}

impl Plan {
    pub(super) fn has_leases(&self) -> bool {
        self.config.lease_clock_drift_ppm_max.is_some()
    }

    pub(super) fn stall_us(&self) -> u64 {
        1000 * self.config.tuning.write_stall_timeout_ms
    }
}

/// The most by which a clock's rate differs from true time.
fn skew_ppm(rng: &mut Rng, lease_drift_ppm: Option<u64>, is_steady: bool) -> u64 {
    let skew_ppm = one_of(rng, &[0, 1_000, 30_000, 150_000]);
    match lease_drift_ppm {
        None => skew_ppm,
        Some(_) if is_steady => 0,
        // The fastest clock then exceeds the slowest by exactly the allowed drift.
        Some(drift) => drift * 1_000_000 / (2_000_000 + drift),
    }
}

fn config(rng: &mut Rng) -> Config {
    let election_timeout_ms = rng.u64(20..60);
    let pre_vote = rng.u64(0..4) > 0;
    Config {
        election_timeout_ms,
        snapshot_after_entries: one_of(rng, &[None, Some(5), Some(30)]),
        log_keep_entries: rng.u64(0..8),
        tuning: Tuning {
            heartbeat_interval_ms: Some(election_timeout_ms / rng.u64(3..7)),
            pre_vote,
            // With neither pre-vote nor check-quorum, a removed node can disrupt the cluster forever (thesis 4.2.3).
            check_quorum: !pre_vote || rng.u64(0..4) > 0,
            write_stall_timeout_ms: one_of(rng, &[10, 40, 5_000]),
            append_bytes_max: one_of(rng, &[1_024, 4_096, 1 << 20]),
            inflight_appends_max: rng.u64(1..6),
            inflight_bytes_max: 1 << 20,
            tail_bytes_max: one_of(rng, &[0, 300, 2_000, 1 << 20]),
            apply_entries_max: one_of(rng, &[1, 7, 4_096]),
            apply_bytes_max: one_of(rng, &[1_024, 1 << 20]),
            log_hold_entries_max: 8 + rng.u64(0..30),
            promotion_lag_entries_max: one_of(rng, &[0, 5, 100]),
            transfer_timeout_ms: one_of(rng, &[10, 100]),
            write_outcome_timeout_ms: one_of(rng, &[0, 50, 200]),
            read_timeout_ms: one_of(rng, &[20, 300]),
            ..Tuning::default()
        },
        forward_writes: rng.u64(0..4) > 0,
        ..Config::default()
    }
}

pub(super) fn one_of<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.usize(0..from.len())]
}
