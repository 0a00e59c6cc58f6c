//! Known replication bugs: followers that truncate or acknowledge too much, and leaders that trust stale
//! responses.

use std::cell::Cell;

use openconsensus::engine::{Input, LogReadId};
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{Config, Entries, LogId, MembershipChange, Message, Term, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, command_at, nodes,
};

use super::common::{append, append_response, heartbeats, ids, is_changed, matched, purging, with_learners};
use super::variations::in_all_variations;

/// Every append, even an empty one, truncated the follower's log after its own entries. A late append removed
/// acknowledged entries, which were lost when the leader crashed. Here a follower truncates only at a term
/// conflict.
///
/// openraft, commit `9540c904`; `microsoft/CCF#5991`, `eBay/NuRaft#62`, `vesoft-inc/nebula#5881`,
/// `bakwc/PySyncObj#202`; Raft paper 5.3.
#[test]
fn late_append_does_not_truncate() {
    let log: &[Term] = &[1, 1, 1, 1, 1];
    for (late_terms, proved) in [(&log[..2], 2), (&log[..3], 3), (&log[..1], 1)] {
        let mut cluster = Cluster::with_logs(3, &[(1, log), (2, &[1]), (3, &[1])]);
        // The entries are not known to be committed, so only the conflict rule protects them.
        assert_eq!(
            append_response(&mut cluster, 2, 1, append(2, 1, log, 1)),
            AppendResult::Matched { matched: 5 }
        );
        let late = append_response(&mut cluster, 2, 1, append(2, 1, late_terms, 1));
        assert_eq!(late, AppendResult::Matched { matched: proved });
        let empty = append(2, late_terms.len() as u64, late_terms, 1);
        append_response(&mut cluster, 2, 1, empty);
        cluster.receive(
            2,
            1,
            Message::new(
                2,
                Body::Heartbeat { round: 1, commit: LogId::new(1, 1), matched: LogId::ZERO, epoch: 0 },
            ),
        );
        cluster.lose_all();
        cluster.crash(2);
        cluster.restart(2);
        assert_eq!(cluster.terms(2), log);
    }
}

/// The same bug end to end: a leader's appends are replayed in reverse order, it crashes, and the follower is
/// elected.
#[test]
fn replayed_appends_lose_no_committed_entry() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            let mut late = Vec::new();
            for command in 1..=4 {
                sim.write(1, command);
                late.extend(sim.letters().filter(|msg| msg.to == 2 && msg.is_append()).cloned());
                sim.settle_but(|msg| msg.to == 3);
            }
            sim.check_baseline(|cluster| assert_eq!(cluster.committed(1), 6));
            late.into_iter().rev().for_each(|msg| sim.deliver_varied(msg));
            sim.crash(1);
            sim.crash(2);
            sim.restart(2);
            sim.campaign(3);
            sim.campaign(2);
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(2));
                assert_eq!(cluster.commands(2), [1, 2, 3, 4]);
            });
        },
    );
}

/// A follower acknowledged its own last index instead of the append's. Stale entries from another leader were
/// counted, and the leader committed entries that only it had. Here a response acknowledges the last entry of
/// its append.
///
/// `microsoft/CCF#6016`, `microsoft/CCF#5325`, `rabbitmq/ra#516`; Raft paper 5.3.
#[test]
fn stale_suffix_is_not_acknowledged() {
    let (ours, theirs): (&[Term], &[Term]) = (&[1, 1, 1, 1, 1, 2, 2, 2, 2], &[1; 9]);
    let mut cluster = Cluster::with_logs(3, &[(1, ours), (2, theirs), (3, &[1])]);
    let empty = append(2, 5, &ours[..5], 5);
    assert_eq!(append_response(&mut cluster, 2, 1, empty), AppendResult::Matched { matched: 5 });
    let two = append(2, 5, &ours[..7], 5);
    assert_eq!(append_response(&mut cluster, 2, 1, two), AppendResult::Matched { matched: 7 });
    assert_eq!(cluster.committed(2), 5);
    // Repeat with a real leader, the only node that has entries 6 to 9 of term 2.
    let mut cluster = Cluster::with_logs(3, &[(1, ours), (2, theirs), (3, &[1])]);
    cluster.isolate(&[3]);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle_but(|msg| match msg.body() {
        Some(Body::Append { entries, .. }) => !entries.is_empty(),
        _ => false,
    });
    assert!(cluster.is_leader(1) && cluster.committed(1) < 6, "{}", cluster.describe());
    cluster.recover();
}

/// A nearly full log stored part of a batch, but the whole batch was acknowledged. Here a write succeeds in
/// full or the node stops, and an acknowledgement waits until its last entry is durable.
///
/// `hazelcast/hazelcast#14596`; thesis 3.8.
#[test]
fn only_durable_entries_are_acknowledged() {
    let log: &[Term] = &[1, 1, 1, 1, 1, 1, 1];
    let mut cluster = Cluster::with_logs(3, &[(1, log), (2, &[1]), (3, &[1])]);
    cluster.slow_disk(2);
    cluster.receive(2, 1, append(1, 1, &log[..3], 1));
    cluster.receive(2, 1, append(1, 3, log, 1));
    let acknowledged = |cluster: &Cluster| cluster.letters().filter_map(matched).max();
    assert_eq!(acknowledged(&cluster), None);
    cluster.complete_write(2);
    assert_eq!(acknowledged(&cluster), Some(3));
    cluster.step(2, Input::StorageFailed);
    cluster.receive(2, 1, append(1, 3, log, 1));
    assert_eq!(acknowledged(&cluster), Some(3), "the rest was not stored");
}

/// A follower committed up to the lower of the leader's commit index and its own last index, and applied
/// stale entries from another leader. Here it commits only the prefix that is known to match.
///
/// openraft, commit `9540c904`; `rabbitmq/ra#508`, `talent-plan/tinykv#191`, `etcd-io/raft#139`; Raft paper
/// 5.3.
#[test]
fn stale_suffix_is_not_committed() {
    let (ours, theirs): (&[Term], &[Term]) = (&[1, 1, 3], &[1, 1, 2]);
    let mut cluster = Cluster::with_logs(3, &[(1, ours), (2, theirs), (3, ours)]);
    assert_eq!(
        append_response(&mut cluster, 2, 1, append(3, 1, &ours[..2], 3)),
        AppendResult::Matched { matched: 2 }
    );
    assert_eq!(cluster.committed(2), 2);
    for body in [
        Body::Heartbeat { round: 1, commit: LogId::new(3, 3), matched: LogId::ZERO, epoch: 0 },
        Body::Commit { commit: LogId::new(3, 3) },
        Body::Append { prev: LogId::new(1, 2), entries: Entries::empty(), commit: 3 },
    ] {
        cluster.receive(2, 1, Message::new(3, body));
        assert_eq!((cluster.committed(2), cluster.terms(2)), (2, theirs.to_vec()));
    }
    append_response(&mut cluster, 2, 1, append(3, 2, ours, 3));
    assert_eq!(cluster.commands(2), [command_at(LogId::new(1, 2)), command_at(LogId::new(3, 3))]);
}

/// A cluster in which node 2 has a snapshot up to index 10 and has acknowledged entries 11 to 15.
fn compacted(restarted_without_hint: bool) -> Cluster {
    let mut cluster = Cluster::with_config(3, purging());
    let log: &[Term] = &[1; 15];
    append_response(&mut cluster, 3, 1, append(1, 1, log, 1));
    append_response(&mut cluster, 2, 1, append(1, 1, &log[..10], 10));
    cluster.build_snapshot(2);
    append_response(&mut cluster, 2, 1, append(1, 10, log, 10));
    assert_eq!((cluster.metrics(2).purged.index, cluster.metrics(2).last.index), (10, 15));
    if restarted_without_hint {
        cluster.crash(2);
        cluster.node_mut(2).disk.hard_state.commit = 0;
        cluster.restart(2);
    }
    cluster
}

/// An append from index 0 always matched, even on a compacted log, so entries 1 to 3 were appended again
/// after 12. Here entries up to the purge point are skipped as committed, and the rest must be contiguous
/// with the log.
///
/// `willemt/raft#118`, `RedisLabs/raft#49`; Raft paper, section 7.
#[test]
fn append_from_index_zero_skips_purged_entries() {
    for restarted in [false, true] {
        for count in [1, 3, 9, 10] {
            let mut cluster = compacted(restarted);
            let old = append(1, 0, &[1; 15][..count], 2);
            assert_eq!(append_response(&mut cluster, 2, 1, old), AppendResult::Matched { matched: 10 });
            assert_eq!((cluster.metrics(2).last.index, cluster.terms(2)), (15, vec![1; 5]));
            // An append that extends past the log adds only the missing entries.
            let long = append(1, 0, &[1; 17], 2);
            assert_eq!(append_response(&mut cluster, 2, 1, long), AppendResult::Matched { matched: 17 });
            assert_eq!(cluster.metrics(2).last.index, 17);
        }
    }
}

/// The entry before an append had been purged. Its unknown term was treated as a conflict, and the follower
/// deleted its whole log, including committed entries. Here everything up to the purge point matches by
/// definition, and a restarted node knows from its snapshot that it is committed.
///
/// openraft, commits `71a290cd` and `44381b0c`; `nats-io/nats-server#7095`, `RedisLabs/raft#49`
#[test]
fn append_after_purged_entry_is_not_a_conflict() {
    for restarted in [false, true] {
        for prev in 1..10 {
            let mut cluster = compacted(restarted);
            assert_eq!(cluster.committed(2), 10);
            let below = append(1, prev, &[1; 9], 1);
            assert_eq!(append_response(&mut cluster, 2, 1, below), AppendResult::Matched { matched: 10 });
            let across = append(1, prev, &[1; 12], 1);
            assert_eq!(append_response(&mut cluster, 2, 1, across), AppendResult::Matched { matched: 12 });
            assert_eq!(cluster.terms(2), [1; 5]);
            assert_eq!(cluster.metrics(2).counters.truncations, 0);
        }
    }
}

/// Reordered responses lowered the match index and moved the next index below it; two late rejections moved
/// it before the first entry. Here the match index only grows, the next index stays above it, and a rejection
/// counts only for the outstanding append.
///
/// `microsoft/CCF#5326`, `bakwc/PySyncObj#167`, `zhebrak/raftos#25`, `ongardie/raft.tla#18`,
/// `etcd-io/raft#149`, `andreev-io/little-raft#18`; Raft paper 5.3.
#[test]
fn stale_responses_do_not_regress_progress() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for command in 0..6 {
        cluster.write(1, command);
    }
    let (term, last) = (cluster.term(1), cluster.metrics(1).last.index);
    let appends = cluster.intercept(Letter::is_append);
    appends.into_iter().for_each(|msg| cluster.deliver(msg));
    let responses = cluster.intercept(|msg| matched(msg).is_some());
    assert!(4 <= responses.len());
    for response in responses.into_iter().rev() {
        cluster.deliver(response);
        assert_eq!(cluster.committed(1), last, "the first response delivered has the highest index");
    }
    let respond = |cluster: &mut Cluster, result| {
        cluster.receive(1, 2, Message::new(term, Body::AppendResponse { result }));
        let peer = &cluster.metrics(1).peers[&2];
        assert_eq!((peer.matched, peer.next), (last, last + 1), "after {result:?}");
    };
    for matched in (0..=last).rev() {
        respond(&mut cluster, AppendResult::Matched { matched });
    }
    for (rejected, hint) in (0..=last).flat_map(|rejected| (0..=rejected).map(move |hint| (rejected, hint))) {
        for _ in 0..2 {
            let hint = LogId::new(u64::from(0 < hint), hint);
            respond(&mut cluster, AppendResult::Conflict { rejected, hint });
            assert_eq!(cluster.metrics(1).peers[&2].progress, ProgressName::Replicate, "at {rejected}");
        }
    }
    // A fresh rejection lowers the next index, but not to the match index.
    let request = cluster.write(1, 6);
    cluster.lose_all();
    respond(&mut cluster, AppendResult::Conflict { rejected: last + 1, hint: LogId::ZERO });
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    assert_eq!(cluster.commands(2), Vec::from_iter(0..=6));
    cluster.recover();
}

/// The same bug while probing: rejections of earlier probes must not count for the current one.
///
/// `etcd-io/raft#149`, `andreev-io/little-raft#18`
#[test]
fn probing_ignores_duplicated_and_reordered_rejections() {
    let ours: Vec<Term> = std::iter::once(1).chain((0..20).map(|i| 2 + i / 3 * 2)).collect();
    let theirs: Vec<Term> = std::iter::once(1).chain((0..20).map(|i| 3 + i / 2 * 2)).collect();
    let mut cluster = Cluster::with_logs(3, &[(1, &ours), (2, &theirs), (3, &ours)]);
    for _ in 0..10 {
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.step(1, Input::ForceCampaign);
        let seen = std::cell::RefCell::new(Vec::<Letter>::new());
        cluster.settle_but(|msg| {
            if msg.from == 2 && msg.is_append_response() {
                seen.borrow_mut().push(msg.clone());
            }
            false
        });
        let mut again = seen.into_inner();
        again.reverse();
        for msg in again.iter().chain(again.iter()) {
            cluster.deliver(msg.clone());
        }
        cluster.settle();
    }
    cluster.recover();
    assert_eq!(cluster.terms(2), cluster.terms(1));
}

/// A heartbeat overtook the append of the entry that it referred to. From the rejection and the
/// acknowledgement, the leader concluded that the follower had lost an entry, and panicked. Here a heartbeat
/// makes no such claim about the follower's log, and a rejection older than an acknowledgement is dropped.
///
/// `databendlabs/openraft#1500`
#[test]
fn rejection_arriving_after_ack_is_ignored() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let request = cluster.write(1, 7);
    let appends = cluster.intercept(Letter::is_append);
    let last = cluster.metrics(1).last;
    let term = cluster.term(1);
    for body in [
        Body::Heartbeat { round: 1, commit: last, matched: LogId::ZERO, epoch: 0 },
        Body::Append { prev: last, entries: Entries::empty(), commit: last.index },
    ] {
        cluster.receive(2, 1, Message::new(term, body));
    }
    let rejections = cluster.intercept(|msg| msg.from == 2 && msg.is_append_response());
    assert!(rejections.iter().all(|msg| matched(msg).is_none()) && !rejections.is_empty());
    appends.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    rejections.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    assert!(cluster.is_leader(1));
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    assert_eq!(cluster.metrics(1).peers[&2].progress, ProgressName::Replicate);
}

/// A learner came back with an empty log. Its idle leader trusted the old match index and sent only
/// heartbeats. Here the learner detects the data loss and the leader reports it. A replacement is caught up
/// from the start, even by an idle leader.
///
/// `ArcadeData/arcadedb#4081`, `databendlabs/openraft#1389`
#[test]
fn idle_leader_catches_up_replacement_learner() {
    let mut cluster = with_learners(3, [4]);
    cluster.write_many(1, &[7; 10]);
    cluster.settle();
    cluster.crash(4);
    cluster.nodes.remove(&4);
    cluster.add_fresh(4);
    cluster.run(heartbeats());
    assert!(cluster.metrics(1).peers[&4].replaced);
    cluster.add_fresh(5);
    for change in [MembershipChange::AddLearners(nodes([5])), MembershipChange::Remove(ids([4]))] {
        let request = cluster.change(1, change);
        cluster.settle();
        assert!(is_changed(&cluster, request));
    }
    cluster.run(heartbeats());
    assert_eq!(cluster.commands(5), [7; 10]);
}

/// A related bug in this library. A follower that had lost acknowledged entries rejected every append. The
/// leader never probes below the match index, so it retried the same append thousands of times a second.
/// Heartbeats carry the match index, so the peer detects the data loss and stops participating.
#[test]
fn peer_with_lost_data_stops_participating() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write_many(1, &[7; 10]);
    cluster.settle();
    cluster.crash(2);
    cluster.nodes.remove(&2);
    cluster.add_fresh(2);
    cluster.write(1, 8);
    let asked = Cell::new(0);
    let heartbeats = 20;
    cluster.run_but(heartbeats * Config::default().heartbeat_interval_ms(), |msg| {
        asked.set(asked.get() + u64::from(msg.to == 2 && msg.is_append()));
        false
    });
    assert!((1..=2 * heartbeats).contains(&asked.get()), "{} appends", asked.get());
    assert!(cluster.is_leader(1) && cluster.metrics(1).peers[&2].replaced);
    assert!(cluster.commands(2).is_empty());
}

/// A follower's conflict hint never went below a window, or went back one entry per heartbeat, so finding the
/// match took days or never ended. Here both sides skip whole terms and do not wait for heartbeats.
///
/// openraft, commit `6d53aa12`; `cockroachdb/cockroach#60921`; Raft paper 5.3.
#[test]
fn long_conflicting_suffix_takes_few_round_trips() {
    let tail = |term| -> Vec<Term> { std::iter::once(1).chain([term; 1000]).collect() };
    for (leader, follower) in [(tail(3), tail(2)), (tail(2), tail(3))] {
        let mut cluster = Cluster::with_logs(3, &[(1, &leader), (2, &follower), (3, &leader)]);
        for id in 1..=3 {
            cluster.crash(id);
            cluster.node_mut(id).disk.hard_state.term = 9;
            cluster.restart(id);
        }
        // Node 2 may have the more up-to-date log, so keep it down during the election.
        cluster.crash(2);
        cluster.elect(1);
        cluster.restart(2);
        if leader[1] < follower[1] {
            cluster.write(1, 7);
        }
        let conflicts = Cell::new(0);
        cluster.run_but(heartbeats(), |msg| {
            let result = match msg.body() {
                Some(Body::AppendResponse { result }) => Some(*result),
                _ => None,
            };
            conflicts.set(conflicts.get() + u32::from(matches!(result, Some(AppendResult::Conflict { .. }))));
            false
        });
        assert_eq!(cluster.terms(2), cluster.terms(1));
        assert!(conflicts.get() <= 4, "{} conflicts", conflicts.get());
    }
}

/// Sent bytes counted the entries of appends built from memory, but not of those read from storage. A leader
/// that was catching a peer up appeared to send 64 bytes per message.
#[test]
fn entries_read_from_storage_count_as_sent_bytes() {
    let config = Config {
        tuning: Tuning { tail_bytes_max: 0, append_bytes_max: 1024, ..Tuning::default() },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    for command in 0..60 {
        cluster.write(1, command);
        cluster.settle();
    }
    cluster.heal();
    let bytes = |cluster: &Cluster| {
        let counters = |id| cluster.metrics(id).counters;
        (counters(1).sent.bytes, counters(2).received.bytes + counters(3).received.bytes)
    };
    let before = bytes(&cluster);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    cluster.settle();
    let after = bytes(&cluster);
    assert_eq!(cluster.terms(3), cluster.terms(1));
    assert!(0 < cluster.metrics(1).counters.catch_up_reads);
    assert_eq!(after.0 - before.0, after.1 - before.1, "bytes sent and received differ");
}

/// Two streams caught up a lagging follower at once. After one ended and the follower had acknowledged live
/// entries, a late message from the other truncated its log. Here there is one append path and one storage
/// read per peer at a time; other read results are dropped.
///
/// `nats-io/nats-server#7424`, `nats-io/nats-server#7151`, `nats-io/nats-server#6944`
#[test]
fn late_catch_up_appends_do_not_truncate() {
    let config = Config {
        tuning: Tuning { tail_bytes_max: 0, append_bytes_max: 1024, ..Tuning::default() },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    for command in 0..60 {
        cluster.write(1, command);
        cluster.settle();
    }
    cluster.heal();
    let streamed = std::cell::RefCell::new(Vec::<Letter>::new());
    cluster.run_but(ELECTION_TIMEOUT_MS, |msg| {
        if msg.to == 3 && msg.is_append() {
            streamed.borrow_mut().push(msg.clone());
        }
        false
    });
    assert!(0 < cluster.metrics(1).counters.catch_up_reads);
    for command in 60..80 {
        cluster.write(1, command);
        // Node 3 acknowledges the entry but does not learn that it is committed.
        cluster.settle_but(|msg| msg.to == 3 && !msg.is_append());
    }
    let log = cluster.terms(3);
    for msg in streamed.into_inner() {
        cluster.deliver(msg);
        assert_eq!(cluster.terms(3), log);
    }
    cluster.settle();
    let entries = cluster.node(1).disk.read(1..30, u64::MAX);
    for read in 0..3 {
        cluster.step(1, Input::LogRead { read: LogReadId(read), entries: entries.clone() });
    }
    assert_eq!(
        cluster.letters().filter(|msg| msg.is_append()).count(),
        0,
        "unrequested read results must be dropped"
    );
    cluster.recover();
    assert_eq!(cluster.commands(3), (0..80).collect::<Vec<_>>());
}

/// Promoting a learner at match index 349 reset its progress. A late acknowledgement of 340 then looked like
/// a regression, and the leader stopped. Here progress is kept as long as the node is a member, and
/// acknowledgements only advance it.
///
/// `databendlabs/openraft#584`, `rabbitmq/ra#516`
#[test]
fn promotion_keeps_learner_progress() {
    let mut cluster = with_learners(3, [4]);
    cluster.write_many(1, &(0..300).collect::<Vec<_>>());
    cluster.settle();
    let (term, known) = (cluster.term(1), cluster.metrics(1).peers[&4].matched);
    let acknowledge = |cluster: &mut Cluster, matched| {
        let result = AppendResult::Matched { matched };
        cluster.receive(1, 4, Message::new(term, Body::AppendResponse { result }));
        cluster.metrics(1).peers[&4].matched
    };
    let request = cluster.change(1, MembershipChange::Promote(ids([4])));
    assert_eq!(cluster.metrics(1).peers[&4].matched, known);
    assert_eq!(acknowledge(&mut cluster, known - 9), known);
    cluster.settle();
    assert!(is_changed(&cluster, request));
    assert_eq!(acknowledge(&mut cluster, known - 9), known + 1);
    cluster.recover();
}

/// When one voter and three learners became three voters, replication to the fourth node stopped. Here the
/// leader replicates to every member.
///
/// openraft, commit `2896b98e`
#[test]
fn learner_is_replicated_to_across_voter_changes() {
    let mut cluster = with_learners(1, [2, 3, 4]);
    for voters in [ids([1, 2, 3]), ids([1]), ids([1, 2])] {
        let request = cluster.change(1, MembershipChange::SetVoters(voters.clone()));
        cluster.settle();
        assert!(is_changed(&cluster, request), "{voters:?}");
        let command = cluster.metrics(1).last.index;
        cluster.write(1, command);
        cluster.settle();
        assert_eq!(cluster.commands(4).last(), Some(&command), "{voters:?}");
        for id in [2, 3] {
            if cluster.membership(1).is_member(id) {
                continue;
            }
            let request = cluster.change(1, MembershipChange::AddLearners(nodes([id])));
            cluster.settle();
            assert!(is_changed(&cluster, request));
        }
        cluster.run(heartbeats());
    }
}

/// All of the above combined: two leaders with conflicting entries are partitioned in turn, and a third must
/// keep what the second committed, despite duplicated and late messages and slow disks.
#[test]
fn conflicting_leaders_and_late_messages_lose_nothing() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            sim.isolate(&[1]);
            sim.write_many(1, &[1, 2, 3]);
            sim.settle();
            sim.campaign(2);
            let request = sim.write(2, 4);
            sim.settle();
            sim.check_baseline(|cluster| assert_eq!(cluster.outcome(request), Outcome::Applied));
            sim.isolate(&[2]);
            sim.write_many(2, &[5, 6]);
            sim.settle();
            sim.heal();
            sim.isolate(&[2]);
            // Node 1 notices that it has no quorum.
            sim.skip(ELECTION_TIMEOUT_MS);
            sim.step(1, Input::Timeout);
            sim.campaign(3);
            sim.campaign(3);
            sim.write(3, 7);
            sim.settle();
            sim.check_baseline(|cluster| assert_eq!([1, 3].map(|id| cluster.commands(id)), [[4, 7], [4, 7]]));
        },
    );
}
