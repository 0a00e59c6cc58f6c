//! Known bugs in client responses, and races between concurrent events.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, LogId, MembershipChange, Message, RoleName};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

use super::network::in_all_delivery_modes;

// ---- client responses ----

/// RedisLabs/redisraft#23, fluree/db#1839, driftluo/libraft#5.
///
/// A leader replicated a write to one follower, stepped down, and told the client that the write had failed.
/// The follower was then elected and committed it. Here a leader change never fails an appended write; only a
/// different entry committed at its index does.
#[test]
fn appended_write_does_not_fail_on_step_down() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let write = cluster.write(1, 7);
        network.settle_but(&mut cluster, |msg| msg.to == 3 || msg.is_append_response());
        cluster.isolate(&[1]);
        network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
        assert!(!cluster.is_leader(1));
        assert_matches!(
            cluster.reply(write),
            Some(Reply::Appended { .. }),
            "the write must not be reported as failed"
        );
        assert!(cluster.is_leader(2), "only node 2 has the entry");
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        cluster.recover();
        assert_eq!(cluster.commands(1), [7]);
    });
}

/// Hoverbear/old-raft-rs#115, sofastack/sofa-jraft#341.
///
/// A client waited for index 7 on a deposed leader. Another leader's entry was applied at that index, and the
/// client was told that its write had succeeded. Here a write is identified by both index and term.
#[test]
fn overwritten_write_is_not_reported_as_applied() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.isolate(&[1]);
        let lost = cluster.write_many(1, &[60, 61]);
        network.settle(&mut cluster);
        network.elect(&mut cluster, 2);
        let others = cluster.write_many(2, &[70, 71]);
        network.settle(&mut cluster);
        cluster.heal();
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!([lost, others].map(|write| cluster.outcome(write)), [Outcome::Dropped, Outcome::Applied]);
        let Some(Reply::Appended { first }) = cluster.reply(lost) else {
            panic!("the write was not appended")
        };
        let replacement = cluster.node(1).view.id_at(first.index).expect("another entry has this index");
        assert!(replacement != *first && replacement.index == first.index);
        assert_eq!(cluster.commands(1), [70, 71]);
    });
}

/// etcd-io/etcd#5214 and #8975, cockroachdb/cockroach#1677, eBay/HomeStore#745, scylladb/scylladb#31329.
///
/// A node without a leader silently dropped writes, and a leader never responded to a membership change or
/// transfer that it could not finish. Here every request gets a response, which says so if the outcome is
/// unknown.
#[test]
fn requests_complete_when_leader_is_lost() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        let leaderless = cluster.write(2, 1);
        assert_matches!(cluster.reply(leaderless), Some(Reply::NotLeader { leader: None }));
        network.elect(&mut cluster, 1);
        cluster.isolate(&[1]);
        let change = cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        let transfer = cluster.transfer(1, Some(2));
        let read = cluster.read(1);
        let rejected = cluster.write(1, 2);
        let snapshot = cluster.build_snapshot(1);
        network.run(&mut cluster, 20 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.role(1), RoleName::PreCandidate);
        for request in [change, transfer, read, rejected, snapshot] {
            assert!(cluster.reply(request).is_some(), "{request:?} has no response");
        }
        let Some(Reply::ChangeMembershipFailed(error)) = cluster.reply(change) else {
            panic!("the change did not fail")
        };
        assert_matches!(error, openconsensus::ChangeMembershipError::Unknown { .. }, "{error}");
    });
}

// ---- races ----

/// hashicorp/raft#695 (#701) and #717.
///
/// While a leader was creating an entry, another task adopted a higher term from a heartbeat. The entry was
/// stored and sent in a term that the node never led, so two entries shared a log id. Here inputs are
/// processed sequentially, and in either order an entry has the term in which its node led.
#[test]
fn write_does_not_race_with_higher_term_heartbeat() {
    for write_first in [true, false] {
        let mut cluster = Cluster::with_config(3, Config { forward_writes: false, ..Config::default() });
        cluster.elect(1);
        let (old, last) = (cluster.term(1), cluster.metrics(1).last);
        cluster.isolate(&[1]);
        cluster.elect(2);
        let new = cluster.term(2);
        cluster.lose_all();
        let request = cluster.request();
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
        let heartbeat = Input::Receive { from: 2, message: Message::new(new, body) };
        let write = Input::Write { request, commands: vec![66].into() };
        let inputs = if write_first { [write, heartbeat] } else { [heartbeat, write] };
        cluster.step_all(1, inputs);
        assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Follower, new));
        let appended = cluster.node(1).view.entries().iter().map(|entry| entry.log_id);
        let appended: Vec<LogId> = appended.filter(|id| last.index < id.index).collect();
        let expected = if write_first { vec![LogId::new(old, last.index + 1)] } else { vec![] };
        assert_eq!(appended, expected);
        assert_eq!(cluster.outcome(request), if write_first { Outcome::Dropped } else { Outcome::NotLeader });
        assert!(cluster.letters().all(|msg| msg.from != 1 || !msg.is_append()));
        cluster.lose_all();
        cluster.recover();
    }
}

/// hashicorp/raft#695 (the variant with votes).
///
/// Two concurrent vote requests for the same term were both granted. Here the second request sees the first
/// vote, even before it is durable.
#[test]
fn concurrent_vote_requests_get_one_vote() {
    for (first, second) in [(1, 3), (3, 1)] {
        let mut cluster = Cluster::of(3);
        cluster.slow_disk(2);
        let last = cluster.metrics(2).last;
        let request_vote = |from| {
            let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: from, last };
            Input::Receive { from, message: Message::new(5, body) }
        };
        cluster.step_all(
            2,
            [request_vote(first), request_vote(second), request_vote(first), request_vote(second)],
        );
        cluster.speed_up(2);
        let granted =
            cluster.intercept(|msg| matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. })));
        assert!(!granted.is_empty() && granted.iter().all(|msg| msg.to == first), "{granted:?}");
        assert_eq!(cluster.metrics(2).voted_for, Some(first));
    }
}

/// redpanda-data/redpanda#21345, vesoft-inc/nebula#568, databendlabs/openraft#994.
///
/// A campaign's requests were delayed into the next campaign. The late responses made the node leader, and
/// the end of the other campaign made it a follower that still had a leader's timer. It never campaigned
/// again, although only it had the full log. Here each response belongs to one campaign, and each role starts
/// its own timers.
#[test]
fn responses_to_finished_campaign_are_ignored() {
    let late_by = |kind: VoteKind| {
        let mut cluster = Cluster::of(3);
        cluster.elect(2);
        cluster.isolate(&[2]);
        cluster.skip(ELECTION_TIMEOUT_MS);
        match kind {
            VoteKind::Pre => cluster.time_out(1),
            VoteKind::Normal | VoteKind::Transfer => cluster.step(1, Input::ForceCampaign),
        }
        let asked = cluster.intercept(Letter::is_vote_request);
        asked.into_iter().for_each(|msg| cluster.deliver(msg));
        let late = cluster.intercept(Letter::is_vote_response);
        assert_eq!(late.len(), 1);
        // Start the next campaign and drop all its messages. A real vote is valid until its term ends.
        if kind == VoteKind::Normal {
            cluster.step(1, Input::ForceCampaign);
        }
        cluster.time_out(1);
        cluster.lose_all();
        (cluster, late)
    };
    for kind in [VoteKind::Pre, VoteKind::Normal] {
        let (mut cluster, late) = late_by(kind);
        let before = cluster.metrics(1);
        assert_eq!(before.role, RoleName::PreCandidate);
        for msg in late {
            cluster.deliver(msg.clone());
            cluster.deliver(msg);
        }
        let after = cluster.metrics(1);
        assert_eq!((after.role, after.term), (before.role, before.term), "{kind:?}");
        let deadline = cluster.node(1).engine().next_deadline().expect("a timer is running");
        assert!((deadline - cluster.now).as_millis() <= u128::from(ELECTION_TIMEOUT_MS));
        // Nodes 1 and 3 eventually elect a leader.
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        assert!(cluster.leader().is_some());
    }
}

/// databendlabs/openraft#1840.
///
/// A leader that was told to campaign moved to the next term but kept leading the old one. Its own heartbeats
/// made the voters reject its vote requests, so the campaign could never succeed. Here a leader ignores the
/// request.
#[test]
fn leader_ignores_forced_campaign() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let term = cluster.term(1);
        for command in 0..5 {
            cluster.step(1, Input::ForceCampaign);
            let write = cluster.write(1, command);
            network.run(&mut cluster, 50);
            assert_eq!(cluster.outcome(write), Outcome::Applied);
        }
        assert_eq!([1, 2, 3].map(|id| cluster.term(id)), [term; 3]);
        // A follower obeys: it forgets its leader and starts a candidate's timers.
        cluster.step(2, Input::ForceCampaign);
        assert_eq!((cluster.role(2), cluster.metrics(2).leader), (RoleName::Candidate, None));
        cluster.lose_all();
        cluster.recover();
    });
}
