//! Numbered writes, and the messages that wait for them.

use std::collections::VecDeque;
use std::time::Instant;

use crate::engine::effects::{LogWrite, WriteId};
use crate::engine::log::Log;
use crate::engine::{Reply, RequestId, fingerprint};
use crate::entry::{HardState, Index, LogId};
use crate::message::{AppendResult, Body, Message};
use crate::type_config::TypeConfig;

/// What has to be written, what is being written, and what must not leave before that.
///
/// Every message waits for exactly the writes that it depends on. Writes are numbered and complete in order. A
/// truncation makes the completion of older writes void for the entries that it removed.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Writes<C: TypeConfig> {
    /// The number of the write that is being put together.
    next: WriteId,
    /// This write and all before it are durable.
    done: WriteId,
    /// The write that carries the latest change of term or vote.
    hard_state_in: WriteId,
    staged: Staged,
    in_flight: VecDeque<InFlight>,
    /// Since when the disk has been at the oldest write in flight: not since that was handed out, as it may have waited for
    /// others.
    busy_since: Option<Instant>,
    held: Vec<Held<C>>,
}

fingerprint! { Writes<C> {
    value: staged;
    write: done, hard_state_in;
    past: busy_since;
    parts: in_flight, held;
    // Others are counted from it.
    nothing: next
} }

/// What the next write does besides appending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Staged {
    hard_state: bool,
    truncate: Option<Index>,
    purge: Option<LogId>,
}

#[derive(Clone, Debug)]
struct InFlight {
    id: WriteId,
    /// The last index that is durable when this write is.
    stable_to: Index,
}

fingerprint!(InFlight { write: id; value: stable_to });

#[derive(Clone, Debug)]
struct Held<C: TypeConfig> {
    until: WriteId,
    peer: C::NodeId,
    message: Message<C>,
}

fingerprint!(Held<C> { write: until; node: peer; part: message });

/// An answer that must not be given before a write is durable.
#[derive(Clone, Debug)]
pub(in crate::engine) struct HeldReply<C: TypeConfig> {
    pub(in crate::engine) until: WriteId,
    pub(in crate::engine) request: RequestId,
    pub(in crate::engine) reply: Reply<C>,
    /// What is replied instead if the storage fails.
    pub(in crate::engine) failure: Reply<C>,
}

// What is replied follows from the request.
fingerprint!(HeldReply<C> { write: until; value: request; nothing: reply, failure });

impl<C: TypeConfig> Writes<C> {
    /// The latest write that is done, and the one that is being put together.
    pub(in crate::engine) fn done_and_next(&self) -> [WriteId; 2] {
        [self.done, self.next]
    }

    pub(in crate::engine) fn new() -> Self {
        Self { next: WriteId(1), ..Self::default() }
    }

    pub(in crate::engine) fn shrink_to_fit(&mut self) {
        self.in_flight.shrink_to_fit();
        self.held.shrink_to_fit();
    }

    /// Term or vote have changed.
    pub(in crate::engine) fn stage_hard_state(&mut self) {
        self.staged.hard_state = true;
        self.hard_state_in = self.next;
    }

    /// Entries at and after `from` that were handed to the storage are gone from the log.
    pub(in crate::engine) fn stage_truncate(&mut self, from: Index) {
        self.staged.truncate = Some(self.staged.truncate.map_or(from, |staged| staged.min(from)));
        for write in &mut self.in_flight {
            write.stable_to = write.stable_to.min(from - 1);
        }
    }

    pub(in crate::engine) fn stage_purge(&mut self, upto: LogId) {
        self.staged.purge = Some(upto);
    }

    /// The write that makes term and vote as they are now durable.
    pub(in crate::engine) fn of_hard_state(&self) -> WriteId {
        self.hard_state_in
    }

    /// The write that makes everything that has been decided so far durable.
    pub(in crate::engine) fn of_all(&self, log: &Log<C>) -> WriteId {
        if self.has_work(log) {
            return self.next;
        }
        self.in_flight.back().map_or(self.done, |write| write.id)
    }

    /// Whether there is anything for the next write.
    pub(in crate::engine) fn has_work(&self, log: &Log<C>) -> bool {
        log.has_unwritten() || self.staged != Staged::default()
    }

    /// The write that makes the entry at `index` durable.
    pub(in crate::engine) fn of_entry(&self, index: Index, log: &Log<C>) -> WriteId {
        if index <= log.stable() {
            return self.done;
        }
        if log.written() < index {
            return self.next;
        }
        // The first one that will have it: later ones would only make the peer wait longer.
        self.in_flight.iter().find(|write| index <= write.stable_to).map_or(self.next, |write| write.id)
    }

    pub(in crate::engine) fn is_done(&self, write: WriteId) -> bool {
        write <= self.done
    }

    /// Since when the disk has been at the oldest write that is not done.
    pub(in crate::engine) fn busy_since(&self) -> Option<Instant> {
        self.busy_since
    }

    /// Keeps `message` until `until` is durable, or returns it when it already is.
    #[inline(always)]
    pub(in crate::engine) fn hold(
        &mut self,
        until: WriteId,
        peer: C::NodeId,
        message: Message<C>,
    ) -> Option<Message<C>> {
        if self.is_done(until) {
            return Some(message);
        }
        // One acknowledgement speaks for all before it.
        let matched_of = |message: &Message<C>| match message.body {
            Body::AppendResponse { result: AppendResult::Matched { matched } } => Some(matched),
            _ => None,
        };
        if let (Some(matched), Some(last)) = (matched_of(&message), self.held.last_mut())
            && last.peer == peer
            && last.until == until
            && last.message.term == message.term
            && let Some(before) = matched_of(&last.message)
        {
            if before < matched {
                last.message = message;
            }
            return None;
        }
        self.held.push(Held { until, peer, message });
        None
    }

    /// The write that has been put together since the last one, if there is anything to write.
    pub(in crate::engine) fn take(
        &mut self,
        now: Instant,
        hard_state: HardState<C>,
        log: &mut Log<C>,
    ) -> Option<LogWrite<C>> {
        if !self.has_work(log) {
            return None;
        }
        let append = log.take_unwritten();
        let Staged { hard_state: is_changed, truncate, purge } = std::mem::take(&mut self.staged);
        let id = self.next;
        self.next = WriteId(id.0 + 1);
        self.in_flight.push_back(InFlight { id, stable_to: log.written() });
        self.busy_since.get_or_insert(now);
        // The hard state is saved first. Until the truncation is durable too, other entries than the committed ones may
        // stand in the storage from there on: after a crash between the two they must not be taken for committed.
        let certain = truncate.map_or(hard_state.commit, |from| hard_state.commit.min(from - 1));
        let hard_state_to_save = HardState { commit: certain, ..hard_state };
        Some(LogWrite {
            id,
            hard_state: is_changed.then_some(hard_state_to_save),
            truncate,
            purge,
            append,
            commit: hard_state.commit,
        })
    }

    /// `write` and all before it are durable. `release` is given the messages that may leave now.
    pub(in crate::engine) fn complete(
        &mut self,
        now: Instant,
        write: WriteId,
        log: &mut Log<C>,
        mut release: impl FnMut(C::NodeId, Message<C>),
    ) {
        assert!(write < self.next, "write {} was never handed out: the next is {}", write.0, self.next.0);
        while let Some(oldest) = self.in_flight.front() {
            if write < oldest.id {
                break;
            }
            log.stable_to(oldest.stable_to);
            self.in_flight.pop_front();
            // The disk turns to the next one.
            self.busy_since = (!self.in_flight.is_empty()).then_some(now);
        }
        self.done = self.done.max(write);
        let done = self.done;
        // The usual cases need no search.
        if self.held.len() <= 1 {
            if let Some(Held { peer, message, .. }) = self.held.pop_if(|held| held.until <= done) {
                release(peer, message);
            }
            return;
        }
        self.held
            .extract_if(.., |held| held.until <= done)
            .for_each(|Held { until: _, peer, message }| release(peer, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Recovered;
    use crate::entry::{Entry, Payload};
    use crate::testing::{U64, start};

    fn acknowledge(matched: Index) -> Message<U64> {
        Message::new(1, Body::AppendResponse { result: AppendResult::Matched { matched } })
    }

    /// Completes a write and returns what may leave then.
    fn complete(writes: &mut Writes<U64>, write: WriteId, log: &mut Log<U64>) -> Vec<(u64, Message<U64>)> {
        let mut released = Vec::new();
        writes.complete(start(), write, log, |peer, message| released.push((peer, message)));
        released
    }

    fn log() -> Log<U64> {
        let mut recovered = Recovered::empty(1, 1);
        recovered.hard_state.term = 9;
        Log::recover(&recovered).unwrap()
    }

    fn append(log: &mut Log<U64>, term: u64, count: u64) {
        let first = log.last().index + 1;
        let entries = (first..first + count).map(|index| Entry::new(LogId::new(term, index), Payload::Blank));
        log.append(entries.collect::<Vec<_>>().into());
    }

    #[test]
    fn a_message_waits_for_the_write_that_it_depends_on_and_for_no_later_one() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        append(&mut log, 1, 2);
        let first = writes.take(start(), HardState::default(), &mut log).unwrap().id;
        append(&mut log, 1, 2);
        let second = writes.take(start(), HardState::default(), &mut log).unwrap().id;
        append(&mut log, 1, 1);
        assert_eq!(writes.of_entry(1, &log), first);
        assert_eq!(writes.of_entry(4, &log), second);
        assert_eq!(writes.of_entry(5, &log), WriteId(second.0 + 1));
        for index in [1, 3, 4] {
            assert!(writes.hold(writes.of_entry(index, &log), index, acknowledge(index)).is_none());
        }
        let peers = |released: Vec<(u64, Message<U64>)>| {
            released.into_iter().map(|(peer, _)| peer).collect::<Vec<_>>()
        };
        assert_eq!(peers(complete(&mut writes, first, &mut log)), vec![1]);
        assert_eq!(log.stable(), 2);
        assert_eq!(peers(complete(&mut writes, second, &mut log)), vec![3, 4]);
        assert!(writes.hold(writes.of_entry(4, &log), 4, acknowledge(4)).is_some());
    }

    /// Two writes of three seconds each ended leadership at a limit of five: the second was timed while it waited.
    #[test]
    fn a_write_is_timed_from_when_the_one_before_it_is_done() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        let begun = start();
        let at = |seconds| begun + std::time::Duration::from_secs(seconds);
        assert_eq!(writes.busy_since(), None, "nothing is being written");
        let [first, second, third] = [0, 1, 2].map(|seconds| {
            append(&mut log, 1, 2);
            writes.take(at(seconds), HardState::default(), &mut log).unwrap().id
        });
        assert_eq!(writes.busy_since(), Some(at(0)));
        writes.complete(at(3), first, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(3)));
        // Told again, it changes nothing.
        writes.complete(at(4), first, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(3)));
        writes.complete(at(6), second, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(6)));
        writes.complete(at(7), third, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), None);
    }

    #[test]
    fn acknowledgements_for_one_write_are_one_message() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        append(&mut log, 1, 3);
        for matched in [1, 3, 2] {
            assert!(writes.hold(writes.of_entry(matched, &log), 7, acknowledge(matched)).is_none());
        }
        let id = writes.take(start(), HardState::default(), &mut log).unwrap().id;
        let released = complete(&mut writes, id, &mut log);
        let [
            (
                7,
                Message {
                    body: Body::AppendResponse { result: AppendResult::Matched { matched: 3 } }, ..
                },
            ),
        ] = released.as_slice()
        else {
            panic!("{released:?}");
        };
    }

    #[test]
    fn the_completion_of_a_write_is_void_for_entries_that_were_truncated() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        append(&mut log, 1, 5);
        let first = writes.take(start(), HardState::default(), &mut log).unwrap().id;
        assert!(log.truncate(3));
        writes.stage_truncate(3);
        append(&mut log, 2, 4);
        let second = writes.take(start(), HardState::default(), &mut log).unwrap();
        assert_eq!((second.truncate, second.append.range()), (Some(3), 3..7));
        // Entries 3 to 5 of term 1 are on the disk now, but the log has others there.
        complete(&mut writes, first, &mut log);
        assert_eq!(log.stable(), 2);
        complete(&mut writes, second.id, &mut log);
        assert_eq!(log.stable(), 6);
    }

    /// A follower took a new term, a conflicting entry and the news that it is committed in one step, crashed between
    /// saving the hard state and truncating, and applied the old entry when it was back.
    #[test]
    fn the_commit_index_does_not_run_ahead_of_a_truncation() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        append(&mut log, 1, 5);
        writes.take(start(), HardState::default(), &mut log).unwrap();
        assert!(log.truncate(3));
        writes.stage_truncate(3);
        writes.stage_hard_state();
        append(&mut log, 2, 4);
        let hard_state = HardState { term: 2, voted_for: None, commit: 4, ..HardState::default() };
        let write = writes.take(start(), hard_state, &mut log).unwrap();
        assert_eq!(write.hard_state, Some(HardState { commit: 2, ..hard_state }));
        assert_eq!(write.commit, 4, "with the entries it is right");
    }
}
