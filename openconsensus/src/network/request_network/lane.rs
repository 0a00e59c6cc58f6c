//! `Lane`: a queue of one class of messages to one peer.

use std::task::Waker;
use std::time::{Duration, Instant};

use crate::message::{Body, Message};
use crate::network::NetworkError;
use crate::network::fair_queue::FairQueue;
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

/// The name of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key<I> {
    pub(super) peer: I,
    /// Numbers the addresses by which the groups of a host name the peer. The lane of responses has route 0.
    pub(super) route: u8,
    pub(super) kind: Kind,
}

pub(super) struct Lane<C: TypeConfig> {
    queued: FairQueue<C>,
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
            queued: FairQueue::default(),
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
            let fits = |queued: &FairQueue<C>| queued.is_empty() || queued.bytes() + bytes <= bytes_max;
            while !fits(&self.queued) && self.queued.drop_for(&message) {}
            if fits(&self.queued) {
                self.queued.push(message);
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

    /// Whether its latest call has succeeded, and did so after `since`.
    pub(super) fn works_since(&self, since: Option<Instant>) -> bool {
        self.failure.is_none() && since < self.reached
    }

    pub(super) fn bytes(&self) -> u64 {
        self.queued.bytes()
    }

    /// The size of the first message.
    pub(super) fn next_bytes(&self) -> Option<u64> {
        self.queued.next_bytes()
    }

    /// Takes the messages that fit into `bytes_max`, and at least one.
    pub(super) fn take(&mut self, bytes_max: u64) -> Vec<Message<C>> {
        self.queued.take(bytes_max)
    }

    /// If the first message is an append, splits off the entries that fit into `bytes_max`, and at least one.
    /// The leader could have sent the same two appends.
    pub(super) fn split_next(&mut self, bytes_max: u64) {
        let Some(mut next) = self.queued.pop() else { return };
        let first = split_off(&mut next, bytes_max);
        [next].into_iter().chain(first).for_each(|message| self.queued.push_front(message));
    }

    /// Drops the appends. The leader sends their entries again.
    pub(super) fn discard_appends(&mut self) {
        self.queued.retain(|message| !matches!(message.body, Body::Append { .. }));
    }
}

fn split_off<C: TypeConfig>(message: &mut Message<C>, bytes_max: u64) -> Option<Message<C>> {
    let Body::Append { prev, entries, commit } = &mut message.body else { return None };
    let prefix = entries.limit_bytes(bytes_max.saturating_sub(Message::<C>::OVERHEAD_BYTES));
    let last = prefix.last().filter(|_| prefix.len() < entries.len())?;
    *entries = entries.slice(last.index + 1..entries.range().end);
    let body = Body::Append { prev: std::mem::replace(prev, last), entries: prefix, commit: *commit };
    Some(Message { body, ..*message })
}
