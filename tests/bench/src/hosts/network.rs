//! A network of channels. As with gRPC, each pair of hosts has an urgent and a bulk lane, which all groups
//! share.

use std::future::{Future, ready};

use openconsensus::{
    AnyError, CommandGuard, Host, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError,
    RaftNetwork, SnapshotStream,
};
use openconsensus_memstore::kv::Kv;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

type Batch = Vec<Message<Kv>>;

/// The sending ends of one host, by peer and lane.
#[derive(Clone)]
pub(super) struct Channels([[UnboundedSender<Batch>; 2]; 3]);

impl Channels {
    /// Adds the receiving ends to `lanes`.
    pub(super) fn new(from: u64, lanes: &mut Vec<Lane>) -> Self {
        let mut open = |to| {
            let (sender, batches) = unbounded_channel();
            lanes.push(Lane { from, to, batches });
            sender
        };
        Self([1, 2, 3].map(|to| [open(to), open(to)]))
    }
}

impl RaftNetwork<Kv> for Channels {
    fn send(&self, peer: u64, _node: Option<&String>, messages: Batch) {
        let (bulk, urgent): (Batch, Batch) = messages.into_iter().partition(Message::is_bulk);
        for (lane, batch) in self.0[peer as usize - 1].iter().zip([urgent, bulk]) {
            if !batch.is_empty() {
                // Fails only while the runtime shuts down.
                let _ = lane.send(batch);
            }
        }
    }

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &String,
        _request: InstallSnapshot<Kv>,
        _data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        ready(Err(NetworkError::Unreachable(AnyError::error("snapshots are turned off"))))
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

/// A receiving end.
pub(super) struct Lane {
    from: u64,
    to: u64,
    batches: UnboundedReceiver<Batch>,
}

impl Lane {
    pub(super) fn connect(mut self, hosts: &[Host<Kv>]) {
        let host = hosts[self.to as usize - 1].clone();
        tokio::spawn(async move {
            while let Some(batch) = self.batches.recv().await {
                host.receive(self.from, batch).await;
            }
        });
    }
}
