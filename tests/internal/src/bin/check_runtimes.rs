//! Runs the runtime conformance suite and the cluster test with the feature `single-threaded`: on a
//! `LocalSet`, on smol and in the simulator. It is a program because the test targets depend on the gRPC
//! transport, which needs `Send`.

#[path = "check_runtimes/real_time.rs"]
mod real_time;

use std::time::Duration;

use openconsensus::{AsyncRuntime, SmolRuntime, TokioRuntime};
use openconsensus_tests::conformance::{Report, RuntimeLimits, check_runtime_within};
use openconsensus_tests::everywhere::check_cluster;
use openconsensus_tests::sim_runtime::{NodeClock, Sim};

fn main() {
    for report in [on_one_thread(), on_smol(), simulated()] {
        println!("{report}");
        report.assert_passed_except(&[]);
    }
}

async fn check<R: AsyncRuntime>(name: &str, factory: impl Fn() -> R) -> Report {
    check_cluster(&factory).await;
    println!("the cluster test passed {name}");
    real_time::check_in_real_time(factory).await
}

fn on_one_thread() -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("failed to start tokio");
    let check = check("on a LocalSet", || TokioRuntime);
    tokio::task::LocalSet::new().block_on(&runtime, check)
}

fn on_smol() -> Report {
    SmolRuntime::block_on(check("on smol", || SmolRuntime))
}

fn simulated() -> Report {
    let sim = Sim::new(1).with_deadlock_timeout(Duration::from_mins(1));
    let world = sim.world();
    let factory = || world.process("node", NodeClock::exact());
    sim.run(async {
        check_cluster(&factory).await;
        println!("the cluster test passed in the simulator");
        let exact = RuntimeLimits { lateness_max: Duration::ZERO, ..RuntimeLimits::default() };
        check_runtime_within(factory, exact).await
    })
}
