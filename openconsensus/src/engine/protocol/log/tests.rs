//! Tests of the log.

use super::*;
use crate::engine::Recovered;
use crate::testing::U64;
use crate::types::LogTime;

fn recovered() -> Recovered<U64> {
    Recovered::empty(1, 1)
}

/// A log with entries of the given terms from index 1 on, all of them stable.
fn log(terms: &[Term]) -> Log<U64> {
    let last = terms.last().copied().unwrap_or(0);
    let mut start = recovered();
    start.hard_state.term = last;
    let mut log = Log::recover(&start).unwrap();
    for (index, term) in (1..).zip(terms) {
        let log_id = LogId { term: *term, index };
        log.append(vec![Entry::new(log_id, Payload::Command(index))].into());
    }
    log.take_unwritten();
    log.stable_to(terms.len() as Index);
    log
}

#[test]
fn terms_are_known_after_purge() {
    let terms = [1, 1, 2, 2, 2, 5, 5, 9];
    for upto in 0..=terms.len() {
        let mut log = log(&terms);
        log.commit_to(8);
        log.dispatched_to(8);
        log.applied_to(LogId::new(9, 8));
        if 0 < upto {
            log.purge(LogId::new(terms[upto - 1], upto as Index));
        }
        for index in 0..=10_usize {
            let expected = match index {
                _ if index < upto || terms.len() < index => None,
                0 => Some(0),
                _ => Some(terms[index - 1]),
            };
            assert_eq!(log.term_at(index as Index), expected, "index {index}, purged to {upto}");
        }
        // Compare with a linear search.
        for index in 0..=9_u64 {
            for term in 0..=10 {
                let candidates = (0..=index).rev().filter_map(|i| log.log_id_at(i));
                let expected = candidates.into_iter().find(|id| id.term <= term);
                assert_eq!(
                    log.last_not_above(index, term),
                    expected,
                    "index {index} term {term} purged {upto}"
                );
            }
        }
    }
}

/// A snapshot may end exactly at a membership entry, which must not be tracked twice.
#[test]
fn snapshot_membership_replaces_its_log_entry() {
    let mut log = log(&[1]);
    let membership = Membership::of_voters([(1, ())].into());
    let log_id = LogId::new(1, 2);
    log.append(vec![Entry::new(log_id, Payload::Membership(membership.clone()))].into());
    log.take_unwritten();
    log.stable_to(2);
    log.install(AppliedState {
        last_applied: log_id,
        time: LogTime::ZERO,
        membership: MembershipAt { log_id, membership },
    });
    assert_eq!(log.memberships.len(), 1);
    assert_eq!(log.membership_at().log_id, log_id);
}

/// Otherwise a leader with a slow disk would accept writes without bound while its followers commit them.
#[test]
fn uncommitted_bytes_include_entries_not_locally_durable() {
    let mut log = log(&[1]);
    log.commit_to(1);
    assert_eq!(log.uncommitted_bytes(), 0);
    for index in 2..=3 {
        log.append(vec![Entry::new(LogId::new(1, index), Payload::Command(index))].into());
    }
    let one = log.recent_range(2..3).size_bytes();
    assert_eq!(log.uncommitted_bytes(), 2 * one);
    log.commit_to(3);
    assert_eq!(log.uncommitted_bytes(), 2 * one);
    log.take_unwritten();
    log.stable_to(2);
    assert_eq!(log.uncommitted_bytes(), one);
    log.stable_to(3);
    assert_eq!(log.uncommitted_bytes(), 0);
}

/// The metrics report this as the log's memory use.
#[test]
fn tail_bytes_count_cached_entries() {
    let mut log = log(&[1, 1, 1]);
    let all = log.recent_range(1..4).size_bytes();
    assert!(0 < all);
    assert_eq!(log.tail_bytes(), all);
    log.commit_to(3);
    log.dispatched_to(3);
    log.shrink_tail(0, 3);
    assert_eq!(log.tail_bytes(), 0);
}

#[test]
fn truncate_lowers_stable_and_written() {
    let mut log = log(&[1, 1, 2, 2]);
    assert!(log.truncate(3));
    assert_eq!((log.last(), log.stable(), log.written()), (LogId::new(1, 2), 2, 2));
    log.append(vec![Entry::new(LogId::new(3, 3), Payload::Blank)].into());
    assert_eq!(log.term_at(3), Some(3));
    // The new entry has not been submitted to the storage yet.
    assert!(!log.truncate(3));
}

/// A follower receives one batch, however the entries were batched on the leader.
#[test]
fn append_finds_terms_and_memberships_inside_a_batch() {
    let membership = |id: u64| Payload::Membership(Membership::of_voters([(id, ())].into()));
    let payload = |index| match index {
        3 | 5 => membership(index),
        _ => Payload::Command(index),
    };
    // The first batch has term changes but no membership, the second the reverse, and the third has both.
    for (terms, members) in [([1, 1, 2, 2, 3, 3], false), ([1; 6], true), ([1, 2, 2, 3, 3, 3], true)] {
        let mut log = log(&[]);
        let entry = |(index, term): (Index, &Term)| {
            Entry::new(
                LogId { term: *term, index },
                if members { payload(index) } else { Payload::Command(index) },
            )
        };
        let batch = Entries::from((1..).zip(&terms).map(entry).collect::<Vec<_>>());
        for view in [batch.clone(), Entries::concat([batch.slice(1..2), batch.slice(2..7)])] {
            log.append(view);
            for (index, term) in (1..).zip(terms) {
                assert_eq!(log.term_at(index), Some(term), "index {index} of {terms:?}");
            }
            for (id, is_known) in [(3, members), (5, members), (4, false)] {
                assert_eq!(log.has_named(id, StoreId::NONE), is_known, "node {id} with {terms:?}");
            }
            log.truncate(1);
        }
    }
}

#[test]
fn truncate_restores_previous_membership() {
    let mut log = log(&[]);
    let membership = |id: u64| Payload::Membership(Membership::of_voters([(id, ())].into()));
    for index in 1..=3 {
        log.append(vec![Entry::new(LogId::new(1, index), membership(index))].into());
    }
    assert!(log.membership().is_voter(3));
    log.truncate(3);
    assert!(log.membership().is_voter(2));
    log.truncate(1);
    assert!(log.membership().is_empty());
}

/// The leader of two voters removes itself, only its log has that entry, and both restart without a commit
/// index. The other voter cannot win an election. So the removed one must campaign, for which it must know
/// that the previous membership is committed.
#[test]
fn all_but_the_last_membership_count_as_committed() {
    let mut log = log(&[]);
    let append = |index, log: &mut Log<U64>| {
        let payload = Payload::Membership(Membership::of_voters([(index, ())].into()));
        log.append(vec![Entry::new(LogId::new(1, index), payload)].into());
    };
    append(1, &mut log);
    assert!(log.committed_membership().membership.is_empty());
    append(2, &mut log);
    assert!(log.committed_membership().membership.is_voter(1));
    log.commit_to(2);
    assert!(log.committed_membership().membership.is_voter(2));
    append(3, &mut log);
    assert!(log.committed_membership().membership.is_voter(2));
}

#[test]
fn snapshot_beyond_the_log_resets_it() {
    let mut log = log(&[1, 1, 1]);
    log.install(AppliedState { last_applied: LogId::new(4, 10), ..AppliedState::default() });
    assert_eq!(
        (log.last(), log.purged(), log.applied()),
        (LogId::new(4, 10), LogId::new(4, 10), LogId::new(4, 10))
    );
    assert_eq!((log.committed(), log.stable(), log.written()), (10, 10, 10));
    log.append(vec![Entry::new(LogId::new(4, 11), Payload::Blank)].into());
    assert_eq!(log.term_at(11), Some(4));
}

#[test]
fn snapshot_within_the_log_keeps_the_suffix() {
    let mut log = log(&[1, 1, 1, 2, 2]);
    log.install(AppliedState { last_applied: LogId::new(1, 3), ..AppliedState::default() });
    assert_eq!((log.last(), log.purged()), (LogId::new(2, 5), LogId::new(1, 3)));
    assert_eq!(log.recent_range(0..10).range(), 4..6);
}

#[test]
fn recovery_clamps_commit_hint() {
    for (hint, applied, expected) in [(9, 0, 4), (0, 3, 3), (2, 1, 2)] {
        let mut start = recovered();
        start.hard_state = crate::HardState { term: 1, commit: hint, ..Default::default() };
        start.last = LogId::new(1, 4);
        start.term_starts = vec![LogId::new(1, 1)];
        start.applied.last_applied = LogId::new(if applied == 0 { 0 } else { 1 }, applied);
        assert_eq!(Log::recover(&start).unwrap().committed(), expected);
    }
}

#[test]
fn recovery_rejects_lost_hard_state() {
    let mut start = recovered();
    start.last = LogId::new(3, 4);
    start.term_starts = vec![LogId::new(3, 1)];
    let error = Log::<U64>::recover(&start).unwrap_err();
    assert!(error.contains("hard state was lost"), "{error}");
}
