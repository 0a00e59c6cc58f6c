//! Networks of function calls, between the nodes or hosts of one process.

use std::future::{Future, ready};
use std::io;
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use openconsensus::{
    AnyError, ByteNetwork, ByteTransport, CommandGuard, Host, InstallSnapshot, InstallSnapshotResponse,
    Message, MessagePackCodec, NetworkError, Raft, RaftNetwork, SnapshotStream,
};
use serde::{Deserialize, Serialize};

use crate::echo::Types;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Network {
    Direct,
    Grpc,
    Bytes,
}

/// The peers with the ids from 1 on, once all have started.
pub(crate) type Known<P> = Arc<OnceLock<Vec<P>>>;

pub(crate) enum Peer {
    Node(Raft<Types>),
    Host(Host<Types>),
}

/// Delivers messages synchronously in `send`, without encoding them.
pub(crate) struct Direct {
    pub(crate) id: u64,
    pub(crate) peers: Known<Peer>,
}

impl RaftNetwork<Types> for Direct {
    fn send(&self, peer: u64, _node: Option<&String>, messages: Vec<Message<Types>>) {
        let Some(peers) = self.peers.get() else { return };
        let is_received = match &peers[peer as usize - 1] {
            Peer::Node(raft) => raft.receive(self.id, messages).now_or_never().is_some(),
            Peer::Host(host) => host.receive(self.id, messages).now_or_never().is_some(),
        };
        assert!(is_received, "the receive budget must cover all messages in flight");
    }

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &String,
        _request: InstallSnapshot<Types>,
        _data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        ready(Err(NetworkError::Unreachable(AnyError::error("this benchmark sends no snapshots"))))
    }

    fn command_guard(&self) -> Option<CommandGuard<Types>> {
        None
    }
}

/// Passes the bytes of a call to the peer's network.
pub(crate) struct DirectBytes(pub(crate) Known<ByteNetwork<Types, MessagePackCodec>>);

impl ByteTransport<Types> for DirectBytes {
    async fn call(&self, peer: u64, _node: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let networks = self.0.get().ok_or(io::ErrorKind::NotConnected)?;
        networks[peer as usize - 1].handle(bytes::Bytes::from(request)).await
    }
}
