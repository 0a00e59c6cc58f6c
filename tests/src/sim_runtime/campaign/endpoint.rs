//! `Endpoint`: a machine's network. It is the links themselves, or a `RequestNetwork` or `ByteNetwork` over
//! them.

use std::future::ready;
use std::sync::Arc;

use openconsensus::{
    AnyError, BoxFuture, CommandGuard, InstallSnapshot, InstallSnapshotResponse, MaybeSend, Message,
    NetworkError, RaftNetwork, RequestNetwork, RequestNetworkLimits, Schema, SnapshotStream, Tuning,
};

use super::calls::{Calls, OverBytes};
use super::connections::Connections;
use super::features::Api;
use super::links::Filtered;
use super::site::Site;
use super::state::RankedKv;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::program::{Process, Program};
use crate::sim_runtime::runtime::SimRuntime;

/// Clones are one network.
#[derive(Clone)]
pub(super) struct Endpoint {
    links: Arc<Filtered>,
    network: Network,
}

#[derive(Clone)]
enum Network {
    Links,
    Requests(RequestNetwork<RankedKv, SimRuntime, Calls>),
    Bytes(Arc<OverBytes>),
}

impl Endpoint {
    pub(super) fn new(site: &Site, links: Filtered, runtime: &SimRuntime, tuning: &Tuning) -> Self {
        let id = links.host;
        let links = Arc::new(links);
        let Some(transport) = site.features.transport else { return Self { links, network: Network::Links } };
        // A call counts against the receiver's memory, so it shrinks with the node's other limits.
        let mut limits = RequestNetworkLimits::default();
        limits.request_bytes_max =
            limits.request_bytes_max.min(tuning.inflight_bytes_max + tuning.append_bytes_max);
        let calls = Calls {
            connections: Connections::new(links.clone(), runtime.clone(), transport, site.nat.clone()),
            servers: site.servers.clone(),
            limits: limits.clone(),
            call_bytes_max: transport.call_bytes_max,
        };
        let network = match transport.api {
            Api::Requests => Network::Requests(RequestNetwork::new(runtime.clone(), calls, limits)),
            Api::Bytes => {
                let network = Arc::new(OverBytes::new(runtime.clone(), calls, "sim", id, site.address(id)));
                lock(&site.servers).insert(id, (Arc::downgrade(&network), runtime.clone()));
                Network::Bytes(network)
            }
        };
        Self { links, network }
    }

    pub(super) fn attach(&self, process: &Process<RankedKv>) {
        match (&self.network, process) {
            (Network::Links, _) => {}
            (Network::Requests(network), Process::Node(raft)) => network.attach(raft),
            (Network::Requests(network), Process::Host(host)) => network.attach_host(host),
            (Network::Bytes(network), Process::Node(raft)) => network.attach(raft),
            (Network::Bytes(network), Process::Host(host)) => network.attach_host(host),
        }
    }
}

impl RaftNetwork<RankedKv> for Endpoint {
    fn send(&self, peer: u64, node: Option<&u32>, mut messages: Vec<Message<RankedKv>>) {
        self.links.retain(peer, &mut messages);
        if messages.is_empty() {
            return;
        }
        match &self.network {
            Network::Links => self.links.inner.send(peer, node, messages),
            Network::Requests(network) => {
                self.links.inner.note_sent(peer, &messages);
                network.remember(peer, self.links.features.priority(peer));
                network.send(peer, node, messages);
            }
            Network::Bytes(network) => {
                self.links.inner.note_sent(peer, &messages);
                network.send(peer, node, messages);
            }
        }
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let transfer: BoxFuture<'static, _> = match &self.network {
            _ if self.links.loses_entries(peer) => {
                Box::pin(ready(Err(NetworkError::Aborted(AnyError::error("the link loses snapshots")))))
            }
            Network::Links => Box::pin(self.links.inner.send_snapshot(peer, node, request, data)),
            Network::Requests(network) => Box::pin(network.send_snapshot(peer, node, request, data)),
            Network::Bytes(network) => {
                let data = self.links.inner.with_snapshot_faults(data);
                Box::pin(network.send_snapshot(peer, node, request, data))
            }
        };
        transfer
    }

    fn failure(&self, peer: u64) -> Option<NetworkError> {
        match &self.network {
            Network::Links => None,
            Network::Requests(network) => network.failure(peer),
            Network::Bytes(network) => network.failure(peer),
        }
    }

    fn peer_schema(&self, peer: u64, node: &u32) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        match &self.network {
            Network::Links | Network::Requests(_) => self.links.inner.peer_schema(peer, node),
            Network::Bytes(network) => network.peer_schema(peer, node),
        }
    }

    fn command_guard(&self) -> Option<CommandGuard<RankedKv>> {
        None
    }
}
