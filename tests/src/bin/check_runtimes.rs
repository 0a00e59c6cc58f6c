//! Runs the conformance suite and the cluster test where everything lives on one thread, which no test can do together with
//! the network over gRPC: on a `LocalSet`, on smol, and in a simulation. Nothing is `Send`, and the stores of the cluster could
//! not be.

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

/// Both, on one runtime.
async fn check<R: AsyncRuntime>(name: &str, factory: impl Fn() -> R) -> Report {
    check_cluster(&factory).await;
    println!("a cluster lives {name}");
    // A busy machine can stall a process for longer than the default limit.
    let limits = RuntimeLimits { lateness_max: Duration::from_secs(20), ..RuntimeLimits::default() };
    check_runtime_within(factory, limits).await
}

fn on_one_thread() -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("a tokio runtime starts");
    let check = check("on one thread, which its stores cannot leave", || TokioRuntime);
    tokio::task::LocalSet::new().block_on(&runtime, check)
}

fn on_smol() -> Report {
    SmolRuntime::block_on(check("on one thread of smol", || SmolRuntime))
}

fn simulated() -> Report {
    let sim = Sim::new(1).with_deadlock_timeout(Duration::from_secs(60));
    let world = sim.world();
    sim.run(check("in a simulation", || world.process("node", NodeClock::exact())))
}
