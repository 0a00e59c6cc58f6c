//! `Calls`: a `RequestTransport` and a `ByteTransport` over simulated connections.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use futures::channel::oneshot;
use openconsensus::{
    AnyError, AsyncRuntime, ByteNetwork, ByteTransport, CodecError, CommandGuard, EntryCodec,
    InstallSnapshot, InstallSnapshotResponse, Message, NetworkError, RaftNetwork, RequestNetworkLimits,
    RequestTransport, SnapshotStream, TypeConfig,
};
use openconsensus_memstore::kv::{Command, Response};

use super::connections::Connections;
use super::state::RankedKv;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::runtime::SimRuntime;

pub(super) type OverBytes = ByteNetwork<RankedKv, Padded>;

/// The `ByteNetwork` of each machine, and the process that runs its handlers.
pub(super) type Servers = Arc<Mutex<BTreeMap<u64, (Weak<OverBytes>, SimRuntime)>>>;

pub(super) struct Calls {
    pub(super) connections: Connections,
    pub(super) servers: Servers,
    pub(super) limits: RequestNetworkLimits,
    pub(super) call_bytes_max: u64,
}

impl RequestTransport<RankedKv> for Calls {
    async fn deliver(
        &self,
        peer: u64,
        _: &u32,
        messages: Vec<Message<RankedKv>>,
    ) -> Result<(), NetworkError> {
        let is_bulk = messages.iter().any(Message::is_bulk);
        let call = self.connections.links.inner.deliver(peer, messages);
        let result = self.connections.run(peer, is_bulk, call).await;
        result.map(drop).map_err(|error| NetworkError::Unreachable(AnyError::new(&error)))
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        self.connections.links.inner.send_snapshot(peer, node, request, data).await
    }

    fn command_guard(&self) -> Option<CommandGuard<RankedKv>> {
        None
    }
}

impl ByteTransport<RankedKv> for Calls {
    async fn call(&self, peer: u64, _: &u32, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let bytes = request.len() as u64;
        let handler = Box::pin(handle(self.servers.clone(), peer, request));
        self.connections.run(peer, false, self.connections.links.inner.call(peer, bytes, handler)).await
    }

    fn call_bytes_max(&self) -> u64 {
        self.call_bytes_max
    }

    fn limits(&self) -> RequestNetworkLimits {
        self.limits.clone()
    }
}

/// The handler runs in the peer's process, so it pauses and dies with that.
async fn handle(servers: Servers, peer: u64, request: Vec<u8>) -> io::Result<Vec<u8>> {
    let (network, process) = lock(&servers)[&peer].clone();
    let handler = network.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?.handle(request);
    let (respond, response) = oneshot::channel();
    process.spawn(async move { drop(respond.send(handler.await)) });
    response.await.map_err(|_| io::ErrorKind::ConnectionReset)?
}

/// Postcard, with each command padded to the size that it counts as.
pub(super) struct Padded;

impl EntryCodec<RankedKv> for Padded {
    const NAME: &'static str = "padded/1";

    fn encode_command(command: &Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let end = out.len() + RankedKv::command_bytes(command) as usize;
        encode(command, out)?;
        // Without optimization, this is much faster than `resize`.
        out.append(&mut vec![0; end.saturating_sub(out.len())]);
        Ok(())
    }

    fn decode_command(bytes: Bytes) -> Result<Command, CodecError> {
        decode(&bytes)
    }

    fn encode_response(response: &Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        encode(response, out)
    }

    fn decode_response(bytes: Bytes) -> Result<Response, CodecError> {
        decode(&bytes)
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        encode(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        decode(&bytes)
    }

    fn encode_node(node: &u32, out: &mut Vec<u8>) -> Result<(), CodecError> {
        encode(node, out)
    }

    fn decode_node(bytes: Bytes) -> Result<u32, CodecError> {
        decode(&bytes)
    }
}

fn encode(value: &impl serde::Serialize, out: &mut Vec<u8>) -> Result<(), CodecError> {
    postcard::to_extend(value, out).map_err(CodecError::new)
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(bytes).map_err(CodecError::new)
}
