//! Runs or replays one seed, and checks liveness in its calm phase.
use std::cell::{Cell, RefCell};

use openconsensus::RoleName;
use openconsensus_tests::panics::{Caught, catch};
use openconsensus_tests::verdict::Delay;

use crate::engines::Priorities;

use super::coverage::Coverage;
use super::event::{Event, EventKind};
use super::features::Feature;
use super::log_time;
use super::observe::NodeStatus;
use super::plan::Plan;
use super::planner::Planner;
use super::priority;
use super::promise;
use super::quiescence;
use super::sabotage::Sabotage;
use super::trace::Trace;
use super::world::World;

/// The cluster must converge within this many election timeouts of the calm phase.
const CALM_TIMEOUTS: u64 = 20;
/// It gets up to this many more, as long as it is still working off a backlog.
const BACKLOG_TIMEOUTS_MAX: u64 = 500;
/// Without faults, a cluster that is late by this many election timeouts has an outage.
const LATE_TIMEOUTS_MAX: u64 = 60;

/// A failed oracle check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The panic message.
    pub message: String,
    /// The source location of the check. Shrinking treats two failures at one location as the same violation.
    pub place: String,
    /// Whether it occurred in the calm phase, not the fault phase.
    pub in_calm: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// The deliberate bug, if any.
    pub sabotage: Option<Sabotage>,
    /// The events of the fault phase, up to the violation if there was one.
    pub events: Vec<Event>,
    /// The number of engine steps.
    pub steps: u64,
    /// A hash of the whole run. The same seed always gives the same hash.
    pub hash: u64,
    /// What the run exercised.
    pub coverage: Coverage,
    /// The failed check, if any.
    pub violation: Option<Violation>,
    /// The trace, if one was requested.
    pub trace: Option<Trace>,
}

impl Run {
    /// What was overdue, if the run has missed a deadline and then recovered.
    pub fn delay(&self) -> Option<&Delay> {
        self.coverage.delays.get(&self.seed)
    }
}

/// Runs both phases for `seed`.
pub fn run(seed: u64, sabotage: Option<Sabotage>) -> Run {
    let plan = Plan::of(seed);
    run_phases(&plan, sabotage, None, |world, events| {
        let mut planner = Planner::fault_phase(&plan, world);
        while events.borrow().len() < plan.events {
            let event = planner.next(world);
            events.borrow_mut().push(event);
            world.apply(&event);
            planner.schedule_effects(world);
        }
        true
    })
}

/// Runs the plan of `seed` with `events` as its fault phase. The calm phase follows only if `until_calm` is
/// set.
pub fn replay(
    seed: u64,
    sabotage: Option<Sabotage>,
    events: &[Event],
    until_calm: bool,
    traced: bool,
) -> Run {
    let plan = Plan::of(seed);
    run_phases(&plan, sabotage, traced.then(Trace::default), |world, replayed| {
        for event in events {
            replayed.borrow_mut().push(*event);
            world.apply(event);
            world.messages.sent.clear();
        }
        until_calm
    })
}

/// Runs `fault_phase`, and then the calm phase if it returns `true`.
fn run_phases(
    plan: &Plan,
    sabotage: Option<Sabotage>,
    trace: Option<Trace>,
    fault_phase: impl FnOnce(&mut World, &RefCell<Vec<Event>>) -> bool,
) -> Run {
    let events = RefCell::new(Vec::with_capacity(plan.events));
    let in_calm = Cell::new(false);
    let _priorities = Priorities::set(&plan.priorities);
    let mut world = World::new(plan, sabotage);
    world.trace = trace;
    let result = catch(|| {
        if fault_phase(&mut world, &events) {
            in_calm.set(true);
            run_calm_phase(plan, &mut world);
        }
    });
    world.count_engines();
    if let (Ok(()), Some(delay)) = (&result, world.delay.take()) {
        world.coverage.delays.insert(plan.seed, delay);
    }
    Run {
        seed: plan.seed,
        sabotage,
        events: events.into_inner(),
        steps: world.steps,
        hash: world.hash,
        violation: result.err().map(|Caught { message, place }| Violation {
            message,
            place,
            in_calm: in_calm.get(),
        }),
        coverage: world.coverage,
        trace: world.trace,
    }
}

/// Heals all faults and checks the liveness oracles.
fn run_calm_phase(plan: &Plan, world: &mut World) {
    let mut planner = Planner::calm_phase(plan, world);
    if plan.has(Feature::Priorities) {
        priority::check_settling(plan, &mut planner, world);
    }
    let start = world.now_us;
    let mut advance = |world: &mut World, until_us: u64| advance(&mut planner, world, until_us);
    advance(world, start + CALM_TIMEOUTS * plan.election_us / 2);
    let mut earlier = statuses(world);
    advance(world, start + CALM_TIMEOUTS * plan.election_us);
    // A long backlog gets extra time, but only while the nodes make progress.
    let mut before = total_progress(world);
    for _ in 0..BACKLOG_TIMEOUTS_MAX {
        let until_us = world.now_us + plan.election_us;
        advance(world, until_us);
        let done = total_progress(world);
        if done == before {
            break;
        }
        before = done;
    }
    let outage_us = world.now_us + LATE_TIMEOUTS_MAX * plan.election_us;
    while let Err(what) = check_convergence(world, &earlier) {
        assert!(world.now_us < outage_us, "{what}:\n{}", world.describe());
        world.delay.get_or_insert(Delay::late(what));
        earlier = statuses(world);
        let until_us = world.now_us + CALM_TIMEOUTS * plan.election_us;
        advance(world, until_us);
    }
    // With unbounded clock drift, a leader may be deposed at any time.
    if world.sabotage == Some(Sabotage::SkewClocks) {
        return;
    }
    check_recovery(plan, &mut planner, world);
    quiescence::check_quiescence(plan, &mut planner, world);
    log_time::check_steps(plan, &mut planner, world);
    if plan.has(Feature::LastingFaults) {
        promise::check_promise(plan, &mut planner, world);
    } else if let Some(defect) = plan.defect {
        priority::check_defect(plan, &mut planner, world, defect);
    }
}

/// Runs until all members follow one leader and have applied its whole log. Returns that leader.
pub(super) fn converge(plan: &Plan, planner: &mut Planner, world: &mut World) -> u64 {
    for _ in 0..4 * BACKLOG_TIMEOUTS_MAX {
        advance(planner, world, world.now_us.max(planner.now_us) + plan.election_us / 4);
        let Some(leader) = world.leader() else { continue };
        let engine = world.nodes[&leader].engine();
        let follows = |id: &u64| {
            let member = world.nodes[id].engine();
            (member.leader(), member.applied()) == (Some(leader), engine.last())
        };
        let membership = engine.membership();
        let is_stable = membership.is_voter(leader) && !membership.is_joint() && !engine.holds_writes();
        if is_stable && membership.nodes().keys().all(follows) && world.clients.waiting().is_empty() {
            return leader;
        }
    }
    panic!("no convergence without faults:\n{}", world.describe());
}

/// Restarts all nodes at once, which ends their back-offs.
pub(super) fn restart_all(plan: &Plan, planner: &mut Planner, world: &mut World) {
    for node in plan.ids() {
        planner.run_now(world, EventKind::Crash { node, writes: 0, parts: 0, loses_state: false });
    }
    for node in plan.ids() {
        planner.run_now(world, EventKind::Restart { node });
    }
}

pub(super) fn advance(planner: &mut Planner, world: &mut World, until_us: u64) {
    while world.now_us < until_us {
        let event = planner.next(world);
        world.apply(&event);
        planner.schedule_effects(world);
    }
}

/// Expects that `holds` by now. Otherwise the run is late with `what`, and continues until it does.
#[track_caller]
pub(super) fn expect_by_now(
    planner: &mut Planner,
    world: &mut World,
    what: &str,
    holds: impl Fn(&World) -> bool,
) {
    let outage_us = world.now_us + LATE_TIMEOUTS_MAX * planner.plan.election_us;
    while !holds(world) {
        assert!(world.now_us < outage_us, "no recovery: {what}:\n{}", world.describe());
        world.delay.get_or_insert_with(|| Delay::late(what));
        advance(planner, world, world.now_us + 1);
    }
}

/// Drops the leader's appends for a while and reports its peers as unreachable. However far the leader has
/// backed off, a pending write must commit within two heartbeat intervals after the links heal. It probes
/// every peer with the first heartbeat and sends entries on the response. The second interval allows for
/// clock drift and disk latency.
fn check_recovery(plan: &Plan, planner: &mut Planner, world: &mut World) {
    // Keep the outage short enough that the leader does not step down.
    let interval_us = 1_000 * plan.config.heartbeat_interval_ms();
    let stall_timeout_us = 1_000 * plan.config.tuning.write_stall_timeout_ms;
    let longest_us = stall_timeout_us.saturating_sub(4 * interval_us).min(20 * plan.election_us);
    let Some(leader) = world.leader().filter(|_| 1 < longest_us) else { return };
    let term = world.nodes[&leader].engine().term();
    for peer in plan.ids().filter(|peer| *peer != leader) {
        planner.immediate.push_back(EventKind::CutAppends { from: leader, to: peer });
    }
    planner.immediate.push_back(EventKind::Write { node: leader, count: 1 });
    for peer in plan.ids().filter(|peer| *peer != leader) {
        planner.immediate.push_back(EventKind::Unreachable { node: leader, peer });
    }
    let until_us = world.now_us + planner.rng.u64(1..longest_us);
    advance(planner, world, until_us);
    planner.immediate.push_back(EventKind::HealAll);
    let until_us = world.now_us + 2 * interval_us;
    advance(planner, world, until_us);
    expect_by_now(planner, world, "a write is uncommitted two heartbeats after the links healed", |world| {
        let engine = world.nodes[&leader].engine();
        engine.term() == term && engine.committed() == engine.last().index
    });
}

/// The sum of all last and applied indexes.
fn total_progress(world: &World) -> u64 {
    world.nodes.values().map(|node| node.machine.applied.last_applied.index + node.disk.last().index).sum()
}

fn statuses(world: &World) -> Vec<(u64, NodeStatus)> {
    let status = |node: &crate::engines::node::Node| {
        let engine = node.engine.as_ref()?;
        let status = NodeStatus {
            leader: engine.leader(),
            term: engine.term(),
            last: engine.last(),
            committed: engine.committed(),
            applied: engine.applied(),
        };
        Some((node.id, status))
    };
    world.nodes.values().filter_map(status).collect()
}

/// Checks convergence: all members follow one leader in a term that has not changed since `earlier` was
/// sampled. Their logs are equal, committed and applied. No request is pending, and no snapshot is in flight.
fn check_convergence(world: &mut World, earlier: &[(u64, NodeStatus)]) -> Result<(), String> {
    let leaders: Vec<u64> = world
        .nodes
        .values()
        .filter(|node| node.engine.as_ref().is_some_and(|engine| engine.role() == RoleName::Leader))
        .map(|node| node.id)
        .collect();
    let [leader] = leaders[..] else { return Err(format!("the leaders are {leaders:?} without faults")) };
    let engine = world.nodes[&leader].engine();
    let (membership, last) = (engine.membership(), engine.last());
    if membership.is_joint() {
        return Err("a joint membership is not left".into());
    }
    let expected =
        NodeStatus { leader: Some(leader), term: engine.term(), last, committed: last.index, applied: last };
    for (id, status) in statuses(world).into_iter().filter(|(id, _)| membership.is_member(*id)) {
        if status != expected {
            return Err(format!("node {id} has not converged: {status:?}, not {expected:?}"));
        }
        if !earlier.iter().any(|(node, before)| (*node, before.term) == (id, status.term)) {
            return Err(format!("the term of node {id} keeps growing"));
        }
    }
    let waiting = world.clients.waiting();
    if !waiting.is_empty() {
        return Err(format!("requests do not complete: {waiting:?}"));
    }
    if world.has_snapshots_in_flight() { Err("snapshot transfers do not end".into()) } else { Ok(()) }
}
