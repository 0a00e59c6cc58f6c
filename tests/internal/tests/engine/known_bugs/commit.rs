//! Known commit bugs: entries counted on too few disks, on the wrong members, or in the wrong term.

use std::assert_matches;

use openconsensus::engine::{Engine, Input, Recovered, Reply};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{
    AppliedState, Config, Entries, HardState, LogId, Membership, MembershipAt, MembershipChange, Message,
    RoleName, Term,
};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, What, nodes,
};

use super::common::{
    append, append_response, heartbeats, ids, is_changed, matched, request_vote, with_learners,
};
use super::variations::in_all_variations;

/// Figure 8 of the Raft paper, driven by messages alone. An entry of term 2 reached a majority in term 4 and
/// was committed by counting replicas. A node with a term 3 entry at that index was then elected and
/// overwrote it. Here a leader counts only entries of its own term, which commit the earlier ones.
///
/// `logcabin/logcabin#44`, `canonical/raft#220`, `nats-io/nats-server#6944`, async-raft (its changelog, 106);
/// Raft paper 5.4.2.
#[test]
fn earlier_term_entry_is_not_committed_by_counting_replicas() {
    // Strips the entries of the leader's own term from its appends.
    let without_own_entries = |mut msg: Letter| {
        if let What::Message(Message { term, body: Body::Append { entries, .. }, .. }) = &mut msg.what {
            let old = entries.iter().filter(|entry| entry.log_id.term < *term).count() as u64;
            let start = entries.range().start;
            *entries = entries.slice(start..start + old);
        }
        msg
    };
    in_all_variations(
        || Cluster::of(5),
        |sim| {
            let only_to_2 = |msg: &Letter| msg.is_append() && msg.to != 2;
            sim.campaign_but(1, only_to_2);
            sim.crash(1);
            sim.campaign_but(5, Letter::is_append);
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(5));
                assert_eq!((cluster.terms(2), cluster.terms(5)), (vec![1, 2], vec![1, 3]));
            });
            sim.crash(5);
            sim.restart(1);
            for _ in 0..2 {
                sim.skip(ELECTION_TIMEOUT_MS);
                sim.step(1, Input::ForceCampaign);
                sim.settle_as(|_| false, without_own_entries);
            }
            sim.check_baseline(|cluster| {
                assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, 4));
                let copies = cluster.metrics(1).peers.values().filter(|peer| peer.matched == 2).count();
                assert!(
                    2 <= copies,
                    "two followers and the leader are a majority of five: {}",
                    cluster.describe()
                );
                assert_eq!(cluster.committed(1), 1);
            });
            sim.crash(1);
            sim.restart(5);
            for _ in 0..2 {
                sim.campaign(5);
            }
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(5));
                assert_eq!(cluster.terms(3)[..2], [1, 3], "an uncommitted entry may be overwritten");
            });
        },
    );
}

/// A follower acknowledged entries that it held only in memory. When it and the leader lost power, committed
/// entries were gone. Here an acknowledgement waits until the entry is durable.
///
/// `etcd-io/etcd#12589`, `nats-io/nats-server#7564`, `hashicorp/raft#163`, `vesoft-inc/nebula#568`; thesis
/// 3.8.
#[test]
fn entry_lost_in_power_failure_was_not_committed() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(&[3]);
    cluster.slow_disk(2);
    let request = cluster.write(1, 7);
    cluster.run(heartbeats());
    assert_eq!((cluster.outcome(request), cluster.metrics(2).last.index), (Outcome::Open, 3));
    for id in [1, 2] {
        cluster.crash(id);
        cluster.restart(id);
    }
    assert_eq!(cluster.metrics(2).last.index, 2);
    cluster.crash(1);
    cluster.heal();
    cluster.speed_up(2);
    cluster.elect_until(2);
    cluster.recover();
    assert_eq!(cluster.outcome(request), Outcome::Dropped);
}

/// A follower logged a write error and still sent the acknowledgement. Here no message is sent that depends
/// on a failed write or on a later one.
///
/// `etcd-io/etcd#12589`, `vesoft-inc/nebula#568`
#[test]
fn failed_write_is_never_acknowledged() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(&[3]);
    cluster.slow_disk(2);
    let requests = [7, 8].map(|command| {
        let request = cluster.write(1, command);
        cluster.settle();
        request
    });
    assert_eq!(cluster.node(2).writes.len(), 2);
    cluster.step(2, Input::StorageFailed);
    // The driver still reports a later write as complete.
    let later = cluster.node(2).writes[1].id;
    cluster.step(2, Input::Persisted { write: later });
    cluster.run(heartbeats());
    assert_eq!(requests.map(|request| cluster.outcome(request)), [Outcome::Open; 2]);
}

/// Match indexes started at the end of the leader's log instead of at zero. The first entry was committed
/// before any follower had it, and the next leader overwrote it. Here they start at zero in every term.
///
/// `apache/ratis#805`, `async-raft/async-raft#113`; Raft paper, figure 2.
#[test]
fn new_leader_starts_match_indexes_at_zero() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            for leader in [1, 2] {
                sim.campaign_but(leader, Letter::is_append);
                let request = sim.write(leader, leader);
                sim.settle_but(Letter::is_append);
                sim.check_baseline(|cluster| {
                    let peers = cluster.metrics(leader).peers;
                    assert!(peers.values().all(|peer| peer.matched == 0));
                    assert_eq!((cluster.outcome(request), cluster.committed(leader)), (Outcome::Open, 1));
                });
                sim.skip(ELECTION_TIMEOUT_MS);
                sim.step(leader, Input::Timeout);
            }
            sim.campaign(2);
        },
    );
}

/// A single voter promoted two learners. No voter had a replication stream yet, so the change committed
/// immediately with one replica. Here promoted learners count from the moment the change is appended, and not
/// before.
///
/// openraft, commits `beb0302b`, `d882e743` and `a10d9906`
#[test]
fn promotion_needs_acks_from_new_voters() {
    let mut cluster = with_learners(1, [2, 3]);
    let before = cluster.committed(1);
    let request = cluster.change(1, MembershipChange::SetVoters(ids([1, 2, 3])));
    let write = cluster.write(1, 7);
    cluster.settle_but(Letter::is_append);
    assert_eq!((cluster.committed(1), cluster.outcome(write)), (before, Outcome::Open));
    assert!(!is_changed(&cluster, request));
    cluster.run(heartbeats());
    assert!(is_changed(&cluster, request));
    cluster.recover();
}

/// Acknowledgements from learners were counted, so a leader and two learners committed on behalf of three
/// voters.
///
/// openraft, commits `beb0302b` and `d882e743`; thesis 4.2.1.
#[test]
fn learner_acks_do_not_commit() {
    let mut cluster = with_learners(3, [4, 5]);
    cluster.isolate(&[2]);
    cluster.crash(3);
    let request = cluster.write(1, 7);
    cluster.run(heartbeats());
    assert!([4, 5].iter().all(|id| cluster.metrics(1).peers[id].matched == cluster.metrics(1).last.index));
    assert_eq!(cluster.outcome(request), Outcome::Open);
}

/// The read quorum was one short of a majority. Here reads, commits and votes share one quorum function, for
/// any number of voters.
///
/// openraft, commit `d60f1e85`; thesis 6.4.
#[test]
fn read_needs_a_full_majority() {
    for voters in 1..=7_u64 {
        for responding in 0..voters {
            let mut cluster = Cluster::of(voters);
            cluster.elect(1);
            let read = cluster.read(1);
            cluster.settle_but(|msg| msg.to > 1 + responding);
            let is_confirmed = matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
            assert_eq!(is_confirmed, 2 * (responding + 1) > voters, "{} of {voters}", responding + 1);
        }
    }
}

/// An empty voter set was considered to have a quorum.
///
/// openraft, commit `a10d9906`
#[test]
fn quorum_is_a_strict_majority_of_a_nonempty_set() {
    for voters in 0..=9_u64 {
        let membership = Membership::<Test>::of_voters(nodes(1..=voters));
        for agreeing in 0..=voters {
            let is_quorum = membership.is_quorum(|id| id <= agreeing);
            assert_eq!(is_quorum, voters < 2 * agreeing, "{agreeing} of {voters}");
        }
    }
    let learners = Membership::<Test>::new(ids([]), nodes([1, 2, 3])).expect("no voter is missing");
    assert!(!learners.is_quorum(|_| true));
}

/// While three voters were being replaced, either the old or the new set alone could commit entries. Here
/// every decision needs a majority of both.
///
/// openraft, commit `6c0ccaf3`; `microsoft/CCF#3948`; Raft paper, section 6.
#[test]
fn one_half_of_joint_membership_cannot_commit() {
    for reachable in [&[2, 3][..], &[4, 5], &[2, 4]] {
        let mut cluster = with_learners(3, [4, 5]);
        let before = cluster.committed(1);
        let request = cluster.change(1, MembershipChange::SetVoters(ids([3, 4, 5])));
        let write = cluster.write(1, 7);
        // Node 3, which is in both sets, never receives the entries.
        cluster.settle_but(|msg| msg.to != 1 && (msg.to == 3 || !reachable.contains(&msg.to)));
        assert_eq!((cluster.committed(1), cluster.outcome(write)), (before, Outcome::Open), "{reachable:?}");
        cluster.run(ELECTION_TIMEOUT_MS);
        cluster.recover();
        assert!(is_changed(&cluster, request));
    }
}

/// Nodes 1, 2 and 4 are a majority of the union of both sets, but not of {3, 4, 5}. Counting the union could
/// elect two leaders at once.
///
/// `microsoft/CCF#3948`; Raft paper, section 6.
#[test]
fn majority_of_joint_union_does_not_elect() {
    in_all_variations(
        || with_learners(3, [4, 5]),
        |sim| {
            sim.change(1, MembershipChange::SetVoters(ids([3, 4, 5])));
            sim.settle_but(Letter::is_append_response);
            sim.check_baseline(|cluster| assert!((1..=5).all(|id| cluster.membership(id).is_joint())));
            sim.crash(1);
            sim.restart(1);
            for _ in 0..2 {
                sim.campaign_but(2, |msg| ![1, 2, 4].contains(&msg.to));
                sim.check_baseline(|cluster| assert_ne!(cluster.role(2), RoleName::Leader));
            }
        },
    );
}

/// A node restarted in a joint membership checked only one set, concluded that it was the sole voter, and led
/// on its own. Covers both directions: three voters to one, and one to three.
///
/// openraft, commit `6c0ccaf3`
#[test]
fn restarted_node_in_joint_membership_is_not_sole_voter() {
    for (voters, learners, target) in [(3, vec![], ids([1])), (1, vec![2, 3], ids([1, 2, 3]))] {
        let mut cluster = with_learners(voters, learners);
        cluster.isolate(&[1]);
        cluster.change(1, MembershipChange::SetVoters(target));
        assert!(cluster.membership(1).is_joint());
        let before = cluster.committed(1);
        cluster.crash(1);
        cluster.restart(1);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        cluster.step(1, Input::ForceCampaign);
        assert_ne!(cluster.role(1), RoleName::Leader);
        assert!(cluster.committed(1) <= before);
        cluster.recover();
    }
}

/// Read confirmation rounds skipped an outgoing voter that the old set still needed, so reads hung if another
/// voter was slow. Here rounds go to every member, and the voters of both sets count.
///
/// `scylladb/scylladb#29226`; thesis 4.3.
#[test]
fn outgoing_voter_confirms_reads() {
    let mut cluster = with_learners(3, [4]);
    cluster.crash(2);
    cluster.change(1, MembershipChange::SetVoters(ids([1, 2, 4])));
    // The joint membership stays uncommitted.
    let is_append_to_3 = |msg: &Letter| msg.to == 3 && msg.is_append();
    cluster.settle_but(is_append_to_3);
    assert!(cluster.membership(1).is_joint());
    let read = cluster.read(1);
    let asked: Vec<u64> = cluster.letters().filter(|msg| msg.is_heartbeat()).map(|msg| msg.to).collect();
    assert_eq!(asked, [2, 3, 4]);
    cluster.settle_but(is_append_to_3);
    assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
}

/// A leader that had removed itself still counted its own replica. An entry on it and one of the two
/// remaining voters was committed, then lost with those two nodes. Here a node counts itself only if it is a
/// voter of the effective membership.
///
/// `databendlabs/openraft#923`, `databendlabs/openraft#920`; thesis 4.2.2.
#[test]
fn removed_leader_does_not_count_itself() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            sim.settle();
            let removal = sim.change(1, MembershipChange::Remove(ids([1])));
            let write = sim.write(1, 8);
            let removed_at = sim.metrics(1).last.index - 1;
            // Node 3 receives only the removal; node 2 also receives the write.
            sim.settle_but(|msg| match msg.body() {
                Some(Body::Append { entries, .. }) => {
                    msg.to == 3 && entries.last().is_some_and(|last| removed_at < last.index)
                }
                _ => false,
            });
            sim.check_baseline(|cluster| {
                assert!(!cluster.membership(1).is_voter(1));
                assert_eq!(cluster.outcome(write), Outcome::Open, "{}", cluster.describe());
                assert!(cluster.reply(removal).is_none() || is_changed(cluster, removal));
            });
            sim.crash(1);
            sim.campaign(3);
            sim.campaign(2);
        },
    );
}

/// A follower adopted the leader's commit index although its log was shorter or diverged, and then panicked
/// or committed the wrong entries. Here heartbeats carry the term of the committed entry, and an append
/// commits only the prefix that it proves to match.
///
/// `etcd-io/raft#138`, `etcd-io/raft#139`, `talent-plan/tinykv#191`, `lni/dragonboat#393`,
/// `etcd-io/etcd#5664`, `etcd-io/raft#18`, `bakwc/PySyncObj#166`
#[test]
fn follower_ignores_commit_index_beyond_matched_prefix() {
    let ours: Vec<Term> = [&[1; 7][..], &[2; 8]].concat();
    let mut cluster = Cluster::with_logs(3, &[(1, &ours), (2, &ours), (3, &[1; 10])]);
    append_response(&mut cluster, 3, 1, append(2, 6, &ours[..7], 7));
    assert_eq!(cluster.committed(3), 7);
    for commit in [8, 10, 15, 90] {
        let commit = LogId::new(2, commit);
        for body in [
            Body::Heartbeat { round: 1, commit, matched: LogId::ZERO, epoch: 0 },
            Body::Commit { commit },
            Body::Append { prev: LogId::new(1, 7), entries: Entries::empty(), commit: commit.index },
        ] {
            cluster.receive(3, 1, Message::new(2, body));
            assert_eq!(cluster.committed(3), 7, "{commit}");
        }
    }
    assert_eq!(cluster.terms(3), [1; 10]);
}

/// A follower lost its unsynced log tail, restarted with a commit index beyond its log, and crashed on every
/// start. Here the stored commit index is only a hint. A state machine ahead of the log, however, means that
/// acknowledged data is lost, so the node fails to start.
///
/// `lni/dragonboat#393`, `matrixorigin/matrixone#25029`
#[test]
fn restart_clamps_commit_index_and_rejects_state_ahead_of_log() {
    let log: &[Term] = &[1; 11];
    let mut cluster = Cluster::with_logs(3, &[(1, log), (2, log), (3, log)]);
    cluster.crash(3);
    cluster.node_mut(3).disk.hard_state.commit = 12;
    cluster.restart(3);
    assert_eq!(cluster.committed(3), 11);
    cluster.recover();

    let config = Config::default().validate().expect("the default is valid");
    let mut recovered = Recovered::<Test>::empty(3, 1);
    recovered.hard_state = HardState { term: 1, voted_for: None, commit: 12, ..HardState::default() };
    recovered.last = LogId::new(1, 11);
    recovered.term_starts = vec![LogId::new(1, 1)];
    let membership =
        MembershipAt { log_id: LogId::new(1, 1), membership: Membership::of_voters(nodes([1, 2, 3])) };
    recovered.applied =
        AppliedState { last_applied: LogId::new(1, 12), time: Default::default(), membership };
    let rejected = Engine::new(config, recovered, cluster.now).expect_err("entry 12 is lost");
    assert!(rejected.contains("1.12") || rejected.contains("12"), "{rejected}");
}

/// A follower adopted a new leader's lower commit index. Here the commit index only grows.
///
/// `etcd-io/etcd#1740`
#[test]
fn commit_index_never_decreases() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            let request = sim.write(1, 7);
            // Node 2 has the entry but does not learn that it is committed.
            sim.settle_but(|msg| msg.from == 1 && !msg.is_append());
            sim.check_baseline(|cluster| {
                assert_eq!((cluster.committed(1), cluster.committed(2)), (3, 2));
                assert_eq!(cluster.outcome(request), Outcome::Applied);
            });
            sim.skip(ELECTION_TIMEOUT_MS);
            sim.step(1, Input::Timeout);
            sim.campaign_but(2, |msg| msg.is_append_response());
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(2));
                assert_eq!((cluster.committed(1), cluster.committed(2)), (3, 2));
            });
        },
    );
}

/// On a vote request or role change, a node discarded the entries that it did not know to be committed. One
/// of them was committed, and the node's vote then elected a candidate that lacked it. Here only a leader's
/// conflicting entries or snapshot truncate a log.
///
/// `vesoft-inc/nebula#1303`, `vesoft-inc/nebula#2419`, `microsoft/CCF#5674`; Raft paper 5.4.3.
#[test]
fn voting_does_not_truncate_uncommitted_entries() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            let request = sim.write(1, 7);
            sim.settle_but(|msg| msg.to == 3 || msg.to == 2 && !msg.is_append());
            sim.check_baseline(|cluster| {
                assert_eq!((cluster.outcome(request), cluster.committed(2)), (Outcome::Applied, 2));
            });
            sim.crash(1);
            // Take node 2 through every role, requesting and responding to pre-votes and votes.
            sim.time_out(3);
            sim.settle();
            sim.campaign(3);
            sim.time_out(2);
            sim.lose_all();
            sim.campaign_but(2, Letter::is_vote_response);
            sim.campaign(3);
            sim.check_baseline(|cluster| {
                assert!(!cluster.is_leader(3));
                assert_eq!(cluster.metrics(2).last, LogId::new(2, 3));
            });
            for _ in 0..3 {
                sim.campaign(2);
            }
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(2));
                assert_eq!(cluster.commands(2), [7]);
            });
        },
    );
    // No kind of vote request truncates the log either.
    for kind in [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer] {
        let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1, 1, 1]), (3, &[1, 1])]);
        assert_eq!(request_vote(&mut cluster, 2, 3, 5, kind, LogId::new(1, 2)), Some(false));
        assert_eq!(request_vote(&mut cluster, 2, 1, 5, kind, LogId::new(4, 2)), Some(true));
        assert_eq!(cluster.terms(2), [1, 1, 1], "{kind:?}");
    }
}

/// Two of four voters were down. The membership shrank until the other two were a quorum for entries that
/// they had already acknowledged, but the commit index advanced only on a new acknowledgement. Here it is
/// recomputed after every input.
///
/// `camunda/camunda#8324`, `rabbitmq/ra#516`, `databendlabs/openraft#1246`; Raft paper 6.
#[test]
fn shrinking_membership_commits_without_another_ack() {
    let mut cluster = Cluster::of(4);
    cluster.elect(1);
    cluster.crash(3);
    cluster.crash(4);
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Open, "two of four");
    cluster.change(1, MembershipChange::Remove(ids([4])));
    assert_eq!(cluster.outcome(write), Outcome::Applied, "two of three, without a new acknowledgement");
    cluster.settle();
    let second = cluster.change(1, MembershipChange::Remove(ids([3])));
    cluster.settle();
    assert!(is_changed(&cluster, second));
}

/// The followers acknowledged before the leader's own write completed, and the completion did not recompute
/// the commit index. Likewise, a single voter, which gets no acknowledgements, never committed after a
/// restart.
///
/// `camunda/camunda#8324`, `databendlabs/openraft#1246`
#[test]
fn leader_write_completion_advances_commit() {
    for voters in [1, 2, 3] {
        let mut cluster = Cluster::of(voters);
        cluster.elect(1);
        if voters == 3 {
            cluster.crash(3);
        }
        cluster.slow_disk(1);
        let write = cluster.write(1, 7);
        cluster.settle();
        assert_eq!(cluster.outcome(write), Outcome::Open);
        cluster.complete_write(1);
        assert_eq!(cluster.outcome(write), Outcome::Applied, "of {voters} voters");
        cluster.speed_up(1);
        if voters == 1 {
            cluster.write(1, 8);
            cluster.crash(1);
            cluster.node_mut(1).disk.hard_state.commit = 0;
            cluster.restart(1);
            cluster.run(2 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(1), [7, 8]);
        }
    }
}

/// A leader's write failed after it had sent the entry. It rolled the entry back, stayed leader, and reused
/// the index in the same term. Raft cannot distinguish two entries with the same log id. Here a failed write
/// ends leadership and silences the node.
///
/// `tarantool/tarantool#12292`, `vesoft-inc/nebula#568`, `vesoft-inc/nebula#3415`
#[test]
fn sent_index_is_never_reused_within_a_term() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    let lost = cluster.write(1, 7);
    let sent = cluster.metrics(1).last;
    cluster.settle_but(|msg| msg.to != 2 || !msg.is_append());
    assert_eq!(cluster.metrics(2).last, sent);
    cluster.step(1, Input::StorageFailed);
    let again = cluster.write(1, 8);
    assert_eq!(cluster.outcome(again), Outcome::NotLeader);
    cluster.step(1, Input::Timeout);
    cluster.step(1, Input::ForceCampaign);
    let is_timeout_now = |msg: &Letter| matches!(msg.body(), Some(Body::TimeoutNow));
    assert!(cluster.letters().all(is_timeout_now), "a failed leader may send only TimeoutNow");
    cluster.lose_all();
    // After the restart, node 1 has lost the entry but node 2 still has it.
    cluster.crash(1);
    cluster.restart(1);
    cluster.speed_up(1);
    assert_eq!(cluster.metrics(1).last.index, sent.index - 1);
    cluster.elect_until(2);
    cluster.recover();
    assert_eq!(cluster.outcome(lost), Outcome::Applied);
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [[7]; 3]);
}

/// A related case in this library: a leader is deposed while its write is pending, and the next leader
/// resends or replaces the entry. The late completion counts for neither entry.
///
/// `tarantool/tarantool#12292`
#[test]
fn completion_of_overwritten_write_is_not_counted() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            sim.slow_disk(1);
            sim.write_many(1, &[7, 8]);
            sim.lose_all();
            sim.skip(ELECTION_TIMEOUT_MS);
            sim.step(1, Input::Timeout);
            // Isolate node 3, so that the new leader needs node 1 for a quorum.
            sim.campaign(2);
            sim.isolate(&[3]);
            sim.settle();
            let write = sim.write(2, 9);
            sim.settle();
            sim.check_baseline(|cluster| {
                assert_eq!(cluster.terms(1), [1, 2, 3]);
                assert!(cluster.node(1).writes.iter().any(|write| write.truncate.is_some()));
                assert_eq!(cluster.outcome(write), Outcome::Open);
            });
            while sim.has_writes(1) {
                sim.complete_write(1);
                let is_done = !sim.has_writes(1);
                sim.check_baseline(|cluster| {
                    let promised = cluster.letters().filter_map(matched).max();
                    assert!(
                        is_done || promised.is_none(),
                        "acknowledged {promised:?} while the old entries are on disk"
                    );
                });
            }
            sim.speed_up(1);
            sim.settle();
            sim.check_baseline(|cluster| assert_eq!(cluster.outcome(write), Outcome::Applied));
            let result = AppendResult::Matched { matched: 4 };
            let term = sim.term(2) - 1;
            sim.receive(2, 1, Message::new(term, Body::AppendResponse { result }));
        },
    );
}
