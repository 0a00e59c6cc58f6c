//! Calls of a state machine that take long or hang.

use std::time::Duration;

use futures::future::join_all;
use openconsensus::{Config, HealthFault, Raft, SnapshotPolicy};

use super::fleet::{BOTH_MODES, Counter, Fleet, Mode, TIMEOUT, ms, simulate};

const HUNG_AFTER_MS: u64 = 20_000;

fn config() -> Config {
    let mut config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_bytes: Some(30 << 20),
        log_keep_entries: 0,
        ..Config::default()
    };
    config.tuning.snapshot_install_timeout_ms = HUNG_AFTER_MS;
    config
}

/// Stalls the `apply` of node 2 for `stall`, and returns how many snapshots it then needs. No log reports its
/// free space, so the node accepts 256 MiB meanwhile, and its leader may retain as much again.
async fn snapshots_after_stall(fleet: &Fleet, stall: Duration) -> u64 {
    async fn write_mib(leader: &Raft<Counter>, count: u64) {
        for _ in 0..count {
            leader.write(1 << 20).await.unwrap();
        }
    }
    let (leader, replica) = (fleet.bootstrap(1, &[1, 2, 3]).await, fleet.replica(1, 2).unwrap());
    replica.apply_faults.stall();
    write_mib(&leader, 300).await;
    fleet.world.let_pass(stall).await;
    write_mib(&leader, 100).await;
    replica.apply_faults.release();
    fleet.until(ms(60_000), ms(100), "node 2 to catch up", &|| replica.count.get() == 400).await;
    fleet.world.let_pass(TIMEOUT).await;
    fleet.metrics(1).find(|metrics| metrics.id == 2).unwrap().counters.snapshots_installed
}

#[test]
fn host_holds_the_log_for_a_peer_whose_apply_pauses() {
    simulate(&[Mode::Hosted], config(), async |fleet| {
        assert_eq!(snapshots_after_stall(fleet, ms(HUNG_AFTER_MS / 2)).await, 0);
    });
}

#[test]
fn host_holds_only_spare_log_for_a_peer_whose_apply_hangs() {
    simulate(&[Mode::Hosted], config(), async |fleet| {
        assert_eq!(snapshots_after_stall(fleet, ms(HUNG_AFTER_MS)).await, 1);
    });
}

/// On a host the group is quiesced, so nothing else makes the leader publish its health.
#[test]
fn idle_leader_reports_a_late_current_snapshot_until_it_returns() {
    simulate(BOTH_MODES, config(), async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        leader.write(1).await.unwrap();
        let last = leader.snapshot().await.unwrap().last.index;
        let open_time = (ms(2 * HUNG_AFTER_MS), fleet.world.any());
        *fleet.replica(1, 1).unwrap().count.open_time.lock().unwrap() = Some(open_time);
        let watch = leader.metrics();
        fleet.spawn(async move { leader.open_snapshot(last).await.is_ok() });
        for (time, fault) in [(0.9, None), (0.2, Some(HealthFault::SnapshotStalled)), (1.0, None)] {
            fleet.world.let_pass(ms(HUNG_AFTER_MS).mul_f64(time)).await;
            assert_eq!(watch.health().own().fault, fault);
        }
    });
}

#[test]
fn leader_gives_way_while_writes_wait_for_a_backup() {
    simulate(BOTH_MODES, config(), async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        leader.write(1).await.unwrap();
        let last = leader.snapshot().await.unwrap().last.index;
        *fleet.replica(1, 1).unwrap().count.open_time.lock().unwrap() = Some((ms(60_000), fleet.world.any()));
        let opener = leader.clone();
        fleet.spawn(async move { opener.open_snapshot(last).await.is_ok() });
        fleet.world.let_pass(TIMEOUT).await;
        fleet.spawn(async move { leader.write(1).await.is_ok() });
        let has_moved = || fleet.leader(1).is_some_and(|leader| leader.id != 1);
        fleet.until(ms(10_000), ms(100), "another leader", &has_moved).await;
    });
}

#[test]
fn leader_stays_while_writes_wait_for_the_snapshot_of_a_peer_and_names_that_call() {
    simulate(BOTH_MODES, config(), async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.kill(3);
        fleet.world.let_pass(TIMEOUT * 10).await;
        leader.write(1).await.unwrap();
        let (last, before) = (leader.snapshot().await.unwrap().last.index, fleet.leadership(1));
        leader.purge_log(last).await.unwrap();
        *fleet.replica(1, 1).unwrap().count.open_time.lock().unwrap() = Some((ms(60_000), fleet.world.any()));
        let watch = leader.metrics();
        fleet.restart(3).await;
        fleet.world.let_pass(TIMEOUT * 10).await;
        // The backlog outlasts several heartbeats after the call has returned.
        fleet.replica(1, 1).unwrap().apply_faults.slow_down(TIMEOUT * 2);
        let fault = async {
            fleet.world.let_pass(ms(HUNG_AFTER_MS / 2)).await;
            watch.health().own().fault
        };
        assert_eq!(futures::join!(leader.write(1), fault), (Ok(2), Some(HealthFault::SnapshotStalled)));
        assert_eq!(fleet.leadership(1), before);
    });
}

/// Host 1 leads three groups, and opens the first one's snapshot for a peer. Returns the leader of the
/// second.
async fn opening_for_a_peer(fleet: &Fleet) -> Raft<Counter> {
    let mut leaders = join_all((1..=3).map(|group| fleet.bootstrap(group, &[1, 2, 3, 4, 5]))).await;
    fleet.kill(3);
    fleet.world.let_pass(TIMEOUT * 10).await;
    leaders[0].write(1).await.unwrap();
    let last = leaders[0].snapshot().await.unwrap().last.index;
    leaders[0].purge_log(last).await.unwrap();
    *fleet.replica(1, 1).unwrap().count.open_time.lock().unwrap() = Some((ms(600_000), fleet.world.any()));
    fleet.restart(3).await;
    fleet.world.let_pass(TIMEOUT * 10).await;
    leaders.remove(1)
}

fn has_moved(fleet: &Fleet, group: u64) -> bool {
    fleet.leader(group).is_some_and(|leader| leader.id != 1)
}

/// The call occupies a database that all groups share. A successor would stall its own host, and hand the
/// group back.
#[test]
fn stalled_host_keeps_the_leader_that_opens_a_snapshot_for_a_peer_until_that_call_counts_as_hung() {
    simulate(&[Mode::Hosted], config(), async |fleet| {
        let busy = opening_for_a_peer(fleet).await;
        (2..=3).for_each(|group| fleet.replica(group, 1).unwrap().apply_faults.stall());
        fleet.spawn(async move { busy.write(1).await });
        fleet.until(ms(15_000), ms(100), "the idle group to move", &|| has_moved(fleet, 3)).await;
        fleet.world.let_pass(TIMEOUT * 10).await;
        assert!(!has_moved(fleet, 1));
        fleet.until(ms(30_000), ms(100), "the hung group to move", &|| has_moved(fleet, 1)).await;
    });
}

#[test]
fn host_with_a_stalled_log_also_moves_the_leader_that_opens_a_snapshot() {
    simulate(&[Mode::Hosted], config(), async |fleet| {
        let busy = opening_for_a_peer(fleet).await;
        (1..=3).for_each(|group| fleet.replica(group, 1).unwrap().log_faults.stall());
        fleet.spawn(async move { busy.write(1).await });
        fleet.until(ms(15_000), ms(100), "the idle group to move", &|| has_moved(fleet, 3)).await;
        fleet.until(TIMEOUT * 2, ms(10), "the opening group to move", &|| has_moved(fleet, 1)).await;
    });
}
