//! Clusters in which every node is slow, so that another leader would not help.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, join, join_all, select};
use openconsensus::{Config, HealthFault, Term, Tuning, WriteError};
use openconsensus_tests::sim_runtime::for_seeds;

use super::fleet::{Fleet, Mode, TIMEOUT, in_both_modes, ms};

const VOTERS: [u64; 3] = [1, 2, 3];

/// Runs `clients` closed-loop writers on the leader for `time`, and calls `on_tick` with the current leader.
/// Returns when each leader began.
async fn overload(
    fleet: &Fleet,
    clients: u64,
    time: Duration,
    on_tick: impl Fn(u64),
) -> Vec<(Duration, Term)> {
    let start = fleet.world.elapsed();
    let is_running = || fleet.world.elapsed() < start + time;
    let client = async |_| {
        while is_running() {
            let Some(leader) = fleet.leading(1) else {
                fleet.world.let_pass(TIMEOUT).await;
                continue;
            };
            if fleet.within(time, "a write", leader.write(1)).await.is_err() {
                fleet.world.let_pass(TIMEOUT).await;
            }
        }
    };
    let observer = async {
        let (mut leaders, mut delay_ms) = (Vec::new(), 0);
        while is_running() {
            if let Some((id, term)) = fleet.leadership(1) {
                on_tick(id);
                delay_ms = fleet.leading(1).unwrap().metrics().health().own().apply_delay_ms.max(delay_ms);
                if leaders.last().is_none_or(|(_, last)| *last < term) {
                    leaders.push((fleet.world.elapsed() - start, term));
                }
            }
            fleet.world.let_pass(TIMEOUT).await;
        }
        assert!(
            fleet.config.tuning.write_stall_timeout_ms <= delay_ms,
            "{delay_ms} ms is no overload: {leaders:?}"
        );
        leaders
    };
    join(join_all((0..clients).map(client)), observer).await.1
}

/// Callers with a timeout of 10 s offer twice the capacity for three minutes.
#[test]
fn rejections_last_as_long_as_the_overload() {
    in_both_modes(async |fleet| {
        let leader = fleet.bootstrap(1, &[1]).await;
        fleet.replica(1, 1).unwrap().apply_faults.slow_down_entries(ms(100));
        let times_out = async |number: u64| {
            fleet.world.let_pass(ms(50 * number)).await;
            let (write, timeout) = (leader.write(1), fleet.world.let_pass(ms(10_000)));
            matches!(select(write.boxed_local(), timeout.boxed_local()).await, Either::Right(_))
        };
        let timeouts = join_all((0..3600).map(times_out)).await;
        let per_minute = Vec::from_iter(timeouts.chunks(1200).map(|it| it.iter().filter(|it| **it).count()));
        assert!(0 < per_minute[0] && per_minute[1..] == [0, 0], "{:?}: {per_minute:?}", fleet.mode);

        fleet.world.let_pass(ms(1000)).await;
        assert!(join_all((0..100).map(|_| leader.write(1))).await.iter().all(Result::is_ok));
    });
}

#[test]
fn leadership_stays_if_all_nodes_apply_equally_slowly() {
    // One entry exceeds the stall timeout, or only the backlog does.
    for (clients, entry_time) in [(1, ms(7000)), (8, ms(1000))] {
        in_both_modes(async |fleet| {
            fleet.bootstrap(1, &VOTERS).await.write(1).await.unwrap();
            for id in VOTERS {
                fleet.replica(1, id).unwrap().apply_faults.slow_down_entries(entry_time);
            }
            let leaders = overload(fleet, clients, fleet.recovery_max() * 2, |_| {}).await;
            assert_eq!(leaders.len(), 1, "{:?}, {clients} clients: {leaders:?}", fleet.mode);
        });
    }
}

#[test]
#[ignore = "needs a long run"]
fn leadership_settles_if_leading_makes_apply_slow() {
    in_both_modes(async |fleet| {
        fleet.bootstrap(1, &VOTERS).await.write(1).await.unwrap();
        // The followers keep up, so each leader sees a better voter. One entry exceeds the stall timeout,
        // because a node admits no backlog that would.
        let burden = |leader| {
            for id in VOTERS {
                let entry_time = ms(if id == leader { 8000 } else { 100 });
                fleet.replica(1, id).unwrap().apply_faults.slow_down_entries(entry_time);
            }
        };
        let time = fleet.recovery_max() * 8;
        let leaders = overload(fleet, 1, time, burden).await;
        assert!(leaders.iter().all(|(since, _)| *since < time / 2), "{:?}: {leaders:?}", fleet.mode);
    });
}

/// No backlog reaches the stall timeout here, so only the comparison of speeds moves leadership.
#[test]
#[ignore = "needs a long run"]
fn leadership_moves_ever_more_rarely_if_each_leader_is_slower_than_its_followers() {
    in_both_modes(async |fleet| {
        fleet.bootstrap(1, &VOTERS).await.write(1).await.unwrap();
        let mut terms = Vec::new();
        for _ in 0..1000 {
            if let Some((leader, term)) = fleet.leadership(1) {
                for id in VOTERS {
                    let entry_time = ms(if id == leader { 500 } else { 10 });
                    fleet.replica(1, id).unwrap().apply_faults.slow_down_entries(entry_time);
                }
                terms.push(term);
                drop(fleet.live(1, leader).unwrap().write(1).await);
            }
            fleet.world.let_pass(ms(50)).await;
        }
        let longest = terms.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap();
        let first = terms.partition_point(|term| *term == terms[0]);
        assert!(
            3 * first <= longest,
            "{:?}: the first leader served {first} writes, and none over {longest}",
            fleet.mode
        );
    });
}

#[test]
fn writes_that_wait_for_a_hung_apply_end_as_unknown_after_the_hand_over() {
    in_both_modes(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        let replica = fleet.replica(1, 1).unwrap();
        replica.apply_faults.stall();
        // They wait inside the call, for the next call, and in the write queue.
        let write = async |number: u64| {
            fleet.world.let_pass(ms(100 * number)).await;
            leader.write(1).await
        };
        for outcome in fleet.within(fleet.recovery_max(), "the writes", join_all((0..20).map(write))).await {
            assert_matches!(outcome, Err(WriteError::Unknown { .. }));
        }
        replica.apply_faults.release();
        assert_eq!(leader.write(1).await, Ok(22));
    });
}

#[test]
fn writes_queued_on_a_hung_follower_with_a_full_log_get_a_response() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver hung_follower", 1, |sim| {
        sim.run(async {
            let limit = Config::default().uncommitted_bytes_max;
            let tuning = Tuning { log_hold_bytes_max: Some(limit), ..Tuning::default() };
            let fleet = Fleet::with_two_lanes(sim, Mode::Standalone, tuning).await;
            let leader = fleet.bootstrap(1, &VOTERS).await;
            fleet.replica(1, 2).unwrap().apply_faults.stall();
            let size = 1 << 19;
            for _ in 0..2 * limit / size {
                leader.write(size).await.unwrap();
            }
            let follower = fleet.live(1, 2).unwrap();
            let writes = join_all((0..100).map(|_| follower.write(1)));
            let outcomes = fleet.within(2 * fleet.recovery_max(), "the writes", writes).await;
            let count = |is_it: fn(&WriteError<_>) -> bool| {
                outcomes.iter().filter(|outcome| outcome.as_ref().is_err_and(is_it)).count() as u64
            };
            let forwarded = count(|error| matches!(error, WriteError::Unknown { .. }));
            assert_eq!(forwarded + count(|error| matches!(error, WriteError::Busy { .. })), 100);
            let applied = leader.write(1).await.unwrap();
            assert_eq!(applied, 2 * limit / size + forwarded + 1, "a rejected write was applied");
        });
    });
}

#[test]
fn outpaced_follower_still_replaces_a_hung_leader() {
    in_both_modes(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        VOTERS[1..].iter().for_each(|id| fleet.replica(1, *id).unwrap().log_faults.slow_down(ms(100)));
        for _ in 0..100 {
            leader.write(1).await.unwrap();
        }
        let are_named =
            || leader.metrics().health().peers().all(|it| it.1.fault == Some(HealthFault::DiskSlow));
        fleet.soon("the faults", are_named).await;
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        fleet.within(fleet.recovery_max(), "the hand-over", leader.write(1)).await.unwrap_err();
        assert_ne!(fleet.leadership(1).unwrap().0, 1);
    });
}

#[test]
fn costly_single_commands_do_not_widen_the_window() {
    in_both_modes(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        VOTERS.iter().for_each(|id| fleet.replica(1, *id).unwrap().apply_faults.slow_down_entries(ms(500)));
        for _ in 0..3 {
            leader.write(1).await.unwrap();
        }
        fleet.cancel_after(ms(100), "a burst", join_all((0..1000).map(|_| leader.write(1)))).await;
        fleet.within(ms(5000), "the next write", leader.write(1)).await.unwrap();
    });
}

#[test]
fn hung_leader_without_a_successor_bounds_its_log() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver hung_leader", 1, |sim| {
        sim.run(async {
            let limit = Config::default().uncommitted_bytes_max;
            let tuning = Tuning { log_hold_bytes_max: Some(limit), ..Tuning::default() };
            let fleet = Fleet::with_two_lanes(sim, Mode::Standalone, tuning).await;
            let (leader, learner) = (fleet.bootstrap(1, &[1]).await, fleet.open(1, 2).await);
            leader.add_learner(2, 0, Some(TIMEOUT)).await.unwrap();
            fleet.replica(1, 1).unwrap().apply_faults.slow_down(ms(10_000));
            let size = 1 << 19;
            for _ in 0..limit / size {
                learner.write(size).await.unwrap();
            }
            let _at_the_limit = learner.write(size).await;
            assert_matches!(learner.write(size).await, Err(WriteError::Busy { .. }));
            fleet.replica(1, 1).unwrap().apply_faults.slow_down(Duration::ZERO);
            fleet.world.let_pass(ms(10_000)).await;
            learner.write(size).await.unwrap();
        });
    });
}
