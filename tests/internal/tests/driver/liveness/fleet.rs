//! Runs a test on a fleet of five machines that replicate a counter.

use futures::future::LocalBoxFuture;
use openconsensus::{Config, SnapshotPolicy, Tuning, TypeConfig};
pub(super) use openconsensus_tests::sim_runtime::fleet::{MACHINES, Mode, TIMEOUT, delay, ms};
use openconsensus_tests::sim_runtime::{fleet, for_seeds};

pub(super) type Fleet = fleet::Fleet<Counter>;
pub(super) type Replica = fleet::Replica<Counter>;

pub(super) const BOTH_MODES: &[Mode] = &[Mode::Hosted, Mode::Standalone];

/// A command's value is its size in bytes. Nodes 3, 13 and 23 are on machine 3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Counter;

impl TypeConfig for Counter {
    type Command = u64;
    type Response = u64;
    type NodeId = u64;
    /// The election priority.
    type Node = u32;

    fn election_priority(_: u64, priority: &u32) -> u32 {
        *priority
    }

    fn host(id: u64) -> u64 {
        id % 10
    }

    fn command_bytes(bytes: &u64) -> u64 {
        *bytes
    }
}

impl fleet::App for Counter {}

pub(super) fn config() -> Config {
    let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
    Config {
        election_timeout_ms: 500,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_bytes: Some(30 << 20),
        log_keep_entries: 0,
        tuning,
        ..Config::default()
    }
}

pub(super) fn on_hosts(test: impl AsyncFn(&Fleet)) {
    simulate(&[Mode::Hosted], config(), test);
}

pub(super) fn in_both_modes(test: impl AsyncFn(&Fleet)) {
    simulate(BOTH_MODES, config(), test);
}

/// Runs `test` in each of `modes`, with one seed unless `SEEDS` is set.
pub(super) fn simulate(modes: &[Mode], config: Config, test: impl AsyncFn(&Fleet)) {
    let test = &test;
    run(modes, &config, &|fleet| Box::pin(async move { test(&fleet).await }));
}

/// Not generic, so that it is not compiled again for each test.
fn run<'a>(modes: &[Mode], config: &Config, test: &dyn Fn(Fleet) -> LocalBoxFuture<'a, ()>) {
    let name = std::thread::current().name().unwrap_or("liveness").to_owned();
    for mode in modes {
        for_seeds(&format!("cargo test -p openconsensus-internal-tests --test driver {name}"), 1, |sim| {
            sim.run(async { test(Fleet::with_config(sim, *mode, config.clone()).await).await });
        });
    }
}
