//! `Replies`: lets a handler wait for what its request causes, so that the response carries it instead of
//! another call.
//!
//! A server may handle the calls of a connection one at a time, and a waiting handler then delays heartbeats
//! and group commit. So a handler waits only briefly, and only if the latest such reply was quick.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;

use crate::message::{AppendResult, Body, Message};
use crate::network::request_network::lanes::Executor;
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::{ClusterId, GroupId, Index, TypeConfig};

/// The longest wait.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// Beyond these limits, replies travel as calls.
const CALLERS_MAX: usize = 4096;
const REQUESTS_MAX: usize = 32;

pub(super) struct Replies<C: TypeConfig> {
    clock: Arc<dyn Executor>,
    /// The most replies in one response.
    count_max: usize,
    callers: Mutex<BTreeMap<C::NodeId, Caller<C>>>,
}

#[derive(Default)]
struct Caller<C: TypeConfig> {
    /// Oldest first. Those that no handler waits for still time their replies.
    unanswered: Vec<Unanswered<C>>,
    /// How long the latest reply of each [`Class`] took.
    latency: [Duration; 2],
}

struct Unanswered<C: TypeConfig> {
    reply: Reply,
    arrived: Instant,
    handler: oneshot::Sender<Vec<Message<C>>>,
}

/// What matches a reply with its requests.
#[derive(Clone, Copy)]
struct Reply {
    class: Class,
    /// A caller of another cluster may have a member's id.
    cluster: ClusterId,
    group: GroupId,
    /// A reply also answers the requests with a lower number.
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Append,
    Heartbeat,
}

/// A handler's claim to a reply.
pub(super) struct Awaited<C: TypeConfig> {
    from: C::NodeId,
    class: Class,
    replies: oneshot::Receiver<Vec<Message<C>>>,
}

impl<C: TypeConfig> Replies<C> {
    pub(super) fn new(clock: Arc<dyn Executor>, call_bytes_max: usize) -> Self {
        // The size of a reply depends on the node ids in it, so this leaves room.
        let count_max = (call_bytes_max / (4 * Message::<C>::OVERHEAD_BYTES as usize)).max(1);
        Self { clock, count_max, callers: Mutex::default() }
    }

    /// Call it before the node receives `messages`. `preceding` other calls are in flight on their lane, and
    /// share the time to wait.
    pub(super) fn expect(
        &self,
        from: C::NodeId,
        messages: &[Message<C>],
        preceding: u64,
    ) -> Option<Awaited<C>> {
        let reply = messages.iter().rev().find_map(Reply::caused_by)?;
        let (arrived, mut callers) = (self.clock.now(), lock(&self.callers));
        if CALLERS_MAX <= callers.len() {
            callers.clear();
        }
        let caller = callers.entry(from).or_default();
        if REQUESTS_MAX <= caller.unanswered.len() {
            caller.unanswered.remove(0);
        }
        let (handler, replies) = oneshot::channel();
        caller.unanswered.push(Unanswered { reply, arrived, handler });
        let share = WAIT_MAX / (preceding.min(REQUESTS_MAX as u64) as u32 + 1);
        let class = reply.class;
        (caller.latency[class as usize] < share).then_some(Awaited { from, class, replies })
    }

    /// The messages for the response.
    pub(super) async fn wait(&self, awaited: Awaited<C>) -> Vec<Message<C>> {
        let Awaited { from, class, mut replies } = awaited;
        if let Some(replies) = within(&*self.clock, WAIT_MAX, &mut replies).await {
            return replies.unwrap_or_default();
        }
        replies.close();
        if let Some(caller) = lock(&self.callers).get_mut(&from) {
            caller.latency[class as usize] = WAIT_MAX;
        }
        replies.try_recv().ok().flatten().unwrap_or_default()
    }

    /// Releases the handlers that `messages` answer, and moves the replies to the first of them.
    pub(super) fn divert(&self, peer: C::NodeId, messages: &mut Vec<Message<C>>) {
        if !messages.iter().any(may_divert) {
            return;
        }
        let (now, mut callers) = (self.clock.now(), lock(&self.callers));
        let Some(Caller { unanswered, latency }) = callers.get_mut(&peer) else { return };
        let is_answered = |request: &mut Unanswered<C>| {
            messages.iter().filter_map(Reply::of).any(|it| it.answers(request.reply))
        };
        let answered: Vec<_> = unanswered.extract_if(.., is_answered).collect();
        for request in answered.iter().rev() {
            latency[request.reply.class as usize] = now.saturating_duration_since(request.arrived);
        }
        drop(callers);
        if let Some(request) = answered.into_iter().find(|request| !request.handler.is_canceled()) {
            let replies = messages.extract_if(.., |it| may_divert(it)).take(self.count_max).collect();
            if let Err(replies) = request.handler.send(replies) {
                messages.splice(..0, replies);
            }
        }
    }
}

impl Reply {
    fn caused_by<C: TypeConfig>(request: &Message<C>) -> Option<Self> {
        let (class, number) = match &request.body {
            Body::Append { prev, entries, .. } => (Class::Append, entries.last().unwrap_or(*prev).index),
            Body::Heartbeat { round, .. } => (Class::Heartbeat, *round),
            _ => return None,
        };
        Some(Self { class, cluster: request.recipient.cluster, group: request.recipient.group, number })
    }

    fn of<C: TypeConfig>(message: &Message<C>) -> Option<Self> {
        let (class, number) = match message.body {
            Body::AppendResponse { result: AppendResult::Matched { matched } } => (Class::Append, matched),
            Body::AppendResponse { .. } => (Class::Append, Index::MAX),
            Body::HeartbeatResponse { round, .. } => (Class::Heartbeat, round),
            _ => return None,
        };
        Some(Self { class, cluster: message.recipient.cluster, group: message.recipient.group, number })
    }

    fn answers(self, expected: Self) -> bool {
        (self.class, self.cluster, self.group) == (expected.class, expected.cluster, expected.group)
            && expected.number <= self.number
    }
}

/// Responses and calls overtake each other, so other messages stay in their lane. For example, a follower
/// must learn the index of a forwarded write before its commit.
fn may_divert<C: TypeConfig>(message: &Message<C>) -> bool {
    Reply::of(message).is_some() || matches!(message.body, Body::ReadResponse { .. } | Body::Health(_))
}
