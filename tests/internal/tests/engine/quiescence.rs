//! Quiescence: an idle group stops its heartbeats and relies on those between hosts, without losing liveness.

use std::assert_matches;
use std::time::Duration;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::{AppendResult, Body, Quiesce};
use openconsensus::{
    ChangeMembershipError, Config, Entry, LogId, LogTime, Membership, MembershipChange, Message, Payload,
    SnapshotPolicy, Standing, Tuning,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes};

const HEARTBEAT_MS: u64 = 30;

/// Longer than any quiesced node goes without checking its leader.
const QUIESCENCE_MS_MAX: u64 = 20 * 60_000;

/// Three quiesced voters. Node 1 leads.
fn quiesced(config: Config) -> Cluster {
    let mut cluster = Cluster::of_hosts(3, config);
    cluster.elect(1);
    quiesce(&mut cluster);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    cluster
}

fn quiesce(cluster: &mut Cluster) {
    cluster.run_until(10 * ELECTION_TIMEOUT_MS, "quiescence", |cluster| cluster.metrics(1).is_resting);
}

fn reply(cluster: &mut Cluster, request: RequestId) -> Reply<Test> {
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "a reply", |cluster| cluster.reply(request).is_some());
    cluster.reply(request).unwrap().clone()
}

fn is_offer(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::Quiesce(Quiesce::Request { .. })))
}

/// Three quiesced voters with an arbitrary leader, and that leader's id.
fn quiesced_with_any_leader() -> (Cluster, u64) {
    let mut cluster = Cluster::of_hosts(3, Config::default());
    let leader = cluster.elect_any();
    quiesce_all(&mut cluster);
    (cluster, leader)
}

fn quiesce_all(cluster: &mut Cluster) {
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "quiescence of all nodes", all_quiesced);
}

fn all_quiesced(cluster: &Cluster) -> bool {
    cluster.alive().all(|id| cluster.metrics(id).is_resting)
}

/// The number of messages sent so far, excluding host heartbeats.
fn sent(cluster: &Cluster) -> u64 {
    cluster.alive().map(|id| cluster.metrics(id).counters.sent.messages()).sum()
}

/// Writes on node `id`, retrying on `NotLeader`, and returns the elapsed milliseconds.
fn timed_write(cluster: &mut Cluster, id: u64) -> u64 {
    let started = cluster.now;
    cluster.step(id, Input::Wake);
    loop {
        cluster.run_until(20 * ELECTION_TIMEOUT_MS, "the release of held writes", |cluster| {
            !cluster.node(id).engine().holds_writes()
        });
        // Otherwise the driver would wake the node for the same client again, forever.
        assert!(!cluster.metrics(id).is_resting, "the node quiesced with a client waiting");
        let write = cluster.write(id, 7);
        cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a reply", |cluster| {
            cluster.outcome(write) != Outcome::Open
        });
        if cluster.outcome(write) == Outcome::Applied {
            return (cluster.now - started).as_millis() as u64;
        }
        assert_eq!(cluster.outcome(write), Outcome::NotLeader);
        cluster.run(1);
    }
}

#[test]
fn idle_group_sends_nothing() {
    let (mut cluster, _) = quiesced_with_any_leader();
    let before = sent(&cluster);
    cluster.run(QUIESCENCE_MS_MAX / 3);
    assert_eq!(sent(&cluster), before);
    assert!(all_quiesced(&cluster));
}

#[test]
fn any_node_accepts_write_and_group_quiesces_again() {
    for id in 1..=3 {
        let (mut cluster, leader) = quiesced_with_any_leader();
        assert!(timed_write(&mut cluster, id) <= 5);
        quiesce_all(&mut cluster);
        assert_eq!(cluster.leader(), Some(leader));
    }
}

/// Waking for each write is costly: with 1,000 groups written a few times per second, heartbeats and quiesce
/// handshakes would be two thirds of all messages.
#[test]
fn write_on_quiesced_leader_wakes_no_node() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    let before = sent(&cluster);
    for command in 0..10 {
        let write = cluster.write(leader, command);
        cluster.run(ELECTION_TIMEOUT_MS / 2);
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        assert!(cluster.alive().all(|id| cluster.node(id).engine().is_resting()));
    }
    // Per write and follower: an append, its acknowledgement and a commit notification.
    assert_eq!(sent(&cluster) - before, 10 * 2 * 3);
    cluster.run(QUIESCENCE_MS_MAX / 4);
    // Finally, one more quiesce request, acknowledgement and health report per follower.
    assert_eq!(sent(&cluster) - before, 10 * 2 * 3 + 2 * 3);
    assert!(cluster.alive().all(|id| cluster.commands(id).len() == 10));
}

fn is_confirmed(cluster: &Cluster, read: RequestId) -> bool {
    matches!(cluster.reply(read), Some(Reply::ReadReady { .. }))
}

/// Waking for a read would keep the group busy long after the read has completed.
#[test]
fn read_is_confirmed_without_waking() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    for id in 1..=3 {
        let before = sent(&cluster);
        let read = cluster.read(id);
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(is_confirmed(&cluster, read));
        assert!(all_quiesced(&cluster), "read on node {id}, leader {leader}");
        // One quiesce request and acknowledgement per follower, plus a read request and response if a
        // follower serves the read.
        assert_eq!(sent(&cluster) - before, if id == leader { 4 } else { 6 });
    }
}

#[test]
fn quiesced_read_survives_message_loss() {
    for id in 1..=3 {
        let (mut cluster, _) = quiesced_with_any_leader();
        let read = cluster.read(id);
        cluster.lose_all();
        cluster.run_until(ELECTION_TIMEOUT_MS, "a reply", |cluster| is_confirmed(cluster, read));
        quiesce_all(&mut cluster);
    }
}

/// The node that receives the read probes the leader, and wakes the others if it gets no response.
#[test]
#[ignore = "needs a long run"]
fn read_triggers_failover_when_only_leader_replica_fails() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.crash_alone(leader);
    let read = cluster.read(leader % 3 + 1);
    cluster.run_until(3 * ELECTION_TIMEOUT_MS, "a reply", |cluster| is_confirmed(cluster, read));
}

/// The leader has nothing left to send, so without a retry the followers would not apply the last command
/// until the next write.
#[test]
fn lost_last_commit_is_resent_while_quiesced() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    let write = cluster.write(leader, 7);
    cluster.run_until(ELECTION_TIMEOUT_MS, "a reply", |cluster| cluster.outcome(write) == Outcome::Applied);
    cluster.lose_all();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert!(cluster.alive().all(|id| cluster.commands(id) == [7]));
    assert!(all_quiesced(&cluster));
}

#[test]
fn lost_append_is_resent_while_quiesced() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    let write = cluster.write(leader, 7);
    cluster.lose_all();
    cluster
        .run_until(2 * ELECTION_TIMEOUT_MS, "a reply", |cluster| cluster.outcome(write) == Outcome::Applied);
    quiesce_all(&mut cluster);
    assert!(cluster.alive().all(|id| cluster.commands(id) == [7]));
}

/// If the leader quiesced between reads, its lease would expire and each read would need a quorum round.
#[test]
fn leader_stays_awake_while_lease_is_used() {
    let config = Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() };
    let mut cluster = Cluster::of_hosts(3, config);
    let leader = cluster.elect_any();
    for _ in 0..50 {
        cluster.read_by_lease(leader);
        cluster.run(ELECTION_TIMEOUT_MS / 3);
        assert!(!cluster.metrics(leader).is_resting);
        assert!(cluster.metrics(leader).lease_ms.is_some());
    }
    quiesce_all(&mut cluster);
}

#[test]
fn host_failure_triggers_failover() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.run(QUIESCENCE_MS_MAX / 4);
    cluster.crash(leader);
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader().is_some());
    quiesce_all(&mut cluster);
}

/// The leader's host is still up, so nothing wakes the followers. A client must still wait no longer than it
/// would in an awake group.
#[test]
#[ignore = "needs a long run"]
fn write_triggers_failover_when_only_leader_replica_fails() {
    for offset in 1..=2 {
        let (mut cluster, leader) = quiesced_with_any_leader();
        cluster.run(QUIESCENCE_MS_MAX / 4);
        cluster.crash_alone(leader);
        cluster.run(QUIESCENCE_MS_MAX / 4);
        assert_eq!(cluster.leader(), None);
        let other = (leader + offset - 1) % 3 + 1;
        let took = timed_write(&mut cluster, other);
        assert!(took <= 2 * ELECTION_TIMEOUT_MS, "{took} ms");
    }
}

/// The entry may remove the leader, whose replica is deleted once it commits while its host stays up.
/// Followers that stayed quiesced would have no leader for ten minutes.
#[test]
fn membership_entry_wakes_follower() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.crash_alone(leader);
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (term, last) = (cluster.term(followers[0]), cluster.metrics(followers[0]).last);
    let remaining = Membership::of_voters(followers.iter().map(|id| (*id, ())).collect());
    let removal = Entry {
        log_id: LogId::new(term, last.index + 1),
        time: LogTime::ZERO + Duration::from_secs(1 << 40),
        payload: Payload::Membership(remaining),
    };
    for id in &followers {
        let body = Body::Append { prev: last, entries: vec![removal.clone()].into(), commit: last.index };
        cluster.receive(*id, leader, Message::new(term, body));
    }
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader().is_some());
    quiesce_all(&mut cluster);
}

#[test]
fn idle_group_eventually_detects_failed_leader_replica() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.crash_alone(leader);
    cluster.run(QUIESCENCE_MS_MAX + 10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.leader().is_some());
    assert!(all_quiesced(&cluster));
}

#[test]
fn group_quiesces_without_down_node_and_catches_it_up() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    let other = leader % 3 + 1;
    cluster.crash(other);
    timed_write(&mut cluster, leader);
    quiesce_all(&mut cluster);
    cluster.step(leader, Input::HostDown { host: other });
    let before = sent(&cluster);
    cluster.run(60_000);
    assert_eq!(sent(&cluster), before);
    cluster.restart(other);
    cluster.run(10);
    assert_eq!(cluster.commands(other), [7], "the node catches up immediately");
    quiesce_all(&mut cluster);
}

/// An idle leader sends no appends or heartbeats that carry the match index. The quiesce request must carry
/// it, or the lost replica would go unnoticed.
#[test]
fn idle_leader_detects_follower_data_loss() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    let other = leader % 3 + 1;
    let before = cluster.node(other).copy_as(other);
    timed_write(&mut cluster, leader);
    quiesce_all(&mut cluster);
    cluster.crash(other);
    cluster.replace(before);
    cluster.restart(other);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(leader).peers[&other].replaced);
}

/// A learner never campaigns, so the leader has to detect its return.
#[test]
fn partitioned_learner_catches_up() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.add_fresh(4);
    cluster.change(leader, MembershipChange::AddLearners(nodes([4])));
    quiesce_all(&mut cluster);
    cluster.isolate(&[4]);
    timed_write(&mut cluster, leader);
    cluster.run(60_000);
    assert!(cluster.metrics(leader).is_resting);
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

/// The others elect a new leader meanwhile. The old one must wake to learn of their writes.
#[test]
fn partitioned_leader_wakes_and_catches_up() {
    let (mut cluster, leader) = quiesced_with_any_leader();
    cluster.isolate(&[leader]);
    cluster.run_until(4 * ELECTION_TIMEOUT_MS, "another leader", |cluster| cluster.leader() != Some(leader));
    let next = cluster.leader().unwrap();
    timed_write(&mut cluster, next);
    cluster.run(60_000);
    cluster.heal();
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(leader), [7]);
    quiesce_all(&mut cluster);
}

#[test]
fn leader_quiesced_by_late_responses_confirms_reads() {
    let mut cluster = quiesced(Config::default());
    cluster.step(1, Input::Wake);
    cluster.time_out(1);
    let late = cluster.intercept(is_offer);
    cluster.time_out(1);
    cluster.lose_all();
    late.into_iter().for_each(|offer| cluster.deliver(offer));
    cluster.settle();
    assert!(cluster.node(1).engine().is_resting());
    let read = cluster.read(1);
    cluster.settle();
    assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
}

#[test]
fn ack_from_before_wake_does_not_quiesce_leader() {
    let mut cluster = quiesced(Config::default());
    cluster.read(1);
    cluster.intercept(is_offer).into_iter().for_each(|offer| cluster.deliver(offer));
    let stale = cluster.intercept(|msg| msg.to == 1);
    stale.iter().for_each(|response| cluster.deliver(response.clone()));
    cluster.step(1, Input::Wake);
    stale.into_iter().for_each(|response| cluster.deliver(response));
    assert!(!cluster.node(1).engine().is_resting());
}

#[test]
fn membership_change_detects_voter_that_failed_while_quiesced() {
    for requester in [1, 2] {
        let mut cluster = quiesced(Config::default());
        cluster.crash_alone(3);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        let change = cluster.change(requester, MembershipChange::Remove([2].into()));
        let rejection = reply(&mut cluster, change);
        assert_matches!(rejection, Reply::ChangeMembershipFailed(ChangeMembershipError::QuorumSilent { .. }));
        assert!(!cluster.metrics(1).peers[&3].active);
        let change = cluster.change(requester, MembershipChange::Remove([3].into()));
        assert_matches!(reply(&mut cluster, change), Reply::MembershipChanged { .. });
    }
}

#[test]
fn quiesced_learner_is_promoted_only_if_it_responds() {
    for has_failed in [false, true] {
        let mut cluster = quiesced(Config::default());
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        if has_failed {
            cluster.crash_alone(4);
        }
        let change = cluster.change(1, MembershipChange::Promote([4].into()));
        cluster.run(1);
        assert_eq!(cluster.membership(1).is_voter(4), !has_failed);
        assert_eq!(matches!(reply(&mut cluster, change), Reply::MembershipChanged { .. }), !has_failed);
    }
}

#[test]
fn writes_reveal_a_follower_that_failed_while_quiesced() {
    let mut cluster = quiesced(Config::default());
    cluster.crash_alone(3);
    cluster.write(1, 7);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert!(!cluster.metrics(1).peers[&3].active);
    quiesce(&mut cluster);
}

#[test]
fn follower_that_misses_purged_entries_gets_snapshot() {
    let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(5),
        log_keep_entries: 0,
        tuning,
        ..Config::default()
    };
    let mut cluster = quiesced(config);
    for command in 0..20 {
        cluster.write(1, command);
        cluster.run_but(5, |msg| msg.to == 3 && (msg.is_append() || msg.is_snapshot()));
    }
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3).len(), 20);
}

/// A group that has quiesced without learner 4, which crashed before its first entry.
fn with_absent_learner() -> Cluster {
    let mut cluster = quiesced(Config::default());
    cluster.write(1, 7);
    cluster.read(1);
    cluster.settle();
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.crash(4);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).is_resting && cluster.membership(1).is_member(4));
    cluster
}

#[test]
fn leader_finds_returning_learner_with_empty_log() {
    let mut cluster = with_absent_learner();
    cluster.restart(4);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

#[test]
fn learner_removed_while_down_learns_of_removal() {
    for timeouts in [3, 20] {
        let mut cluster = quiesced(Config::default());
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        quiesce(&mut cluster);
        cluster.crash(4);
        cluster.change(1, MembershipChange::Remove([4].into()));
        cluster.run(timeouts * ELECTION_TIMEOUT_MS);
        cluster.restart(4);
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.metrics(4).standing, Standing::Removed);
    }
}

#[test]
fn follower_woken_for_write_stays_awake_until_leader_responds() {
    let mut cluster = quiesced(Config::default());
    cluster.step(2, Input::Wake);
    cluster.skip(2 * HEARTBEAT_MS);
    cluster.run(1);
    let engine = cluster.node(2).engine();
    assert!(!engine.holds_writes() && !engine.is_resting());
    quiesce(&mut cluster);
}

#[test]
fn later_term_in_response_wakes_any_role() {
    for id in [1, 2] {
        let mut cluster = quiesced(Config::default());
        let body = Body::AppendResponse { result: AppendResult::StaleTerm };
        cluster.receive(id, 3, Message::new(cluster.term(id) + 1, body));
        let engine = cluster.node(id).engine();
        assert!(!engine.is_resting());
        assert!((engine.next_deadline().unwrap() - cluster.now).as_millis() <= ELECTION_TIMEOUT_MS.into());
    }
}

#[test]
fn idle_time_does_not_count_as_a_commit_stall() {
    let tuning = Tuning { write_stall_timeout_ms: HEARTBEAT_MS, ..Tuning::default() };
    let mut cluster = Cluster::with_config(3, Config { tuning, ..Config::default() });
    cluster.elect(1);
    cluster.run(4 * HEARTBEAT_MS - 1);
    let write = cluster.write(1, 7);
    cluster.time_out(1);
    assert!(cluster.is_leader(1));
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

#[test]
fn leader_sleeps_while_host_of_absent_member_is_down() {
    let mut cluster = with_absent_learner();
    assert_eq!(cluster.node(1).engine().absent_peers(), [4]);
    cluster.step(1, Input::HostDown { host: 4 });
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(1).engine().next_deadline(), None);
    cluster.restart(4);
    cluster.step(1, Input::HostUp { host: 4 });
    cluster.run(HEARTBEAT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

#[test]
fn steady_writes_do_not_starve_probes_of_absent_member() {
    let mut cluster = with_absent_learner();
    for command in 0..100 {
        if command == 50 {
            cluster.restart(4);
        }
        cluster.write(1, command);
        cluster.run_timers(10);
        cluster.run(0);
    }
    assert_eq!(cluster.commands(4).len(), 101);
}

#[test]
fn read_overlapping_write_wakes_no_node() {
    let mut cluster = quiesced(Config::default());
    let epochs = |cluster: &Cluster| [1, 2, 3].map(|id| cluster.node(id).engine().quiescence_epoch());
    let before = epochs(&cluster);
    cluster.write(1, 7);
    cluster.settle_but(|msg| msg.to == 3);
    let read = cluster.read(1);
    assert_matches!(reply(&mut cluster, read), Reply::ReadReady { .. });
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((epochs(&cluster), cluster.commands(3)), (before, vec![7]));
}

#[test]
fn hosted_node_caches_only_needed_entries() {
    let mut cluster = quiesced(Config::default());
    let before = cluster.metrics(1).log_bytes;
    for command in 0..100 {
        cluster.write(1, command);
        cluster.settle_but(|msg| msg.to == 3);
    }
    let written = cluster.metrics(1).log_bytes - before;
    assert_eq!([1, 2].map(|id| cluster.metrics(id).tail_bytes), [written, 0]);
    quiesce(&mut cluster);
    for metrics in [1, 2, 3].map(|id| cluster.metrics(id)) {
        assert_eq!((metrics.tail_bytes, metrics.log_bytes), (0, before + written));
    }
}

#[test]
fn waking_follower_gets_the_appends_in_flight_again_only_if_they_are_lost() {
    for (are_lost, expected) in [(false, 3), (true, 6)] {
        let mut cluster = quiesced(Config::default());
        for command in 7..10 {
            cluster.write(1, command);
        }
        let mut entries = 0;
        if are_lost {
            entries += cluster.intercept(|letter| letter.to == 2 && letter.is_append()).len();
        }
        cluster.receive(1, 2, Message::new(cluster.term(1), Body::Quiesce(Quiesce::Wake)));
        while let Some(letter) = cluster.take_oldest() {
            if let (2, Some(Body::Append { entries: sent, .. })) = (letter.to, letter.body()) {
                entries += sent.len();
            }
            cluster.deliver(letter);
        }
        assert_eq!((entries, cluster.metrics(2).last), (expected, cluster.metrics(1).last));
    }
}
