//! Tests of the session table.

mod model;

use std::collections::BTreeMap;

use super::*;
use crate::engine::Rng;
use crate::storage::{AppliedState, ApplyBatch};
use crate::testing::{Plain, U64};
use crate::types::{Entry, LogId, SessionCommand};

/// A state machine that responds with the number of commands it has applied, and stores its session rows.
#[derive(Default)]
struct Node {
    applied: AppliedState<U64>,
    sessions: Sessions<U64>,
    rows: BTreeMap<[u8; 24], Vec<u8>>,
    commands: Vec<u64>,
}

impl Node {
    fn apply(&mut self, entries: Entries<U64>) -> Vec<Option<u64>> {
        let batch = ApplyBatch::in_sessions(&self.applied, entries, &mut self.sessions);
        let mut responses = Vec::new();
        for (_, command) in batch.commands() {
            self.commands.push(*command);
            responses.push(self.commands.len() as u64);
        }
        assert_eq!(responses.len(), batch.commands_len());
        for SessionRow { key, value } in batch.session_rows::<Plain>(&responses).unwrap() {
            match value {
                Some(value) => drop(self.rows.insert(key, value)),
                None => drop(self.rows.remove(&key)),
            }
        }
        self.applied = batch.applied_state().clone();
        self.sessions.outcomes(&batch, responses)
    }

    fn restart(&mut self) {
        let rows = self.rows.iter().map(|(key, value)| Ok((*key, value.clone().into())));
        let loaded = Sessions::load::<Plain>(rows).unwrap();
        assert!(loaded == self.sessions, "{loaded:?} and not {:?}", self.sessions);
        self.sessions = loaded;
    }
}

fn write(after: Index, random: u64, number: u64, oldest_open: u64) -> SessionWrite {
    SessionWrite { session: SessionId { after, random }, number, oldest_open }
}

fn entry(index: Index, seconds: u64, write: SessionWrite, command: u64) -> Entry<U64> {
    let payload = Payload::InSession(Box::new(SessionCommand { write, command }));
    Entry { log_id: LogId::new(1, index), time: LogTime::from_millis(1000 * seconds), payload }
}

/// Applies one write, as the next entry.
fn apply_one(node: &mut Node, seconds: u64, write: SessionWrite, command: u64) -> Option<u64> {
    let index = node.applied.last_applied.index + 1;
    let outcomes = node.apply(vec![entry(index, seconds, write, command)].into());
    node.restart();
    outcomes[0]
}

#[test]
fn retry_gets_the_original_response() {
    let mut node = Node::default();
    assert_eq!(apply_one(&mut node, 0, write(0, 1, 1, 1), 70), Some(1));
    assert_eq!(apply_one(&mut node, 0, write(0, 1, 2, 1), 71), Some(2));
    assert_eq!(apply_one(&mut node, 1, write(0, 1, 1, 1), 70), Some(1));
    assert_eq!(
        apply_one(&mut node, 1, write(0, 2, 1, 1), 72),
        Some(3),
        "each session has its own sequence numbers"
    );
    assert_eq!(apply_one(&mut node, 1, write(0, 1, 3, 3), 73), Some(4));
    assert_eq!(apply_one(&mut node, 1, write(0, 1, 2, 2), 71), None, "the client has released this response");
    assert_eq!(node.commands, [70, 71, 72, 73]);
}

#[test]
fn duplicates_in_one_batch_are_applied_once() {
    let mut node = Node::default();
    let entries = (1..=3).map(|index| entry(index, 0, write(0, 1, 1, 1), 70)).collect::<Vec<_>>();
    assert_eq!(node.apply(entries.into()), [Some(1); 3]);
}

/// A delayed copy of a session's first write must not revive the session.
#[test]
fn expired_session_is_not_revived() {
    let mut node = Node::default();
    assert_eq!(apply_one(&mut node, 0, write(0, 1, 1, 1), 70), Some(1));
    assert_eq!(apply_one(&mut node, 3599, write(0, 1, 1, 1), 70), Some(1));
    assert_eq!(apply_one(&mut node, 3600, write(0, 1, 1, 1), 70), None);
    assert_eq!(
        apply_one(&mut node, 3600, write(0, 9, 1, 1), 71),
        None,
        "indistinguishable from an evicted session"
    );
    assert_eq!(apply_one(&mut node, 3600, write(1, 9, 1, 1), 72), Some(2));
}

#[test]
fn session_cannot_start_after_its_own_entry() {
    let mut node = Node::default();
    assert_eq!(apply_one(&mut node, 0, write(1, 1, 1, 1), 70), None);
}

#[test]
fn least_recently_used_session_is_evicted() {
    let mut node = Node::default();
    let count = Sessions::<U64>::ANSWERS_MAX as u64;
    // Each session has a hundred writes.
    let all = (0..count).map(|at| entry(at + 1, at / 1000, write(at / 100, 1, at % 100 + 1, 1), at));
    assert!(node.apply(all.collect::<Vec<_>>().into()).iter().all(Option::is_some));
    assert_eq!(
        apply_one(&mut node, count / 1000, write(0, 1, 101, 101), 0),
        Some(count + 1),
        "the session is now the most recently used"
    );
    assert_eq!(node.rows.len() as u64, count / 100 * 7 - 6, "a hundred writes are in seven blocks");
    let last = count / 100 - 1;
    let more = (0..100).map(|at| entry(count + 2 + at, count / 1000, write(last, 1, 101 + at, 1), at));
    assert!(node.apply(more.collect::<Vec<_>>().into()).iter().all(Option::is_some));
    assert_eq!(apply_one(&mut node, count / 1000, write(1, 1, 100, 1), 0), None, "the session was evicted");
    assert_eq!(apply_one(&mut node, count / 1000, write(0, 1, 101, 101), 0), Some(count + 1));
}

/// All sessions were last used in the same millisecond, and the writing one has the lowest id. If it evicted
/// itself, its response would be stored but missing from memory, and a restarted node would diverge from the
/// others.
#[test]
fn session_does_not_evict_itself() {
    let mut node = Node::default();
    let count = Sessions::<U64>::ANSWERS_MAX as u64;
    let all = (0..count).map(|at| entry(at + 1, 7, write(0, 100 + at / 10_000, at % 10_000 + 1, 1), at));
    node.apply(all.collect::<Vec<_>>().into());
    assert_eq!(apply_one(&mut node, 7, write(0, 1, 1, 1), 0), Some(count + 1));
    assert_eq!(apply_one(&mut node, 7, write(0, 1, 1, 1), 0), Some(count + 1));
}

#[test]
fn unreleased_responses_are_bounded() {
    let mut node = Node::default();
    let count = Sessions::<U64>::OPEN_WRITES_MAX as u64;
    let all = (1..=count).map(|index| entry(index, 0, write(0, 1, index, 1), index));
    assert!(node.apply(all.collect::<Vec<_>>().into()).iter().all(Option::is_some));
    assert_eq!(apply_one(&mut node, 0, write(0, 1, count + 1, 1), 0), None);
    assert_eq!(apply_one(&mut node, 0, write(0, 1, count + 1, 16), 0), Some(count + 1));
}

/// Clients retry at random. Two nodes apply the same entries in different batches, and must store the same
/// rows.
#[test]
fn random_retries_are_applied_once_on_all_nodes() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let [mut steady, mut restarted] = [Node::default(), Node::default()];
        let (mut log, mut seconds) = (Vec::new(), 0);
        // The latest sequence number of each session.
        let mut latest: BTreeMap<SessionId, u64> = BTreeMap::new();
        for index in 1..=300 {
            seconds += if rng.between(0, 100) == 0 { 3000 } else { rng.between(0, 3) };
            let session = SessionId { after: rng.between(0, index) / 40 * 40, random: rng.between(0, 3) };
            let last = latest.entry(session).or_default();
            let number =
                if *last == 0 || rng.between(0, 2) == 0 { *last + 1 } else { rng.between(1, *last + 1) };
            *last = number.max(*last);
            let write = SessionWrite { session, number, oldest_open: rng.between(1, number + 1) };
            log.push(entry(index, seconds, write, index));
        }
        let log = Entries::from(log);
        let mut outcomes = [Vec::new(), Vec::new()];
        for (node, outcomes) in [&mut steady, &mut restarted].into_iter().zip(&mut outcomes) {
            while node.applied.last_applied.index < 300 {
                let next = node.applied.last_applied.index + 1;
                let end = rng.between(next, 301) + 1;
                outcomes.extend(node.apply(log.slice(next..end)));
            }
        }
        assert_eq!(steady.commands, restarted.commands, "seed {seed}");
        steady.restart();
        restarted.restart();
        assert!(steady.rows == restarted.rows, "seed {seed}: the nodes have stored different rows");
        check_responses(&log, &steady.commands, &outcomes, seed);
    }
}

/// Checks both nodes' responses against the commands that were applied.
fn check_responses(log: &Entries<U64>, commands: &[u64], outcomes: &[Vec<Option<u64>>; 2], seed: u64) {
    let mut first: BTreeMap<(SessionId, u64), u64> = BTreeMap::new();
    for (position, entry) in log.iter().enumerate() {
        let Payload::InSession(in_session) = &entry.payload else { panic!("all are in sessions") };
        let name = (in_session.write.session, in_session.write.number);
        let commands = commands.binary_search(&in_session.command).ok().map(|at| at as u64 + 1);
        if let Some(response) = commands {
            assert_eq!(first.insert(name, response), None, "seed {seed}: {name:?} was applied twice");
        }
        // One node may lack a response: the client released it later in that node's batch.
        for response in outcomes.iter().filter_map(|outcomes| outcomes[position]) {
            assert_eq!(Some(&response), first.get(&name), "seed {seed}: the response to {name:?}");
        }
    }
}

fn load(rows: &BTreeMap<[u8; 24], Vec<u8>>) -> std::io::Result<Sessions<U64>> {
    Sessions::load::<Plain>(rows.iter().map(|(key, value)| Ok((*key, value.clone().into()))))
}

/// The golden rows of both formats: a response of another type, and one that was not stored.
#[test]
fn an_unreadable_response_stays_deduplicated_and_keeps_its_bytes() {
    for (format, length, response) in [(1, 3, &b"old"[..]), (2, u64::MAX, b"")] {
        let mut node = Node::default();
        apply_one(&mut node, 0, write(0, 1, 1, 1), 70);
        apply_one(&mut node, 0, write(0, 2, 1, 1), 71);
        let row = [&[format], [0, 1, 1, length].map(u64::to_le_bytes).as_flattened(), response].concat();
        node.rows.first_entry().unwrap().insert(row.clone());
        node.sessions = load(&node.rows).unwrap();
        assert_eq!(apply_one(&mut node, 0, write(0, 1, 1, 1), 70), None);
        assert_eq!(apply_one(&mut node, 0, write(0, 2, 1, 1), 71), Some(2));
        assert_eq!(apply_one(&mut node, 0, write(0, 1, 2, 1), 72), Some(3));
        assert_eq!(node.commands, [70, 71, 72]);
        assert!(node.rows.values().next().unwrap().starts_with(&row));
    }
}

#[test]
fn rows_of_a_newer_program_are_unsupported_and_not_corrupt() {
    let mut key = [0; 24];
    key[15] = 1;
    for (row, cause) in [(vec![3], "format 3"), (vec![2, 5, 0, 0, 0, 0, 0, 0, 0], "schema version 5")] {
        let error = load(&[(key, row)].into()).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn recall_tells_applied_writes_from_new_and_forgotten_ones() {
    let mut node = Node::default();
    let recall = |node: &Node, number| node.sessions.recall(&write(0, 1, number, 1)).ok();
    assert_eq!(recall(&node, 1), Some(None));
    apply_one(&mut node, 0, write(0, 1, 1, 1), 70);
    apply_one(&mut node, 0, write(0, 1, 2, 2), 71);
    assert_eq!([1, 2, 3].map(|number| recall(&node, number)), [None, Some(Some(2)), Some(None)]);
    apply_one(&mut node, 3600, write(2, 2, 1, 1), 72);
    assert_eq!(recall(&node, 2), None, "the session has expired");
}
