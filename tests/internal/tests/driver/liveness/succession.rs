//! When a leader transfers leadership of its own accord, and which voter it chooses.

use futures::future::join_all;
use openconsensus::wire::Body;
use openconsensus::{Config, HealthFault, MembershipChange};

use super::fleet::{BOTH_MODES, Fleet, Mode, TIMEOUT, in_both_modes, ms, simulate};

#[derive(Clone, Copy, Debug)]
enum Departure {
    Leave,
    Remove,
}

/// Makes the leader, node 1, depart. Returns the node that leads before any election timeout could pass.
async fn successor(fleet: &Fleet, departure: Departure) -> Option<u64> {
    let leader = fleet.live(1, 1).unwrap();
    match departure {
        Departure::Leave => fleet.spawn(async move { leader.leave().await }),
        Departure::Remove => {
            fleet.spawn(
                async move { leader.change_membership(MembershipChange::Remove([1].into()), None).await },
            );
        }
    }
    fleet.world.let_pass(TIMEOUT / 2).await;
    fleet.leader(1).map(|leader| leader.id)
}

#[test]
fn leader_with_stuck_apply_is_replaced_and_reported() {
    in_both_modes(async |fleet| {
        let first = fleet.bootstrap(1, &[1, 2, 3]).await;
        first.write(1).await.unwrap();
        fleet.world.let_pass(TIMEOUT * 3).await;
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        fleet.spawn(async move { first.write(1).await });
        let replaced = async {
            while fleet.leader(1).is_none_or(|leader| leader.id == 1) {
                fleet.world.let_pass(ms(100)).await;
            }
            fleet.leading(1).unwrap().write(1).await.unwrap()
        };
        assert_eq!(fleet.within(fleet.recovery_max(), "a write on another leader", replaced).await, 3);
        let watch = fleet.leading(1).unwrap().metrics();
        let is_reported = || watch.health().peer(1).unwrap().fault == Some(HealthFault::ApplyStalled);
        fleet.soon("the new leader to report node 1", is_reported).await;
    });
}

/// Node 5 has nothing to apply before it leads, so it looks healthy.
#[test]
fn successor_with_stuck_apply_is_replaced_too() {
    simulate(BOTH_MODES, Config::default(), async |fleet| {
        let first = fleet.bootstrap(1, &[1, 2, 3, 4, 5]).await;
        first.write(1).await.unwrap();
        fleet.world.let_pass(TIMEOUT).await;
        fleet.replica(1, 5).unwrap().apply_faults.stall();
        fleet.set_filter(|from, _, message| from != 1 || !matches!(message.body, Body::Append { .. }));
        fleet.spawn(async move { first.write(1).await });
        let replaced = async {
            for sick in [1, 5] {
                while fleet.leader(1).is_none_or(|leader| leader.id == sick) {
                    fleet.world.let_pass(ms(20)).await;
                }
                assert!(sick == 5 || fleet.leader(1).unwrap().id == 5, "node 5 must be the first successor");
            }
            fleet.leading(1).unwrap().write(1).await.unwrap();
        };
        fleet.within(2 * fleet.recovery_max(), "a write on a third leader", replaced).await;
    });
}

#[test]
fn leave_skips_a_voter_that_lags_in_apply() {
    for (slow, fast) in [(2, 3), (3, 2)] {
        in_both_modes(async |fleet| {
            let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
            // It applies half as fast as the writes arrive.
            fleet.replica(1, slow).unwrap().apply_faults.slow_down_entries(ms(200));
            for _ in 0..4 {
                join_all((0..10).map(|_| leader.write(1))).await;
                fleet.world.let_pass(ms(1000)).await;
            }
            assert_eq!(successor(fleet, Departure::Leave).await, Some(fast), "{:?}", fleet.mode);
        });
    }
}

#[test]
fn departing_leader_prefers_the_highest_priority() {
    for departure in [Departure::Leave, Departure::Remove] {
        in_both_modes(async |fleet| {
            fleet.bootstrap_with_priorities(1, &[(1, 9), (2, 0), (3, 5), (4, 1)]).await;
            fleet.world.let_pass(TIMEOUT * 2).await;
            assert_eq!(successor(fleet, departure).await, Some(3), "{:?}, {departure:?}", fleet.mode);
        });
    }
}

#[test]
fn departing_leader_skips_an_unreachable_voter() {
    for departure in [Departure::Leave, Departure::Remove] {
        in_both_modes(async |fleet| {
            fleet.bootstrap_with_priorities(1, &[(1, 9), (2, 1), (3, 0), (4, 0), (5, 5)]).await;
            fleet.world.let_pass(TIMEOUT * 2).await;
            fleet.kill(5);
            // Long enough for a heartbeat to fail, but not for a timeout.
            fleet.world.let_pass(TIMEOUT / 2).await;
            let mut leader = successor(fleet, departure).await;
            if fleet.mode == Mode::Hosted {
                // A quiesced leader has sent node 5 nothing, so it first has to wait for that node's
                // response.
                fleet.world.let_pass(TIMEOUT * 2).await;
                leader = fleet.leader(1).map(|leader| leader.id);
            }
            assert_eq!(leader, Some(2), "{:?}, {departure:?}", fleet.mode);
        });
    }
}
