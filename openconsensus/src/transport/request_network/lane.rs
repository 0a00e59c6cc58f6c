//! `Lane`: a queue of one class of messages to one peer.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use crate::message::{Body, Message};
use crate::network::NetworkError;
use crate::types::TypeConfig;

/// A response raises the estimate of the round trip by at most `estimate / RISE_DIVISOR + RISE_MIN`.
const RISE_DIVISOR: u32 = 32;
const RISE_MIN: Duration = Duration::from_micros(10);

/// The traffic class of a lane, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Small messages to a member.
    Small,
    /// Bulk data to a member.
    Bulk,
    /// Messages to a return address. The node there need not be the member with the same id, so the member's
    /// messages must use other lanes.
    Response,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Small, Self::Bulk, Self::Response];
}

/// Invariant: `bytes` is the size of `queued`.
pub(super) struct Lane<C: TypeConfig> {
    queued: VecDeque<Message<C>>,
    bytes: u64,
    /// The peer's address in the latest `push`.
    pub(super) node: C::Node,
    /// When and why the latest call failed, if it did.
    pub(super) failure: Option<(Instant, NetworkError)>,
    /// The latest failure of a message that seems too large. Smaller messages do not clear it.
    pub(super) oversized: Option<(Instant, NetworkError)>,
    /// When the peer responded again after a failure. The lane's task takes it.
    pub(super) outage_end: Option<Instant>,
    /// The late calls that began before this time must be cancelled. The lane's task takes it.
    pub(super) cancel_before: Option<Instant>,
    /// When a call to `node` last succeeded.
    pub(super) reached: Option<Instant>,
    /// About the shortest of the recent calls.
    pub(super) round_trip: Option<Duration>,
    pub(super) task: Option<Waker>,
}

impl<C: TypeConfig> Lane<C> {
    pub(super) fn new(node: C::Node) -> Self {
        Self {
            queued: VecDeque::new(),
            bytes: 0,
            node,
            failure: None,
            oversized: None,
            outage_end: None,
            cancel_before: None,
            reached: None,
            round_trip: None,
            task: None,
        }
    }

    /// Queues the messages that fit.
    pub(super) fn push(&mut self, node: &C::Node, messages: Vec<Message<C>>, bytes_max: u64) {
        if self.node != *node {
            self.node = node.clone();
            self.reached = None;
        }
        for message in messages {
            let bytes = message.size_bytes();
            if self.queued.is_empty() || self.bytes + bytes <= bytes_max {
                self.bytes += bytes;
                self.queued.push_back(message);
            }
        }
    }

    /// The estimate rises slowly, because a busy CPU also delays calls, and more calls would make that worse.
    pub(super) fn on_response(&mut self, now: Instant, node: &C::Node, elapsed: Duration) {
        self.failure = None;
        if self.node == *node {
            self.reached = Some(now);
        }
        let raised = self.round_trip.map_or(elapsed, |old| old + old / RISE_DIVISOR + RISE_MIN);
        self.round_trip = Some(elapsed.min(raised));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The size of the first message.
    pub(super) fn next_bytes(&self) -> Option<u64> {
        self.queued.front().map(Message::size_bytes)
    }

    /// Takes the messages that fit into `bytes_max`, and at least one.
    pub(super) fn take(&mut self, bytes_max: u64) -> Vec<Message<C>> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.next_bytes()
            && (messages.is_empty() || bytes + next <= bytes_max)
        {
            bytes += next;
            messages.extend(self.queued.pop_front());
        }
        self.bytes -= bytes;
        messages
    }

    /// If the first message is an append, splits off the entries that fit into `bytes_max`, and at least one.
    /// The leader could have sent the same two appends.
    pub(super) fn split_next(&mut self, bytes_max: u64) {
        let Some(next) = self.queued.front_mut() else { return };
        let Body::Append { prev, entries, commit } = &mut next.body else { return };
        let prefix = entries.limit_bytes(bytes_max.saturating_sub(Message::<C>::OVERHEAD_BYTES));
        let Some(last) = prefix.last().filter(|_| prefix.len() < entries.len()) else { return };
        *entries = entries.slice(last.index + 1..entries.range().end);
        let body = Body::Append { prev: std::mem::replace(prev, last), entries: prefix, commit: *commit };
        let first = Message { body, ..*next };
        self.queued.push_front(first);
        self.recount();
    }

    /// Drops the appends. The leader sends their entries again.
    pub(super) fn discard_appends(&mut self) {
        self.queued.retain(|message| !matches!(message.body, Body::Append { .. }));
        self.recount();
    }

    fn recount(&mut self) {
        self.bytes = self.queued.iter().map(Message::size_bytes).sum();
    }
}
