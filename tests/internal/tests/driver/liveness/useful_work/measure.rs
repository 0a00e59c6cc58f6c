//! Measures one plan against its yardsticks.

use openconsensus::{HealthFault, Tuning};

use super::plan::{Plan, SLOW};
use super::run::{Outcome, run};

/// Without load control, a success counts if it takes at most this part of the timeout. Any change in
/// batching decides the calls that come closer, even in runs whose window never fills.
const TIMELY: f64 = 0.75;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Yardstick {
    /// The successes without load control.
    NoLoadControl,
    /// What the state machines and the links can do.
    Capacity,
    /// The successes if a slow leader stays.
    Staying,
}

pub(super) struct Measures {
    /// The useful work, as a share of each yardstick that applies.
    pub(super) shares: Vec<(Yardstick, f64)>,
    /// A needless move of leadership, rejections that end late, or a fault that is not named.
    pub(super) flaw: Option<String>,
}

pub(super) fn measure(plan: &Plan) -> Measures {
    let outcome = &run(plan, Tuning::default());
    let shares = [
        (Yardstick::NoLoadControl, share_of_no_control(plan, outcome)),
        (Yardstick::Capacity, plan.is_steady_overload.then(|| share_of_capacity(plan, outcome))),
        (Yardstick::Staying, Some(share_of_staying(plan, outcome))),
    ];
    Measures {
        shares: shares.into_iter().filter_map(|(yardstick, share)| Some((yardstick, share?))).collect(),
        flaw: late_rejections(plan, outcome)
            .or(needless_move(plan, outcome))
            .or(unnamed_fault(plan, outcome)),
    }
}

/// Adds 1 % of the calls to both sides, because the ratio of two tiny counts is chance.
fn share(outcome: &Outcome, yardstick: usize) -> f64 {
    let base = outcome.calls.len() as f64 / 100.0;
    (base + outcome.successes(SLOW) as f64) / (base + yardstick as f64)
}

fn share_of_no_control(plan: &Plan, outcome: &Outcome) -> Option<f64> {
    // No run does better than one in which every call of an open loop succeeds.
    if !plan.is_closed_loop && outcome.calls.iter().all(|call| call.is_ok) {
        return Some(1.0);
    }
    let uncontrolled = run(plan, Tuning { load_control: false, ..Tuning::default() });
    // A backlog can depose a slow leader that may otherwise stay. That would compare leaders, not load
    // control.
    let moved_at = |outcome: &Outcome| outcome.leaders.get(1).map_or(SLOW.end, |(.., since)| *since);
    let is_comparable = !plan.has_slow_leader() || moved_at(outcome) <= moved_at(&uncontrolled) + 1.0;
    is_comparable.then(|| share(outcome, uncontrolled.successes_within(SLOW, TIMELY * plan.timeout)))
}

pub(super) fn share_of_capacity(plan: &Plan, outcome: &Outcome) -> f64 {
    let useful = outcome.calls.iter().filter(|call| call.is_ok && SLOW.contains(&call.ended));
    useful.map(|call| call.bytes as f64).sum::<f64>() / (plan.capacity() * (SLOW.end - SLOW.start))
}

pub(super) fn share_of_staying(plan: &Plan, outcome: &Outcome) -> f64 {
    if outcome.leaders.len() == 1 {
        return 1.0;
    }
    share(outcome, run(plan, Tuning { slow_leader_transfer: false, ..Tuning::default() }).successes(SLOW))
}

/// The backlog has gone once all calls from the slow period have ended.
fn late_rejections(plan: &Plan, outcome: &Outcome) -> Option<String> {
    let backlog =
        outcome.calls.iter().filter(|call| call.began < plan.slow_until && call.rejected_at.is_none());
    let gone = backlog.map(|call| call.ended).fold(outcome.applied_at, f64::max);
    let last = outcome.calls.iter().filter_map(|call| call.rejected_at).fold(0.0, f64::max);
    (gone + 1.0 < last).then(|| format!("rejections last until {last:.2}, the backlog until {gone:.2}"))
}

fn needless_move(plan: &Plan, Outcome { leaders, .. }: &Outcome) -> Option<String> {
    let moves = leaders.iter().skip(1).filter(|(.., since)| *since < SLOW.end).count();
    (usize::from(plan.has_slow_leader()) < moves).then(|| format!("leadership moves: {leaders:.1?}"))
}

/// A leader that leaves for a slow store must have named it.
fn unnamed_fault(plan: &Plan, Outcome { leaders, faults, .. }: &Outcome) -> Option<String> {
    let Some((1, speed)) = plan.slow_node.filter(|(_, speed)| speed.bandwidth.is_none()) else { return None };
    let expected = if plan.speed.fsync < speed.fsync {
        [HealthFault::DiskSlow, HealthFault::DiskStalled]
    } else {
        [HealthFault::ApplySlow, HealthFault::ApplyStalled]
    };
    let is_named = expected.iter().any(|fault| faults.contains(&(1, *fault)));
    (1 < leaders.len() && !is_named).then(|| format!("a slow leader names no fault: {faults:?}"))
}
