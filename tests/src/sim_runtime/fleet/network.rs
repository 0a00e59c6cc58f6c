//! Carries the traffic of hosts and of standalone nodes of any build over the same machine links, so that a
//! network fault affects all alike.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openconsensus::wire::Route;
use openconsensus::{
    AnyError, BoxFuture, CommandGuard, Fatal, GroupId, Host, InstallSnapshot, InstallSnapshotResponse,
    MaybeSend, Message, NetworkError, Raft, RaftNetwork, Receiver, Schema, SnapshotStream,
};

use super::App;
use crate::network::MemNetworkNode;
use crate::sim_runtime::hosts::lock;

/// A test's control over the traffic from one machine to another.
pub trait Links<W: App>: Send + 'static {
    /// May also change the message.
    fn delivers(&mut self, from: u64, to: u64, message: &mut Message<W>) -> bool;

    fn delivers_snapshot(&self, _from: u64, _to: u64) -> bool {
        true
    }

    fn peer_schema(&self, _from: u64, _to: u64) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        Box::pin(std::future::ready(Err(NetworkError::Refused(AnyError::error("no handshake")))))
    }
}

impl<W: App, F: FnMut(u64, u64, &mut Message<W>) -> bool + Send + 'static> Links<W> for F {
    fn delivers(&mut self, from: u64, to: u64, message: &mut Message<W>) -> bool {
        self(from, to, message)
    }
}

pub(super) struct Port<W: App> {
    pub(super) machine: u64,
    pub(super) inner: MemNetworkNode<W>,
    pub(super) bulk: Option<MemNetworkNode<W>>,
    /// The group and id of a standalone node. A host routes its messages itself.
    pub(super) node: Option<(GroupId, u64)>,
    pub(super) links: Arc<Mutex<Box<dyn Links<W>>>>,
    pub(super) moved: Arc<Mutex<Option<u64>>>,
}

impl<W: App, C: App> RaftNetwork<C> for Port<W> {
    fn send(&self, peer: u64, node: Option<&u32>, messages: Vec<Message<C>>) {
        if node.is_some() && *lock(&self.moved) == Some(peer) {
            return;
        }
        let mut messages: Vec<Message<W>> = W::convert(messages);
        messages.retain_mut(|message| {
            if let Some((group, from)) = self.node {
                (message.recipient.group, message.route) = (group, Some(Route { from, to: peer }));
            }
            lock(&self.links).delivers(self.machine, peer, message)
        });
        if let Some(bulk) = &self.bulk {
            messages.extract_if(.., |it| it.is_bulk()).for_each(|it| bulk.send(peer, node, vec![it]));
        }
        self.inner.send(peer, node, messages);
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &u32,
        mut request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        if let Some((group, _)) = self.node {
            request.recipient.group = group;
        }
        let is_open = lock(&self.links).delivers_snapshot(self.machine, peer);
        let sending = is_open.then(|| self.inner.send_snapshot(peer, node, W::convert(request), data));
        async move { sending.ok_or_else(|| NetworkError::Unreachable(AnyError::error("no link")))?.await }
    }

    fn peer_schema(&self, peer: u64, _: &u32) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        lock(&self.links).peer_schema(self.machine, peer)
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }
}

/// What a machine of the build `C` runs. Clones share the nodes.
#[derive(Clone)]
pub(super) enum Program<C: App> {
    Standalone(Arc<Mutex<BTreeMap<GroupId, Raft<C>>>>),
    Hosted(Host<C>),
}

impl<C: App> Program<C> {
    pub(super) fn get(&self, group: GroupId) -> Option<Raft<C>> {
        match self {
            Self::Standalone(nodes) => lock(nodes).get(&group).cloned(),
            Self::Hosted(host) => host.get(group),
        }
    }
}

impl<W: App, C: App> Receiver<W> for Program<C> {
    fn receive(&self, from: u64, messages: Vec<Message<W>>) -> BoxFuture<'_, Result<(), Fatal>> {
        let messages: Vec<Message<C>> = W::convert(messages);
        if let Self::Hosted(host) = self {
            return Receiver::receive(host, from, messages);
        }
        Box::pin(async move {
            for mut message in messages {
                if let Some(raft) = self.get(std::mem::take(&mut message.recipient.group)) {
                    let _stopped = raft.receive(message.route.take().unwrap().from, vec![message]).await;
                }
            }
            Ok(())
        })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<W>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let mut request: InstallSnapshot<C> = W::convert(request);
        if let Self::Hosted(host) = self {
            return Receiver::receive_snapshot(host, request, data);
        }
        let raft = self.get(std::mem::take(&mut request.recipient.group)).ok_or(Fatal::Stopped);
        Box::pin(async move { raft?.receive_snapshot(request, data).await })
    }

    fn report_unreachable(&self, machine: u64) {
        match self {
            Self::Standalone(nodes) => lock(nodes).values().for_each(|raft| raft.report_unreachable(machine)),
            Self::Hosted(host) => host.report_unreachable(machine),
        }
    }
}
