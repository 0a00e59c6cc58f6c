//! Safety: Raft paper 5.4 and 5.6; thesis 3.8 (what must be durable) and 10.2.1 (the leader's disk in
//! parallel).

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, Entries, LogId, Message, RoleName, Term};
use openconsensus_internal_tests::engines::{self, Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

fn is_grant(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. }))
}

/// 5.4.1: the log with the later last term is more up to date. Length matters only if the last terms are
/// equal.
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

/// 5.4.1: a candidate wins exactly if it has the committed entry. Checks every pair of followers that could
/// hold the entry, with every candidate.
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

/// 5.4.3: only a leader's conflicting append removes an uncommitted entry. Voting, stepping down and
/// campaigning must keep it, because it may be committed without this node's knowledge.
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

/// 3.8: an earlier write's completion does not count the candidate's own vote, even if that vote alone is a
/// quorum.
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

/// 3.8: an acknowledgement also waits for the term to be durable. Otherwise the node could restart in the old
/// term and vote in it again.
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

/// 3.8: a rejection commits the node to nothing, so it does not wait for the disk.
#[test]
fn rejection_does_not_wait_for_disk() {
    let mut cluster = Cluster::of(3);
    cluster.slow_disk(2);
    let body = Body::Append { prev: LogId::new(7, 50), entries: Entries::empty(), commit: 1 };
    cluster.receive(2, 1, Message::new(7, body));
    assert_eq!(cluster.letters().filter(|msg| msg.is_append_response()).count(), 1);
    assert!(cluster.has_writes(2));
}

/// Heartbeats reset the election timer and get a response without a disk write, so neither side mistakes a
/// slow disk for a dead node.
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

/// 3.8: the saved commit index is a hint. It is clamped to the log if the log's suffix was not durable, and
/// losing it is harmless.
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

/// A storage failure ends leadership, because the leader must never reuse an index that followers may have
/// seen. Messages that were waiting for the write are never sent.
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

/// 3.8: a node does not start on an inconsistent store, because it has lost state that it had to keep.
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
