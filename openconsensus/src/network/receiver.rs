//! The destination of incoming messages and snapshots.

use std::sync::Arc;
use std::time::Duration;

use crate::error::Fatal;
use crate::host::{Host, WeakHost};
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::raft::{Raft, WeakRaft};
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::types::{GroupId, TypeConfig};

/// The destination of a network's incoming traffic. Implemented by [`Raft`], [`Host`] and [`WeakRaft`], and
/// by tests or proxies.
pub trait Receiver<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Delivers a peer's messages in order. Read no more from its connection until this resolves. See
    /// [`Raft::receive`].
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>>;

    /// Delivers a snapshot. `data` must end with an error if the transfer is interrupted, incomplete or
    /// corrupt. See [`Raft::receive_snapshot`].
    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>>;

    /// Reports that recent messages to `peer` may be lost. Must not block. See [`Raft::report_unreachable`].
    fn report_unreachable(&self, peer: C::NodeId);

    /// The node's [election timeout](crate::Config::election_timeout_ms), from which a network derives the
    /// timeouts of its calls. Called often, so it must be cheap. With the default, `None`, they are fixed. A
    /// wrapper must forward it.
    fn election_timeout(&self) -> Option<Duration> {
        None
    }

    /// Whether the node has stopped for good. A network then fails all calls, also those that it would reject
    /// or answer itself, so that callers reconnect. It must be cheap. The default is `false`. A wrapper must
    /// forward it.
    fn has_stopped(&self) -> bool {
        false
    }

    /// The nodes that this delivers to, with their groups, for the provided networks. A node without a host
    /// has group 0.
    #[doc(hidden)]
    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        Vec::new()
    }

    /// Whether the network must deliver calls for `wanted`, which is not its id. A restored node may have
    /// taken the address of an ancestor's member under another id, and
    /// [fences](crate::guide::failures#fencing) the callers.
    #[doc(hidden)]
    fn takes_calls_for(&self, wanted: &str) -> bool {
        let [(0, node)] = &self.local_nodes()[..] else { return false };
        let membership = &node.metrics().latest().membership.membership;
        !membership.ancestors().is_empty()
            && membership.is_member(node.id())
            && membership.nodes().keys().all(|id| C::host(*id).to_string() != wanted)
    }

    /// Reports that the network has rejected a call to `wanted` under this cluster's name. Returns a better
    /// error if that node is here, although its network has another id, `network`.
    #[doc(hidden)]
    fn on_call_rejected(&self, network: C::NodeId, wanted: &str) -> Option<String> {
        let (_, node) = self.local_nodes().into_iter().next()?;
        node.report_rejected_call();
        let host = C::host(node.id());
        (host != network && host.to_string() == wanted).then(|| {
            format!(
                "node {host} is at this address, but was given the network of node {network}; create its network with \
                 the id {host}"
            )
        })
    }
}

impl<C: TypeConfig> Receiver<C> for Raft<C> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(Self::receive(self, from, messages))
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(Self::receive_snapshot(self, request, data))
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        Self::report_unreachable(self, peer);
    }

    fn election_timeout(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.config().election_timeout_ms))
    }

    fn has_stopped(&self) -> bool {
        Self::has_stopped(self)
    }

    fn local_nodes(&self) -> Vec<(GroupId, Self)> {
        vec![(0, self.clone())]
    }
}

impl<C: TypeConfig> Receiver<C> for WeakRaft<C> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        let raft = self.upgrade().ok_or(Fatal::Stopped);
        Box::pin(async move { raft?.receive(from, messages).await })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let raft = self.upgrade().ok_or(Fatal::Stopped);
        Box::pin(async move { raft?.receive_snapshot(request, data).await })
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        if let Some(raft) = self.upgrade() {
            raft.report_unreachable(peer);
        }
    }

    fn election_timeout(&self) -> Option<Duration> {
        Receiver::election_timeout(&self.upgrade()?)
    }

    fn has_stopped(&self) -> bool {
        self.upgrade().is_none_or(|raft| raft.has_stopped())
    }

    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        Vec::from_iter(self.upgrade().map(|raft| (0, raft)))
    }
}

/// Routes each message to the node of its group.
impl<C: TypeConfig> Receiver<C> for Host<C> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(async move {
            Self::receive(self, from, messages).await;
            if Self::has_stopped(self) { Err(Fatal::Stopped) } else { Ok(()) }
        })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(Self::receive_snapshot(self, request, data))
    }

    fn report_unreachable(&self, host: C::NodeId) {
        Self::report_unreachable(self, host);
    }

    fn election_timeout(&self) -> Option<Duration> {
        Some(Self::election_timeout(self))
    }

    fn has_stopped(&self) -> bool {
        Self::has_stopped(self)
    }

    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        self.nodes()
    }
}

impl<C: TypeConfig> Receiver<C> for WeakHost<C> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        let host = self.upgrade().ok_or(Fatal::Stopped);
        Box::pin(async move { Receiver::receive(&host?, from, messages).await })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let host = self.upgrade().ok_or(Fatal::Stopped);
        Box::pin(async move { host?.receive_snapshot(request, data).await })
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        if let Some(host) = self.upgrade() {
            host.report_unreachable(peer);
        }
    }

    fn election_timeout(&self) -> Option<Duration> {
        Some(self.upgrade()?.election_timeout())
    }

    fn has_stopped(&self) -> bool {
        self.upgrade().is_none_or(|host| host.has_stopped())
    }

    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        self.upgrade().map_or_else(Vec::new, |host| host.nodes())
    }
}

impl<C: TypeConfig, R: Receiver<C> + ?Sized> Receiver<C> for Arc<R> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        (**self).receive(from, messages)
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        (**self).receive_snapshot(request, data)
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        (**self).report_unreachable(peer);
    }

    fn election_timeout(&self) -> Option<Duration> {
        (**self).election_timeout()
    }

    fn has_stopped(&self) -> bool {
        (**self).has_stopped()
    }

    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        (**self).local_nodes()
    }
}
