//! A network without peers, with fault injection.

use std::sync::{Arc, Mutex};

use futures::StreamExt;

use crate::codec::CommandGuard;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::network::{NetworkError, RaftNetwork};
use crate::runtime::{BoxFuture, MaybeSend, SnapshotStream};
use crate::sync::lock;
use crate::testing::U64;

/// A network that records messages and delivers none.
#[derive(Clone, Default)]
pub(crate) struct FakeNetwork(Arc<Mutex<FakeNetworkState>>);

#[derive(Default)]
pub(crate) struct FakeNetworkState {
    pub(crate) panics: bool,
    pub(crate) sent: Vec<(u64, Message<U64>)>,
    /// The peer of each batch that was sent without an address.
    pub(crate) without_address: Vec<u64>,
    /// The result of `RaftNetwork::failure`.
    pub(crate) failure: Option<NetworkError>,
    /// Whether peers read the data of a snapshot, and whether they respond to it.
    pub(crate) reads_snapshots: bool,
    pub(crate) responds_to_snapshots: bool,
}

impl FakeNetwork {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeNetworkState) -> T) -> T {
        change(&mut lock(&self.0))
    }
}

impl RaftNetwork<U64> for FakeNetwork {
    fn send(&self, peer: u64, node: Option<&()>, messages: Vec<Message<U64>>) {
        let panics = self.with(|state| {
            state.sent.extend(messages.into_iter().map(|message| (peer, message)));
            if node.is_none() {
                state.without_address.push(peer);
            }
            state.panics
        });
        assert!(!panics, "a bug in send");
    }

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &(),
        request: InstallSnapshot<U64>,
        mut data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let (reads_data, responds) = self.with(|state| (state.reads_snapshots, state.responds_to_snapshots));
        async move {
            if reads_data {
                while data.next().await.is_some() {}
            }
            if !responds {
                std::future::pending::<()>().await;
            }
            let installed = Some(request.meta.last.index);
            Ok(InstallSnapshotResponse { term: request.term, installed, received: None })
        }
    }

    fn failure(&self, _peer: u64) -> Option<NetworkError> {
        assert!(!self.with(|state| state.panics), "a bug in failure");
        self.with(|state| state.failure.clone())
    }

    fn peer_schema(&self, _peer: u64, _node: &()) -> BoxFuture<'static, Result<crate::Schema, NetworkError>> {
        assert!(!self.with(|state| state.panics), "a bug in peer_schema");
        Box::pin(std::future::ready(Err(crate::network::no_schema_exchange())))
    }

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        None
    }
}
