//! Every supported runtime passes the conformance suite and the cluster test. Deliberately broken runtimes fail the
//! suite.

mod broken;
mod cluster;

use std::time::Duration;

use openconsensus::{AsyncRuntime, SmolRuntime, TokioRuntime};
use openconsensus_tests::CrashRuntime;
use openconsensus_tests::conformance::{Report, RuntimeLimits, check_runtime, check_runtime_within};
use openconsensus_tests::sim_runtime::{NodeClock, Sim};

/// A busy machine can stall a process for longer than the default limit.
async fn check_in_real_time<R: AsyncRuntime>(factory: impl Fn() -> R) -> Report {
    let limits = RuntimeLimits { lateness_max: Duration::from_secs(20), ..RuntimeLimits::default() };
    check_runtime_within(factory, limits).await
}

#[test]
fn multi_thread_tokio_conforms() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    // Run on a worker thread, as a node would, not on the thread in `block_on`.
    let report = runtime.block_on(async { tokio::spawn(check_in_real_time(|| TokioRuntime)).await.unwrap() });
    report.assert_passed_except(&[]);
}

#[test]
fn current_thread_tokio_conforms() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(check_in_real_time(|| TokioRuntime)).assert_passed_except(&[]);
}

#[test]
fn crash_runtime_conforms() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let starts = std::sync::atomic::AtomicU64::new(1);
    let start = || CrashRuntime::new(starts.fetch_add(1, std::sync::atomic::Ordering::SeqCst));
    runtime.block_on(check_in_real_time(start)).assert_passed_except(&[]);
}

#[test]
fn smol_conforms() {
    SmolRuntime::block_on(check_in_real_time(|| SmolRuntime)).assert_passed_except(&[]);
}

#[test]
fn simulator_conforms_with_exact_and_skewed_clocks() {
    for seed in 1..=5 {
        let sim = Sim::new(seed).with_deadlock_timeout(Duration::from_secs(60));
        let world = sim.world();
        let skewed = || NodeClock { early_share: 0.0, ..NodeClock::skewed(&mut world.generator()) };
        sim.run(check_runtime(|| world.process("node", NodeClock::exact()))).assert_passed_except(&[]);
        sim.run(check_runtime(|| world.process("node", skewed()))).assert_passed_except(&[]);
    }
}
