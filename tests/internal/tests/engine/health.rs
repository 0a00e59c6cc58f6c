//! Health reports, the ranking of successors, and a sick leader's hand-over, rule by rule. The simulator
//! covers lasting faults at random.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::monitoring::NodeHealth;
use openconsensus::wire::{Body, Quiesce};
use openconsensus::{ChangeMembershipError, Config, HealthFault, MembershipChange, TransferError, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Priorities, nodes,
};

const STALL: u64 = 1500;

fn config() -> Config {
    Config { tuning: Tuning { write_stall_timeout_ms: STALL, ..Tuning::default() }, ..Config::default() }
}

fn led_by_1(mut cluster: Cluster) -> Cluster {
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(10 * TIMEOUT);
    cluster
}

fn plain() -> Cluster {
    led_by_1(Cluster::with_config(3, config()))
}

fn quiesced() -> Cluster {
    let cluster = led_by_1(Cluster::of_hosts(3, config()));
    assert!(cluster.alive().all(|id| cluster.metrics(id).is_resting));
    cluster
}

/// What the leader knows of node `id`.
fn health(cluster: &Cluster, id: u64) -> NodeHealth {
    let leader = cluster.leader().expect("there is a leader");
    cluster.node(leader).engine().health(cluster.now).peer(id).expect("the node is a peer")
}

/// Stalls the state machines of `ids` on a new entry.
fn stall(cluster: &mut Cluster, ids: &[u64]) {
    ids.iter().for_each(|id| cluster.node_mut(*id).is_machine_slow = true);
    cluster.write(cluster.leader().unwrap(), 7);
    cluster.settle();
}

fn leave(cluster: &mut Cluster, is_lost: impl Fn(&Letter) -> bool) -> Option<u64> {
    let request = cluster.request();
    cluster.step(1, Input::HandOver { request });
    cluster.run_but(3 * TIMEOUT, is_lost);
    match cluster.reply(request) {
        Some(Reply::Transferred { leader }) => Some(*leader),
        _ => None,
    }
}

#[test]
fn leader_learns_of_a_stalled_state_machine_and_of_its_recovery() {
    for mut cluster in [plain(), quiesced()] {
        let (before, is_quiesced) = (cluster.committed(1), cluster.metrics(1).is_resting);
        stall(&mut cluster, &[3]);
        cluster.run(STALL - TIMEOUT);
        assert_eq!(health(&cluster, 3).fault, None);
        cluster.run(3 * TIMEOUT);
        let (healthy, sick) = (health(&cluster, 2), health(&cluster, 3));
        assert_eq!((healthy.applied, healthy.fault), (Some(before + 1), None));
        assert_eq!((sick.applied, sick.fault), (Some(before), Some(HealthFault::ApplyStalled)));
        assert!(STALL <= sick.apply_delay_ms);
        assert_eq!(cluster.metrics(1).is_resting, is_quiesced);

        // The first report of the recovery is lost.
        cluster.speed_up(3);
        cluster.run_but(TIMEOUT, |letter| letter.body().is_some_and(|body| matches!(body, Body::Health(_))));
        cluster.run(2 * TIMEOUT);
        let recovered = health(&cluster, 3);
        assert_eq!((recovered.applied, recovered.fault), (Some(before + 1), None));
    }
}

#[test]
fn stalled_disk_is_told_apart_from_a_dead_node() {
    let mut cluster = plain();
    cluster.slow_disk(3);
    cluster.write(1, 7);
    cluster.run(2 * TIMEOUT);
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::LogLagging));
    cluster.run(STALL);
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::DiskStalled));
    cluster.crash(3);
    cluster.run(5 * TIMEOUT);
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::Unreachable));
}

/// A node reports the end of a stall at once, but responds only to the next heartbeat.
#[test]
fn node_whose_stall_has_just_ended_is_not_unreachable() {
    let mut cluster = plain();
    cluster.slow_disk(3);
    cluster.write(1, 7);
    cluster.run(STALL + 4 * TIMEOUT);
    cluster.speed_up(3);
    cluster.run_but(TIMEOUT, |letter| letter.from == 3 && letter.is_heartbeat_response());
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::DiskStalled));
    cluster.run(TIMEOUT);
    assert_eq!(health(&cluster, 3).fault, None);
    cluster.crash(3);
    cluster.run(TIMEOUT + TIMEOUT / 4);
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::Unreachable));
}

#[test]
fn new_learner_is_unreachable_only_after_its_own_silence() {
    for mut cluster in [plain(), quiesced()] {
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        let is_lost = |letter: &Letter| {
            letter.from == 4 && !matches!(letter.body(), Some(Body::IdentityResponse { .. }))
        };
        cluster.run_but(TIMEOUT / 2, is_lost);
        assert_eq!(health(&cluster, 4).fault, None);
        cluster.run_but(TIMEOUT, is_lost);
        assert_eq!(health(&cluster, 4).fault, Some(HealthFault::Unreachable));
    }
}

#[test]
fn brief_network_error_does_not_mark_a_quiesced_peer_for_good() {
    let mut cluster = quiesced();
    cluster.step(1, Input::Unreachable { peer: 3 });
    cluster.run(10 * TIMEOUT);
    assert_eq!(health(&cluster, 3).fault, None);
}

#[test]
fn leader_that_stalls_again_much_later_hands_over_as_soon() {
    let mut cluster = plain();
    for _ in 0..3 {
        cluster.transfer(cluster.leader().unwrap(), Some(2));
        cluster.run(TIMEOUT);
        assert_eq!(cluster.leader(), Some(2));
        stall(&mut cluster, &[2]);
        cluster.run(STALL + TIMEOUT);
        assert_matches!(cluster.leader(), Some(1 | 3));
        cluster.speed_up(2);
        cluster.run(8 * STALL);
    }
}

#[test]
fn stalled_leader_hands_over_to_the_healthy_voter() {
    for mut cluster in [plain(), quiesced()] {
        let term = cluster.term(1);
        stall(&mut cluster, &[1, 3]);
        cluster.run(STALL - 100);
        assert_eq!(cluster.term(1), term);
        cluster.run(100 + TIMEOUT);
        assert_eq!(cluster.leader(), Some(2));
        cluster.run(4 * STALL);
        assert_eq!((cluster.leader(), cluster.term(2)), (Some(2), term + 1));
    }
}

#[test]
fn leader_stays_until_another_voter_does_better() {
    for mut cluster in [plain(), quiesced()] {
        let term = cluster.term(1);
        stall(&mut cluster, &[1, 2, 3]);
        cluster.run(4 * STALL);
        assert_eq!((cluster.term(1), cluster.metrics(1).counters.transfers_begun), (term, 0));
        cluster.speed_up(2);
        cluster.write(1, 8);
        cluster.run(2 * TIMEOUT);
        assert_eq!(cluster.leader(), Some(2));
    }
}

#[test]
fn stalled_voter_that_wins_an_election_hands_over_at_once() {
    let mut cluster = plain();
    stall(&mut cluster, &[3]);
    cluster.run(2 * STALL);
    cluster.crash(1);
    cluster.elect(3);
    cluster.run(TIMEOUT);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn long_command_does_not_move_leadership_to_a_voter_that_sends_no_reports() {
    let mut cluster = Cluster::with_config(3, config());
    cluster.elect(1);
    stall(&mut cluster, &[1, 2, 3]);
    cluster.run(2 * STALL);
    assert_eq!((cluster.leader(), cluster.metrics(1).counters.transfers_begun), (Some(1), 0));
}

#[test]
fn quiesced_follower_reports_a_stall_although_the_commit_message_was_lost() {
    let mut cluster = quiesced();
    assert_eq!(health(&cluster, 3).applied, Some(cluster.committed(1)));
    cluster.node_mut(3).is_machine_slow = true;
    cluster.write(1, 7);
    cluster.run_but(STALL + 4 * TIMEOUT, |letter| matches!(letter.body(), Some(Body::Commit { .. })));
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::ApplyStalled));
}

#[test]
fn successor_is_chosen_by_health_and_then_by_priority() {
    // Priorities are set late, so that no voter has asked for leadership.
    for (sick, unreachable, expected) in [(None, None, 2), (Some(2), None, 3), (None, Some(2), 3)] {
        let mut cluster = plain();
        stall(&mut cluster, sick.as_slice());
        cluster.run(2 * TIMEOUT);
        let _priorities = Priorities::set(&[0, 0, 5, 0]);
        unreachable.into_iter().for_each(|peer| cluster.step(1, Input::Unreachable { peer }));
        assert_eq!(leave(&mut cluster, |_| false), Some(expected), "{sick:?}, {unreachable:?}");
    }
}

#[test]
fn hand_over_moves_on_to_the_next_voter() {
    let mut cluster = plain();
    let is_lost = |letter: &Letter| letter.to == 3 && matches!(letter.body(), Some(Body::TimeoutNow));
    assert_eq!(leave(&mut cluster, is_lost), Some(2));
    let counters = cluster.metrics(1).counters;
    assert_eq!((counters.transfers_failed, counters.transfers_succeeded), (1, 1));
}

#[test]
fn healthy_leader_rejects_a_transfer_to_a_stalled_voter() {
    let mut cluster = plain();
    stall(&mut cluster, &[3]);
    cluster.run(STALL + TIMEOUT);
    let request = cluster.transfer(1, Some(3));
    let reply = cluster.reply(request);
    let expected = TransferError::TooFarBehind { target: 3, behind: 1, limit: 0 };
    assert_matches!(reply, Some(Reply::TransferFailed(error)) if *error == expected);
}

#[test]
fn stalled_learner_is_not_promoted() {
    let mut cluster = plain();
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.run(TIMEOUT);
    stall(&mut cluster, &[4]);
    cluster.run(STALL + TIMEOUT);
    let request = cluster.change(1, MembershipChange::Promote([4].into()));
    let reply = cluster.reply(request);
    let expected = ChangeMembershipError::NotCaughtUp { id: 4, behind: 1, limit: 0 };
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(error)) if *error == expected);
    cluster.speed_up(4);
    cluster.run(TIMEOUT);
    cluster.change(1, MembershipChange::Promote([4].into()));
    assert!(cluster.membership(1).is_voter(4));
}

#[test]
fn one_broken_link_does_not_depose_a_quiesced_leader() {
    let mut cluster = quiesced();
    let term = cluster.term(1);
    cluster.cut(1, 3);
    cluster.run(30 * TIMEOUT);
    assert_eq!((cluster.leader(), cluster.term(2)), (Some(1), term));
}

#[test]
fn woken_follower_repeats_a_lost_wake_up() {
    let mut cluster = quiesced();
    let term = cluster.term(1);
    cluster.step(3, Input::Wake);
    cluster.run_but(1, |letter| matches!(letter.body(), Some(Body::Quiesce(Quiesce::Wake))));
    assert!(cluster.node(3).engine().is_waking());
    cluster.run(TIMEOUT / 4);
    assert!(!cluster.node(3).engine().is_waking());
    assert_eq!(cluster.term(3), term);
}

#[test]
fn leader_passes_over_a_voter_whose_elections_are_paused() {
    let departures: [fn(&mut Cluster); 6] = [
        |cluster| _ = leave(cluster, |_| false),
        |cluster| _ = cluster.transfer(1, None),
        |cluster| _ = cluster.change(1, MembershipChange::Demote([1].into())),
        |cluster| cluster.step(1, Input::DiskFull { is_full: true }),
        |cluster| stall(cluster, &[1]),
        |cluster| {
            cluster.slow_disk(1);
            cluster.write(1, 7);
        },
    ];
    for (number, depart) in departures.into_iter().enumerate() {
        for (paused, other) in [(2, 3), (3, 2)] {
            for mut cluster in [plain(), quiesced()] {
                cluster.step(paused, Input::PauseElections { paused: true });
                cluster.settle();
                depart(&mut cluster);
                cluster.run(STALL + 3 * TIMEOUT);
                assert_eq!(cluster.leader(), Some(other), "departure {number}");
            }
        }
    }
}

#[test]
fn paused_voter_succeeds_if_the_other_is_sick() {
    let mut cluster = plain();
    cluster.step(2, Input::PauseElections { paused: true });
    stall(&mut cluster, &[3]);
    cluster.run(STALL + TIMEOUT);
    assert_eq!(leave(&mut cluster, |_| false), Some(2));
}

#[test]
fn state_machine_that_hangs_after_a_wait_for_the_log_is_never_called_slow() {
    let mut cluster = plain();
    cluster.slow_disk(3);
    stall(&mut cluster, &[3]);
    cluster.run(STALL / 3);
    cluster.complete_write(3);
    for _ in 0..STALL / 10 {
        cluster.run(10);
        assert_ne!(health(&cluster, 3).fault, Some(HealthFault::ApplySlow));
    }
    cluster.run(TIMEOUT);
    assert_eq!(health(&cluster, 3).fault, Some(HealthFault::ApplyStalled));
}
