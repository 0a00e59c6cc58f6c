//! Log replication: Raft paper 5.3 and 5.5; thesis 3.5.

use std::assert_matches;

use openconsensus::engine::Input;
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{Config, Entries, LogId, Message, Term, Tuning};
use openconsensus_internal_tests::engines::{
    self, Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, command_at, log_of,
};

use super::known_bugs::common::{append, append_response};

/// 5.3: an entry is committed once a majority has it. Only then is it applied and acknowledged to the client.
#[test]
fn section_5_3_entry_commits_on_majority() {
    for voters in 1..=7_u64 {
        for reached in 0..voters {
            let mut cluster = Cluster::of(voters);
            cluster.elect(1);
            let before = cluster.committed(1);
            let request = cluster.write(1, 7);
            cluster.settle_but(|msg| msg.to > 1 + reached);
            let is_committed = 2 * (reached + 1) > voters;
            assert_eq!(cluster.committed(1) > before, is_committed, "{} of {voters}", reached + 1);
            assert_eq!(cluster.commands(1), if is_committed { vec![7] } else { vec![] });
            assert_eq!(cluster.outcome(request) == Outcome::Applied, is_committed);
        }
    }
}

/// 5.3: a slow or crashed follower does not delay the others, and the leader retries until it has caught up.
#[test]
fn section_5_3_crashed_follower_catches_up_without_blocking_commits() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    for command in 0..50 {
        let request = cluster.write(1, command);
        cluster.settle();
        assert_eq!(cluster.outcome(request), Outcome::Applied);
    }
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    cluster.restart(3);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3), (0..50).collect::<Vec<_>>());
}

/// 5.3, 5.5: lost appends are retried indefinitely.
#[test]
fn section_5_5_lost_appends_are_retried() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.run_but(5 * ELECTION_TIMEOUT_MS, |msg| msg.is_append());
    assert!(cluster.commands(2).is_empty());
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [[7]; 3]);
}

/// 5.5: a server that crashes after an append but before its response receives the append again. Appends are
/// idempotent.
#[test]
fn section_5_5_unacknowledged_append_is_idempotent() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.settle_but(Letter::is_append_response);
    let log = cluster.terms(2);
    cluster.crash(2);
    cluster.restart(2);
    assert_eq!(cluster.terms(2), log);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [[7]; 3]);
    assert_eq!(cluster.terms(2), log);
}

/// 5.5: duplicate messages have no effect.
#[test]
fn section_5_5_duplicate_messages_have_no_effect() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for command in 0..20 {
        cluster.write(1, command);
        for _ in 0..3 {
            let letters = cluster.intercept(|_| true);
            for msg in letters {
                cluster.deliver(msg.clone());
                cluster.deliver(msg);
            }
        }
    }
    cluster.settle();
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [1, 2, 3].map(|_| (0..20).collect::<Vec<_>>()));
}

/// 5.3: the consistency check. A follower rejects an append unless its log has the previous entry's index and
/// term.
#[test]
fn section_5_3_follower_rejects_append_with_mismatched_prev() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1, 1]), (2, &[1]), (3, &[1, 1, 1, 1])]);
    // A gap.
    let gap = append_response(&mut cluster, 2, 1, append(3, 3, &[1, 1, 1, 3], 1));
    assert_eq!(gap, AppendResult::Conflict { rejected: 3, hint: LogId::new(1, 1) });
    // A term mismatch.
    let other = append_response(&mut cluster, 3, 1, append(3, 3, &[1, 2, 2, 3], 1));
    assert_matches!(other, AppendResult::Conflict { rejected: 3, .. });
    assert_eq!(
        (cluster.terms(2), cluster.terms(3)),
        (vec![1], vec![1, 1, 1, 1]),
        "the logs must be unchanged"
    );
}

/// 5.3: a follower truncates its log at the first conflicting entry, and no earlier.
#[test]
fn section_5_3_only_conflicting_entries_are_replaced() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1, 1, 2, 2, 2]), (3, &[1])]);
    let result = append_response(&mut cluster, 2, 1, append(4, 1, &[1, 1, 2, 3], 1));
    assert_eq!(result, AppendResult::Matched { matched: 4 });
    assert_eq!(cluster.terms(2), [1, 1, 2, 3]);
    assert_eq!(cluster.metrics(2).counters.truncations, 1);
}

/// 5.3: a delayed append does not truncate later entries. They were acknowledged and may be committed.
#[test]
fn delayed_append_does_not_truncate() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 1);
    let early = cluster.intercept(|msg| msg.to == 2 && msg.is_append());
    cluster.settle();
    for command in 2..6 {
        cluster.write(1, command);
        cluster.settle();
    }
    cluster.run(ELECTION_TIMEOUT_MS);
    let log = cluster.terms(2);
    assert_eq!(log.len(), 7);
    early.into_iter().for_each(|msg| cluster.deliver(msg));
    let term = cluster.term(1);
    let empty = append(term, 1, &[1], 1);
    assert_eq!(
        append_response(&mut cluster, 2, 1, empty),
        AppendResult::Matched { matched: 1 },
        "only that entry was compared"
    );
    assert_eq!(cluster.terms(2), log);
    assert_eq!(cluster.metrics(2).counters.truncations, 0);
}

/// 5.3: a response covers only the prefix that *this* append has matched. Later entries may be from another
/// leader, and acknowledging them would commit entries that the follower lacks.
#[test]
fn acknowledgement_covers_only_matched_prefix() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1, 1, 1]), (2, &[1, 1, 1, 1, 1, 1]), (3, &[1])]);
    assert_eq!(
        append_response(&mut cluster, 2, 1, append(2, 3, &[1, 1, 1], 3)),
        AppendResult::Matched { matched: 3 }
    );
    let partly = append(2, 3, &[1, 1, 1, 1], 3);
    assert_eq!(append_response(&mut cluster, 2, 1, partly), AppendResult::Matched { matched: 4 });
    assert_eq!(cluster.terms(2).len(), 6, "stale entries that do not conflict are kept");
}

/// 5.3: a follower commits only entries that it has matched with this leader, not up to its own last index.
#[test]
fn follower_does_not_commit_unmatched_entries() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1, 3]), (2, &[1, 1, 2]), (3, &[1, 1, 3])]);
    append_response(&mut cluster, 2, 1, append(4, 2, &[1, 1], 3));
    assert_eq!(cluster.committed(2), 2);
    let heartbeat = Body::Heartbeat { round: 1, commit: LogId::new(3, 3), matched: LogId::ZERO, epoch: 0 };
    cluster.receive(2, 1, Message::new(4, heartbeat));
    assert_eq!(cluster.committed(2), 2, "entry 3 has a different term on the follower");
    cluster.lose_all();
    append_response(&mut cluster, 2, 1, append(4, 2, &[1, 1, 3], 3));
    assert_eq!(
        (cluster.committed(2), cluster.commands(2)),
        (3, [2, 3].map(|i| command_at(LogId::new(2 * i - 3, i))).to_vec())
    );
}

/// 5.3: a commit index beyond the end of the log is clamped, and does not panic.
#[test]
fn commit_index_is_clamped_to_log() {
    let mut cluster = Cluster::of(3);
    let result = append_response(&mut cluster, 2, 1, append(2, 1, &[1], 90));
    assert_eq!(result, AppendResult::Matched { matched: 1 });
    for body in [
        Body::Heartbeat { round: 1, commit: LogId::new(2, 90), matched: LogId::ZERO, epoch: 0 },
        Body::Commit { commit: LogId::new(2, 91) },
    ] {
        cluster.receive(2, 1, Message::new(2, body));
    }
    assert_eq!(cluster.committed(2), 1);
}

/// 5.3: a follower's commit index does not decrease when a new leader's is lower.
#[test]
fn commit_index_never_decreases() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 2]), (2, &[1]), (3, &[1, 2])]);
    append_response(&mut cluster, 2, 1, append(2, 1, &[1, 2], 2));
    assert_eq!(cluster.committed(2), 2);
    append_response(&mut cluster, 2, 3, append(3, 2, &[1, 2, 3], 1));
    assert_eq!(cluster.committed(2), 2);
}

// ---- backtracking ----

/// 5.3: the conflict hint reduces backtracking to one round trip per term. Each log here has runs of a
/// hundred entries from terms that the other lacks.
#[test]
fn section_5_3_backtracking_costs_one_round_trip_per_term() {
    let mut ours: Vec<Term> = vec![1];
    let mut theirs: Vec<Term> = vec![1];
    for round in 0..5 {
        ours.extend([2 + 2 * round; 100]);
        theirs.extend([3 + 2 * round; 100]);
    }
    let last = ours.len() as u64;
    theirs.truncate(401);
    let mut cluster = Cluster::with_logs(3, &[(1, &ours), (2, &theirs), (3, &ours)]);
    cluster.cut(1, 2);
    cluster.elect(1);
    cluster.heal();
    let conflicts = std::cell::Cell::new(0);
    cluster.run_but(2 * ELECTION_TIMEOUT_MS, |msg| {
        let is_conflict =
            matches!(msg.body(), Some(Body::AppendResponse { result: AppendResult::Conflict { .. } }));
        conflicts.set(conflicts.get() + u32::from(is_conflict));
        false
    });
    assert_eq!(cluster.metrics(2).last.index, last + 1);
    assert!(conflicts.get() <= 12, "{} conflicts for ten terms", conflicts.get());
}

/// 5.3: the leader skips entries too. It has a hundred terms of one entry each, and the follower a hundred
/// entries of one earlier term, so the first rejection rules out all of them.
#[test]
fn section_5_3_leader_skips_terms_later_than_hint() {
    let ours: Vec<Term> = std::iter::once(1).chain(3..103).collect();
    let theirs: Vec<Term> = std::iter::once(1).chain([2; 100]).collect();
    let mut cluster = Cluster::with_logs(3, &[(1, &ours), (2, &theirs), (3, &ours)]);
    cluster.cut(1, 2);
    cluster.elect(1);
    cluster.heal();
    let appends_sent = std::cell::Cell::new(0);
    cluster.run_but(2 * ELECTION_TIMEOUT_MS, |msg| {
        appends_sent.set(appends_sent.get() + u32::from(msg.to == 2 && msg.is_append()));
        false
    });
    assert_eq!(cluster.terms(2), cluster.terms(1));
    assert!(appends_sent.get() <= 10, "{} appends", appends_sent.get());
}

/// 5.3: each rejection moves the next probe back, so probing ends even if only the first entry matches.
#[test]
fn probing_terminates() {
    let ours: Vec<Term> = std::iter::once(1).chain((0..60).map(|i| 2 + i / 3 * 2)).collect();
    let theirs: Vec<Term> = std::iter::once(1).chain((0..60).map(|i| 3 + i / 7 * 2)).collect();
    for (leader, follower) in [(&ours, &theirs), (&theirs, &ours)] {
        let term = ours.last().max(theirs.last()).copied().expect("not empty") + 1;
        let leader: Vec<Term> = [leader.as_slice(), &[term]].concat();
        let mut cluster = Cluster::with_logs(3, &[(1, &leader), (2, follower), (3, &leader)]);
        cluster.elect(1);
        assert_eq!(cluster.terms(2), cluster.terms(1));
    }
}

// ---- progress tracking ----

/// 5.3, figure 2: a new leader resets the progress of its peers, whatever it knew in an earlier term.
#[test]
fn figure_2_new_leader_resets_progress() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 1);
    cluster.settle();
    let last = cluster.metrics(2).last.index;
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(2, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_append());
    assert!(cluster.is_leader(2));
    for peer in cluster.metrics(2).peers.values() {
        assert_eq!((peer.matched, peer.next, peer.progress), (0, last + 1, ProgressName::Probe));
    }
    assert_eq!(cluster.committed(2), last, "nothing commits before a follower acknowledges it");
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.committed(2), last + 1);
}

/// 5.3: a heartbeat that overtakes an append makes no claim about those entries, so it is not mistaken for
/// data loss.
#[test]
fn heartbeat_overtaking_append_is_not_a_conflict() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    let appends = cluster.intercept(Letter::is_append);
    cluster.run(2 * Config::default().heartbeat_interval_ms());
    appends.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [[7]; 3]);
    assert_eq!(cluster.metrics(1).peers[&2].progress, ProgressName::Replicate);
}

/// 5.3: an acknowledgement beyond the leader's log is impossible.
#[test]
fn acknowledgement_beyond_log_is_ignored() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    let result = AppendResult::Matched { matched: 1_000 };
    cluster.receive(1, 2, Message::new(term, Body::AppendResponse { result }));
    let metrics = cluster.metrics(1);
    assert!(metrics.peers[&2].matched <= metrics.last.index);
    assert_eq!(metrics.counters.messages_refused, 1);
    cluster.settle();
}

/// A malformed append is dropped without a panic: one whose entries do not follow `prev`, or are from a later
/// term than the message.
#[test]
fn malformed_append_is_dropped() {
    let mut cluster = Cluster::of(3);
    let log: Entries<engines::Test> = log_of(3, &[1, 1, 1, 4, 4]).into();
    let claims = [
        (LogId::new(1, 1), log.slice(3..4)),
        (LogId::new(1, 1), log.slice(2..6)),
        (LogId::new(5, 1), log.slice(2..4)),
    ];
    for (prev, entries) in claims {
        cluster.receive(2, 1, Message::new(3, Body::Append { prev, entries, commit: 5 }));
    }
    assert_eq!(cluster.letters().count(), 0);
    assert_eq!((cluster.terms(2), cluster.committed(2)), (vec![1], 1));
    // The follower does not accept the sender as leader either.
    let metrics = cluster.metrics(2);
    assert_eq!((metrics.leader, metrics.counters.messages_refused), (None, 3));
}

/// Lost appends do not fill the in-flight window permanently.
#[test]
fn inflight_window_reopens_after_loss() {
    let config =
        Config { tuning: Tuning { inflight_appends_max: 2, ..Tuning::default() }, ..Config::default() };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.crash(3);
    for command in 0..10 {
        cluster.write(1, command);
        cluster.settle_but(|msg| msg.is_append());
    }
    assert_eq!(cluster.metrics(1).peers[&2].inflight_appends, 2);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(2), (0..10).collect::<Vec<_>>());
}

/// Entries that were evicted from memory are read from disk, and the leader's cache stays within its limit.
#[test]
fn lagging_peer_is_served_from_disk() {
    let config = Config {
        tuning: Tuning { tail_bytes_max: 1024, append_bytes_max: 2048, ..Tuning::default() },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    for command in 0..200 {
        cluster.write(1, command);
        cluster.settle();
    }
    assert!(cluster.metrics(1).tail_bytes <= 1024 + 56, "{} bytes in memory", cluster.metrics(1).tail_bytes);
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3), (0..200).collect::<Vec<_>>());
    assert!(cluster.metrics(1).counters.catch_up_reads > 0);
}
