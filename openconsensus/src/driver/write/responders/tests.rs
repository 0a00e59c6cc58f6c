//! Tests of how responders are matched with applied entries.

use std::time::{Duration, Instant};

use super::*;
use crate::driver::write::queue::tests::{poll_each, single_writes};
use crate::engine::driving::pending::Pending;
use crate::engine::{Engine, Recovered, ValidConfig};
use crate::testing::{U64, start};
use crate::types::{Entry, Payload, Term};

fn unknown(term: Term, index: Index) -> Option<Result<u64, WriteError<U64>>> {
    Some(Err(WriteError::Unknown { log_id: LogId::new(term, index) }))
}

fn dropped() -> Option<Result<u64, WriteError<U64>>> {
    Some(Err(WriteError::Dropped))
}

/// Appends `count` commands and returns their handles.
fn append(
    pending: &mut Pending<Responder<U64>>,
    first: LogId,
    count: usize,
    deadline: Instant,
) -> Vec<ResponseHandle<U64>> {
    let (responders, handles) = single_writes(count);
    pending.keep_only(Some(first.term), deadline);
    pending.appended(first, responders);
    handles
}

/// The responders and handles of `count` entries from `first` on.
pub(in crate::driver) fn appended(first: LogId, count: usize) -> (Responders<U64>, Vec<ResponseHandle<U64>>) {
    let mut pending = Pending::new();
    let handles = append(&mut pending, first, count, start());
    (pending.take_before(Index::MAX), handles)
}

/// Applies commands of these terms from index `from` on. Each response is ten times the index.
fn apply(from: Index, terms: &[Term], responders: &mut Responders<U64>) -> Vec<LogId> {
    let entry = |(term, index): (&Term, Index)| Entry::new(LogId::new(*term, index), Payload::Command(0));
    let entries: Vec<_> = terms.iter().zip(from..).map(entry).collect();
    let responses: Vec<_> = entries.iter().map(|entry| entry.log_id.index * 10).collect();
    respond_to_applied(&entries.into(), responses.len(), responses.into_iter().map(Ok), responders, None)
}

fn ranges(responders: &Responders<U64>) -> Vec<(Term, Range<Index>)> {
    responders.iter().map(|run| (run.entry().term, run.entry().index..run.end())).collect()
}

#[test]
fn responders_are_taken_with_their_entries() {
    let now = start();
    let mut pending = Pending::new();
    let _a = append(&mut pending, LogId::new(1, 2), 3, now);
    let _b = append(&mut pending, LogId::new(1, 7), 2, now);
    assert_eq!(ranges(&pending.take_before(2)), []);
    assert_eq!(ranges(&pending.take_before(4)), [(1, 2..4)]);
    assert_eq!(ranges(&pending.take_before(20)), [(1, 4..5), (1, 7..9)]);
    assert!(pending.leading.is_empty());
}

#[test]
fn orphans_coexist_with_writes_of_a_later_term() {
    let now = start();
    let later = now + Duration::from_secs(1);
    let mut pending = Pending::new();
    let mut a = append(&mut pending, LogId::new(1, 5), 3, now);
    let mut b = append(&mut pending, LogId::new(4, 6), 3, later);
    assert_eq!(pending.leading.len(), 1);
    let mut taken = pending.take_before(7);
    assert_eq!(ranges(&taken), [(1, 5..7), (4, 6..7)]);
    assert_eq!(apply(5, &[2, 4], &mut taken), [LogId::new(1, 5)]);
    assert_eq!(poll_each(&mut a), [dropped(), dropped(), None]);
    assert_eq!(poll_each(&mut b), [Some(Ok(60)), None, None], "the caller of term 4 gets the response");
    assert_eq!(pending.next_deadline(), Some(later));
    // The applier's finding also resolves the writes that it was not given.
    pending.superseded(LogId::new(1, 5), &mut ());
    assert_eq!(poll_each(&mut a[2..]), [dropped()]);
    assert_eq!(pending.next_deadline(), None);
    assert_eq!(ranges(&pending.take_before(20)), [(4, 7..9)]);
}

#[test]
fn orphans_fail_only_at_their_deadline() {
    let now = start();
    let deadline = now + Duration::from_secs(1);
    let mut pending = Pending::new();
    let mut handles = append(&mut pending, LogId::new(1, 5), 1, now);
    pending.keep_only(Some(1), deadline);
    assert_eq!(pending.next_deadline(), None);
    pending.keep_only(None, deadline);
    pending.expire(now, &mut ());
    assert_eq!(poll_each(&mut handles), [None]);
    pending.expire(deadline, &mut ());
    assert_eq!(poll_each(&mut handles), [unknown(1, 5)]);
}

/// An engine whose log ends with a snapshot up to `last`.
fn started_from(last: LogId) -> Engine<U64> {
    let mut recovered = Recovered::fresh(1).with_log(last, &Entries::empty());
    (recovered.applied.last_applied, recovered.hard_state.term) = (last, last.term);
    Engine::new(ValidConfig::default(), recovered, start()).unwrap()
}

#[test]
fn late_reply_tells_what_the_log_shows() {
    let engine = started_from(LogId::new(2, 5));
    let mut pending = Pending::new();
    pending.covered_by_snapshot(&engine, 5, &mut ());
    let (responders, mut lost) = single_writes(2);
    pending.on_appended(&engine, start(), LogId::new(1, 5), responders);
    pending.review(&engine, start(), &mut ());
    assert_eq!(poll_each(&mut lost), [dropped(), dropped()]);

    let ((mut responders, _handles), (on_commit, mut committed)) = (single_writes(1), oneshot::channel());
    responders[0].on_commit = Some(on_commit);
    pending.on_appended(&engine, start(), LogId::new(2, 4), responders);
    pending.review(&engine, start(), &mut ());
    assert_eq!(committed.try_recv(), Ok(Some(LogId::new(2, 4))));
}

#[test]
fn snapshot_fails_only_covered_writes() {
    let mut pending = Pending::new();
    let mut handles = append(&mut pending, LogId::new(1, 4), 3, start());
    pending.covered_by_snapshot(&started_from(LogId::new(2, 5)), 5, &mut ());
    assert_eq!(poll_each(&mut handles), [unknown(1, 4), dropped(), None]);
}

#[test]
fn writes_after_superseded_entry_are_dropped() {
    for (terms, responses) in [(vec![3], 0), (vec![2, 3], 1)] {
        let (mut responders, mut handles) = appended(LogId::new(2, 5), 3);
        assert_eq!(apply(5, &terms, &mut responders), [LogId::new(2, 5 + responses)]);
        let results = poll_each(&mut handles);
        assert_eq!(results.iter().filter(|results| **results == dropped()).count() as u64, 3 - responses);
        assert!(responders.is_empty());
    }
}

#[test]
fn unapplied_writes_stay_pending_until_responder_is_dropped() {
    let (mut responders, mut handles) = appended(LogId::new(1, 5), 3);
    assert_eq!(apply(1, &[1; 4], &mut responders), []);
    assert_eq!(poll_each(&mut handles), [None, None, None]);
    assert_eq!(apply(5, &[1], &mut responders), []);
    assert_eq!(poll_each(&mut handles[..2]), [Some(Ok(50)), None]);
    assert_eq!(ranges(&responders), [(1, 6..8)]);
    drop(responders);
    assert_eq!(poll_each(&mut handles[1..]), [unknown(1, 6), unknown(1, 7)]);
}

#[test]
fn responses_skip_entries_without_commands() {
    let (mut all, mut first) = appended(LogId::new(1, 6), 1);
    let (last, mut last_handles) = appended(LogId::new(1, 9), 1);
    all.extend(last);
    let entry = |index: u64| {
        let payload = if index % 3 == 1 { Payload::Blank } else { Payload::Command(0) };
        Entry::new(LogId::new(1, index), payload)
    };
    // Entries 5, 6, 8 and 9 hold commands.
    let entries: Entries<U64> = (4..10).map(entry).collect::<Vec<_>>().into();
    let outcomes = [50, 60, 80, 90].into_iter().map(Ok);
    assert_eq!(respond_to_applied(&entries, 4, outcomes, &mut all, None), []);
    assert_eq!(
        (poll_each(&mut first), poll_each(&mut last_handles)),
        (vec![Some(Ok(60))], vec![Some(Ok(90))])
    );
}

#[test]
fn split_responders_resolve_in_any_order() {
    for split in 2..7 {
        let mut pending = Pending::new();
        let mut handles = append(&mut pending, LogId::new(1, 1), 6, start());
        let mut head = pending.take_before(split);
        // The tail is resolved before the head.
        drop(pending);
        apply(1, &[1; 6], &mut head);
        let expected =
            (1..7).map(|index| if index < split { Some(Ok(index * 10)) } else { unknown(1, index) });
        assert_eq!(poll_each(&mut handles), expected.collect::<Vec<_>>(), "split at {split}");
    }
}

#[test]
fn partly_applied_batch_is_unknown() {
    use super::super::queue::tests::{batch_write, poll_batch};
    let outcome = |terms: [Term; 3]| {
        let (responders, mut handle) = batch_write(3);
        let mut pending = Pending::new();
        pending.appended(LogId::new(1, 1), responders);
        apply(1, &terms, &mut pending.take_before(4));
        poll_batch(&mut handle).unwrap().map(|batch| (batch.first, batch.responses))
    };
    assert_eq!(outcome([1, 1, 1]), Ok((LogId::new(1, 1), vec![10, 20, 30])));
    assert_eq!(outcome([2, 2, 2]), Err(WriteError::Dropped));
    assert_eq!(outcome([1, 2, 2]), Err(WriteError::Unknown { log_id: LogId::new(1, 2) }));
}
