//! A node that has the log, but has yet to apply it, is neither promoted nor made leader, and has no fault.

use std::assert_matches;
use std::cell::Cell;
use std::time::Duration;

use futures::future::select;
use openconsensus::{ChangeMembershipError, Config, HealthFault, Raft, TransferError, Tuning};

use super::fleet::{BOTH_MODES, Counter, Fleet, ms, simulate};

const HISTORY: u64 = 400;
const ENTRY: Duration = ms(25);
/// How long the history takes to apply: two stall timeouts.
const REPLAY: Duration = ms(10_000);

fn with_defaults(test: impl AsyncFn(&Fleet)) {
    simulate(BOTH_MODES, Config::default(), test);
}

async fn write_history(leader: &Raft<Counter>) {
    leader.write_many(vec![1; HISTORY as usize]).await.unwrap();
}

fn slow_down(fleet: &Fleet, id: u64) {
    fleet.replica(1, id).unwrap().apply_faults.slow_down_entries(ENTRY);
}

fn applied(fleet: &Fleet, id: u64) -> u64 {
    fleet.replica(1, id).unwrap().count.get()
}

/// Node 1 leads, and node 4 is empty and applies slowly.
async fn with_newcomer(fleet: &Fleet) -> Raft<Counter> {
    let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
    write_history(&leader).await;
    fleet.open(1, 4).await;
    slow_down(fleet, 4);
    leader
}

/// Node 1 leads, and node 3 has just returned from a partition, in which it missed the history.
async fn with_returning_voter(fleet: &Fleet) -> Raft<Counter> {
    let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
    slow_down(fleet, 3);
    fleet.set_filter(|from, to, _| from != 3 && to != 3);
    write_history(&leader).await;
    fleet.world.let_pass(ms(2000)).await;
    fleet.set_filter(|_, _, _| true);
    let has_log = || HISTORY < fleet.replica(1, 3).unwrap().log.state().last.index;
    fleet.until(ms(2000), ms(5), "node 3 to get the log", &has_log).await;
    leader
}

/// Runs `work` while node 1 gets a write in each `period`. Returns the first fault that node `id` reports
/// meanwhile.
async fn fault_during(fleet: &Fleet, id: u64, period: Duration, work: impl Future) -> Option<HealthFault> {
    let fault = Cell::new(None);
    let load = async {
        loop {
            let leader = fleet.live(1, 1).unwrap();
            fleet.spawn(async move { leader.write(1).await });
            fault.set(fault.get().or(fleet.live(1, id).unwrap().metrics().health().own().fault));
            fleet.world.let_pass(period).await;
        }
    };
    select(Box::pin(load), Box::pin(work)).await;
    fault.get()
}

#[test]
fn learner_is_awaited_until_it_has_applied_the_log_and_reports_no_fault() {
    with_defaults(async |fleet| {
        let leader = with_newcomer(fleet).await;
        (1..=3).for_each(|id| slow_down(fleet, id));
        let join = async { leader.add_learner(4, 0, Some(3 * REPLAY)).await.unwrap() };
        assert_eq!(fault_during(fleet, 4, 2 * ENTRY, join).await, None);
        assert!(applied(fleet, 1) <= applied(fleet, 4) + 10, "it has applied {}", applied(fleet, 4));
        leader.promote([4]).await.unwrap();
    });
}

#[test]
fn learner_is_promoted_only_once_it_has_applied_the_log() {
    with_defaults(async |fleet| {
        let leader = with_newcomer(fleet).await;
        leader.add_learner(4, 0, None).await.unwrap();
        fleet.world.let_pass(ms(100)).await;
        let error = leader.promote([4]).await.unwrap_err();
        assert_matches!(error, ChangeMembershipError::NotCaughtUp { id: 4, limit: 0, .. }, "{error}");
        // The leader has not got the report of that yet.
        fleet.until(2 * REPLAY, ms(1), "node 4 to apply", &|| applied(fleet, 4) == HISTORY).await;
        leader.promote([4]).await.unwrap();
    });
}

#[test]
fn replacement_waits_for_the_state_unless_a_voter_is_down() {
    for is_down in [false, true] {
        with_defaults(async |fleet| {
            let leader = with_newcomer(fleet).await;
            if is_down {
                fleet.kill(3);
                fleet.world.let_pass(ms(1000)).await;
            }
            leader.replace(3, 4, 0, 2 * REPLAY).await.unwrap();
            assert_eq!(applied(fleet, 4), if is_down { 0 } else { HISTORY });
        });
    }
}

#[test]
fn learner_that_hangs_in_its_catch_up_is_not_promoted_for_a_voter_that_is_down() {
    with_defaults(async |fleet| {
        let leader = with_newcomer(fleet).await;
        fleet.kill(3);
        fleet.replica(1, 4).unwrap().apply_faults.stall();
        leader.add_learner(4, 0, None).await.unwrap();
        fleet.world.let_pass(REPLAY).await;
        let error = leader.promote([4]).await.unwrap_err();
        assert_matches!(error, ChangeMembershipError::NotCaughtUp { id: 4, limit: 0, .. }, "{error}");
    });
}

#[test]
fn learner_whose_calls_are_merely_slow_is_soon_current_and_stays_so() {
    for period in [ms(500), ms(50)] {
        with_defaults(async |fleet| {
            let leader = with_newcomer(fleet).await;
            let faults = fleet.replica(1, 4).unwrap().apply_faults;
            faults.slow_down_entries(Duration::ZERO);
            faults.slow_down(ms(400));
            let join = async {
                leader.add_learner(4, 0, Some(ms(4000))).await.unwrap();
                for _ in 0..60 {
                    assert!(leader.metrics().health().condition(4).unwrap().is_current(), "{period:?}");
                    fleet.world.let_pass(ms(70)).await;
                }
            };
            fault_during(fleet, 4, period, join).await;
        });
    }
}

#[test]
fn learner_whose_backlog_cannot_shrink_is_promoted() {
    with_defaults(async |fleet| {
        let leader = with_newcomer(fleet).await;
        (1..=3).for_each(|id| slow_down(fleet, id));
        let join = async {
            leader.add_learner(4, 0, Some(3 * REPLAY)).await.unwrap();
            leader.promote([4]).await.unwrap();
        };
        fault_during(fleet, 4, ENTRY, join).await;
        assert!(applied(fleet, 4) + HISTORY / 2 < applied(fleet, 1), "the load has left time to catch up");
    });
}

#[test]
fn node_that_loses_ground_in_its_catch_up_reports_a_slow_state_machine() {
    with_defaults(async |fleet| {
        with_returning_voter(fleet).await;
        let fault = fault_during(fleet, 3, ENTRY * 4 / 5, fleet.world.let_pass(2 * REPLAY)).await;
        assert_eq!(fault, Some(HealthFault::ApplySlow));
    });
}

#[test]
fn build_that_waits_for_a_catch_up_is_not_reported_as_stalled() {
    let tuning = Tuning { snapshot_install_timeout_ms: 6000, ..Tuning::default() };
    simulate(BOTH_MODES, Config { tuning, ..Config::default() }, async |fleet| {
        with_returning_voter(fleet).await;
        fleet.world.let_pass(ms(100)).await;
        let voter = fleet.live(1, 3).unwrap();
        fleet.spawn(async move { voter.snapshot().await.is_ok() });
        assert_eq!(fault_during(fleet, 3, 4 * ENTRY, fleet.world.let_pass(ms(8000))).await, None);
        assert!(fleet.live(1, 3).unwrap().metrics().latest().is_building_snapshot);
    });
}

#[test]
fn hang_during_a_catch_up_is_reported_once_the_call_has_had_time_for_its_size() {
    with_defaults(async |fleet| {
        let leader = with_newcomer(fleet).await;
        fleet.replica(1, 4).unwrap().apply_faults.stall();
        leader.add_learner(4, 0, None).await.unwrap();
        let is_reported =
            || leader.metrics().health().peer(4).unwrap().fault == Some(HealthFault::ApplyStalled);
        fleet.until(7 * REPLAY, ms(500), "the report", &is_reported).await;
    });
}

#[test]
fn transfer_to_a_returning_voter_is_rejected_until_it_has_applied_the_log() {
    with_defaults(async |fleet| {
        let leader = with_returning_voter(fleet).await;
        let error = leader.transfer_leadership(Some(3)).await.unwrap_err();
        assert_matches!(error, TransferError::TooFarBehind { target: 3, limit: 0, .. }, "{error}");
        assert_eq!(leader.metrics().latest().counters.transfers_begun, 0);
        fleet.until(2 * REPLAY, ms(1), "node 3 to apply", &|| applied(fleet, 3) == HISTORY).await;
        assert_eq!(leader.transfer_leadership(Some(3)).await, Ok(3));
    });
}

/// Among equal voters, the leader would choose node 3.
#[test]
fn leave_skips_a_voter_that_has_only_just_got_its_backlog() {
    with_defaults(async |fleet| {
        let leader = with_returning_voter(fleet).await;
        fleet.world.let_pass(ms(60)).await;
        assert_eq!(leader.leave().await, Ok(Some(2)));
    });
}
