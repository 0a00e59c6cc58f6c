//! Tests of those who wait for entries.

use std::time::{Duration, Instant};

use super::super::pending::Pending;
use super::*;
use crate::driver::write::queue::tests::{answers, writers};
use crate::entry::{Entry, Payload, Term};
use crate::testing::{U64, start};

fn unknown(term: Term, index: Index) -> Option<Result<u64, WriteError<U64>>> {
    Some(Err(WriteError::Unknown { log_id: LogId::new(term, index) }))
}

fn dropped() -> Option<Result<u64, WriteError<U64>>> {
    Some(Err(WriteError::Dropped))
}

/// Appends so many commands, and returns their callers.
fn append(pending: &mut Pending<U64>, first: LogId, count: usize, deadline: Instant) -> Vec<Answer<U64>> {
    let (waiting, answers) = writers(count);
    pending.keep_only(Some(first.term), deadline);
    pending.appended(first, waiting);
    answers
}

/// Those who wait for so many entries from `first` on, and their callers.
pub(in crate::driver) fn waiting(first: LogId, count: usize) -> (VecDeque<Waiting<U64>>, Vec<Answer<U64>>) {
    let mut pending = Pending::new();
    let answers = append(&mut pending, first, count, start());
    (pending.hand_over(Index::MAX), answers)
}

/// Applies commands of these terms from index `from` on, with ten times the index as the response.
fn apply(from: Index, terms: &[Term], waiting: &mut VecDeque<Waiting<U64>>) -> Vec<LogId> {
    let entry = |(term, index): (&Term, Index)| Entry::new(LogId::new(*term, index), Payload::Command(0));
    let entries: Vec<_> = terms.iter().zip(from..).map(entry).collect();
    let responses: Vec<_> = entries.iter().map(|entry| entry.log_id.index * 10).collect();
    answer(&entries.into(), responses.len(), responses.into_iter().map(Ok), waiting)
}

fn ranges(waiting: &VecDeque<Waiting<U64>>) -> Vec<(Term, Range<Index>)> {
    waiting.iter().map(|waiting| (waiting.entry().term, waiting.entry().index..waiting.end())).collect()
}

#[test]
fn who_waits_is_handed_over_with_the_entries_that_it_waits_for() {
    let now = start();
    let mut pending = Pending::new();
    let _a = append(&mut pending, LogId::new(1, 2), 3, now);
    let _b = append(&mut pending, LogId::new(1, 7), 2, now);
    assert_eq!(ranges(&pending.hand_over(2)), []);
    assert_eq!(ranges(&pending.hand_over(4)), [(1, 2..4)]);
    assert_eq!(ranges(&pending.hand_over(20)), [(1, 4..5), (1, 7..9)]);
    assert!(pending.leading.is_empty());
}

#[test]
fn those_of_a_lost_leadership_stay_beside_those_of_the_next_one() {
    let now = start();
    let later = now + Duration::from_secs(1);
    let mut pending = Pending::new();
    let mut a = append(&mut pending, LogId::new(1, 5), 3, now);
    let mut b = append(&mut pending, LogId::new(4, 6), 3, later);
    assert_eq!(pending.leading.len(), 1);
    let mut handed_over = pending.hand_over(7);
    assert_eq!(ranges(&handed_over), [(1, 5..7), (4, 6..7)]);
    assert_eq!(apply(5, &[2, 4], &mut handed_over), [LogId::new(1, 5)]);
    assert_eq!(answers(&mut a), [dropped(), dropped(), None]);
    assert_eq!(answers(&mut b), [Some(Ok(60)), None, None], "the response goes to whom it belongs");
    assert_eq!(pending.next_deadline(), Some(later));
    // What the applier has found out decides those that it was not given.
    pending.superseded(LogId::new(1, 5));
    assert_eq!(answers(&mut a[2..]), [dropped()]);
    assert_eq!(pending.next_deadline(), None);
    assert_eq!(ranges(&pending.hand_over(20)), [(4, 7..9)]);
}

#[test]
fn losing_leadership_answers_nobody_before_the_deadline() {
    let now = start();
    let deadline = now + Duration::from_secs(1);
    let mut pending = Pending::new();
    let mut waits = append(&mut pending, LogId::new(1, 5), 1, now);
    pending.keep_only(Some(1), deadline);
    assert_eq!(pending.next_deadline(), None);
    pending.keep_only(None, deadline);
    pending.expire(now);
    assert_eq!(answers(&mut waits), [None]);
    pending.expire(deadline);
    assert_eq!(answers(&mut waits), [unknown(1, 5)]);
}

#[test]
fn a_snapshot_over_indexes_that_are_waited_for_answers_unknown_and_leaves_the_rest() {
    let mut pending = Pending::new();
    let mut waits = append(&mut pending, LogId::new(1, 5), 2, start());
    pending.covered_by_snapshot(5);
    assert_eq!(answers(&mut waits), [unknown(1, 5), None]);
}

#[test]
fn what_stands_behind_a_superseded_entry_is_dropped_too() {
    for (terms, responses) in [(vec![3], 0), (vec![2, 3], 1)] {
        let (mut waiting, mut waits) = waiting(LogId::new(2, 5), 3);
        assert_eq!(apply(5, &terms, &mut waiting), [LogId::new(2, 5 + responses)]);
        let told = answers(&mut waits);
        assert_eq!(told.iter().filter(|told| **told == dropped()).count() as u64, 3 - responses);
        assert!(waiting.is_empty());
    }
}

#[test]
fn what_was_not_applied_stays_open_until_it_is_or_is_lost() {
    let (mut waiting, mut waits) = waiting(LogId::new(1, 5), 3);
    assert_eq!(apply(1, &[1; 4], &mut waiting), []);
    assert_eq!(answers(&mut waits), [None, None, None]);
    assert_eq!(apply(5, &[1], &mut waiting), []);
    assert_eq!(answers(&mut waits[..2]), [Some(Ok(50)), None]);
    assert_eq!(ranges(&waiting), [(1, 6..8)]);
    drop(waiting);
    assert_eq!(answers(&mut waits[1..]), [unknown(1, 6), unknown(1, 7)]);
}

#[test]
fn responses_find_their_commands_between_entries_that_have_none() {
    let (mut waiting_all, mut first) = waiting(LogId::new(1, 6), 1);
    let (last, mut last_waits) = waiting(LogId::new(1, 9), 1);
    waiting_all.extend(last);
    let entry = |index: u64| {
        let payload = if index % 3 == 1 { Payload::Blank } else { Payload::Command(0) };
        Entry::new(LogId::new(1, index), payload)
    };
    // Commands 5, 6, 8 and 9.
    let entries: Entries<U64> = (4..10).map(entry).collect::<Vec<_>>().into();
    let outcomes = [50, 60, 80, 90].into_iter().map(Ok);
    assert_eq!(answer(&entries, 4, outcomes, &mut waiting_all), []);
    assert_eq!((answers(&mut first), answers(&mut last_waits)), (vec![Some(Ok(60))], vec![Some(Ok(90))]));
}

#[test]
fn however_it_is_cut_and_told_each_caller_gets_what_became_of_its_own_entry() {
    for cut in 2..7 {
        let mut pending = Pending::new();
        let mut waits = append(&mut pending, LogId::new(1, 1), 6, start());
        let mut head = pending.hand_over(cut);
        // The end is told first.
        drop(pending);
        apply(1, &[1; 6], &mut head);
        let expected = (1..7).map(|index| if index < cut { Some(Ok(index * 10)) } else { unknown(1, index) });
        assert_eq!(answers(&mut waits), expected.collect::<Vec<_>>(), "cut at {cut}");
    }
}

#[test]
fn many_commands_of_which_some_were_applied_are_never_called_dropped() {
    use super::super::queue::tests::{all_answers, writers_together};
    let outcome = |terms: [Term; 3]| {
        let (waiting, mut answer) = writers_together(3);
        let mut pending = Pending::new();
        pending.appended(LogId::new(1, 1), waiting);
        apply(1, &terms, &mut pending.hand_over(4));
        all_answers(&mut answer).unwrap().map(|answer| (answer.first, answer.responses))
    };
    assert_eq!(outcome([1, 1, 1]), Ok((LogId::new(1, 1), vec![10, 20, 30])));
    assert_eq!(outcome([2, 2, 2]), Err(WriteError::Dropped));
    assert_eq!(outcome([1, 2, 2]), Err(WriteError::Unknown { log_id: LogId::new(1, 2) }));
}
