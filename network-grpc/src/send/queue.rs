//! The outbound queue of one lane to one peer, bounded in messages and in bytes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use openconsensus::unstable::FairQueue;
use openconsensus::{Message, TypeConfig};

/// Which message a full queue drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// For votes, heartbeats and responses. Each reports current state, so a newer one is more useful than an
    /// older one.
    DropOldest,
    /// For appends. The follower rejects an append that follows a gap, so the queue keeps each group's
    /// contiguous prefix. The leader retransmits the dropped suffix. A group with a larger backlog makes room
    /// for the others.
    DropNewest,
}

/// A queue with one consumer: the open call, or the lane task while it waits to open one. Calls are numbered,
/// so that a call that has ended but is still being polled cannot take the messages of its successor.
#[derive(Debug)]
pub(crate) struct Queue<C: TypeConfig> {
    messages_max: u64,
    bytes_max: u64,
    when_full: WhenFull,
    state: Mutex<State<C>>,
}

#[derive(Debug)]
struct State<C: TypeConfig> {
    messages: FairQueue<C>,
    dropped: u64,
    /// The number of the only call that may take messages.
    call: u64,
    waker: Option<Waker>,
}

impl<C: TypeConfig> Queue<C> {
    pub(crate) fn new(messages_max: u64, bytes_max: u64, when_full: WhenFull) -> Self {
        let state = State { messages: FairQueue::default(), dropped: 0, call: 0, waker: None };
        Self { messages_max, bytes_max, when_full, state: Mutex::new(state) }
    }

    /// Enqueues messages, and drops according to `when_full` if a limit is exceeded.
    pub(crate) fn push(&self, messages: impl IntoIterator<Item = Message<C>>) {
        let mut state = self.state();
        for message in messages {
            if self.make_space(&mut state, &message) {
                state.messages.push(message);
            } else {
                state.dropped += 1;
            }
        }
        if let Some(waker) = state.take_waker_if_filled() {
            drop(state);
            waker.wake();
        }
    }

    /// Returns whether `message` fits, after evicting others according to `when_full`. An empty queue accepts
    /// any message.
    fn make_space(&self, state: &mut State<C>, message: &Message<C>) -> bool {
        let bytes = message.size_bytes();
        let fits = |state: &State<C>| {
            let has_slot = (state.messages.len() as u64) < self.messages_max;
            state.messages.is_empty()
                || has_slot && state.messages.bytes().saturating_add(bytes) <= self.bytes_max
        };
        while !fits(state) {
            let has_evicted = match self.when_full {
                WhenFull::DropOldest => state.messages.pop().is_some(),
                WhenFull::DropNewest => state.messages.drop_for(message),
            };
            if !has_evicted {
                return false;
            }
            state.dropped += 1;
        }
        true
    }

    /// Makes a new call the only consumer, and returns its number.
    pub(crate) fn begin_call(&self) -> u64 {
        let mut state = self.state();
        state.call += 1;
        state.call
    }

    /// Ends the open call, and wakes it so that its request stream ends.
    pub(crate) fn end_call(&self) {
        let mut state = self.state();
        state.call += 1;
        if let Some(waker) = state.waker.take() {
            drop(state);
            waker.wake();
        }
    }

    /// Dequeues messages up to `bytes_max`, but at least one. Returns `None` if `call` has ended.
    pub(crate) fn poll_take(
        &self,
        call: u64,
        bytes_max: u64,
        context: &mut Context<'_>,
    ) -> Poll<Option<Vec<Message<C>>>> {
        let mut state = self.state();
        if state.call != call {
            return Poll::Ready(None);
        }
        if state.messages.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(state.messages.take(bytes_max)))
    }

    /// Resolves when the queue is not empty.
    pub(crate) async fn filled(&self) {
        std::future::poll_fn(|context| {
            let mut state = self.state();
            if state.messages.is_empty() {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Drops all queued messages.
    pub(crate) fn clear(&self) {
        let mut state = self.state();
        state.dropped += state.messages.len() as u64;
        state.messages = FairQueue::default();
    }

    /// The queued messages, the queued bytes, and the messages dropped so far.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        let state = self.state();
        (state.messages.len() as u64, state.messages.bytes(), state.dropped)
    }

    /// Counts messages that were dequeued but could not be sent.
    pub(crate) fn count_dropped(&self, messages: u64) {
        self.state().dropped += messages;
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        // No critical section can panic partway, so the state is consistent even if the lock is poisoned.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: TypeConfig> State<C> {
    fn take_waker_if_filled(&mut self) -> Option<Waker> {
        if self.messages.is_empty() { None } else { self.waker.take() }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::task::noop_waker;
    use openconsensus::wire::Body;
    use openconsensus::{Entry, LogId, Payload};

    use super::*;
    use crate::testing::Text;

    fn heartbeat(round: u64) -> Message<Text> {
        Message::new(1, Body::Heartbeat { round, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 })
    }

    fn append(bytes: usize) -> Message<Text> {
        let entry = Entry::new(LogId::new(1, 1), Payload::Command("x".repeat(bytes)));
        Message::new(1, Body::Append { prev: LogId::ZERO, entries: vec![entry].into(), commit: 0 })
    }

    fn rounds(messages: Vec<Message<Text>>) -> Vec<u64> {
        let round = |message: Message<Text>| match message.body {
            Body::Heartbeat { round, .. } => round,
            _ => panic!("only heartbeats were pushed"),
        };
        messages.into_iter().map(round).collect()
    }

    fn take(queue: &Queue<Text>, call: u64, bytes_max: u64) -> Poll<Option<Vec<u64>>> {
        let taken = queue.poll_take(call, bytes_max, &mut Context::from_waker(&noop_waker()));
        taken.map(|taken| taken.map(rounds))
    }

    #[test]
    fn full_urgent_queue_drops_oldest() {
        let queue = Queue::new(3, u64::MAX, WhenFull::DropOldest);
        queue.push((1..=5).map(heartbeat));
        let call = queue.begin_call();
        assert_eq!(take(&queue, call, u64::MAX), Poll::Ready(Some(vec![3, 4, 5])));
        assert_eq!(queue.counts(), (0, 0, 2));
    }

    #[test]
    fn full_bulk_queue_drops_newest() {
        let queue = Queue::new(3, u64::MAX, WhenFull::DropNewest);
        queue.push((1..=5).map(heartbeat));
        let call = queue.begin_call();
        assert_eq!(take(&queue, call, u64::MAX), Poll::Ready(Some(vec![1, 2, 3])));
        assert_eq!(queue.counts(), (0, 0, 2));
    }

    #[test]
    fn byte_limit_always_admits_one_message() {
        let queue = Queue::new(100, 1000, WhenFull::DropNewest);
        queue.push([append(5000)]);
        assert_eq!(queue.counts().0, 1);
        queue.push([append(10)]);
        let (messages, bytes, dropped) = queue.counts();
        assert_eq!((messages, dropped), (1, 1));
        assert!(5000 < bytes);
        queue.clear();
        assert_eq!(queue.counts(), (0, 0, 2));
    }

    #[test]
    fn take_respects_limit_but_returns_at_least_one() {
        let queue = Queue::new(100, u64::MAX, WhenFull::DropNewest);
        queue.push((1..=4).map(heartbeat));
        let call = queue.begin_call();
        let size = heartbeat(1).size_bytes();
        assert_eq!(take(&queue, call, 0), Poll::Ready(Some(vec![1])));
        assert_eq!(take(&queue, call, 2 * size), Poll::Ready(Some(vec![2, 3])));
        assert_eq!(take(&queue, call, 2 * size), Poll::Ready(Some(vec![4])));
        assert_eq!(take(&queue, call, 2 * size), Poll::Pending);
    }

    #[test]
    fn ended_call_takes_nothing() {
        let queue = Queue::new(100, u64::MAX, WhenFull::DropNewest);
        let old = queue.begin_call();
        assert_eq!(take(&queue, old, 1), Poll::Pending);
        let new = queue.begin_call();
        queue.push([heartbeat(1)]);
        assert_eq!(take(&queue, old, 1), Poll::Ready(None));
        assert!(queue.filled().now_or_never().is_some());
        assert_eq!(take(&queue, new, 1), Poll::Ready(Some(vec![1])));
        queue.end_call();
        assert_eq!(take(&queue, new, 1), Poll::Ready(None));
    }
}
