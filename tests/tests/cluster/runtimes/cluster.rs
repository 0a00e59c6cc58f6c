//! One and the same cluster test on every runtime of which tasks must be `Send`. `check_runtimes` has it on one thread
//! with stores that are not, because the feature `single-threaded` cannot be had together with what these tests need.

use openconsensus::{SmolRuntime, TokioRuntime};
use openconsensus_tests::everywhere::check_cluster;
use openconsensus_tests::sim_runtime::{NodeClock, for_seeds};

#[test]
fn a_cluster_lives_on_tokio_with_many_threads() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    // On a worker, as an application would be.
    runtime.block_on(async { tokio::spawn(check_cluster(|| TokioRuntime)).await.unwrap() });
}

#[test]
fn a_cluster_lives_on_tokio_with_one_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(check_cluster(|| TokioRuntime));
}

#[test]
fn a_cluster_lives_on_smol() {
    SmolRuntime::block_on(check_cluster(|| SmolRuntime));
}

const REPEAT: &str = "cargo test -p openconsensus-tests --test cluster a_cluster_lives_in_a_simulation";

#[test]
fn a_cluster_lives_in_a_simulation_and_does_the_same_each_time() {
    for_seeds(REPEAT, 5, |sim| {
        let world = sim.world();
        sim.run(check_cluster(|| world.process("node", NodeClock::exact())));
    });
}

#[test]
fn a_cluster_lives_in_a_simulation_with_clocks_that_differ() {
    for_seeds(REPEAT, 5, |sim| {
        let world = sim.world();
        let skewed = || NodeClock::skewed(&mut world.generator());
        sim.run(check_cluster(|| world.process("node", skewed())));
    });
}
