//! Connects different builds, and exchanges their schemas as a handshake would.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    AnyError, Body, BoxFuture, Fatal, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError,
    RaftNetwork, Receiver, Schema, SnapshotStream,
};
use openconsensus_tests::MemNetworkNode;
use openconsensus_tests::sim_runtime::SimRuntime;

use super::builds::{AnyApp, Build, Wire, convert};

/// The running builds, and the faults between them.
#[derive(Default)]
pub(super) struct Links {
    pub(super) builds: BTreeMap<u64, Build>,
    /// Directed links that drop every message.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Nodes that get no entries, commit index or snapshot.
    pub(super) lagging: BTreeSet<u64>,
    /// Nodes whose network reports the `New` schema for every peer.
    pub(super) misinformed: BTreeSet<u64>,
    pub(super) loses_change_responses: bool,
    pub(super) handshake: Duration,
}

impl Links {
    /// Simulates a handshake from `id` to `peer`, and returns the peer's schema. `None` if the link is cut.
    fn connect(&self, id: u64, peer: u64) -> Option<Result<Schema, NetworkError>> {
        if self.cut.contains(&(id, peer)) {
            return None;
        }
        let (Some(local), Some(remote)) = (self.builds.get(&id), self.builds.get(&peer)) else {
            return Some(Err(NetworkError::Unreachable(AnyError::error("it is down"))));
        };
        let checked = local.schema().check_peer(&remote.schema());
        Some(checked.map(|()| remote.schema()).map_err(|error| NetworkError::Refused(AnyError::error(error))))
    }
}

pub(super) struct Port {
    pub(super) id: u64,
    pub(super) inner: MemNetworkNode<Wire>,
    pub(super) links: Arc<Mutex<Links>>,
    pub(super) world: SimRuntime,
}

impl<C: AnyApp> RaftNetwork<C> for Port {
    fn send(&self, peer: u64, node: Option<&()>, mut messages: Vec<Message<C>>) {
        let links = self.links.lock().unwrap();
        messages.retain(|message| match message.body {
            Body::Append { .. } | Body::Commit { .. } => !links.lagging.contains(&peer),
            Body::ChangeResponse { .. } => !links.loses_change_responses,
            _ => true,
        });
        if let Some(Ok(_)) = links.connect(self.id, peer) {
            self.inner.send(peer, node, convert(&messages));
        }
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &(),
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        let links = self.links.lock().unwrap();
        let is_open = matches!(links.connect(self.id, peer), Some(Ok(_))) && !links.lagging.contains(&peer);
        let sending = is_open.then(|| self.inner.send_snapshot(peer, node, convert(&request), data));
        async move { sending.ok_or_else(|| NetworkError::Unreachable(AnyError::error("no link")))?.await }
    }

    fn peer_schema(&self, peer: u64, (): &()) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let (id, links, world) = (self.id, self.links.clone(), self.world.clone());
        Box::pin(async move {
            let (handshake, is_misinformed) = {
                let links = links.lock().unwrap();
                (links.handshake, links.misinformed.contains(&id))
            };
            if is_misinformed {
                return Ok(Build::New.schema());
            }
            world.let_pass(handshake).await;
            let response = links.lock().unwrap().connect(id, peer);
            match response {
                Some(response) => response,
                None => std::future::pending().await,
            }
        })
    }
}

/// Delivers to a node or host of the build `C`.
pub(super) struct Inlet<C, R>(pub(super) R, pub(super) PhantomData<C>);

impl<C: AnyApp, R: Receiver<C>> Receiver<Wire> for Inlet<C, R> {
    fn receive(&self, from: u64, messages: Vec<Message<Wire>>) -> BoxFuture<'_, Result<(), Fatal>> {
        self.0.receive(from, convert(&messages))
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<Wire>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        self.0.receive_snapshot(convert(&request), data)
    }

    fn report_unreachable(&self, peer: u64) {
        self.0.report_unreachable(peer);
    }
}
