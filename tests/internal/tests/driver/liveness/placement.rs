//! Sick nodes and links in clusters with witnesses or zones.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::wire::Body;
use openconsensus::{Config, MembershipChange, Raft, SnapshotPolicy, Tuning, WriteError};
use openconsensus_tests::SnapshotFaults;

use super::fleet::{BOTH_MODES, Counter, Fleet, Mode, TIMEOUT, ms, simulate};

/// Runs `test` on a group that node 1 leads, on hosts and on standalone nodes. `layout` has the zone of each
/// voter, in upper case for a witness.
fn with_layout(layout: &str, commit_zones: u32, test: impl AsyncFn(&Fleet, Raft<Counter>)) {
    let tuning = Tuning {
        write_stall_timeout_ms: 2000,
        log_hold_entries_max: 100,
        metrics_interval_ms: 100,
        ..Tuning::default()
    };
    let config = Config {
        election_timeout_ms: 500,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(50),
        log_keep_entries: 0,
        tuning,
        ..Config::default()
    };
    let members = || (1..).zip(layout.chars());
    simulate(BOTH_MODES, config, async |fleet| {
        members().for_each(|(id, zone)| fleet.disks[&id].lock().is_witness = zone.is_uppercase());
        let leader = fleet.bootstrap(1, &Vec::from_iter(members().map(|(id, _)| id))).await;
        fleet.world.let_pass(TIMEOUT).await;
        let zones = members().map(|(id, zone)| (id, zone.to_lowercase().to_string())).collect();
        leader.change_membership(MembershipChange::SetZones(zones), None).await.unwrap();
        if 1 < commit_zones {
            leader.change_membership(MembershipChange::SetCommitZones(commit_zones), None).await.unwrap();
        }
        fleet.world.let_pass(TIMEOUT).await;
        test(fleet, leader).await;
    });
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Write,
    Read,
}

/// The stall timeout and three maximum election timeouts. By then a leader has reacted to a fault.
const REACTION: Duration = ms(5000);

async fn assert_serves(fleet: &Fleet, owed: Call) {
    assert_serves_after(fleet, owed, REACTION).await;
}

/// Writes and reads on every node, until an `owed` call succeeds after `time`. Asserts that those never fail
/// for the recovery time.
async fn assert_serves_after(fleet: &Fleet, owed: Call, time: Duration) {
    let (begin, served_at) = (fleet.world.elapsed(), Arc::new(Mutex::new([fleet.world.elapsed(); 2])));
    while served_at.lock().unwrap()[owed as usize] < begin + time {
        let nodes = (1..=5).filter_map(|id| fleet.live(1, id)).filter(|raft| !raft.is_witness());
        for (raft, call) in nodes.flat_map(|raft| [(raft.clone(), Call::Write), (raft, Call::Read)]) {
            let (served_at, world) = (served_at.clone(), fleet.world.clone());
            fleet.spawn(async move {
                let is_served = match call {
                    Call::Write => raft.write(1).await.is_ok(),
                    Call::Read => raft.read().await.is_ok(),
                };
                if is_served {
                    served_at.lock().unwrap()[call as usize] = world.elapsed();
                }
            });
        }
        fleet.world.let_pass(2 * TIMEOUT).await;
        let outage = fleet.world.elapsed() - served_at.lock().unwrap()[owed as usize];
        assert!(
            outage <= fleet.recovery_max(),
            "{:?}: no {owed:?} for {outage:?}: {:?}",
            fleet.mode,
            fleet.leader(1)
        );
    }
}

/// The links that `is_faulty` selects lose entries, and carry everything else.
fn lose_entries(fleet: &Fleet, is_faulty: impl Fn(u64, u64) -> bool + Send + 'static) {
    fleet.set_filter(move |from, to, message| {
        !(is_faulty(from, to) && matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty()))
    });
}

/// Makes node `id` miss `writes` writes of `bytes` each, and leaves it down.
async fn leave_behind(fleet: &Fleet, leader: &Raft<Counter>, id: u64, writes: usize, bytes: u64) {
    fleet.kill(id);
    fleet.world.let_pass(3 * TIMEOUT).await;
    for _ in 0..writes / 20 {
        leader.write_many(vec![bytes; 20]).await.unwrap();
    }
}

#[test]
fn only_current_replica_is_not_removed_while_the_other_awaits_a_snapshot() {
    for layout in ["abC", "abCD"] {
        with_layout(layout, 1, async |fleet, leader| {
            leave_behind(fleet, &leader, 2, 300, 1).await;
            fleet.network.set_snapshot_faults(SnapshotFaults {
                chunk_delay: 10 * TIMEOUT,
                ..SnapshotFaults::default()
            });
            fleet.restart(2).await;
            fleet.world.let_pass(TIMEOUT).await;
            let removing = leader.clone();
            fleet.spawn(async move {
                removing.change_membership(MembershipChange::Remove([1].into()), None).await
            });
            fleet.world.let_pass(2 * TIMEOUT).await;
            if leader.metrics().latest().is_removed(1) {
                fleet.wipe(1);
            }
            assert_serves(fleet, Call::Write).await;
            assert!(300 < fleet.replica(1, 2).unwrap().count.get());
        });
    }
}

#[test]
fn leader_that_cannot_reach_a_required_zone_yields_to_one_that_can() {
    for (layout, far) in [("aab", 3..=3), ("aaabb", 4..=5)] {
        with_layout(layout, 2, async |fleet, _| {
            far.clone().for_each(|id| fleet.network.cut(1, id));
            assert_serves(fleet, Call::Write).await;
        });
    }
}

/// On a host, the leader quiesces during the outage, and has no tick at which to ask whether node 2 reaches
/// the zone.
#[test]
fn idle_leader_that_rejects_a_write_for_a_lost_zone_invites_another_voter() {
    with_layout("aab", 2, async |fleet, leader| {
        fleet.kill(3);
        fleet.world.let_pass(40 * TIMEOUT).await;
        let has_invited = Arc::new(AtomicBool::new(false));
        let seen = has_invited.clone();
        fleet.set_filter(move |_, _, message| {
            seen.fetch_or(matches!(message.body, Body::TrialInvitation { .. }), Ordering::Relaxed);
            true
        });
        assert_matches!(leader.write(1).await, Err(WriteError::ZonesUnavailable { .. }));
        fleet.soon("an invitation", || has_invited.load(Ordering::Relaxed)).await;
    });
}

/// Node 4 responds, but has filled its retained log and accepts no more entries. Only node 5 reaches node 2,
/// and node 3 would claim first.
#[test]
fn leader_that_reaches_only_a_sick_second_zone_yields() {
    with_layout("abaca", 2, async |fleet, leader| {
        fleet.replica(1, 4).unwrap().apply_faults.stall();
        fleet.replica(1, 5).unwrap().log_faults.slow_down(ms(20));
        [1, 3].into_iter().for_each(|id| fleet.network.cut(id, 2));
        fleet.spawn(async move { leader.write_many(vec![4 << 20; 300]).await });
        assert_serves(fleet, Call::Write).await;
    });
}

/// Node 4 responds to every voter, but accepts no entries.
#[test]
fn leader_stays_while_one_other_zone_is_down_and_one_is_sick() {
    for has_stalled_disk in [false, true] {
        with_layout("abaca", 2, async |fleet, leader| {
            let (sick, leadership) = (fleet.replica(1, 4).unwrap(), fleet.leadership(1));
            if has_stalled_disk { sick.log_faults } else { sick.apply_faults }.stall();
            fleet.kill(2);
            fleet.spawn(async move { leader.write_many(vec![4 << 20; 300]).await });
            assert_serves_after(fleet, Call::Read, 3 * REACTION).await;
            assert_eq!(fleet.leadership(1), leadership, "{:?}", (fleet.mode, has_stalled_disk));
        });
    }
}

/// Node 3 applies nothing, but still accepts entries. Only node 4 reaches node 2, and not before commits have
/// stalled.
#[test]
fn leader_that_is_cut_off_from_a_zone_yields_beside_a_slow_third_zone() {
    with_layout("abca", 3, async |fleet, leader| {
        fleet.replica(1, 3).unwrap().apply_faults.stall();
        leader.write(1).await.unwrap();
        [1, 3, 4].into_iter().for_each(|id| fleet.network.cut(id, 2));
        fleet.spawn(async move { leader.write(1).await });
        fleet.world.let_pass(REACTION).await;
        fleet.network.heal();
        [1, 3].into_iter().for_each(|id| fleet.network.cut(id, 2));
        assert_serves(fleet, Call::Write).await;
    });
}

/// The leader has purged what node 2 lacks, and cannot build a snapshot. The witness still has those entries.
#[test]
fn stuck_leader_yields_to_a_voter_that_only_the_witness_can_catch_up() {
    with_layout("abC", 1, async |fleet, leader| {
        leave_behind(fleet, &leader, 2, 60, 1).await;
        let snapshot = leader.snapshot().await.unwrap();
        leader.purge_log(snapshot.last.index).await.unwrap();
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        fleet.spawn(async move { leader.write(1).await });
        fleet.restart(2).await;
        assert_serves(fleet, Call::Write).await;
    });
}

/// Its quorum needs nodes 3 and 4, which need a snapshot. Node 2 could send one.
#[test]
fn leader_that_cannot_open_its_snapshot_yields() {
    with_layout("aabbc", 1, async |fleet, leader| {
        fleet.kill(3);
        leave_behind(fleet, &leader, 4, 200, 1).await;
        fleet.world.let_pass(TIMEOUT).await;
        fleet.kill(5);
        fleet.replica(1, 1).unwrap().count.hangs_on_open.store(true, Ordering::SeqCst);
        futures::join!(fleet.restart(3), fleet.restart(4));
        assert_serves(fleet, Call::Write).await;
    });
}

#[test]
fn stuck_leader_that_reaches_only_the_witness_yields() {
    with_layout("abC", 1, async |fleet, _| {
        fleet.network.cut(1, 2);
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        assert_serves(fleet, Call::Write).await;
    });
}

#[test]
fn leader_whose_only_link_loses_entries_yields_beside_a_witness() {
    with_layout("abC", 1, async |fleet, _| {
        fleet.network.cut(1, 2);
        lose_entries(fleet, |from, _| from == 1);
        assert_serves(fleet, Call::Write).await;
    });
}

/// Only the witness gets the last entries of node 1, so it wins the next election.
#[test]
fn witness_does_not_hand_back_to_the_sick_leader() {
    for is_fourth_down in [false, true] {
        with_layout("aabbC", 1, async |fleet, leader| {
            lose_entries(fleet, |from, to| from == 1 && to < 4);
            leader.write(1).await.unwrap();
            if is_fourth_down {
                fleet.kill(4);
            }
            lose_entries(fleet, |from, to| from == 1 && to < 5);
            assert_serves(fleet, Call::Write).await;
        });
    }
}

/// Node 2 is the only full member of its zone. It responds, but stores nothing.
#[test]
fn reads_continue_while_a_required_zone_is_sick() {
    for (layout, has_stalled_disk) in [("aba", true), ("aba", false), ("abC", true), ("abC", false)] {
        with_layout(layout, 2, async |fleet, _| {
            if has_stalled_disk {
                fleet.replica(1, 2).unwrap().log_faults.stall();
            } else {
                lose_entries(fleet, |_, to| to == 2);
            }
            assert_serves(fleet, Call::Read).await;
        });
    }
}

/// The slow member fills its retained log and accepts no more entries. Every leader would wait for it.
#[test]
fn leader_stays_while_the_only_member_of_a_required_zone_applies_too_slowly() {
    with_layout("aba", 2, async |fleet, leader| {
        fleet.replica(1, 2).unwrap().apply_faults.slow_down_entries(60 * TIMEOUT);
        let leadership = fleet.leadership(1);
        let writer = leader.clone();
        fleet.spawn(async move { writer.write_many(vec![4 << 20; 300]).await });
        fleet.world.let_pass(4 * TIMEOUT).await;
        assert_serves(fleet, Call::Read).await;
        assert!(leader.metrics().latest().committed < leader.metrics().latest().last.index, "no write waits");
        assert_eq!(fleet.leadership(1), leadership);
    });
}

/// The witness must learn the commit index before it hands back, or no node knows it any more.
#[test]
fn reads_continue_after_a_witness_has_led_in_a_zone_outage() {
    with_layout("abA", 2, async |fleet, _| {
        lose_entries(fleet, |_, to| to == 2);
        assert_serves(fleet, Call::Read).await;
        fleet.live(1, 3).unwrap().force_campaign().unwrap();
        assert_serves(fleet, Call::Read).await;
    });
}

#[test]
fn reads_continue_when_a_preferred_voter_appears_in_a_zone_outage() {
    with_layout("aab", 2, async |fleet, leader| {
        leader.change_membership(MembershipChange::UpdateNodes([(2, 1)].into()), None).await.unwrap();
        fleet.kill(3);
        fleet.world.let_pass(3 * TIMEOUT).await;
        // Its probation ends meanwhile.
        assert_serves_after(fleet, Call::Read, fleet.recovery_max() + REACTION).await;
    });
}

/// Node 3 needs 40 seconds for what it has missed.
#[test]
fn raising_the_zone_rule_while_a_zone_catches_up_does_not_stop_writes() {
    with_layout("aab", 1, async |fleet, leader| {
        leave_behind(fleet, &leader, 3, 40, 1 << 20).await;
        [1, 2].into_iter().for_each(|from| fleet.network.set_link_bandwidth(from, 3, 1 << 20));
        fleet.restart(3).await;
        fleet.world.let_pass(TIMEOUT).await;
        fleet.spawn(async move { leader.change_membership(MembershipChange::SetCommitZones(2), None).await });
        assert_serves(fleet, Call::Write).await;
    });
}

#[test]
fn write_that_was_appended_just_before_a_zone_outage_ends_as_unknown() {
    with_layout("aab", 2, async |fleet, leader| {
        fleet.replica(1, 3).unwrap().log_faults.stall();
        fleet.world.let_pass(ms(1)).await;
        let lose_zone = async {
            fleet.world.let_pass(ms(50)).await;
            fleet.kill(3);
        };
        let write = fleet.within(fleet.recovery_max(), "a response", leader.write(1));
        let (outcome, ()) = futures::join!(write, lose_zone);
        assert_matches!(outcome, Err(WriteError::Unknown { .. }), "{:?}: {outcome:?}", fleet.mode);
    });
}

#[test]
fn comparison_finds_the_odd_replica_among_the_full_ones() {
    with_layout("abcDE", 1, async |fleet, leader| {
        fleet.replica(1, 3).unwrap().count.corrupt();
        let comparison = leader.compare_replicas(Duration::from_secs(20)).await.unwrap();
        assert_eq!(comparison.diverged(), BTreeSet::from([3]), "{comparison}");
    });
}

#[test]
fn idle_group_with_a_witness_survives_the_loss_of_its_leader() {
    with_layout("abC", 1, async |fleet, _| {
        fleet.world.let_pass(4 * TIMEOUT).await;
        assert!(fleet.mode == Mode::Standalone || fleet.metrics(1).all(|node| node.is_resting));
        fleet.kill(1);
        fleet.soon("node 2 to lead", || fleet.leader(1).is_some_and(|leader| leader.id == 2)).await;
        fleet.leading(1).unwrap().write(1).await.unwrap();
    });
}

#[test]
fn write_ends_although_the_bootstrap_never_completes() {
    super::fleet::in_both_modes(async |fleet| {
        lose_entries(fleet, |_, _| true);
        let (leader, _other) = (fleet.open(1, 1).await, fleet.open(1, 2).await);
        let founder = leader.clone();
        fleet.spawn(async move { founder.initialize([(1, 0), (2, 0)].into()).await });
        fleet.soon("a leader", || fleet.leader(1).is_some()).await;
        let outcome = fleet.within(fleet.recovery_max() + 2 * TIMEOUT, "a write", leader.write(1)).await;
        assert_matches!(outcome, Err(WriteError::Transferring));
    });
}

#[test]
fn write_wakes_an_idle_leader_that_is_cut_off_from_a_zone() {
    with_layout("aab", 2, async |fleet, leader| {
        fleet.world.let_pass(4 * TIMEOUT).await;
        fleet.set_filter(|from, to, _| ![(1, 3), (3, 1)].contains(&(from, to)));
        fleet.world.let_pass(8 * TIMEOUT).await;
        drop(leader.write(1).await);
        fleet.soon("node 2 to lead", || fleet.leader(1).is_some_and(|leader| leader.id == 2)).await;
    });
}
