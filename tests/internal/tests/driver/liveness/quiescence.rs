//! Faults in quiesced groups.

use std::collections::BTreeMap;

use futures::future::join_all;
use openconsensus::wire::{Body, Quiesce, Recipient};
use openconsensus::{HealthFault, MembershipChange, Standing};

use super::fleet::{TIMEOUT, delay, in_both_modes, ms, on_hosts};

#[test]
fn late_quiesce_responses_and_a_lost_request_do_not_block_reads() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        for follower in [2, 3] {
            fleet.network.set_link_faults(follower, 1, delay(150));
        }
        let mut requests = 0;
        fleet.set_filter(move |_, _, message| {
            let is_request = matches!(message.body, Body::Quiesce(Quiesce::Request { .. }));
            requests += u32::from(is_request);
            !is_request || !(3..=4).contains(&requests)
        });
        fleet.quiesced(1).await;
        fleet.within(TIMEOUT * 2, "a read", leader.read()).await.unwrap();
    });
}

#[test]
fn quiesced_leader_names_a_dead_host_whenever_it_dies() {
    on_hosts(async |fleet| {
        let watch = fleet.bootstrap(1, &[1, 2, 3]).await.metrics();
        for _ in 0..3 {
            fleet.quiesced(1).await;
            fleet.world.let_pass(ms(fleet.world.random() % 100)).await;
            fleet.network.isolate(3);
            let is_named = || watch.health().peer(3).unwrap().fault == Some(HealthFault::Unreachable);
            fleet.soon("node 3 to be unreachable", is_named).await;
            fleet.network.heal();
        }
    });
}

#[test]
fn failed_voter_on_a_live_host_is_reported_and_not_counted() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.bootstrap(2, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        fleet.live(1, 3).unwrap().shutdown().await;
        fleet.soon("node 3 to be inactive", || !leader.metrics().latest().peers[&3].active).await;
        leader.change_membership(MembershipChange::Remove([2].into()), None).await.unwrap_err();
        assert_eq!(leader.write(1).await.unwrap(), 1);
    });
}

#[test]
fn failed_leader_on_a_live_host_is_replaced_without_a_request() {
    on_hosts(async |fleet| {
        // Groups 1 and 67 share a bucket.
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.bootstrap(67, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        let term = fleet.leader(67).unwrap().term;
        leader.shutdown().await;
        fleet.soon("a new leader", || fleet.leader(1).is_some()).await;
        fleet.quiesced(67).await;
        assert_eq!(fleet.leader(67).unwrap().term, term);
    });
}

#[test]
fn follower_that_stalls_during_compaction_gets_a_snapshot() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        let follower = fleet.replica(1, 3).unwrap();
        follower.log_faults.stall();
        // More bytes than may be in flight, and enough for an automatic snapshot. A manual one would wake the
        // group.
        for _ in 0..40 {
            leader.write(1 << 20).await.unwrap();
            fleet.world.let_pass(ms(100)).await;
        }
        assert!(20 < leader.metrics().latest().purged.index);
        follower.log_faults.release();
        fleet.soon("node 3 to catch up", || follower.count.get() == 40).await;
    });
}

#[test]
fn learners_whose_host_dies_before_their_first_entry_catch_up() {
    for returns_with_version_0 in [false, true] {
        on_hosts(async |fleet| {
            fleet.set_filter(|_, to, message| to != 4 || !matches!(message.body, Body::Append { .. }));
            for group in 1..=3 {
                let leader = fleet.bootstrap(group, &[1, 2, 3]).await;
                leader.write(1).await.unwrap();
                leader.add_learner(4, 0, None).await.unwrap();
            }
            fleet.world.let_pass(TIMEOUT).await;
            fleet.kill(4);
            fleet.world.let_pass(TIMEOUT * 10).await;
            // Version 0 sends no heartbeat before a replica has quiesced.
            fleet.set_filter(move |from, _, message| {
                !(returns_with_version_0 && from == 4 && message.route.is_none())
            });
            fleet.restart(4).await;
            let has_caught_up = |group| fleet.replica(group, 4).unwrap().count.get() == 1;
            fleet.soon("the learners to catch up", || (1..=3).all(has_caught_up)).await;
        });
    }
}

#[test]
fn learner_that_was_removed_while_down_can_be_drained() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        leader.add_learner(4, 0, Some(TIMEOUT)).await.unwrap();
        fleet.quiesced(1).await;
        fleet.kill(4);
        leader.change_membership(MembershipChange::Remove([4].into()), None).await.unwrap();
        fleet.world.let_pass(TIMEOUT * 10).await;
        fleet.restart(4).await;
        let learner = fleet.live(1, 4).unwrap();
        fleet
            .soon("the node to learn of its removal", || {
                learner.metrics().latest().standing == Standing::Removed
            })
            .await;
        assert!(fleet.host(4).drain(1, TIMEOUT, |_, _| None).await.is_empty());
        assert!(fleet.replica(1, 4).is_none());
    });
}

#[test]
fn try_write_succeeds_on_a_quiesced_follower() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        let mut succeeded = 0;
        for _ in 0..20 {
            succeeded += u32::from(fleet.live(1, 2).unwrap().try_write(1).await.is_ok());
            fleet.world.let_pass(ms(250)).await;
        }
        assert_eq!(succeeded, 20);
    });
}

#[test]
fn groups_elect_one_candidate_and_quiesce_after_a_host_dies() {
    on_hosts(async |fleet| {
        join_all((1..=30).map(|group| fleet.bootstrap(group, &[1, 2, 3]))).await;
        fleet.quiesced(1).await;
        let mut candidates = BTreeMap::new();
        fleet.set_filter(move |from, _, message| {
            if matches!(message.body, Body::VoteRequest { .. }) {
                assert_eq!(
                    *candidates.entry(message.recipient.group).or_insert(from),
                    from,
                    "two candidates"
                );
            }
            true
        });
        fleet.kill(1);
        fleet.world.let_pass(TIMEOUT * 2).await;
        assert!((1..=30).all(|group| fleet.leader(group).is_some()));
        fleet.world.let_pass(TIMEOUT * 6).await;
        let before = fleet.network.traffic().sent;
        fleet.world.let_pass(ms(2000)).await;
        // 80 host heartbeats, and the probes of one group per survivor.
        let sent = fleet.network.traffic().sent - before;
        assert!(sent <= 90, "{sent} messages");
    });
}

#[test]
fn groups_stay_quiesced_with_heartbeats_of_version_0() {
    on_hosts(async |fleet| {
        fleet.set_filter(|from, to, message| {
            if message.route.is_none() && (from == 1 || to == 1) {
                (message.term, message.recipient) = (0, Recipient::default());
            }
            true
        });
        fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.bootstrap(2, &[2, 3, 1]).await;
        fleet.quiesced(2).await;
        let before = fleet.network.traffic().sent;
        fleet.world.let_pass(ms(3000)).await;
        assert_eq!(fleet.network.traffic().sent - before, 6 * 30);
        fleet.kill(1);
        fleet.soon("a new leader", || fleet.leader(1).is_some()).await;
    });
}

#[test]
fn broken_link_to_one_voter_or_learner_does_not_depose_the_leader() {
    for far in [3, 4] {
        in_both_modes(async |fleet| {
            for group in 1..=2 {
                let leader = fleet.bootstrap(group, &[1, 2, 3]).await;
                fleet.open(group, 4).await;
                leader.add_learner(4, 0, None).await.unwrap();
            }
            fleet.world.let_pass(TIMEOUT * 3).await;
            let before = [1, 2].map(|group| fleet.leadership(group));
            fleet.network.cut(1, far);
            fleet.world.let_pass(TIMEOUT * 16).await;
            assert_eq!([1, 2].map(|group| fleet.leadership(group)), before, "{:?}, node {far}", fleet.mode);
        });
    }
}

#[test]
fn lost_wake_message_does_not_depose_the_leader() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1, 2, 3]).await;
        let before = fleet.leadership(1);
        for count in 1..=3 {
            fleet.quiesced(1).await;
            let mut is_lost = false;
            fleet.set_filter(move |_, to, message| {
                to != 1
                    || !matches!(message.body, Body::Quiesce(Quiesce::Wake))
                    || std::mem::replace(&mut is_lost, true)
            });
            let written = fleet.live(1, 3).unwrap().write(1).await;
            fleet.world.let_pass(TIMEOUT * 2).await;
            assert_eq!((fleet.leadership(1), written.ok()), (before, Some(count)));
        }
    });
}
