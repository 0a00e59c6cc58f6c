//! Tracks log writes until they are durable, and defers the messages that depend on them.

use std::collections::VecDeque;
use std::time::Instant;

use crate::engine::effects::{LogWrite, WriteId};
use crate::engine::protocol::log::Log;
use crate::engine::{Reply, RequestId, fingerprint};
use crate::message::{AppendResult, Body, Message};
use crate::types::prefetch::prefetch_ends;
use crate::types::{HardState, Index, LogId, TypeConfig};

/// The staged write, the writes in flight, and the messages that wait for them.
///
/// Each message waits for exactly the writes that it depends on. Writes are numbered and complete in order.
/// After a truncation, the completion of an older write says nothing about the removed indexes.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Writes<C: TypeConfig> {
    /// The id of the staged write.
    next: WriteId,
    /// This write and all before it are durable.
    done: WriteId,
    /// The write that carries the latest change of term or vote.
    hard_state_in: WriteId,
    staged: Staged,
    in_flight: VecDeque<InFlight>,
    /// When the oldest write in flight reached the head of the queue. Time spent waiting for earlier writes
    /// does not count towards a stall.
    busy_since: Option<Instant>,
    held: Vec<DeferredMessage<C>>,
}

fingerprint! { Writes<C> {
    value: staged;
    write: done, hard_state_in;
    past: busy_since;
    parts: in_flight, held;
    // The other ids are hashed relative to `next`.
    nothing: next
} }

/// The parts of the staged write other than entries.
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
struct DeferredMessage<C: TypeConfig> {
    until: WriteId,
    peer: C::NodeId,
    message: Message<C>,
}

fingerprint!(DeferredMessage<C> { write: until; node: peer; part: message });

/// A reply that waits until a write is durable.
#[derive(Clone, Debug)]
pub(in crate::engine) struct DeferredReply<C: TypeConfig> {
    pub(in crate::engine) until: WriteId,
    pub(in crate::engine) request: RequestId,
    pub(in crate::engine) reply: Reply<C>,
    /// The reply if the storage fails first.
    pub(in crate::engine) failure: Reply<C>,
}

// The request determines the replies.
fingerprint!(DeferredReply<C> { write: until; value: request; nothing: reply, failure });

impl<C: TypeConfig> Writes<C> {
    /// The ids of the latest durable write and of the staged one.
    pub(in crate::engine) fn done_and_next(&self) -> [WriteId; 2] {
        [self.done, self.next]
    }

    pub(in crate::engine) fn new() -> Self {
        Self { next: WriteId(1), ..Self::default() }
    }

    #[inline(always)]
    pub(in crate::engine) fn prefetch(&self) {
        prefetch_ends(&self.in_flight);
    }

    pub(in crate::engine::protocol) fn shrink_to_fit(&mut self) {
        self.in_flight.shrink_to_fit();
        self.held.shrink_to_fit();
    }

    /// Records that the hard state has changed, other than in its commit index.
    pub(in crate::engine::protocol) fn stage_hard_state(&mut self) {
        self.staged.hard_state = true;
        self.hard_state_in = self.next;
    }

    /// Records that the submitted entries at and after `from` have been truncated.
    pub(in crate::engine::protocol) fn stage_truncate(&mut self, from: Index) {
        self.staged.truncate = Some(self.staged.truncate.map_or(from, |staged| staged.min(from)));
        for write in &mut self.in_flight {
            write.stable_to = write.stable_to.min(from - 1);
        }
    }

    pub(in crate::engine::protocol) fn stage_purge(&mut self, upto: LogId) {
        self.staged.purge = Some(upto);
    }

    /// The write that makes the current hard state durable.
    pub(in crate::engine) fn of_hard_state(&self) -> WriteId {
        self.hard_state_in
    }

    /// The write that makes all changes so far durable.
    pub(in crate::engine) fn of_all(&self, log: &Log<C>) -> WriteId {
        if self.has_work(log) {
            return self.next;
        }
        self.in_flight.back().map_or(self.done, |write| write.id)
    }

    /// Whether the staged write has any content.
    #[inline]
    pub(in crate::engine) fn has_work(&self, log: &Log<C>) -> bool {
        log.has_unwritten() || self.staged != Staged::default()
    }

    /// The write that makes the entry at `index` durable.
    #[inline]
    pub(in crate::engine) fn of_entry(&self, index: Index, log: &Log<C>) -> WriteId {
        if index <= log.stable() {
            return self.done;
        }
        if log.written() < index {
            return self.next;
        }
        // The first write that includes it. A later one would only delay the acknowledgement.
        self.in_flight.iter().find(|write| index <= write.stable_to).map_or(self.next, |write| write.id)
    }

    pub(in crate::engine) fn is_done(&self, write: WriteId) -> bool {
        write <= self.done
    }

    /// When the oldest write in flight reached the head of the queue.
    pub(in crate::engine) fn busy_since(&self) -> Option<Instant> {
        self.busy_since
    }

    /// The last index that is durable when that write is.
    #[inline]
    pub(in crate::engine) fn oldest_stable_to(&self) -> Option<Index> {
        self.in_flight.front().map(|write| write.stable_to)
    }

    /// Defers `message` until the write `until` is durable, or returns it if that is already so.
    #[inline(always)]
    pub(in crate::engine::protocol) fn hold(
        &mut self,
        until: WriteId,
        peer: C::NodeId,
        message: Message<C>,
    ) -> Option<Message<C>> {
        if self.is_done(until) {
            return Some(message);
        }
        // Acknowledgements are cumulative, so keep only the highest.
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
        self.held.push(DeferredMessage { until, peer, message });
        None
    }

    /// Takes the staged write, if it has any content.
    #[inline]
    pub(in crate::engine::protocol) fn take(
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
        // The hard state is saved before the truncation. A crash between the two leaves the old, conflicting
        // entries in the storage, so the saved commit index must not cover them.
        let safe_commit = truncate.map_or(hard_state.commit, |from| hard_state.commit.min(from - 1));
        let hard_state_to_save = HardState { commit: safe_commit, ..hard_state };
        Some(LogWrite {
            id,
            hard_state: is_changed.then_some(hard_state_to_save),
            truncate,
            purge,
            append,
            commit: hard_state.commit,
        })
    }

    /// Records that `write` and all earlier writes are durable, and passes the messages that waited for them
    /// to `release`.
    pub(in crate::engine::protocol) fn complete(
        &mut self,
        now: Instant,
        write: WriteId,
        log: &mut Log<C>,
        mut release: impl FnMut(C::NodeId, Message<C>),
    ) {
        assert!(write < self.next, "write {} was never issued: the next is {}", write.0, self.next.0);
        while let Some(oldest) = self.in_flight.front() {
            if write < oldest.id {
                break;
            }
            log.stable_to(oldest.stable_to);
            self.in_flight.pop_front();
            // The disk starts on the next write.
            self.busy_since = (!self.in_flight.is_empty()).then_some(now);
        }
        self.done = self.done.max(write);
        let done = self.done;
        // The usual cases need no search.
        if self.held.len() <= 1 {
            if let Some(DeferredMessage { peer, message, .. }) = self.held.pop_if(|held| held.until <= done) {
                release(peer, message);
            }
            return;
        }
        self.held
            .extract_if(.., |held| held.until <= done)
            .for_each(|DeferredMessage { until: _, peer, message }| release(peer, message));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::engine::Recovered;
    use crate::testing::{U64, start};
    use crate::types::{Entry, Payload};

    fn acknowledge(matched: Index) -> Message<U64> {
        Message::new(1, Body::AppendResponse { result: AppendResult::Matched { matched } })
    }

    /// Completes a write, and returns the released messages.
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
    fn message_waits_only_for_its_own_write() {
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

    /// Otherwise two writes of three seconds each would exceed a stall timeout of five.
    #[test]
    fn stall_time_excludes_queueing() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        let begun = start();
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(writes.busy_since(), None, "nothing is being written");
        let [first, second, third] = [0, 1, 2].map(|seconds| {
            append(&mut log, 1, 2);
            writes.take(at(seconds), HardState::default(), &mut log).unwrap().id
        });
        assert_eq!(writes.busy_since(), Some(at(0)));
        writes.complete(at(3), first, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(3)));
        // A repeated completion changes nothing.
        writes.complete(at(4), first, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(3)));
        writes.complete(at(6), second, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), Some(at(6)));
        writes.complete(at(7), third, &mut log, |_, _| {});
        assert_eq!(writes.busy_since(), None);
    }

    #[test]
    fn acks_for_one_write_are_merged() {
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
    fn completion_ignores_truncated_entries() {
        let (mut writes, mut log) = (Writes::<U64>::new(), log());
        append(&mut log, 1, 5);
        let first = writes.take(start(), HardState::default(), &mut log).unwrap().id;
        assert!(log.truncate(3));
        writes.stage_truncate(3);
        append(&mut log, 2, 4);
        let second = writes.take(start(), HardState::default(), &mut log).unwrap();
        assert_eq!((second.truncate, second.append.range()), (Some(3), 3..7));
        // Entries 3 to 5 of term 1 are durable now, but the log has replaced them.
        complete(&mut writes, first, &mut log);
        assert_eq!(log.stable(), 2);
        complete(&mut writes, second.id, &mut log);
        assert_eq!(log.stable(), 6);
    }

    /// A follower gets a new term, a conflicting entry and its commit in one step. If it crashes between
    /// saving the hard state and truncating, it must not apply the old entry after the restart.
    #[test]
    fn saved_commit_index_stops_before_truncation() {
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
        assert_eq!(write.commit, 4, "the hint stored with the entries is not capped");
    }
}
