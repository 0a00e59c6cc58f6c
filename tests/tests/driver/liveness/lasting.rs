//! Faults that never heal. A healthy quorum must keep serving, on standalone nodes and on hosts alike.

mod clients;
mod overload;
mod plan;
mod promise;

use std::time::Duration;

use futures::future::join;
use openconsensus::GroupId;
use openconsensus_tests::sim_runtime::{Sim, for_seeds};

use super::fleet::{Fleet, MACHINES, Mode, TIMEOUT, ms};
use clients::Clients;
use plan::Plan;
use promise::Promise;

/// This group gets a write at every tick.
const BUSY: GroupId = 1;
/// This group has the same members, and gets no request until the end. On hosts it quiesces.
const IDLE: GroupId = 2;
const TICK: Duration = ms(200);

#[test]
fn healthy_quorum_serves_beside_sick_nodes() {
    for_seeds("cargo test -p openconsensus-tests --test driver beside_sick_nodes", 1, |sim| {
        let plan = Plan::new(sim.world().generator());
        let violations = [Mode::Standalone, Mode::Hosted].map(|mode| sim.run(run(sim, mode, &plan))).concat();
        assert!(violations.is_empty(), "{plan:?}\n{}", violations.join("\n"));
    });
}

/// Returns the violations of the promise.
async fn run(sim: &Sim, mode: Mode, plan: &Plan) -> Vec<String> {
    let options = openconsensus::NodeOptions::default().log_hold_bytes_max(plan::HOLD_BYTES);
    let fleet = &Fleet::with_options(sim, mode, plan.config(), options).await;
    for group in [BUSY, IDLE] {
        let leader = fleet.bootstrap_with_priorities(group, &plan.voters).await;
        if let Some(learner) = plan.learner {
            fleet.open(group, learner).await;
            leader.add_learner(learner, 0, None).await.unwrap();
        }
    }
    fleet.world.let_pass(TIMEOUT * 2 + plan.onset).await;
    fleet.world.note(format_args!("{mode:?}: {plan:?}"));

    let mut promise = Promise::new(fleet, plan);
    let (mut busy, mut idle) = (Clients::new(fleet, plan, BUSY), Clients::new(fleet, plan, IDLE));
    // Priorities move leadership only after a probation.
    let end = fleet.world.elapsed() + fleet.recovery_max() * if plan.has_priorities() { 3 } else { 2 };
    let load = async {
        while fleet.world.elapsed() < end {
            busy.tick();
            fleet.world.let_pass(TICK).await;
            promise.observe();
        }
    };
    join(plan.inject(fleet), load).await;
    promise.check_clients(&busy);

    // Some faults show only under load, so the idle group gets the whole recovery time from its first request.
    let end = fleet.world.elapsed() + fleet.recovery_max();
    while !idle.has_written() && fleet.world.elapsed() <= end {
        idle.tick();
        fleet.world.let_pass(TICK).await;
    }
    promise.check_clients(&idle);
    MACHINES.for_each(|machine| fleet.kill(machine));
    promise.violations()
}
