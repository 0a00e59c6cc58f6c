//! Particular plans, with stricter expectations than every seed can meet. No caller retries.

use openconsensus::{HealthFault, Tuning};

use super::measure::{share_of_capacity, share_of_staying};
use super::plan::{Method, Plan, Route, SLOW, Speed, Stall};
use super::run::{Outcome, run};
use crate::liveness::fleet::Mode;

/// A slow leader has been replaced by this second.
const SETTLED: f64 = SLOW.start + 45.0;

const FAST: Speed = Speed { fsync: 0.002, call: 0.0, command: 0.0, bandwidth: None };

const PLAN: Plan = Plan {
    seed: 1,
    mode: Mode::Standalone,
    voters: 3,
    speed: FAST,
    slow_node: None,
    has_fast_standby: false,
    slow_until: SLOW.end,
    has_tail: false,
    round_trip: 0.001,
    far_round_trip: None,
    bandwidth: 1e9,
    stall: None,
    burst: 10,
    period: 0.2,
    is_closed_loop: false,
    bytes: 100,
    has_mixed_sizes: false,
    method: Method::Write,
    route: Route::Leader,
    timeout: 10.0,
    retries: false,
    is_steady_overload: false,
};

/// Asserts that every call from second `from` on succeeds, and that there are this many `leaders`.
fn check(plan: Plan, from: f64, leaders: usize) -> Outcome {
    let outcome = run(&plan, Tuning::default());
    let failed = outcome.calls.iter().filter(|call| from <= call.began && !call.is_ok).count();
    assert_eq!((failed, outcome.leaders.len()), (0, leaders), "{:?}, {plan:?}", outcome.leaders);
    outcome
}

#[test]
fn fixed_latency_is_neither_an_overload_nor_a_fault() {
    let outcome = check(Plan { speed: Speed { fsync: 0.7, call: 0.7, ..FAST }, ..PLAN }, 0.0, 1);
    assert_eq!(outcome.faults, [].into());
}

#[test]
fn long_fixed_cost_of_apply_widens_the_window_and_moves_no_leader() {
    check(Plan { speed: Speed { call: 1.5, ..FAST }, burst: 4, ..PLAN }, SETTLED, 1);
}

#[test]
fn sudden_slow_disks_do_not_narrow_the_window_in_bytes() {
    check(Plan { speed: Speed { fsync: 2.0, ..FAST }, bytes: 12_000, timeout: 5.0, ..PLAN }, 0.0, 1);
}

#[test]
fn slow_leader_names_its_fault_and_hands_over() {
    for (speed, fault, mode) in [
        (Speed { fsync: 1.0, ..FAST }, HealthFault::DiskSlow, Mode::Hosted),
        (Speed { command: 0.05, ..FAST }, HealthFault::ApplySlow, Mode::Standalone),
    ] {
        let outcome = check(Plan { slow_node: Some((1, speed)), mode, ..PLAN }, SETTLED, 2);
        let faults = outcome.faults;
        assert!(faults.contains(&(1, fault)) && faults.iter().all(|(id, _)| *id == 1), "{faults:?}");
    }
}

#[test]
fn slow_leader_hands_over_although_every_fsync_outlasts_the_election_timeout() {
    let [speed, slower] = [0.3, 1.5].map(|fsync| Speed { fsync, ..FAST });
    let outcome = check(Plan { speed, slow_node: Some((1, slower)), ..PLAN }, SETTLED, 2);
    assert_eq!(outcome.faults, [(1, HealthFault::DiskSlow)].into());
}

#[test]
fn leader_with_thin_links_stays_while_it_commits() {
    let slow_node = Some((1, Speed { bandwidth: Some(300_000.0), ..FAST }));
    let leaders = run(&Plan { slow_node, burst: 4, bytes: 40_000, ..PLAN }, Tuning::default()).leaders;
    assert_eq!(leaders.len(), 1, "{leaders:?}");
}

/// The leader's disk stalls while writes queue on its thin links.
#[test]
fn writes_that_a_former_leader_lost_leave_the_window() {
    let slow_node = Some((1, Speed { bandwidth: Some(365_000.0), ..FAST }));
    let stall = Some(Stall { at: 3.0, time: 6.0, is_of_log: true, node: Some(1) });
    let bursts = Plan { burst: 122, period: 1.57, bytes: 24_500, timeout: 1.3, ..PLAN };
    check(Plan { slow_node, stall, route: Route::Follower, ..bursts }, 10.0, 2);
}

#[test]
fn bursts_through_a_follower_succeed_again_after_a_stall() {
    let stall = Some(Stall { at: 5.0, time: 2.5, is_of_log: true, node: None });
    let bursts = Plan { burst: 200, period: 1.0, timeout: 2.0, route: Route::Follower, ..PLAN };
    check(Plan { stall, speed: Speed { fsync: 0.3, ..FAST }, round_trip: 0.05, ..bursts }, 8.5, 1);
}

#[test]
fn leader_stays_if_every_commit_takes_a_stall_timeout_of_fsyncs() {
    let outcome = run(&Plan { speed: Speed { fsync: 3.0, ..FAST }, burst: 2, ..PLAN }, Tuning::default());
    assert_eq!(outcome.leaders.len(), 1, "{:?}", outcome.leaders);
}

/// Each link carries 50 commands a second.
#[test]
#[ignore = "needs a long run"]
fn short_timeouts_survive_an_overload_of_thin_links() {
    for route in [Route::Leader, Route::Follower, Route::All] {
        for (timeout, burst, share_min) in [(1.0, 5, 0.75), (1.0, 25, 0.6), (0.5, 5, 0.5)] {
            let plan =
                Plan { bandwidth: 250_000.0, bytes: 5000, period: 0.05, burst, route, timeout, ..PLAN };
            let share = share_of_capacity(&plan, &run(&plan, Tuning::default()));
            assert!(share_min <= share, "{share:.2} of the capacity is useful: {plan:?}");
        }
    }
}

/// One caller writes in a loop beside two nodes that have `speed`. A fast standby is 80 ms away.
fn check_no_worse_than_staying(speed: Speed, slow_until: f64) {
    let caller = Plan { burst: 1, period: 0.02, is_closed_loop: true, route: Route::First, ..PLAN };
    let plan = Plan { speed, slow_until, has_fast_standby: true, far_round_trip: Some(0.08), ..caller };
    let outcome = run(&plan, Tuning::default());
    let share = share_of_staying(&plan, &outcome);
    assert!(1.0 <= share, "{share:.2} of the successes remain under {:.1?}", outcome.leaders);
}

#[test]
fn ten_seconds_of_slow_disks_do_not_move_leadership_to_a_distant_standby() {
    check_no_worse_than_staying(Speed { fsync: 0.06, ..FAST }, SLOW.start + 10.0);
}

/// As during an import. The standby would save over half an election timeout, but not for long.
#[test]
#[ignore = "needs a long run"]
fn ten_seconds_of_slow_apply_do_not_move_leadership_to_a_distant_standby() {
    check_no_worse_than_staying(Speed { call: 0.5, ..FAST }, SLOW.start + 10.0);
}

#[test]
#[ignore = "needs a long run"]
fn lasting_small_gain_does_not_move_leadership_to_a_distant_standby() {
    check_no_worse_than_staying(Speed { fsync: 0.06, ..FAST }, SLOW.end);
}
