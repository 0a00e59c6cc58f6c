//! Groups with nothing to do, on hosts that watch each other.

use std::time::Duration;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::{Body, Config, Entry, LogId, LogTime, Membership, MembershipChange, Message, Payload};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Outcome, nodes};

/// Longer than any node rests without looking whether its leader is still there.
const LONGEST_REST_MS: u64 = 20 * 60_000;

/// Three nodes at rest, and their leader.
fn at_rest() -> (Cluster, u64) {
    let mut cluster = Cluster::of_hosts(3, Config::default());
    let leader = cluster.elect_any();
    fall_asleep(&mut cluster);
    (cluster, leader)
}

fn fall_asleep(cluster: &mut Cluster) {
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "at rest", all_rest);
}

fn all_rest(cluster: &Cluster) -> bool {
    cluster.alive().all(|id| cluster.metrics(id).is_resting)
}

/// How many messages have left, but for those of hosts.
fn sent(cluster: &Cluster) -> u64 {
    cluster.alive().map(|id| cluster.metrics(id).counters.sent.messages()).sum()
}

/// A client wants a node to write, and tries again when it is told that nothing was appended. Returns how long it took.
fn time_of_write(cluster: &mut Cluster, id: u64) -> u64 {
    let begun = cluster.now;
    cluster.step(id, Input::Wake);
    loop {
        cluster.run_until(20 * ELECTION_TIMEOUT_MS, "known where writes belong", |cluster| {
            !cluster.node(id).engine().holds_writes()
        });
        // It would be woken for the client again, and so without end.
        assert!(!cluster.metrics(id).is_resting, "a node that has been asked for something rests");
        let write = cluster.write(id, 7);
        cluster.run_until(20 * ELECTION_TIMEOUT_MS, "answered", |cluster| {
            cluster.outcome(write) != Outcome::Open
        });
        if cluster.outcome(write) == Outcome::Applied {
            return (cluster.now - begun).as_millis() as u64;
        }
        assert_eq!(cluster.outcome(write), Outcome::NotLeader);
        cluster.run(1);
    }
}

#[test]
fn a_group_with_nothing_to_do_says_nothing() {
    let (mut cluster, _) = at_rest();
    let before = sent(&cluster);
    cluster.run(LONGEST_REST_MS / 3);
    assert_eq!(sent(&cluster), before);
    assert!(all_rest(&cluster));
}

#[test]
fn any_node_takes_a_write_at_once_and_the_group_rests_again() {
    for id in 1..=3 {
        let (mut cluster, leader) = at_rest();
        assert!(time_of_write(&mut cluster, id) <= 5);
        fall_asleep(&mut cluster);
        assert_eq!(cluster.leader(), Some(leader));
    }
}

/// Two thirds of all messages were heartbeats, offers of rest and their answers, when clients wrote to each of 1,000 groups a few times a
/// second: each write woke its group, and then it went to rest again.
#[test]
fn a_leader_at_rest_writes_and_nobody_wakes() {
    let (mut cluster, leader) = at_rest();
    let before = sent(&cluster);
    for command in 0..10 {
        let write = cluster.write(leader, command);
        cluster.run(ELECTION_TIMEOUT_MS / 2);
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        assert!(cluster.alive().all(|id| cluster.node(id).engine().is_resting()));
    }
    // Two followers are sent an entry and the news of its commit, and acknowledge it.
    assert_eq!(sent(&cluster) - before, 10 * 2 * 3);
    cluster.run(LONGEST_REST_MS / 4);
    // In the end they are offered rest once more, and take it.
    assert_eq!(sent(&cluster) - before, 10 * 2 * 3 + 2 * 2);
    assert!(cluster.alive().all(|id| cluster.commands(id).len() == 10));
}

fn is_confirmed(cluster: &Cluster, read: RequestId) -> bool {
    matches!(cluster.reply(read), Some(Reply::ReadReady { .. }))
}

/// A thousand groups that were read once each were busy for a second afterwards: each read woke its group.
#[test]
fn reads_are_confirmed_at_rest_and_nobody_wakes() {
    let (mut cluster, leader) = at_rest();
    for id in 1..=3 {
        let before = sent(&cluster);
        let read = cluster.read(id);
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(is_confirmed(&cluster, read));
        assert!(all_rest(&cluster), "node {id} was asked, {leader} leads");
        // An offer of rest to each follower and its answer; and a question to the leader, if another node is asked.
        assert_eq!(sent(&cluster) - before, if id == leader { 4 } else { 6 });
    }
}

#[test]
fn a_read_at_rest_whose_messages_are_lost_is_answered_all_the_same() {
    for id in 1..=3 {
        let (mut cluster, _) = at_rest();
        let read = cluster.read(id);
        cluster.lose_all();
        cluster.run_until(ELECTION_TIMEOUT_MS, "answered", |cluster| is_confirmed(cluster, read));
        fall_asleep(&mut cluster);
    }
}

/// Whoever is asked first looks whether the leader answers, and wakes the others when it does not.
#[test]
#[ignore = "needs a long run"]
fn when_a_leader_dies_alone_whoever_reads_is_answered_by_the_next_one() {
    let (mut cluster, leader) = at_rest();
    cluster.crash_alone(leader);
    let read = cluster.read(leader % 3 + 1);
    cluster.run_until(3 * ELECTION_TIMEOUT_MS, "answered", |cluster| is_confirmed(cluster, read));
}

/// Nobody would notice, because the leader has done all there is to do. The state machines of the others would lack the last command until
/// somebody writes again.
#[test]
fn the_last_commit_of_a_group_at_rest_arrives_though_it_was_lost() {
    let (mut cluster, leader) = at_rest();
    let write = cluster.write(leader, 7);
    cluster.run_until(ELECTION_TIMEOUT_MS, "answered", |cluster| cluster.outcome(write) == Outcome::Applied);
    cluster.lose_all();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert!(cluster.alive().all(|id| cluster.commands(id) == [7]));
    assert!(all_rest(&cluster));
}

#[test]
fn what_is_lost_while_a_leader_writes_at_rest_is_sent_again() {
    let (mut cluster, leader) = at_rest();
    let write = cluster.write(leader, 7);
    cluster.lose_all();
    cluster
        .run_until(2 * ELECTION_TIMEOUT_MS, "answered", |cluster| cluster.outcome(write) == Outcome::Applied);
    fall_asleep(&mut cluster);
    assert!(cluster.alive().all(|id| cluster.commands(id) == [7]));
}

/// Each read would have to ask a quorum, if the leader rested in between.
#[test]
fn a_leader_with_a_lease_keeps_it_as_long_as_it_is_used() {
    let config = Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() };
    let mut cluster = Cluster::of_hosts(3, config);
    let leader = cluster.elect_any();
    for _ in 0..50 {
        cluster.read_by_lease(leader);
        cluster.run(ELECTION_TIMEOUT_MS / 3);
        assert!(!cluster.metrics(leader).is_resting);
        assert!(cluster.metrics(leader).lease_ms.is_some());
    }
    fall_asleep(&mut cluster);
}

#[test]
fn when_the_host_of_a_leader_dies_another_node_leads_soon() {
    let (mut cluster, leader) = at_rest();
    cluster.run(LONGEST_REST_MS / 4);
    cluster.crash(leader);
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader().is_some());
    fall_asleep(&mut cluster);
}

/// The others still hear of its host, so nobody wakes them. Who asks for something must not wait for longer than if they had been awake.
#[test]
#[ignore = "needs a long run"]
fn when_a_leader_dies_alone_whoever_asks_is_answered_soon() {
    for offset in 1..=2 {
        let (mut cluster, leader) = at_rest();
        cluster.run(LONGEST_REST_MS / 4);
        cluster.crash_alone(leader);
        cluster.run(LONGEST_REST_MS / 4);
        assert_eq!(cluster.leader(), None);
        let other = (leader + offset - 1) % 3 + 1;
        let took = time_of_write(&mut cluster, other);
        assert!(took <= 2 * ELECTION_TIMEOUT_MS, "{took} ms");
    }
}

/// A leader was removed just when its follower had gone to rest and it had not. The follower did not wake for the entry that says so. The leader's store was
/// removed as soon as that was committed, and its host lived: for ten minutes the group had no leader.
#[test]
fn a_follower_at_rest_wakes_when_the_members_change_because_its_leader_may_not_be_one_any_more() {
    let (mut cluster, leader) = at_rest();
    cluster.crash_alone(leader);
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (term, last) = (cluster.term(followers[0]), cluster.metrics(followers[0]).last);
    let left = Membership::of_voters(followers.iter().map(|id| (*id, ())).collect());
    let removal = Entry {
        log_id: LogId::new(term, last.index + 1),
        time: LogTime::ZERO + Duration::from_secs(1 << 40),
        payload: Payload::Membership(left),
    };
    for id in &followers {
        let body = Body::Append { prev: last, entries: vec![removal.clone()].into(), commit: last.index };
        cluster.receive(*id, leader, Message::new(term, body));
    }
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader().is_some());
    fall_asleep(&mut cluster);
}

#[test]
fn when_a_leader_dies_alone_and_nobody_asks_it_is_noticed_in_the_end() {
    let (mut cluster, leader) = at_rest();
    cluster.crash_alone(leader);
    cluster.run(LONGEST_REST_MS + 10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.leader().is_some());
    assert!(all_rest(&cluster));
}

#[test]
fn a_group_rests_without_a_node_that_is_down_and_takes_it_up_again() {
    let (mut cluster, leader) = at_rest();
    let other = leader % 3 + 1;
    cluster.crash(other);
    time_of_write(&mut cluster, leader);
    fall_asleep(&mut cluster);
    cluster.step(leader, Input::HostDown { host: other });
    let before = sent(&cluster);
    cluster.run(60_000);
    assert_eq!(sent(&cluster), before);
    cluster.restart(other);
    cluster.run(10);
    assert_eq!(cluster.commands(other), [7], "it was told at once");
    fall_asleep(&mut cluster);
}

/// A leader with nothing to do sends no appends and no heartbeats that would name what a follower must have. The first offer of rest must do
/// it, or nobody would notice that the group has one copy less.
#[test]
fn a_follower_that_has_lost_acknowledged_entries_is_found_out_though_there_is_nothing_to_do() {
    let (mut cluster, leader) = at_rest();
    let other = leader % 3 + 1;
    let before = cluster.node(other).copy_as(other);
    time_of_write(&mut cluster, leader);
    fall_asleep(&mut cluster);
    cluster.crash(other);
    cluster.replace(before);
    cluster.restart(other);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(leader).peers[&other].replaced);
}

/// A learner never campaigns, so nobody would hear of it.
#[test]
fn a_learner_that_was_out_of_reach_is_taken_up_again() {
    let (mut cluster, leader) = at_rest();
    cluster.add_fresh(4);
    cluster.change(leader, MembershipChange::AddLearners(nodes([4])));
    fall_asleep(&mut cluster);
    cluster.isolate(&[4]);
    time_of_write(&mut cluster, leader);
    cluster.run(60_000);
    assert!(cluster.metrics(leader).is_resting);
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

/// The others elect a leader meanwhile. The old one must not sleep on, or it would not learn what they have written.
#[test]
fn a_leader_whose_host_has_stood_still_wakes() {
    let (mut cluster, leader) = at_rest();
    cluster.isolate(&[leader]);
    cluster.run_until(4 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader() != Some(leader));
    let next = cluster.leader().unwrap();
    time_of_write(&mut cluster, next);
    cluster.run(60_000);
    cluster.heal();
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(leader), [7]);
    fall_asleep(&mut cluster);
}
