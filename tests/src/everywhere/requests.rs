//! `Requests`: a request/response transport within one process.

use std::collections::BTreeMap;

use openconsensus::{
    AnyError, AsyncRuntime, CommandGuard, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError,
    Raft, RequestNetwork, RequestNetworkLimits, RequestTransport, SnapshotStream,
};
use openconsensus_memstore::kv::Kv;

use super::shared::Shared;

/// The running nodes, by id.
pub(super) type Peers = Shared<BTreeMap<u64, Raft<Kv>>>;

/// One node's transport. It calls the peer's handle directly.
pub(super) struct Requests {
    id: u64,
    peers: Peers,
}

impl Requests {
    pub(super) fn network<R: AsyncRuntime>(runtime: R, id: u64, peers: Peers) -> RequestNetwork<Kv, R, Self> {
        // Well below the election timeout, so that a restarted node hears from its leader in time.
        let limits = RequestNetworkLimits { backoff_ms_max: 20, ..RequestNetworkLimits::default() };
        RequestNetwork::new(runtime, Self { id, peers }, limits)
    }

    fn peer(&self, id: u64) -> Result<Raft<Kv>, NetworkError> {
        self.peers.with(|peers| peers.get(&id).cloned()).ok_or_else(|| unreachable("the node is not running"))
    }
}

impl RequestTransport<Kv> for Requests {
    async fn deliver(&self, peer: u64, _: &String, messages: Vec<Message<Kv>>) -> Result<(), NetworkError> {
        self.peer(peer)?.receive(self.id, messages).await.map_err(unreachable)
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        _: &String,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        self.peer(peer)?.receive_snapshot(request, data).await.map_err(unreachable)
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

fn unreachable(cause: impl ToString) -> NetworkError {
    NetworkError::Unreachable(AnyError::error(cause.to_string()))
}
