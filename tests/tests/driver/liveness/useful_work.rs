//! The oracle of useful work. Each seed draws a cluster's speed and its load, and counts the calls that
//! succeed with default settings. Other runs of the same plan are the yardstick.

mod cases;
mod plan;
mod run;

use std::ops::Range;

use openconsensus::{HealthFault, NodeOptions};
use openconsensus_tests::sim_runtime::{Sim, for_seeds};

use plan::{Plan, SLOW};
use run::{Outcome, run};

/// A slow leader has been replaced by the start of this period, in seconds.
const SETTLED: Range<f64> = SLOW.start + 30.0..SLOW.end;

/// Without load control, a success counts if it takes at most this part of the timeout. Any change in batching
/// decides the calls that come closer, even in runs whose window never fills.
const TIMELY: f64 = 0.75;

/// No quorum is healthy if even the best leader serves fewer of the calls than this.
const HEALTHY_PERCENT: usize = 5;

fn for_plans(draw: fn(&mut fastrand::Rng) -> Plan, check: fn(&Plan, &Outcome)) {
    for_seeds("cargo test -p openconsensus-tests --test driver useful_work -- --ignored", 1, |sim| {
        check_seed(sim, draw, check);
    });
}

fn check_seed(sim: &Sim, draw: fn(&mut fastrand::Rng) -> Plan, check: fn(&Plan, &Outcome)) {
    let plan = draw(&mut sim.world().generator());
    let outcome = run(&plan, NodeOptions::default());
    check_rejections(&plan, &outcome);
    check_leadership(&plan, &outcome);
    check(&plan, &outcome);
    check_against_no_control(&plan, &outcome);
}

fn check_against_no_control(plan: &Plan, outcome: &Outcome) {
    // No run does better than one in which every call of an open loop succeeds.
    if !plan.is_closed_loop && outcome.calls.iter().all(|call| call.is_ok) {
        return;
    }
    let counts = |plan: &Plan, outcome: &Outcome| {
        let uncontrolled = run(plan, NodeOptions::default().without_load_control());
        // Without load control, a backlog deposes a leader that is only a little slower. The comparison with the
        // best leader covers that case.
        if plan.slow_node.is_some_and(|(id, _)| id == 1)
            && (outcome.leaders.len() == 1 || plan.has_similar_links())
            && 1 < uncontrolled.leaders.len()
        {
            return (0, 0);
        }
        (outcome.successes(SLOW), uncontrolled.successes_within(SLOW, TIMELY * plan.timeout))
    };
    let (mut with, mut without) = counts(plan, outcome);
    if 100 * with < 95 * without {
        for plan in plan.repetitions() {
            let more = counts(&plan, &run(&plan, NodeOptions::default()));
            (with, without) = (with + more.0, without + more.1);
        }
    }
    assert!(
        95 * without <= 100 * with,
        "load control harms: {with} calls succeed, {without} without it; {plan:.4?}"
    );
}

/// The backlog has gone once all calls from the slow period have ended.
fn check_rejections(plan: &Plan, outcome: &Outcome) {
    let backlog = outcome.calls.iter().filter(|call| call.began < SLOW.end && call.rejected_at.is_none());
    let gone = backlog.map(|call| call.ended).fold(outcome.applied_at, f64::max);
    let last = outcome.calls.iter().filter_map(|call| call.rejected_at).fold(0.0, f64::max);
    assert!(last <= gone + 1.0, "rejections last: until {last:.2}, the backlog until {gone:.2}; {plan:.4?}");
}

fn check_leadership(plan: &Plan, outcome: &Outcome) {
    let (leaders, slow) = (&outcome.leaders, plan.slow_node.map(|(id, _)| id));
    let changes_max = usize::from(slow == Some(1) || plan.leaves_leader_behind());
    // The repair reaches each node only with its next call, so they are no longer equal then.
    let mut ids: Vec<_> =
        leaders.iter().filter(|(.., since)| *since < SLOW.end).map(|(id, ..)| *id).collect();
    // A slow leader is elected again if a long fsync delays its successor.
    ids.dedup_by(|next, id| next == id && slow == Some(*id));
    assert!(ids.len() <= 1 + changes_max, "leadership moves: {leaders:.1?}; {plan:.4?}");
}

fn check_against_best_leader(plan: &Plan, outcome: &Outcome) {
    let Some((1, speed)) = plan.slow_node else { return };
    let under_best =
        |plan: &Plan| run(&Plan { slow_node: Some((plan.voters, speed)), ..*plan }, NodeOptions::default());
    let best = under_best(plan);
    let offered = best.calls.iter().filter(|call| SETTLED.contains(&call.ended)).count();
    let (mut actual, mut best) = (outcome.successes(SETTLED), best.successes(SETTLED));
    let has_healthy_quorum = offered * HEALTHY_PERCENT <= best * 100;
    if has_healthy_quorum && 2 * actual < best {
        for plan in plan.repetitions() {
            actual += run(&plan, NodeOptions::default()).successes(SETTLED);
            best += under_best(&plan).successes(SETTLED);
        }
    }
    // Just above the capacity, a small difference in bandwidth decides whether short timeouts are met.
    assert!(
        best <= 2 * actual || !has_healthy_quorum || plan.has_similar_links(),
        "a slow leader stays: {actual} calls succeed, {best} under another; {plan:.4?}"
    );
    let expected = if speed.bandwidth.is_some() {
        [HealthFault::CommitSlow; 2]
    } else if plan.speed.fsync < speed.fsync {
        [HealthFault::DiskSlow, HealthFault::DiskStalled]
    } else {
        [HealthFault::ApplySlow, HealthFault::ApplyStalled]
    };
    let is_named = expected.iter().any(|fault| outcome.faults.contains(&(1, *fault)));
    assert!(
        is_named || outcome.leaders.len() == 1 || plan.leaves_leader_behind(),
        "a slow node is silent: {:?}; {plan:.4?}",
        outcome.faults
    );
}

fn check_capacity(plan: &Plan, outcome: &Outcome) {
    let percent_of = |outcome: &Outcome| {
        let useful = outcome.calls.iter().filter(|call| call.is_ok && SLOW.contains(&call.ended));
        100.0 * useful.map(|call| call.bytes as f64).sum::<f64>()
            / (plan.capacity() * (SLOW.end - SLOW.start))
    };
    let mut percents = vec![percent_of(outcome)];
    if percents[0] < 80.0 {
        percents.extend(plan.repetitions().map(|plan| percent_of(&run(&plan, NodeOptions::default()))));
    }
    let percent = percents.iter().sum::<f64>() / percents.len() as f64;
    assert!(80.0 <= percent, "capacity is wasted: {percent:.0} % is useful; {plan:.4?}");
}

#[test]
#[ignore = "needs a long run"]
fn equally_slow_nodes_serve_as_much_as_without_load_control() {
    for_plans(Plan::equally_slow, |_, _| {});
}

#[test]
#[ignore = "needs a long run"]
fn one_slow_node_leaves_half_of_what_the_best_leader_serves() {
    for_plans(Plan::one_slow, check_against_best_leader);
}

#[test]
#[ignore = "needs a long run"]
fn thin_links_of_one_node_leave_half_of_what_the_best_leader_serves() {
    for_plans(Plan::thin_links, check_against_best_leader);
}

#[test]
#[ignore = "needs a long run"]
fn overload_leaves_most_of_the_capacity_useful() {
    for_plans(Plan::overloaded, check_capacity);
}

/// An overload that begins with one long call of `apply`, and links that differ by a factor of three.
#[test]
#[ignore = "needs a long run"]
fn backlog_from_before_a_slowdown_does_little_harm() {
    check_seed(&Sim::new(940_058), Plan::overloaded, check_capacity);
    check_seed(&Sim::new(1_300_280), Plan::thin_links, check_against_best_leader);
}

/// These seeds have heavy tails of fsync, links that overflow, rare costly commands, or a stall on all nodes.
#[test]
#[ignore = "needs a long run"]
fn leadership_stays_among_equal_nodes_whose_times_vary_widely() {
    for seed in [940_248, 1_000_133] {
        check_seed(&Sim::new(seed), Plan::equally_slow, |_, _| {});
    }
    check_seed(&Sim::new(1_100_089), Plan::one_slow, check_against_best_leader);
    for seed in [910_032, 940_004, 940_084, 960_055, 1_000_082] {
        check_seed(&Sim::new(seed), Plan::overloaded, check_capacity);
    }
}

/// These seeds have links near their capacity for forwarded writes, or thin links beside a pause of all disks or under
/// few callers.
#[test]
#[ignore = "needs a long run"]
fn saturated_links_stay_busy_and_thin_ones_are_found_in_time() {
    check_seed(&Sim::new(3_000_009), Plan::equally_slow, |_, _| {});
    for seed in [3_000_158, 3_000_279] {
        check_seed(&Sim::new(seed), Plan::thin_links, check_against_best_leader);
    }
}

/// Bursts that fit the window, at twice the time of an fsync.
#[test]
#[ignore = "needs a long run"]
fn burst_that_fits_waits_for_no_second_fsync() {
    check_seed(&Sim::new(7_000_090), Plan::equally_slow, |_, _| {});
}

/// The links differ by a factor of 2.2, and only three commands are in flight.
#[test]
#[ignore = "needs a long run"]
fn links_that_are_half_as_fast_are_found_under_large_commands() {
    check_seed(&Sim::new(3_000_228), Plan::thin_links, check_against_best_leader);
}

/// The leader's links carry more than its uncommitted entries: after a follower wakes, or after they overflow.
#[test]
#[ignore = "needs a long run"]
fn repeated_entries_do_not_make_equal_links_look_thin() {
    check_seed(&Sim::new(8_000_012), Plan::thin_links, check_against_best_leader);
    check_seed(&Sim::new(8_000_266), Plan::overloaded, check_capacity);
}

/// All disks pause for 2.8 s, three seconds after a leader with thin links was replaced.
#[test]
#[ignore = "needs a long run"]
fn pause_of_all_disks_does_not_depose_a_successor() {
    check_seed(&Sim::new(8_100_336), Plan::thin_links, check_against_best_leader);
}

/// The state machines are overloaded, and callers of `try_write` time out after 1.3 s.
#[test]
#[ignore = "needs a long run"]
fn timeouts_are_noticed_although_rejections_empty_the_queue() {
    check_seed(&Sim::new(8_100_180), Plan::thin_links, check_against_best_leader);
}

/// The state machines are overloaded, and a short queue and the window together outlast the timeout of 1.1 s.
#[test]
#[ignore = "needs a long run"]
fn window_shrinks_only_while_callers_still_time_out() {
    check_seed(&Sim::new(8_100_158), Plan::one_slow, check_against_best_leader);
    check_seed(&Sim::new(9_000_068), Plan::overloaded, check_capacity);
}

/// Each call of `apply` suddenly takes 0.87 s, and callers time out after four of them.
#[test]
#[ignore = "needs a long run"]
fn one_short_call_measures_a_sudden_fixed_cost() {
    check_seed(&Sim::new(9_000_335), Plan::equally_slow, |_, _| {});
}

/// The same for 0.99 s, and the first slow call has one entry by chance.
#[test]
#[ignore = "needs a long run"]
fn larger_call_confirms_the_fixed_cost_of_the_one_before() {
    check_seed(&Sim::new(12_000_042), Plan::equally_slow, |_, _| {});
}

/// The same for 0.68 s, under a load that only batches of hundreds keep up with.
#[test]
#[ignore = "needs a long run"]
fn rate_recovers_once_a_sudden_fixed_cost_is_measured() {
    check_seed(&Sim::new(14_000_119), Plan::equally_slow, |_, _| {});
}

/// Three nodes take writes, a command takes 56 ms, and callers time out after 1.1 s.
#[test]
#[ignore = "needs a long run"]
fn smallest_window_is_shared_among_the_nodes() {
    check_seed(&Sim::new(11_002_105), Plan::thin_links, check_against_best_leader);
}

/// The links are overloaded. A long fsync follows their slowdown, or every fsync takes 0.8 s or more.
#[test]
#[ignore = "needs a long run"]
fn slow_disks_do_not_make_the_links_overflow() {
    check_seed(&Sim::new(11_003_109), Plan::overloaded, check_capacity);
    check_seed(&Sim::new(12_000_274), Plan::equally_slow, |_, _| {});
}

/// The follower with the fastest links has lagged since a stall of its saturated state machine.
#[test]
#[ignore = "needs a long run"]
fn successor_of_a_leader_with_thin_links_does_not_lag() {
    check_seed(&Sim::new(12_000_087), Plan::thin_links, check_against_best_leader);
}

/// Three callers write through a follower, and one command in 20 takes 1.2 s on each of its two links.
#[test]
#[ignore = "needs a long run"]
fn command_larger_than_the_window_is_not_alone_in_flight() {
    check_seed(&Sim::new(12_000_483), Plan::one_slow, check_against_best_leader);
}

/// The links are overloaded, and callers of a follower time out after 1.1 s.
#[test]
#[ignore = "needs a long run"]
fn fewer_bytes_are_in_flight_while_callers_still_time_out() {
    check_seed(&Sim::new(13_001_266), Plan::one_slow, check_against_best_leader);
}

/// Each command suddenly takes 0.14 s, and each fsync 1.5 s.
#[test]
#[ignore = "needs a long run"]
fn second_short_call_shows_a_sudden_cost_of_commands() {
    check_seed(&Sim::new(13_000_011), Plan::equally_slow, |_, _| {});
}

/// Four nodes take writes, a command takes 0.19 s on a link, and callers time out after 1.3 s.
#[test]
#[ignore = "needs a long run"]
fn floors_of_all_nodes_do_not_outlast_a_short_timeout() {
    check_seed(&Sim::new(11), Plan::thin_links, check_against_best_leader);
}
