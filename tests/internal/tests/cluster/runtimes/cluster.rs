//! Runs the portable cluster test on every runtime with `Send` tasks. The `check_runtimes` program covers the
//! feature `single-threaded`, which this target's dependencies do not support.

use openconsensus::{SmolRuntime, TokioRuntime};
use openconsensus_tests::everywhere::check_cluster;
use openconsensus_tests::sim_runtime::{NodeClock, for_seeds};

#[test]
fn cluster_runs_on_multi_thread_tokio() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    // Run on a worker thread, as an application would.
    runtime.block_on(async { tokio::spawn(check_cluster(|| TokioRuntime)).await.unwrap() });
}

#[tokio::test(start_paused = true)]
async fn cluster_runs_on_current_thread_tokio() {
    check_cluster(|| TokioRuntime).await;
}

#[test]
fn cluster_runs_on_smol() {
    SmolRuntime::block_on(check_cluster(|| SmolRuntime));
}

const REPEAT: &str = "cargo test -p openconsensus-internal-tests --test cluster cluster_runs_in_simulator";

#[test]
fn cluster_runs_in_simulator_reproducibly() {
    for_seeds(REPEAT, 5, |sim| {
        let world = sim.world();
        sim.run(check_cluster(|| world.process("node", NodeClock::exact())));
    });
}

#[test]
fn cluster_runs_in_simulator_with_skewed_clocks() {
    for_seeds(REPEAT, 5, |sim| {
        let world = sim.world();
        let skewed = || NodeClock::skewed(&mut world.generator());
        sim.run(check_cluster(|| world.process("node", skewed())));
    });
}
