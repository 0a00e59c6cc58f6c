//! Tests of the outcomes on a follower, whose leaders the tests play.

use std::assert_matches;
use std::time::Duration;

use super::*;
use crate::engine::{Recovered, SnapshotEffect, ValidConfig};
use crate::message::{Body, InstallSnapshot, Message, SnapshotMeta, WriteResult};
use crate::storage::AppliedState;
use crate::testing::{U64, start};
use crate::types::{Entry, Membership, MembershipAt, Payload, Recipient, Term};

/// Node 1 of three. The leader of a term is node 2 or 3, and a response is ten times the index.
struct Follower {
    engine: Engine<U64>,
    requests: Requests<U64, char>,
    now: Instant,
    /// The numbers of the forwarded writes.
    forwarded: Vec<u64>,
}

fn state_at(last_applied: LogId) -> AppliedState<U64> {
    let membership = Membership::of_voters([(1, ()), (2, ()), (3, ())].into());
    let membership = MembershipAt { log_id: LogId::new(1, 1), membership };
    AppliedState { last_applied, membership, ..AppliedState::default() }
}

fn recipient() -> Recipient {
    Recipient { store: Recovered::<U64>::fresh(1).hard_state.store, ..Recipient::default() }
}

impl Follower {
    /// It has applied entry 2 of term 2, and follows that term's leader.
    fn new() -> Self {
        let (now, first) = (start(), LogId::new(1, 1));
        let mut recovered = Recovered { applied: state_at(first), ..Recovered::fresh(1) };
        recovered.hard_state.term = 1;
        let engine = Engine::new(ValidConfig::default(), recovered.with_log(first, &Entries::empty()), now);
        let mut node =
            Self { engine: engine.unwrap(), requests: Requests::default(), now, forwarded: vec![] };
        node.commit(2, 1);
        node
    }

    fn step(&mut self, input: Input<U64>) {
        let (engine, now) = (&mut self.engine, self.now);
        engine.step(now, input);
        while let effects = engine.take_effects(now)
            && !effects.is_empty()
        {
            if let Some(write) = effects.write {
                engine.step(now, Input::Persisted { write: write.id });
            }
            self.forwarded.extend(effects.messages.iter().filter_map(|(_, message)| match message.body {
                Body::WriteRequest { number, .. } => Some(number),
                _ => None,
            }));
            for (request, reply) in effects.replies {
                self.requests.on_reply(engine, now, request, reply);
            }
            if let Some(apply) = effects.apply {
                let responses: Vec<u64> = apply.range.map(|index| 10 * index).collect();
                self.requests.on_applied(engine, &apply.entries, responses);
                engine.step(now, Input::Applied { last: apply.entries.last().unwrap() });
            }
            if let [SnapshotEffect::Install { id, .. }] = effects.snapshots[..] {
                engine.step(now, Input::SnapshotInstalled { id, installed: true });
            }
        }
    }

    fn receive(&mut self, term: Term, body: Body<U64>) {
        let message = Message { recipient: recipient(), ..Message::new(term, body) };
        self.step(Input::Receive { from: 2 + term % 2, message });
    }

    /// The leader of `term` appends and commits `count` commands.
    fn commit(&mut self, term: Term, count: u64) {
        let prev = self.engine.last();
        let entry = |offset| Entry::new(LogId::new(term, prev.index + offset), Payload::Command(0));
        let entries = (1..=count).map(entry).collect::<Vec<_>>().into();
        self.receive(term, Body::Append { prev, entries, commit: prev.index + count });
    }

    fn install(&mut self, term: Term, last: LogId) {
        let (leader, meta) = (2 + term % 2, SnapshotMeta::of(&state_at(last), None));
        let snapshot =
            InstallSnapshot { recipient: recipient(), term, leader, meta, part: Default::default() };
        let request = self.requests.add('s');
        assert_eq!(self.requests.caller(request), Some(&'s'));
        self.step(Input::InstallSnapshot { request, snapshot });
    }

    /// One command for each letter.
    fn write(&mut self, callers: &str) {
        let input = self.requests.write(vec![0; callers.len()], callers.chars());
        self.step(input);
    }

    /// The response is too slow for the engine to wait for it.
    fn write_slowly(&mut self, callers: &str) {
        self.write(callers);
        self.now += millis(self.engine.config().election_timeout_ms);
    }

    /// The leader responds to the oldest write.
    fn respond(&mut self, answer: WriteResult) {
        let number = self.forwarded.remove(0);
        self.receive(self.engine.term(), Body::WriteResponse { number, answer });
    }

    fn appended(&mut self, index: Index) {
        self.respond(WriteResult::Appended { first: LogId::new(self.engine.term(), index) });
    }

    fn outcomes(&mut self) -> Vec<(char, Outcome<U64>)> {
        let mut outcomes = self.requests.take_outcomes(&self.engine, self.now);
        outcomes.retain(|(caller, _)| *caller != 's');
        outcomes
    }
}

#[test]
fn each_caller_gets_the_response_of_its_entry() {
    let mut node = Follower::new();
    node.write("ab");
    node.appended(4);
    node.commit(2, 2);
    assert_matches!(node.outcomes()[..], [('a', Outcome::Applied { response: 40, entry })] if entry.index == 4);
    node.commit(2, 2);
    assert_matches!(node.outcomes()[..], [('b', Outcome::Applied { response: 50, .. })]);
    assert_eq!(node.requests.results.responses.len(), 0);
}

#[test]
fn reply_that_its_entry_has_overtaken_still_gets_the_response() {
    let mut node = Follower::new();
    node.write_slowly("ab");
    node.commit(2, 2);
    assert_eq!(node.engine.applied().index, 4);
    node.write_slowly("c");
    assert_matches!(node.outcomes()[..], []);
    node.appended(4);
    assert_matches!(node.outcomes()[..], [('a', Outcome::Applied { response: 40, .. })]);
    node.commit(2, 2);
    assert_matches!(node.outcomes()[..], [('b', Outcome::Applied { response: 50, .. })]);
    node.appended(6);
    assert_matches!(node.outcomes()[..], [('c', Outcome::Applied { response: 60, .. })]);
    assert_eq!(node.requests.results.responses.len(), 0, "no write waits for a reply");
}

#[test]
fn late_reply_gets_no_response_of_another_term() {
    let mut node = Follower::new();
    node.commit(3, 1);
    node.write_slowly("a");
    node.commit(3, 1);
    assert_eq!(node.engine.applied().index, 4);
    node.requests.on_reply(&node.engine, node.now, RequestId(1), Reply::Appended { first: LogId::new(2, 4) });
    assert_matches!(node.outcomes()[..], [('a', Outcome::NotApplied(WriteError::Dropped))]);
}

#[test]
fn entry_of_a_later_leader_ends_the_writes_after_it() {
    let mut node = Follower::new();
    node.write("a");
    node.write("b");
    node.appended(3);
    node.appended(9);
    node.commit(3, 1);
    assert_matches!(
        node.outcomes()[..],
        [('a', Outcome::NotApplied(WriteError::Dropped)), ('b', Outcome::NotApplied(WriteError::Dropped))]
    );
}

#[test]
fn snapshot_of_the_same_term_shows_the_commit() {
    let mut node = Follower::new();
    node.write("a");
    node.write_slowly("b");
    node.appended(3);
    node.install(2, LogId::new(2, 9));
    node.commit(2, 1);
    node.appended(4);
    assert_matches!(
        node.outcomes()[..],
        [('a', Outcome::Committed { .. }), ('b', Outcome::Committed { .. })]
    );
}

#[test]
fn snapshot_of_another_term_shows_no_commit() {
    let mut node = Follower::new();
    node.write("ab");
    node.appended(8);
    node.install(3, LogId::new(3, 9));
    assert_matches!(node.outcomes()[..], [('a', Outcome::Unknown), ('b', Outcome::NotApplied(_))]);
    // The leader of term 4 has committed entries of term 2 at these indexes.
    let mut node = Follower::new();
    node.commit(3, 0);
    node.write("a");
    node.appended(8);
    node.install(4, LogId::new(2, 9));
    assert_matches!(node.outcomes()[..], [('a', Outcome::NotApplied(WriteError::Dropped))]);
}

#[test]
fn write_is_rejected_or_times_out() {
    let mut node = Follower::new();
    ["a", "b", "c"].into_iter().for_each(|caller| node.write(caller));
    node.respond(WriteResult::Busy { bytes: 2, limit: 1 });
    node.appended(3);
    assert_matches!(node.outcomes()[..], [('a', Outcome::NotApplied(WriteError::Busy { .. }))]);
    node.now = node.requests.next_deadline().unwrap();
    node.step(Input::Timeout);
    assert_matches!(node.outcomes()[..], [('c', Outcome::Unknown), ('b', Outcome::Unknown)]);
    assert_eq!(node.requests.next_deadline(), None);
}

#[test]
fn expired_session_is_not_applied() {
    let mut node = Follower::new();
    node.write("a");
    node.appended(3);
    let entries = vec![Entry::new(LogId::new(2, 3), Payload::Command(0))].into();
    node.requests.on_applied(&node.engine, &entries, vec![None]);
    assert_matches!(node.outcomes()[..], [('a', Outcome::NotApplied(WriteError::SessionOver))]);
}

#[test]
fn read_waits_for_its_index_until_a_deadline() {
    let mut node = Follower::new();
    for (caller, index) in [('a', 2), ('b', 3), ('c', 4)] {
        let request = node.requests.add(caller);
        node.requests.on_reply(&node.engine, node.now, request, Reply::ReadReady { index });
    }
    assert_matches!(node.outcomes()[..], [('a', Outcome::Readable)]);
    node.commit(2, 1);
    node.now = node.requests.next_deadline().unwrap() - Duration::from_millis(1);
    assert_matches!(node.outcomes()[..], [('b', Outcome::Readable)]);
    node.now += Duration::from_millis(1);
    assert_matches!(
        node.outcomes()[..],
        [('c', Outcome::NotReadable(ReadError::Behind { needed: 4, applied: 3 }))]
    );
}
