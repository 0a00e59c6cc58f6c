//! `Lanes`: the outgoing queues of a network, by peer and traffic class.

use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::driver::PanicStreak;
use crate::host::Host;
use crate::message::{Body, Message, WriteResult};
use crate::network::NetworkError;
use crate::network::panics::panic_in;
use crate::network::receiver::Receiver;
use crate::runtime::{AsyncRuntime, Binding, BoxFuture, MaybeSend, MaybeSync};
use crate::sync::clock::Clock;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::RequestNetworkLimits;
use super::contacts::Contacts;
use super::delivery::{Delivery, IDLE_MAX};
use super::lane::{Key, Kind, Lane};
use super::routes::Routes;

/// A runtime as a trait object.
pub(crate) trait Executor: Clock {
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>);
}

impl<R: AsyncRuntime> Executor for R {
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        self.spawn(task);
    }
}

/// Makes the calls of all lanes.
pub(crate) trait Carrier<C: TypeConfig>: MaybeSend + MaybeSync {
    fn capacity(&self) -> Capacity;

    /// Resolves when the peer has received the batch.
    fn carry(self: Arc<Self>, batch: Batch<C>) -> BoxFuture<'static, Result<(), NetworkError>>;

    /// See [`ByteTransport::forget`](crate::ByteTransport::forget).
    fn forget(&self, peer: C::NodeId, node: &C::Node);
}

/// What a [`Carrier`] accepts from one lane. Sizes are those of [`Message::size_bytes`].
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    /// The calls in flight.
    pub(crate) calls_max: usize,
    /// A larger message is sent alone.
    pub(crate) batch_bytes_max: u64,
    /// A larger append is split.
    pub(crate) append_bytes_max: u64,
}

/// The messages of one call.
pub(crate) struct Batch<C: TypeConfig> {
    pub(crate) peer: C::NodeId,
    pub(crate) node: C::Node,
    pub(crate) position: Position,
    pub(crate) messages: Vec<Message<C>>,
    /// The local node, for the replies in the response.
    pub(crate) receiver: Option<Arc<dyn Receiver<C>>>,
    pub(crate) progress: Arc<Mutex<Progress>>,
}

/// What a carrier that may need several calls for a batch tells the batch's lane.
pub(crate) struct Progress {
    /// When a part of a batch last arrived, which restarts the lane's timeout.
    pub(crate) at: Instant,
    /// The number of the next batch that may begin while others are in flight.
    pub(super) next_number: u64,
}

impl Progress {
    /// Lets the next batch begin. It waits for this one at the peer, so if it began before this one's last
    /// call, it could hold the connection that this call needs.
    pub(crate) fn on_last_call(&mut self, position: Position) {
        self.next_number = self.next_number.max(position.number + 1);
    }
}

/// The place of a batch in its lane, from which a receiver can restore the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The lane's random id.
    pub(crate) lane: u64,
    pub(crate) number: u64,
    /// How many of the batches just before this one are in flight. Earlier ones have arrived or were given
    /// up.
    pub(crate) preceding: u64,
}

/// Each lane has a task, which ends when the lane is idle or this is dropped.
pub(crate) struct Lanes<C: TypeConfig>(Arc<Shared<C>>);

pub(super) struct Shared<C: TypeConfig> {
    pub(super) executor: Arc<dyn Executor>,
    /// That of `executor`.
    binding: Binding,
    pub(super) carrier: Arc<dyn Carrier<C>>,
    pub(super) contacts: Arc<Contacts<C>>,
    pub(super) limits: RequestNetworkLimits,
    pub(super) routes: Mutex<Routes<C>>,
    /// How long the first successful call took, which had to connect.
    pub(super) connect_time: OnceLock<Duration>,
    receiver: Mutex<Option<Arc<dyn Receiver<C>>>>,
    panics: Mutex<PanicStreak>,
}

impl<C: TypeConfig> Lanes<C> {
    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        binding: Binding,
        carrier: Arc<dyn Carrier<C>>,
        limits: RequestNetworkLimits,
    ) -> Self {
        Self(Arc::new(Shared {
            contacts: Contacts::new(executor.clone(), carrier.clone()),
            executor,
            binding,
            carrier,
            limits,
            routes: Mutex::default(),
            connect_time: OnceLock::new(),
            receiver: Mutex::default(),
            panics: Mutex::default(),
        }))
    }

    pub(crate) fn limits(&self) -> &RequestNetworkLimits {
        &self.0.limits
    }

    pub(crate) fn contacts(&self) -> &Arc<Contacts<C>> {
        &self.0.contacts
    }

    /// Sets the local node, which gets unreachable reports, and supplies the election timeout and the runtime
    /// context.
    pub(crate) fn attach(&self, receiver: Arc<dyn Receiver<C>>, binding: &Binding) {
        self.0.binding.adopt(binding);
        let _previous = lock(&self.0.receiver).replace(receiver);
        // A node sends while it starts, and those calls must not keep the whole request timeout.
        let keys: Vec<_> = lock(&self.0.routes).lanes.keys().copied().collect();
        keys.into_iter().for_each(|key| self.0.end_outage(key, self.0.executor.now()));
    }

    pub(crate) fn attach_host(&self, host: &Host<C>) {
        lock(&self.0.routes).serves_host = true;
        self.0.contacts.serve_host();
        self.attach(Arc::new(host.downgrade()), host.binding());
    }

    pub(crate) fn receiver(&self) -> Option<Arc<dyn Receiver<C>>> {
        self.0.receiver()
    }

    /// Queues messages for a member.
    pub(crate) fn send(&self, peer: C::NodeId, node: &C::Node, mut messages: Vec<Message<C>>) {
        if let Some(detour) = self.detour(peer, node) {
            // A handshake must prove its own address. Copies of the small messages show when that works
            // again.
            let is_handshake = |message: &Message<C>| matches!(message.body, Body::IdentityRequest { .. });
            self.send_to(peer, &detour, messages.iter().filter(|it| !is_handshake(it)).cloned().collect());
            messages.retain(|message| !message.is_bulk());
        }
        self.send_to(peer, node, messages);
    }

    fn detour(&self, peer: C::NodeId, node: &C::Node) -> Option<C::Node> {
        let routes = lock(&self.0.routes);
        if !routes.serves_host || routes.to(peer).all(|(_, lane)| lane.failure.is_none()) {
            return None;
        }
        routes.detour(peer, routes.choose(peer, node).0, self.0.executor.now()).cloned()
    }

    fn send_to(&self, peer: C::NodeId, node: &C::Node, messages: Vec<Message<C>>) {
        let (mut bulk, small): (Vec<_>, Vec<_>) = messages.into_iter().partition(Message::is_bulk);
        // A follower must learn the index of a forwarded write before it applies the entry, and either lane
        // may be the faster.
        let copies = Vec::from_iter(small.iter().filter(|message| announces_entry(message, &bulk)).cloned());
        bulk.splice(..0, copies);
        self.queue(peer, node, Kind::Small, small);
        self.queue(peer, node, Kind::Bulk, bulk);
    }

    /// Queues messages for a return address, or drops them if there is none.
    pub(crate) fn respond(&self, peer: C::NodeId, node: Option<C::Node>, mut messages: Vec<Message<C>>) {
        let Some(node) = node else {
            return tracing::debug!(name: "raft.network.unknown", %peer, "the peer has no known address");
        };
        // A leader also sends its appends here after a failure, in case the peer has moved. If it has not,
        // these copies would take half of a link on which the originals already wait.
        let has_backlog = |lane: &Lane<C>| lane.node == node && lane.next_bytes().is_some();
        if lock(&self.0.routes).of_kind(peer, Kind::Bulk).any(has_backlog) {
            messages.retain(|message| !matches!(message.body, Body::Append { .. }));
        }
        // A peer may have sent an address at which it cannot be called. What has no other route then goes to
        // the member too.
        if let Some(member) = self.0.better_address(peer) {
            self.send(peer, &member, messages.iter().filter(|it| it.needs_return_route()).cloned().collect());
        }
        self.queue(peer, &node, Kind::Response, messages);
    }

    /// The error of a lane to `peer` whose latest call failed, or that cannot deliver a large message.
    pub(crate) fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let (now, routes) = (self.0.executor.now(), lock(&self.0.routes));
        routes.to(peer).find_map(|(_, lane)| {
            let oversized = lane.oversized.as_ref().filter(|(at, _)| now < *at + IDLE_MAX);
            oversized.or(lane.failure.as_ref()).map(|(_, error)| error.clone())
        })
    }

    /// The error of the latest small call to `peer` at `node`, if it failed less than `age` ago.
    pub(crate) fn recent_failure(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        age: Duration,
    ) -> Option<NetworkError> {
        let (now, routes) = (self.0.executor.now(), lock(&self.0.routes));
        let (at, error) =
            routes.of_kind(peer, Kind::Small).find(|lane| lane.node == *node)?.failure.clone()?;
        (now < at + age).then_some(error)
    }

    /// Whether a small call to the member `peer` has succeeded less than `age` ago.
    pub(crate) fn has_reached(&self, peer: C::NodeId, age: Duration) -> bool {
        let now = self.0.executor.now();
        lock(&self.0.routes)
            .of_kind(peer, Kind::Small)
            .any(|lane| lane.reached.is_some_and(|at| now < at + age))
    }

    fn queue(&self, peer: C::NodeId, node: &C::Node, kind: Kind, messages: Vec<Message<C>>) {
        if messages.is_empty() {
            return;
        }
        let mut routes = lock(&self.0.routes);
        let (route, shared) = if kind == Kind::Response { (0, None) } else { routes.choose(peer, node) };
        let (key, node) = (Key { peer, route, kind }, shared.as_ref().unwrap_or(node));
        let entry = routes.lanes.entry(key);
        // This calls the transport. If that panics, no lane may be left without its task.
        let delivery =
            matches!(entry, Entry::Vacant(_)).then(|| Box::pin(Delivery::new(self.0.clone(), key).run()));
        let lane = entry.or_insert_with(|| Lane::new(node.clone()));
        lane.push(node, messages, self.0.limits.queue_bytes_max);
        let task = lane.task.take();
        drop(routes);
        if let Some(delivery) = delivery {
            self.0.executor.spawn_boxed(delivery);
        } else if let Some(task) = task {
            task.wake();
        }
    }
}

impl<C: TypeConfig> Drop for Lanes<C> {
    fn drop(&mut self) {
        let lanes = std::mem::take(&mut lock(&self.0.routes).lanes);
        lanes.into_values().filter_map(|lane| lane.task).for_each(|task| task.wake());
    }
}

impl<C: TypeConfig> Shared<C> {
    pub(super) fn receiver(&self) -> Option<Arc<dyn Receiver<C>>> {
        lock(&self.receiver).clone()
    }

    /// The address of the member `peer`, if calls succeed there, and fail at another return address.
    pub(super) fn better_address(&self, peer: C::NodeId) -> Option<C::Node> {
        let routes = lock(&self.routes);
        let response = routes.of_kind(peer, Kind::Response).find(|lane| lane.failure.is_some())?;
        let member = routes.of_kind(peer, Kind::Small).find(|lane| lane.works_since(None))?;
        (member.node != response.node).then(|| member.node.clone())
    }

    /// Notes how a call has ended, and stops the local nodes if the transport only panics.
    pub(super) fn on_return(&self, now: Instant, error: Option<&NetworkError>) {
        let Some(reason) = error.and_then(panic_in) else { return lock(&self.panics).end() };
        let nodes = self.receiver().map_or_else(Vec::new, |receiver| receiver.local_nodes());
        lock(&self.panics).extend(now, &reason, nodes.iter().map(|(_, node)| &**node.shared()));
    }

    /// Tells all lanes of the route of `key` that an outage has ended.
    pub(super) fn end_outage(&self, key: Key<C::NodeId>, now: Instant) {
        self.notify(Key { kind: Kind::Small, ..key }, |lane| lane.outage_end = Some(now));
    }

    /// Cancels the late calls that began before `time`, in the lane `key` and the less urgent ones of its
    /// route. One of those may hold the connection, and make no further call that would show it.
    pub(super) fn cancel_late_calls(&self, key: Key<C::NodeId>, time: Instant) {
        self.notify(key, |lane| lane.cancel_before = lane.cancel_before.max(Some(time)));
    }

    /// Updates the lanes of a route from `first` on, and wakes their tasks.
    fn notify(&self, first: Key<C::NodeId>, update: impl Fn(&mut Lane<C>)) {
        let tasks = Kind::ALL.map(|kind| {
            let mut routes = lock(&self.routes);
            let lane = routes.lanes.get_mut(&Key { kind, ..first }).filter(|_| first.kind <= kind)?;
            update(lane);
            lane.task.take()
        });
        tasks.into_iter().flatten().for_each(|task| task.wake());
    }
}

/// Whether `message` is the response to a forwarded write whose first entry is in `bulk`.
fn announces_entry<C: TypeConfig>(message: &Message<C>, bulk: &[Message<C>]) -> bool {
    let Body::WriteResponse { answer: WriteResult::Appended { first }, .. } = message.body else {
        return false;
    };
    bulk.iter().any(|other| {
        (other.recipient, other.term) == (message.recipient, first.term)
            && matches!(&other.body, Body::Append { entries, .. } if entries.range().contains(&first.index))
    })
}
