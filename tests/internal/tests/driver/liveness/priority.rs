//! Election priorities on complete nodes, standalone and on hosts.

use std::time::Duration;

use futures::future::join_all;
use openconsensus::{MembershipChange, Raft};

use super::fleet::{Counter, Fleet, TIMEOUT, in_both_modes, ms, on_hosts};

/// Covers the longest probation of the preferred voter, plus one leadership transfer.
const PROBATION: Duration = ms(16_000);
const BACKOFF: Duration = ms(100_000);

async fn set_priority(raft: &Raft<Counter>, id: u64, priority: u32) {
    raft.change_membership(MembershipChange::UpdateNodes([(id, priority)].into()), None).await.unwrap();
}

/// Node 1 leads, and node 3 has just become the preferred voter.
async fn preferring_3(fleet: &Fleet, group: u64) -> Raft<Counter> {
    let first = fleet.bootstrap(group, &[1, 2, 3]).await;
    set_priority(&first, 3, 1).await;
    first
}

fn leads(fleet: &Fleet, group: u64, id: u64) -> bool {
    fleet.leader(group).is_some_and(|leader| leader.id == id)
}

async fn leads_within(fleet: &Fleet, limit: Duration, id: u64) {
    fleet.until(limit, ms(100), &format!("node {id} to lead"), &|| leads(fleet, 1, id)).await;
}

async fn keeps_leader_for(fleet: &Fleet, time: Duration) {
    fleet.soon("a leader", || fleet.leader(1).is_some()).await;
    let term = fleet.leader(1).unwrap().term;
    fleet.world.let_pass(time).await;
    assert_eq!(fleet.leader(1).map(|leader| leader.term), Some(term), "{:?}", fleet.mode);
}

#[test]
fn leadership_follows_updated_priorities_and_no_write_fails() {
    in_both_modes(async |fleet| {
        let first = preferring_3(fleet, 1).await;
        for count in 1..=160 {
            assert_eq!(fleet.within(TIMEOUT, "a write", first.write(1)).await.unwrap(), count);
            fleet.world.let_pass(ms(100)).await;
        }
        assert!(leads(fleet, 1, 3));
        set_priority(&first, 2, 2).await;
        leads_within(fleet, BACKOFF + PROBATION, 2).await;
        keeps_leader_for(fleet, PROBATION).await;
    });
}

#[test]
#[ignore = "needs a long run"]
fn graceful_restart_is_not_undone_before_the_backoff() {
    in_both_modes(async |fleet| {
        preferring_3(fleet, 1).await;
        leads_within(fleet, PROBATION, 3).await;
        fleet.live(1, 3).unwrap().leave().await.unwrap();
        fleet.restart(3).await;
        keeps_leader_for(fleet, BACKOFF - TIMEOUT).await;
        leads_within(fleet, PROBATION + TIMEOUT, 3).await;
    });
}

#[test]
fn voter_with_a_stalled_store_takes_over_only_after_it_recovers() {
    for stalls_log in [true, false] {
        in_both_modes(async |fleet| {
            let first = preferring_3(fleet, 1).await;
            fleet.world.let_pass(TIMEOUT).await;
            let replica = fleet.replica(1, 3).unwrap();
            let faults = if stalls_log { replica.log_faults } else { replica.apply_faults };
            faults.stall();
            if !stalls_log {
                first.write(1).await.unwrap();
            }
            keeps_leader_for(fleet, PROBATION * 2).await;
            assert_eq!(first.metrics().latest().counters.transfers_begun, 0);
            faults.release();
            if !stalls_log {
                // Only a prompt apply shows the recovery.
                keeps_leader_for(fleet, PROBATION).await;
                first.write(1).await.unwrap();
            }
            leads_within(fleet, PROBATION, 3).await;
        });
    }
}

#[test]
#[ignore = "needs a long run"]
fn backoff_doubles_when_preferred_voter_keeps_failing() {
    on_hosts(async |fleet| {
        let first = preferring_3(fleet, 1).await;
        leads_within(fleet, PROBATION, 3).await;
        for backoff in [BACKOFF, BACKOFF * 2] {
            fleet.world.let_pass(TIMEOUT).await;
            fleet.replica(1, 3).unwrap().apply_faults.fail_write(1);
            drop(first.write(1).await);
            fleet.soon("node 3 to fail", || fleet.live(1, 3).is_none()).await;
            fleet.soon("a failover", || fleet.leader(1).is_some()).await;
            fleet.restart(3).await;
            keeps_leader_for(fleet, backoff - TIMEOUT).await;
            leads_within(fleet, PROBATION + TIMEOUT, 3).await;
        }
    });
}

#[test]
fn groups_quiesce_without_their_preferred_host_and_move_when_it_returns() {
    on_hosts(async |fleet| {
        let firsts = join_all((1..=10).map(|group| preferring_3(fleet, group))).await;
        let sent = || firsts.iter().map(|raft| raft.metrics().latest().counters.sent.messages()).sum::<u64>();
        fleet.quiesced(1).await;
        fleet.kill(3);
        fleet.world.let_pass(TIMEOUT * 10).await;
        let before = sent();
        keeps_leader_for(fleet, PROBATION).await;
        assert!(sent() - before <= 17, "only one group probes the dead host, once a second");

        fleet.restart(3).await;
        fleet.world.let_pass(TIMEOUT * 10).await;
        let are_quiesced = || (1..=10).all(|group| fleet.metrics(group).all(|node| node.is_resting));
        assert!(are_quiesced() && leads(fleet, 1, 1), "the probation needs no heartbeats");
        fleet.world.let_pass(PROBATION).await;
        assert!((1..=10).all(|group| leads(fleet, group, 3)) && are_quiesced());
    });
}

#[test]
#[ignore = "needs a long run"]
fn preferred_host_can_transfer_leadership_and_be_drained() {
    on_hosts(async |fleet| {
        preferring_3(fleet, 1).await;
        leads_within(fleet, PROBATION, 3).await;
        assert!(fleet.host(3).hand_over(1).await.is_empty());
        keeps_leader_for(fleet, BACKOFF - TIMEOUT).await;
        leads_within(fleet, PROBATION + TIMEOUT, 3).await;
        assert!(fleet.host(3).drain(1, TIMEOUT * 10, |_, _| Some((4, 1))).await.is_empty());
        leads_within(fleet, BACKOFF + PROBATION, 4).await;
    });
}

#[test]
fn voter_with_slow_apply_does_not_take_over_between_rare_writes() {
    in_both_modes(async |fleet| {
        let first = preferring_3(fleet, 1).await;
        let before = fleet.leadership(1);
        fleet.replica(1, 3).unwrap().apply_faults.slow_down(TIMEOUT * 6);
        for _ in 0..7 {
            first.write(1).await.unwrap();
            fleet.world.let_pass(TIMEOUT * 10).await;
            assert_eq!(fleet.leadership(1), before, "{:?}", fleet.mode);
        }
    });
}

#[test]
fn voter_whose_fsync_is_too_slow_to_win_does_not_depose_the_leader() {
    in_both_modes(async |fleet| {
        preferring_3(fleet, 1).await;
        let before = fleet.leadership(1);
        // Just within the maximum election timeout, and so longer than almost every actual one.
        fleet.replica(1, 3).unwrap().log_faults.slow_down(TIMEOUT * 2 - ms(20));
        fleet.world.let_pass(PROBATION + TIMEOUT * 8).await;
        assert!(leads(fleet, 1, 3) || fleet.leadership(1) == before, "{:?}", fleet.mode);
    });
}

#[test]
fn writes_on_every_node_wait_during_a_takeover() {
    in_both_modes(async |fleet| {
        let first = preferring_3(fleet, 1).await;
        for id in 1..=3 {
            fleet.replica(1, id).unwrap().log_faults.slow_down(ms(20));
        }
        let write_until_takeover = async |writer: u64| {
            let raft = fleet.live(1, writer % 3 + 1).unwrap();
            let mut random = fleet.world.generator();
            while raft.metrics().latest().leader != Some(3) {
                raft.write(1).await.unwrap_or_else(|error| panic!("node {}: {error}", raft.id()));
                fleet.world.let_pass(ms(random.u64(..40))).await;
            }
        };
        // The trial election is the last step before the takeover. Earlier writes would only cost time.
        let trials = || fleet.replica(1, 3).unwrap().log_faults.writes();
        fleet.world.let_pass(TIMEOUT).await;
        let (before, term) = (trials(), first.metrics().latest().term);
        let takeover = async {
            while trials() == before {
                fleet.world.let_pass(ms(10)).await;
            }
            assert!(leads(fleet, 1, 1));
            join_all((0..12).map(write_until_takeover)).await;
        };
        fleet.within(PROBATION, "the takeover", takeover).await;
        assert_eq!(fleet.leadership(1), Some((3, term + 1)));
    });
}
