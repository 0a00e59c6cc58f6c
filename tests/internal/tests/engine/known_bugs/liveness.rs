//! Known bugs that stall a cluster or depose its leader needlessly.

use openconsensus::engine::Input;
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, LogId, MembershipChange, Message, RoleName, Term, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

use super::network::in_all_delivery_modes;

/// Restarts a crashed node with pre-vote on or off.
fn start_with_pre_vote(cluster: &mut Cluster, id: u64, pre_vote: bool) {
    let config = Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() }
        .validate()
        .expect("the configuration is valid");
    let now = cluster.now;
    cluster.node_mut(id).start(&config, now).expect("the stored state is valid");
    cluster.oracle.restarted(&cluster.nodes[&id]);
    cluster.step(id, Input::Timeout);
}

/// Whether node `to` grants a vote request from `from`.
fn request_vote(cluster: &mut Cluster, to: u64, from: u64, kind: VoteKind, term: Term, last: LogId) -> bool {
    let others = cluster.intercept(|_| true);
    cluster.receive(to, from, Message::new(term, Body::VoteRequest { kind, campaign: 4_711, last }));
    let responses = cluster.intercept(|msg| msg.is_vote_response() && msg.to == from);
    others.into_iter().for_each(|msg| cluster.put_back(msg));
    match responses.first().and_then(Letter::body) {
        Some(Body::VoteResponse { granted, .. }) => *granted,
        other => panic!("expected a vote response, got {other:?}"),
    }
}

// ---- pre-votes ----

/// etcd-io/etcd#8243 and #8501, canonical/raft#279 and #280, tikv/raft-rs#42.
///
/// A node returned in an old term just as the leader of a much later term died. Its pre-votes were dropped as
/// stale, so it never learned the new term, and the only other node had a shorter log. Neither could win.
/// Clusters with mixed pre-vote settings deadlocked the same way. Here every rejection is sent and carries
/// its sender's term, which the receiver adopts.
#[test]
fn node_returning_in_old_term_can_vote_and_win() {
    in_all_delivery_modes(|network| {
        for (returning_has_more, pre_votes) in [(true, false), (false, true), (true, true), (false, false)]
            .into_iter()
            .flat_map(|(more, pre_vote)| [(more, [pre_vote, true]), (more, [pre_vote, false])])
        {
            // Node 2, which led in term 5, is gone.
            let (one, three): (&[Term], &[Term]) =
                if returning_has_more { (&[1], &[1, 1, 1]) } else { (&[1, 1, 5], &[1]) };
            let mut cluster = Cluster::with_logs(3, &[(1, one), (3, three)]);
            for (id, pre_vote) in [(1, pre_votes[0]), (3, pre_votes[1])] {
                cluster.crash(id);
                let state = &mut cluster.node_mut(id).disk.hard_state;
                state.term = if id == 1 { 5 } else { 1 };
                start_with_pre_vote(&mut cluster, id, pre_vote);
            }
            // The expected winner must learn the term from the responses to its own requests.
            let expected = if returning_has_more { 3 } else { 1 };
            network.run_but(&mut cluster, 20 * ELECTION_TIMEOUT_MS, |msg| {
                msg.is_vote_request() && msg.from != expected
            });
            assert_eq!(cluster.leader(), Some(expected), "{pre_votes:?}:\n{}", cluster.describe());
            assert!(cluster.term(expected) < 20, "{}", cluster.describe());
        }
    });
}

/// hashicorp/raft#605 and #606, etcd-io/etcd#8334, tikv/raft-rs#84, rabbitmq/ra#439 and #442.
///
/// With one of three nodes down, the leader stepped down. The other node rejected its vote request because it
/// knew a leader: that very node. In a variant, a pre-candidate still remembered its old leader and rejected
/// every request. Here a known leader blocks only other candidates, and a campaigning node forgets its
/// leader.
#[test]
fn stickiness_exempts_former_leader_and_ends_on_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    let (term, last) = (cluster.term(1), cluster.metrics(1).last);
    cluster.time_out(1);
    cluster.settle();
    assert!(!request_vote(&mut cluster, 2, 3, VoteKind::Pre, term, last), "node 2 still follows node 1");
    assert!(request_vote(&mut cluster, 2, 1, VoteKind::Pre, term, last), "the leader itself is exempt");
    // Node 2 times out, starts a pre-vote, and forgets its leader.
    cluster.lose_all();
    cluster.time_out(2);
    assert_eq!(cluster.role(2), RoleName::PreCandidate);
    cluster.lose_all();
    for asking in [1, 3] {
        assert!(request_vote(&mut cluster, 2, asking, VoteKind::Pre, term, last));
    }
    // A candidate also judges a pre-vote of its own term by the log alone.
    cluster.step(2, Input::ForceCampaign);
    assert_eq!(cluster.role(2), RoleName::Candidate);
    let term = cluster.term(2);
    let longer = LogId { index: last.index + 1, ..last };
    assert!(request_vote(&mut cluster, 2, 1, VoteKind::Pre, term, longer));
    assert!(!request_vote(&mut cluster, 2, 1, VoteKind::Pre, term, LogId::new(1, 1)));
}

/// hashicorp/raft#605, rabbitmq/ra#439: the same bug end to end, with one node down and a leader that steps
/// down.
#[test]
fn two_of_three_elect_after_leader_steps_down() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.crash(3);
        // Node 1 can send but not receive.
        cluster.cut_one_way(2, 1);
        let mut waited = 0;
        while cluster.is_leader(1) {
            network.run(&mut cluster, 10);
            waited += 10;
            assert!(waited <= 2 * ELECTION_TIMEOUT_MS, "the leader did not step down in time");
        }
        cluster.heal();
        network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
        assert!(cluster.leader().is_some(), "{}", cluster.describe());
    });
}

/// hashicorp/raft#609.
///
/// Granting a pre-vote reset the voter's election timer. A node with a stale log and a short timeout kept
/// campaigning and losing, and no other node ever timed out. Here a pre-vote changes no state on the voter
/// (thesis 9.6).
#[test]
fn pre_vote_does_not_reset_election_timer() {
    for last in [LogId::new(1, 1), LogId::new(9, 9)] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.crash(1);
        cluster.crash(3);
        let term = cluster.term(2);
        let mut waited = 0;
        while cluster.role(2) == RoleName::Follower {
            let body = Body::VoteRequest { kind: VoteKind::Pre, campaign: waited, last };
            cluster.receive(2, 3, Message::new(term, body));
            cluster.lose_all();
            cluster.run(20);
            waited += 20;
            assert!(waited <= Config::default().election_timeout_ms_max() + 20, "node 2 did not time out");
        }
        assert_eq!((cluster.metrics(2).voted_for, cluster.term(2)), (Some(1), term));
    }
}

/// ClickHouse/NuRaft#134.
///
/// Any node without a leader granted pre-votes, regardless of the candidate's log. An unelectable node won
/// every pre-vote and deposed each new leader. Here pre-votes use the same log check as votes.
#[test]
fn pre_vote_requires_up_to_date_log() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.isolate(&[3]);
        cluster.write_many(1, &[1, 2, 3]);
        network.settle(&mut cluster);
        cluster.crash(1);
        cluster.heal();
        let term = cluster.term(2);
        for _ in 0..20 {
            cluster.skip(ELECTION_TIMEOUT_MS);
            cluster.step(3, Input::Timeout);
            assert_eq!(cluster.role(3), RoleName::PreCandidate);
            // Without a leader, node 3 gets no appends and cannot catch up.
            network.settle(&mut cluster);
            assert_eq!((cluster.term(2), cluster.term(3)), (term, term), "no term may change");
        }
        network.run(&mut cluster, 10 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.leader(), Some(2));
        assert!(cluster.term(2) <= term + 2);
    });
}

/// canonical/raft#196, redpanda-data/redpanda#2048.
///
/// A candidate was partitioned right after winning its pre-vote. It raised its term on every timeout and
/// disrupted the cluster on its return. Here every timeout starts with a pre-vote, even for a candidate.
#[test]
fn partitioned_candidate_raises_term_once() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 2);
        let term = cluster.term(1);
        cluster.isolate(&[2]);
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.time_out(1);
        for _ in 0..10 {
            // Let the pre-vote succeed, but drop the vote requests.
            let votes =
                |msg: &Letter| matches!(msg.body(), Some(Body::VoteRequest { kind: VoteKind::Normal, .. }));
            network.settle_but(&mut cluster, votes);
        }
        assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Candidate, term + 1));
        cluster.heal();
        cluster.isolate(&[1]);
        network.run(&mut cluster, 30 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.term(1), term + 1);
        let leader = cluster.leader().expect("the majority has a leader");
        cluster.heal();
        network.run(&mut cluster, 10 * ELECTION_TIMEOUT_MS);
        assert!(cluster.term(leader) <= term + 3, "{}", cluster.describe());
    });
}

// ---- one-way links ----

/// Hoverbear/old-raft-rs#27, cockroachdb/cockroach#79699 and #49220.
///
/// A node that could send but not receive kept raising its term, deposing the leader each time. Here it must
/// win a pre-vote first, which nodes that hear from the leader reject.
#[test]
fn send_only_node_does_not_depose_leader() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let term = cluster.term(1);
        cluster.cut_one_way(1, 3);
        cluster.cut_one_way(2, 3);
        for command in 0..20 {
            let write = cluster.write(1, command);
            network.run(&mut cluster, ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.outcome(write), Outcome::Applied);
        }
        assert_eq!([1, 2, 3].map(|id| cluster.term(id)), [term; 3]);
        cluster.heal();
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.leader(), cluster.term(3)), (Some(1), term), "rejoining causes no election");
    });
}

/// RedisLabs/raft#24, neo4j/neo4j#8236, cockroachdb/cockroach#49220.
///
/// A leader could send but not receive. Its heartbeats suppressed elections while nothing committed. Here a
/// leader steps down after an election timeout without a quorum, and the others continue without it.
#[test]
fn send_only_leader_steps_down() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.cut_one_way(2, 1);
        cluster.cut_one_way(3, 1);
        network.run(&mut cluster, 6 * ELECTION_TIMEOUT_MS);
        let leader = cluster.leader().expect("there is a leader");
        assert_ne!(leader, 1);
        let write = cluster.write(leader, 7);
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        let term = cluster.term(leader);
        network.run(&mut cluster, 20 * ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.leader(), cluster.term(leader)), (Some(leader), term), "leadership is stable");
        cluster.recover();
    });
}

/// neo4j/neo4j#8236.
///
/// Three nodes form a ring of one-way links. No pair can exchange messages, so there can be no leader. Safety
/// must hold, terms must not keep growing, and the cluster must recover once the links heal.
#[test]
fn one_way_ring_is_safe_and_recovers() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let term = cluster.term(1);
        for (from, to) in [(2, 1), (3, 2), (1, 3)] {
            cluster.cut_one_way(from, to);
        }
        network.run(&mut cluster, 30 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.leader(), None);
        assert!([1, 2, 3].iter().all(|id| cluster.term(*id) <= term + 1), "{}", cluster.describe());
        cluster.recover();
    });
}

// ---- term inflation ----

/// hashicorp/raft#524 and #525, redpanda-data/redpanda#2048 and #2071.
///
/// A node restarted while the leader's connection to it was in backoff. It missed heartbeats for three
/// election timeouts, raised its term three times, and deposed the leader with its first response. Here its
/// pre-votes fail, so its term stays.
#[test]
fn restarted_node_keeps_term_while_leader_reconnects() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let term = cluster.term(1);
        cluster.crash(3);
        cluster.restart(3);
        network.run_but(&mut cluster, 3 * ELECTION_TIMEOUT_MS, |msg| msg.from == 1 && msg.to == 3);
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!([1, 2, 3].map(|id| cluster.term(id)), [term; 3]);
        assert_eq!((cluster.leader(), cluster.metrics(3).leader), (Some(1), Some(1)));
    });
}

/// RATIS-980, databendlabs/openraft (fix 228077a6).
///
/// A former voter with a higher term deposed the leader with every response, after every re-election. Here a
/// non-voter never raises its term, the terms of non-members are ignored, and a member with a higher term
/// costs at most one election.
#[test]
fn former_voter_does_not_keep_deposing_leaders() {
    in_all_delivery_modes(|network| {
        for demoted in [true, false] {
            let mut cluster = Cluster::of(4);
            network.elect(&mut cluster, 1);
            // Node 4 campaigns before it learns that it is no longer a voter.
            cluster.isolate(&[4]);
            let ids = [4].into();
            let change = if demoted { MembershipChange::Demote(ids) } else { MembershipChange::Remove(ids) };
            cluster.change(1, change);
            network.settle(&mut cluster);
            for _ in 0..3 {
                cluster.step(4, Input::ForceCampaign);
                cluster.skip(1);
            }
            cluster.lose_all();
            let (led, ahead) = (cluster.term(1), cluster.term(4));
            assert!(led + 3 <= ahead);
            cluster.heal();
            network.run(&mut cluster, 10 * ELECTION_TIMEOUT_MS);
            let leader = cluster.leader().expect("there is a leader");
            let term = cluster.term(leader);
            assert!(term <= ahead + 2, "{}", cluster.describe());
            network.run(&mut cluster, 20 * ELECTION_TIMEOUT_MS);
            assert_eq!(
                (cluster.leader(), cluster.term(leader)),
                (Some(leader), term),
                "leadership is stable"
            );
            assert_ne!(leader, 4);
            assert!(demoted || (leader, term) == (1, led), "a non-member deposed the leader");
        }
    });
}

/// databendlabs/openraft (fix 228077a6).
///
/// A voter waits a full election timeout after voting, so that the vote and the winner's first message have
/// time to arrive.
#[test]
fn granting_vote_resets_election_timer() {
    let mut cluster = Cluster::of(3);
    cluster.crash(2);
    // Node 3's timer has expired but not yet fired.
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(1, Input::ForceCampaign);
    let asked = cluster.intercept(|msg| msg.is_vote_request() && msg.to == 3);
    asked.into_iter().for_each(|msg| cluster.deliver(msg));
    let vote = cluster.intercept(Letter::is_vote_response);
    assert_eq!(vote.len(), 1);
    cluster.run(Config::default().election_timeout_ms - 10);
    assert_eq!(cluster.role(3), RoleName::Follower);
    vote.into_iter().for_each(|msg| cluster.deliver(msg));
    let term = cluster.term(1);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), cluster.term(3)), (Some(1), term));
}

/// databendlabs/openraft (fix 228077a6), etcd-io/etcd#9892.
///
/// A voter's timer kept running while its vote took an election timeout to persist, and fired right after the
/// candidate had won. Here both the vote and the new leader's first message reset the timer, and an earlier
/// timeout starts only a pre-vote.
#[test]
fn voter_with_slow_disk_does_not_depose_winner() {
    in_all_delivery_modes(|network| {
        for write_ms in [0, 60, 140] {
            let mut cluster = Cluster::of(3);
            cluster.crash(2);
            cluster.skip(ELECTION_TIMEOUT_MS);
            cluster.slow_disk(3);
            cluster.step(1, Input::ForceCampaign);
            network.settle(&mut cluster);
            assert!(cluster.has_writes(3), "its vote is being written");
            network.run(&mut cluster, write_ms);
            let term = cluster.term(1);
            cluster.speed_up(3);
            network.settle(&mut cluster);
            assert!(cluster.is_leader(1), "{}", cluster.describe());
            network.run(&mut cluster, 10 * ELECTION_TIMEOUT_MS);
            assert_eq!((cluster.leader(), cluster.term(3)), (Some(1), term), "after {write_ms} ms");
        }
    });
}

// ---- propagating the leader and the commit index ----

/// scylladb/scylladb#10379, tikv/tikv#6596, datafuselabs/databend#3474 (databendlabs/openraft, fix d836d85c).
///
/// A learner forgot its leader after a spurious timeout. It was caught up, and heartbeats went only to
/// lagging peers, so it could never forward a request again. Here heartbeats go to every member.
#[test]
fn caught_up_member_rediscovers_leader() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        for id in [3, 4] {
            // Fire the node's election timer.
            cluster.time_out(id);
            assert_eq!(cluster.metrics(id).leader, None, "node {id} has forgotten the leader");
            let read = cluster.read(id);
            cluster.lose_all();
            network.run(&mut cluster, 4 * Config::default().heartbeat_interval_ms());
            assert_eq!(cluster.metrics(id).leader, Some(1));
            assert!(cluster.reply(read).is_some(), "the read completes");
        }
        assert_eq!(cluster.leader(), Some(1));
    });
}

/// hashicorp/raft#28, and the test data lagging_commit of etcd-io/raft.
///
/// Without further traffic, followers never learned that the last write was committed. Here a commit that no
/// append carries is sent in its own message, and the next heartbeat repeats it.
#[test]
fn followers_learn_last_commit_without_another_write() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.write(1, 7);
        network.settle(&mut cluster);
        assert_eq!([2, 3].map(|id| cluster.commands(id)), [[7], [7]], "at once");
        cluster.write(1, 8);
        network.settle_but(&mut cluster, |msg| matches!(msg.body(), Some(Body::Commit { .. })));
        assert_eq!(cluster.commands(2), [7]);
        network.run(&mut cluster, 2 * Config::default().heartbeat_interval_ms());
        assert_eq!([2, 3].map(|id| cluster.commands(id)), [[7, 8], [7, 8]], "with the next heartbeat");
    });
}

// ---- flow control ----

/// etcd-io/etcd#14633, and the test data replicate_pause and heartbeat_resp_recovers_from_probing of
/// etcd-io/raft.
///
/// All three appends of the in-flight window were lost, so the window stayed full and replication to the peer
/// stopped. Here a later heartbeat response makes the leader probe the peer.
#[test]
fn inflight_window_reopens_after_lost_appends() {
    in_all_delivery_modes(|network| {
        let config =
            Config { tuning: Tuning { inflight_appends_max: 3, ..Tuning::default() }, ..Config::default() };
        let mut cluster = Cluster::with_config(3, config);
        network.elect(&mut cluster, 1);
        for command in 0..6 {
            cluster.write(1, command);
            network.settle_but(&mut cluster, |msg| msg.to == 3 && msg.is_append());
        }
        assert_eq!(cluster.metrics(1).peers[&3].inflight_appends, 3);
        assert_eq!(cluster.metrics(3).last.index, 2);
        network.run(&mut cluster, 6 * Config::default().heartbeat_interval_ms());
        assert_eq!(cluster.commands(3), (0..6).collect::<Vec<_>>());
    });
}

/// cockroachdb/cockroach#31689 (etcd-io/etcd#10199).
///
/// A caught-up peer was reported unreachable and moved to the probe state. With no entries to send, the
/// leader never probed it, and it stayed there. Here a probe is sent even without entries.
#[test]
fn caught_up_peer_leaves_probe_state() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.write(1, 1);
        network.settle(&mut cluster);
        assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Replicate);
        for is_lost in [false, true] {
            cluster.step(1, Input::Unreachable { peer: 3 });
            assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Probe);
            if is_lost {
                cluster.lose_all();
            }
            network.run(&mut cluster, 4 * Config::default().heartbeat_interval_ms());
            assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Replicate);
        }
    });
}

/// etcd-io/raft#11.
///
/// An entry larger than the message size limit was never sent. Here the limit always admits one entry.
#[test]
fn oversized_entry_is_sent_alone() {
    in_all_delivery_modes(|network| {
        // Sent from memory, and read from the disk.
        for tail_bytes_max in [1 << 20, 0] {
            let config = Config {
                tuning: Tuning {
                    append_bytes_max: 1024,
                    inflight_bytes_max: 1024,
                    apply_bytes_max: 1024,
                    tail_bytes_max,
                    ..Tuning::default()
                },
                ..Config::default()
            };
            let mut cluster = Cluster::with_config(3, config);
            network.elect(&mut cluster, 1);
            // A membership of 60 nodes counts 64 bytes for each.
            let before = cluster.write(1, 1);
            cluster.change(1, MembershipChange::AddLearners(nodes(10..67)));
            let after = cluster.write(1, 2);
            assert!(2 * 1024 < cluster.node(1).view.at(4).expect("it was appended").size_bytes());
            network.run(&mut cluster, ELECTION_TIMEOUT_MS);
            assert_eq!([before, after].map(|write| cluster.outcome(write)), [Outcome::Applied; 2]);
            assert!(cluster.membership(3).is_member(66));
            assert_eq!(cluster.commands(3), [1, 2]);
        }
    });
}
