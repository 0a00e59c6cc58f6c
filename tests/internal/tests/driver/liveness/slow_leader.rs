//! When a leader with a slow disk transfers leadership, and what keeps it from doing so.

use std::time::Duration;

use openconsensus::{HealthFault, Tuning};
use openconsensus_tests::sim_runtime::for_seeds;

use super::fleet::{Fleet, Mode, ms};

/// Longer than a slow leader stays.
const LONG: Duration = ms(45_000);

/// Three voters with the default configuration. Node 1 leads.
fn simulate(tuning: Tuning, test: impl AsyncFn(&Fleet)) {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver slow_leader::", 1, |sim| {
        sim.run(async {
            let fleet = Fleet::with_two_lanes(sim, Mode::Standalone, tuning).await;
            fleet.bootstrap(1, &[1, 2, 3]).await.write(1).await.unwrap();
            test(&fleet).await;
        });
    });
}

/// Writes for `time` while the fsyncs of the three nodes take `fsync_ms`, and returns the leader.
async fn leader_after(fleet: &Fleet, fsync_ms: [u64; 3], time: Duration) -> u64 {
    (1..).zip(fsync_ms).for_each(|(id, it)| fleet.replica(1, id).unwrap().log_faults.slow_down(ms(it)));
    let end = fleet.world.elapsed() + time;
    while fleet.world.elapsed() < end {
        fleet.live(1, 1).unwrap().write(1).await.unwrap();
        fleet.world.let_pass(ms(200)).await;
    }
    fleet.leader(1).unwrap().id
}

fn fault(fleet: &Fleet) -> Option<HealthFault> {
    fleet.live(1, 1).unwrap().metrics().health().own().fault
}

#[test]
fn slow_leader_waits_and_then_skips_a_voter_whose_elections_are_paused() {
    simulate(Tuning::default(), async |fleet| {
        // Among equals, the leader prefers the highest id.
        fleet.live(1, 3).unwrap().pause_elections(true).unwrap();
        assert_eq!(leader_after(fleet, [400, 0, 0], ms(30_000)).await, 1);
        assert_eq!(leader_after(fleet, [400, 0, 0], ms(15_000)).await, 2);
    });
}

#[test]
fn slow_leader_stays_if_only_paused_voters_are_faster() {
    simulate(Tuning::default(), async |fleet| {
        for id in [2, 3] {
            fleet.live(1, id).unwrap().pause_elections(true).unwrap();
        }
        let term = || fleet.live(1, 1).unwrap().metrics().latest().term;
        let first_term = term();
        assert_eq!(leader_after(fleet, [400, 0, 0], LONG).await, 1);
        assert_eq!(term(), first_term);
    });
}

#[test]
fn leader_that_is_always_a_little_slower_survives_a_few_long_fsyncs() {
    simulate(Tuning::default(), async |fleet| {
        assert_eq!(leader_after(fleet, [60, 0, 0], LONG).await, 1);
        assert_eq!(fault(fleet), Some(HealthFault::DiskSlow));
        assert_eq!(leader_after(fleet, [1000, 0, 0], ms(4000)).await, 1);
    });
}

#[test]
fn slow_leader_stays_if_every_quorum_has_a_disk_as_slow() {
    simulate(Tuning::default(), async |fleet| {
        assert_eq!(leader_after(fleet, [200, 200, 0], LONG).await, 1);
    });
}

#[test]
fn setting_keeps_a_slow_leader_but_not_a_stuck_one() {
    simulate(Tuning { slow_leader_transfer: false, ..Tuning::default() }, async |fleet| {
        assert_eq!(leader_after(fleet, [400, 0, 0], LONG).await, 1);
        assert_eq!(fault(fleet), Some(HealthFault::DiskSlow));
        fleet.replica(1, 1).unwrap().log_faults.stall();
        let first = fleet.live(1, 1).unwrap();
        fleet.spawn(async move { first.write(1).await });
        fleet.world.let_pass(fleet.recovery_max()).await;
        assert_ne!(fleet.leader(1).unwrap().id, 1);
    });
}
