//! Safety: Raft paper 5.4, figure 8, 5.6; thesis 3.8 (what must be durable) and 10.2.1 (the leader's disk in parallel).

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus::{AppendResult, Body, Config, Entries, LogId, Message, RoleName, Term, VoteKind};
use openconsensus_tests::engines::{self, Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

fn is_grant(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. }))
}

/// 5.4.1: the log with the later last term is more up to date. Length matters only if the last terms are equal.
#[test]
fn section_5_4_1_logs_are_compared_by_last_term_then_length() {
    let cases: &[(&[Term], &[Term], bool)] = &[
        (&[1, 2], &[1, 2], true),
        (&[1, 2, 2], &[1, 2], true),
        (&[1, 2], &[1, 2, 2], false),
        (&[1, 3], &[1, 2, 2, 2, 2], true),
        (&[1, 2, 2, 2, 2], &[1, 3], false),
        (&[1, 1], &[1, 2], false),
        (&[1, 2], &[1, 1, 1], true),
        (&[1, 1, 1], &[1, 2], false),
    ];
    for (candidate, voter, is_granted) in cases {
        for kind in [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer] {
            let mut cluster = Cluster::with_logs(3, &[(1, candidate), (2, voter), (3, &[1])]);
            let last = cluster.metrics(1).last;
            let body = Body::VoteRequest { kind, campaign: 1, last };
            cluster.receive(2, 1, Message::new(9, body));
            let granted = cluster.intercept(Letter::is_vote_response).iter().any(is_grant);
            assert_eq!(granted, *is_granted, "{kind:?}: {candidate:?} asks {voter:?}");
        }
    }
}

/// 5.4.1: a candidate wins exactly if it has the committed entry. Checks every pair of followers that could hold the
/// entry, with every candidate.
#[test]
fn section_5_4_1_only_server_with_all_committed_entries_is_elected() {
    for (first, second) in (2..=5_u64).flat_map(|a| (a + 1..=5).map(move |b| (a, b))) {
        for candidate in 2..=5_u64 {
            let mut cluster = Cluster::of(5);
            cluster.elect(1);
            let request = cluster.write(1, 7);
            cluster.settle_but(|msg| ![1, first, second].contains(&msg.to));
            assert_eq!(cluster.outcome(request), Outcome::Applied);
            cluster.crash(1);
            cluster.skip(ELECTION_TIMEOUT_MS);
            cluster.step(candidate, Input::ForceCampaign);
            cluster.settle();
            let has_entry = candidate == first || candidate == second;
            assert_eq!(cluster.is_leader(candidate), has_entry, "{candidate}, entry on 1, {first}, {second}");
        }
    }
}

/// 5.4.1: a short log with the committed entry beats a long one without it.
#[test]
fn section_5_4_1_long_log_of_old_terms_does_not_win() {
    let old: Vec<Term> = std::iter::once(1).chain([2; 50]).collect();
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 3]), (2, &[1, 3]), (3, &old)]);
    cluster.elect_any();
    assert!(!cluster.is_leader(3));
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.terms(3), cluster.terms(1));
}

/// The logs of figure 8 (c): S1 leads term 4 and has replicated its entry of term 2 to a majority.
fn figure_8_c() -> Cluster {
    let mut cluster =
        Cluster::with_logs(5, &[(1, &[1, 2]), (2, &[1, 2]), (3, &[1]), (4, &[1]), (5, &[1, 3])]);
    for id in 1..=5 {
        cluster.crash(id);
        cluster.node_mut(id).disk.hard_state.term = 3;
        cluster.restart(id);
    }
    cluster.isolate(&[5]);
    cluster.step(1, Input::ForceCampaign);
    // Drop every append of the term 4 entry, and deliver only the term 2 entry to S2 and S3.
    cluster.settle_but(Letter::is_append);
    assert!(cluster.is_leader(1));
    assert_eq!((cluster.term(1), cluster.terms(1)), (4, vec![1, 2, 4]));
    let log: Entries<engines::Test> = cluster.node(1).view.entries().to_vec().into();
    let body = Body::Append { prev: LogId::new(1, 1), entries: log.slice(2..3), commit: 1 };
    for id in [2, 3] {
        cluster.receive(id, 1, Message::new(4, body.clone()));
    }
    cluster.settle_but(Letter::is_append);
    assert_eq!(cluster.terms(3), [1, 2]);
    cluster
}

/// 5.4.2, figure 8 (c) and (d): an entry of an earlier term is not committed by counting replicas, because a later
/// leader may still overwrite it.
#[test]
fn figure_8_earlier_term_entry_is_not_committed_by_counting() {
    let mut cluster = figure_8_c();
    let matched = cluster.metrics(1).peers.values().filter(|peer| 2 <= peer.matched).count();
    assert_eq!(matched, 2, "with S1, the entry is on a majority");
    assert_eq!(cluster.committed(1), 1);
    cluster.crash(1);
    cluster.heal();
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(5, Input::ForceCampaign);
    cluster.step(5, Input::ForceCampaign);
    cluster.settle();
    assert!(cluster.is_leader(5));
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.terms(3)[..2], [1, 3], "figure 8 (d): the entry of term 2 is gone");
    cluster.recover();
}

/// 5.4.2, figure 8 (e): when an entry of the leader's own term is on a majority, that and all before it are committed.
#[test]
fn figure_8_current_term_entry_commits_earlier_entries() {
    let mut cluster = figure_8_c();
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.committed(1), 3);
    cluster.crash(1);
    cluster.heal();
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(5, Input::ForceCampaign);
    cluster.settle();
    assert_eq!(cluster.role(5), RoleName::Follower, "S5 cannot win any more");
    cluster.recover();
    assert_eq!(cluster.terms(5)[..3], [1, 2, 4]);
}

/// 5.4.2: entries keep their original term when a later leader replicates them.
#[test]
fn section_5_4_2_entries_keep_their_terms() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 2, 3, 3]), (2, &[1]), (3, &[1])]);
    cluster.elect(1);
    assert_eq!(cluster.terms(2), [1, 2, 3, 3, 4]);
}

/// 5.4.3: only a leader's conflicting append removes an uncommitted entry. Voting, stepping down and campaigning must
/// keep it, because it may be committed without this node's knowledge.
#[test]
fn uncommitted_suffix_survives_role_changes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    // Node 2 has the entry and has acknowledged it; node 1 knows that it is committed, node 2 does not.
    cluster.settle_but(|msg| msg.to == 3 || msg.to == 2 && !msg.is_append());
    assert_eq!((cluster.committed(1), cluster.committed(2)), (3, 2));
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last: cluster.metrics(3).last };
    let term = cluster.term(2) + 1;
    cluster.receive(2, 3, Message::new(term, body));
    cluster.time_out(2);
    cluster.lose_all();
    assert_eq!(cluster.metrics(2).last.index, 3);
    let leader = cluster.elect_any();
    assert_eq!(leader, 2, "node 3 lacks a committed entry");
    assert_eq!(cluster.commands(2), [7]);
}

/// 5.1, 5.4: votes and appends share one term. After voting in a term, a server rejects appends from earlier ones.
#[test]
fn vote_rejects_appends_from_earlier_terms() {
    let mut cluster = Cluster::of(3);
    let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last: LogId::new(1, 1) };
    cluster.receive(2, 1, Message::new(9, body));
    cluster.lose_all();
    let body = Body::Append { prev: LogId::new(1, 1), entries: Entries::empty(), commit: 1 };
    cluster.receive(2, 3, Message::new(8, body));
    let responses = cluster.intercept(Letter::is_append_response);
    assert!(matches!(responses[0].body(), Some(Body::AppendResponse { result: AppendResult::StaleTerm })));
    assert_eq!((cluster.term(2), cluster.metrics(2).leader), (9, None));
}

/// 5.6: if messages are faster than the election timeout, a failed leader is replaced quickly.
#[test]
fn section_5_6_new_leader_is_elected_soon_after_crash() {
    for round in 0..20 {
        let mut cluster = Cluster::of(5);
        let mut down = 0;
        for _ in 0..round + 2 {
            let leader = cluster.elect_any();
            if down > 0 {
                cluster.restart(down);
            }
            cluster.run(50);
            let started = cluster.now;
            cluster.crash(leader);
            down = leader;
            cluster.elect_any();
            let downtime = cluster.now - started;
            assert!(
                downtime < Duration::from_millis(3 * ELECTION_TIMEOUT_MS),
                "{downtime:?} without a leader"
            );
        }
    }
}

// ---- 3.8: what must be durable ----

/// Thesis 3.8: term and vote are durable before the vote is sent. After an earlier crash, neither the voter nor the
/// candidate has a record of the vote.
#[test]
fn thesis_3_8_vote_is_sent_only_once_durable() {
    let mut cluster = Cluster::of(3);
    cluster.slow_disk(3);
    let term = cluster.term(3) + 1;
    let ask = |cluster: &mut Cluster, from: u64| {
        let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last: LogId::new(1, 1) };
        cluster.receive(3, from, Message::new(term, body));
    };
    ask(&mut cluster, 1);
    assert_eq!(cluster.letters().filter(|msg| is_grant(msg)).count(), 0);
    cluster.crash(3);
    cluster.restart(3);
    ask(&mut cluster, 2);
    cluster.complete_write(3);
    let granted: Vec<u64> = cluster.letters().filter(|msg| is_grant(msg)).map(|msg| msg.to).collect();
    assert_eq!(granted, [2], "the vote for node 1 was never sent");
    cluster.crash(3);
    cluster.restart(3);
    assert_eq!((cluster.term(3), cluster.metrics(3).voted_for), (term, Some(2)));
    ask(&mut cluster, 1);
    assert_eq!(
        cluster.letters().filter(|msg| is_grant(msg)).count(),
        1,
        "the vote for node 2 survives the restart"
    );
}

/// Thesis 3.8: a candidate's own vote is durable before it requests other votes or counts its own.
#[test]
fn thesis_3_8_candidate_requests_votes_only_once_own_vote_is_durable() {
    let mut cluster = Cluster::of(5);
    cluster.slow_disk(1);
    cluster.step(1, Input::ForceCampaign);
    assert_eq!(cluster.letters().count(), 0, "no vote request is sent yet");
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!((cluster.term(1), cluster.metrics(1).voted_for), (1, None), "the unsent vote is safely lost");
    cluster.step(1, Input::ForceCampaign);
    cluster.complete_write(1);
    assert_eq!(cluster.letters().filter(|msg| msg.is_vote_request()).count(), 4);
    cluster.crash(1);
    cluster.restart(1);
    let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last: LogId::new(1, 1) };
    cluster.lose_all();
    cluster.receive(1, 5, Message::new(2, body));
    assert_eq!(
        cluster.letters().filter(|msg| is_grant(msg)).count(),
        0,
        "node 1 has already voted in term 2"
    );
}

/// Thesis 3.8: entries are durable before they are acknowledged. Otherwise a power failure could undo a quorum.
#[test]
fn thesis_3_8_append_is_acknowledged_only_once_durable() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(2);
    cluster.isolate(&[3]);
    let request = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Open);
    assert_eq!(cluster.metrics(2).last.index, 3, "the entry is in memory");
    cluster.complete_write(2);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Applied);
}

/// 3.8: with two writes in flight, the first completion acknowledges only its own entries.
#[test]
fn acknowledgement_waits_for_its_own_write() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(2);
    cluster.isolate(&[3]);
    let requests = [7, 8].map(|command| {
        let request = cluster.write(1, command);
        // Deliver twice, so that the duplicate finds the entry already being written.
        for msg in cluster.intercept(|msg| msg.to == 2) {
            cluster.deliver(msg.clone());
            cluster.deliver(msg);
        }
        request
    });
    assert_eq!(cluster.node(2).writes.len(), 2);
    cluster.complete_write(2);
    cluster.settle();
    assert_eq!(requests.map(|request| cluster.outcome(request)), [Outcome::Applied, Outcome::Open]);
    cluster.complete_write(2);
    cluster.settle();
    assert_eq!(requests.map(|request| cluster.outcome(request)), [Outcome::Applied; 2]);
}

/// 3.8: an earlier write's completion does not count the candidate's own vote, even if that vote alone is a quorum.
#[test]
fn self_vote_waits_for_its_own_write() {
    let mut cluster = Cluster::empty(Config::default());
    cluster.add_fresh(1);
    cluster.slow_disk(1);
    let request = cluster.request();
    cluster.step(
        1,
        Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: engines::nodes([1]) },
    );
    cluster.time_out(1);
    assert_eq!((cluster.role(1), cluster.node(1).writes.len()), (RoleName::Candidate, 2));
    cluster.complete_write(1);
    assert_eq!(cluster.role(1), RoleName::Candidate, "only the first membership is durable");
    cluster.complete_write(1);
    assert!(cluster.is_leader(1));
}

/// 3.8: an acknowledgement also waits for the term to be durable. Otherwise the node could restart in the old term and
/// vote in it again.
#[test]
fn acknowledgement_waits_for_durable_term() {
    let mut cluster = Cluster::of(3);
    cluster.slow_disk(2);
    let body = Body::Append { prev: LogId::new(1, 1), entries: Entries::empty(), commit: 1 };
    cluster.receive(2, 1, Message::new(7, body));
    assert_eq!(cluster.letters().filter(|msg| msg.is_append_response()).count(), 0);
    cluster.complete_write(2);
    assert_eq!(cluster.letters().filter(|msg| msg.is_append_response()).count(), 1);
    assert_eq!(cluster.node(2).disk.hard_state.term, 7);
}

/// 3.8: a rejection promises nothing, so it does not wait for the disk.
#[test]
fn rejection_does_not_wait_for_disk() {
    let mut cluster = Cluster::of(3);
    cluster.slow_disk(2);
    let body = Body::Append { prev: LogId::new(7, 50), entries: Entries::empty(), commit: 1 };
    cluster.receive(2, 1, Message::new(7, body));
    assert_eq!(cluster.letters().filter(|msg| msg.is_append_response()).count(), 1);
    assert!(cluster.has_writes(2));
}

/// Heartbeats reset the election timer and get a response without a disk write, so neither side mistakes a slow disk
/// for a dead node.
#[test]
fn slow_disk_neither_delays_heartbeats_nor_starts_elections() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    cluster.slow_disk(2);
    for command in 0..5 {
        cluster.write(1, command);
        cluster.run(ELECTION_TIMEOUT_MS);
    }
    assert_eq!((cluster.is_leader(1), cluster.term(1), cluster.term(2)), (true, term, term));
    assert!(cluster.metrics(1).peers[&2].active);
}

/// 10.2.1 with truncation: one leader's entries are being written when the next leader overwrites them. Completion of
/// the first write does not make the new entry durable.
#[test]
fn stale_completion_does_not_cover_overwriting_entries() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1]), (3, &[1])]);
    cluster.slow_disk(2);
    let old: Entries<engines::Test> = engines::log_of(3, &[1, 2, 2, 2]).into();
    let new: Entries<engines::Test> = engines::log_of(3, &[1, 3]).into();
    let append = |term, entries: &Entries<engines::Test>| {
        Message::new(
            term,
            Body::Append { prev: LogId::new(1, 1), entries: entries.slice(2..u64::MAX), commit: 1 },
        )
    };
    cluster.receive(2, 1, append(2, &old));
    cluster.receive(2, 3, append(3, &new));
    let matched = |msg: &Letter| {
        matches!(msg.body(), Some(Body::AppendResponse { result: AppendResult::Matched { .. } }))
    };
    cluster.complete_write(2);
    assert_eq!(cluster.letters().filter(|msg| matched(msg)).count(), 0);
    assert_eq!(cluster.metrics(2).stable, 1);
    cluster.complete_write(2);
    assert_eq!(cluster.letters().filter(|msg| matched(msg)).count(), 1);
    assert_eq!((cluster.metrics(2).stable, cluster.node(2).disk.terms()), (2, vec![1, 3]));
}

/// 3.8: the saved commit index is a hint. It is clamped to the log if the log's suffix was not durable, and losing it
/// is harmless.
#[test]
fn commit_hint_is_clamped_to_log() {
    for hint in [0, 1, 2, 3, 40] {
        let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1]), (2, &[1, 1]), (3, &[1, 1])]);
        cluster.crash(2);
        cluster.node_mut(2).disk.hard_state.commit = hint;
        cluster.restart(2);
        assert!(cluster.committed(2) <= 2);
        cluster.recover();
    }
}

// ---- 10.2.1: the leader's disk in parallel ----

/// Thesis 10.2.1: a leader sends its entries before they are on its own disk.
#[test]
fn thesis_10_2_1_leader_replicates_in_parallel_with_its_disk() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    cluster.write(1, 7);
    assert_eq!(cluster.letters().filter(|msg| msg.is_append()).count(), 2);
    assert!(cluster.has_writes(1));
}

/// Thesis 10.2.1: a majority of followers commits an entry before it is durable on the leader. The leader applies it
/// only once it is, so that its state is never ahead of its log.
#[test]
fn thesis_10_2_1_followers_commit_without_leader_disk() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.committed(1), 3);
    assert!(cluster.commands(1).is_empty());
    assert_eq!([2, 3].map(|id| cluster.commands(id)), [[7]; 2]);
    cluster.complete_write(1);
    assert_eq!(cluster.commands(1), [7]);
}

/// Thesis 10.2.1: the leader counts itself only once its own write completes. If that completes the quorum, the entry
/// commits immediately, not with the next message.
#[test]
fn thesis_10_2_1_leader_counts_itself_once_durable() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(&[3]);
    cluster.slow_disk(1);
    let request = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Open, "the entry is durable only on node 2");
    cluster.complete_write(1);
    assert_eq!(cluster.outcome(request), Outcome::Applied);
}

/// 10.2.1: a committed entry survives on the followers if the leader crashes before its own write completes.
#[test]
fn committed_entry_survives_loss_of_leader_copy() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    let request = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.metrics(1).last.index, 2);
    cluster.recover();
    assert_eq!([1, 2, 3].map(|id| cluster.commands(id)), [[7]; 3]);
}

/// A storage failure ends leadership, because the leader must never reuse an index that followers may have seen.
/// Messages that were waiting for the write are never sent.
#[test]
fn storage_failure_ends_leadership_and_silences_node() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    cluster.write(1, 7);
    cluster.step(1, Input::StorageFailed);
    assert_ne!(cluster.role(1), RoleName::Leader);
    cluster.lose_all();
    let again = cluster.write(1, 8);
    assert_eq!(cluster.outcome(again), Outcome::NotLeader);
    cluster.step(1, Input::Timeout);
    cluster.step(1, Input::ForceCampaign);
    let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last: LogId::new(9, 9) };
    cluster.receive(1, 2, Message::new(9, body));
    assert_eq!(cluster.letters().count(), 0, "the failed node sends nothing");
    cluster.run_until(10 * ELECTION_TIMEOUT_MS, "another leader", |cluster| {
        [2, 3].iter().any(|id| cluster.is_leader(*id))
    });
}

/// A follower never acknowledges the entries of a failed write.
#[test]
fn follower_with_failed_disk_acknowledges_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(2);
    cluster.isolate(&[3]);
    let request = cluster.write(1, 7);
    cluster.settle();
    cluster.step(2, Input::StorageFailed);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Open);
}

#[test]
fn completion_covers_all_earlier_writes() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    cluster.slow_disk(1);
    let requests: Vec<_> = (0..5).map(|command| cluster.write(1, command)).collect();
    assert_eq!(cluster.node(1).writes.len(), 5);
    let last = cluster.complete_all_writes_at_once(1);
    assert_eq!(last, 5);
    assert!(requests.into_iter().all(|request| cluster.outcome(request) == Outcome::Applied));
}

/// A restarted single voter elects itself and commits its uncommitted entries.
#[test]
fn restarted_single_voter_commits_its_log() {
    let mut cluster = Cluster::with_logs(1, &[(1, &[1, 1, 1])]);
    assert_eq!(cluster.committed(1), 1);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.committed(1), 4);
    assert_eq!(cluster.commands(1).len(), 2);
}

/// 3.8: a node does not start on an inconsistent store, because it has lost state that it promised to keep.
#[test]
fn store_that_lost_its_term_is_rejected() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 5, 5]), (2, &[1]), (3, &[1])]);
    cluster.crash(1);
    cluster.node_mut(1).disk.hard_state = openconsensus::HardState::default();
    let config = Config::default().validate().expect("the default is valid");
    let now = cluster.now;
    let error = cluster.node_mut(1).start(&config, now).expect_err("the hard state is gone");
    assert!(error.contains("hard state"), "{error}");
}
