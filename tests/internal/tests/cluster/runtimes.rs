//! Every supported runtime passes the conformance suite and the cluster test. Deliberately broken runtimes
//! fail the suite.

mod broken;
mod cluster;
#[path = "../../src/bin/check_runtimes/real_time.rs"]
mod real_time;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openconsensus::{AsyncRuntime, SmolRuntime, TokioRuntime};
use openconsensus_tests::CrashRuntime;
use openconsensus_tests::conformance::{RuntimeLimits, check_runtime, check_runtime_within};
use openconsensus_tests::sim_runtime::{NodeClock, Sim};

use real_time::check_in_real_time;

/// In virtual time a timer is never late.
fn exact() -> RuntimeLimits {
    RuntimeLimits { lateness_max: Duration::ZERO, ..RuntimeLimits::default() }
}

#[test]
fn multi_thread_tokio_conforms() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    // Run on a worker thread, as a node would, not on the thread in `block_on`.
    let report = runtime.block_on(async { tokio::spawn(check_in_real_time(|| TokioRuntime)).await.unwrap() });
    report.assert_passed_except(&[]);
}

#[tokio::test(start_paused = true)]
async fn current_thread_tokio_conforms() {
    check_runtime_within(|| TokioRuntime, exact()).await.assert_passed_except(&[]);
}

#[tokio::test(start_paused = true)]
async fn crash_runtime_conforms() {
    let starts = AtomicU64::new(1);
    let start = || CrashRuntime::new(starts.fetch_add(1, Ordering::SeqCst));
    check_runtime_within(start, exact()).await.assert_passed_except(&[]);
}

#[test]
fn smol_conforms() {
    SmolRuntime::block_on(check_in_real_time(|| SmolRuntime)).assert_passed_except(&[]);
}

#[test]
fn simulator_conforms_with_exact_and_skewed_clocks() {
    for seed in 1..=5 {
        let sim = Sim::new(seed).with_deadlock_timeout(Duration::from_mins(1));
        let world = sim.world();
        let skewed = || NodeClock { early_share: 0.0, ..NodeClock::skewed(&mut world.generator()) };
        sim.run(check_runtime_within(|| world.process("node", NodeClock::exact()), exact()))
            .assert_passed_except(&[]);
        sim.run(check_runtime(|| world.process("node", skewed()))).assert_passed_except(&[]);
    }
}

/// If it followed real time instead, a slow test would look like a clock that is set forward, and its leader
/// would step down.
#[tokio::test(start_paused = true)]
async fn wall_clock_follows_paused_tokio_time() {
    let before = TokioRuntime.wall_clock();
    tokio::time::advance(Duration::from_hours(1)).await;
    let minutes = TokioRuntime.wall_clock().duration_since(before).unwrap().as_secs_f64() / 60.0;
    assert!((minutes - 60.0).abs() < 1.0, "{minutes}");
}
