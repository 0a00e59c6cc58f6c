//! The entry points through which a network delivers messages and snapshots.

use std::future::poll_fn;

use crate::driver::Event;
use crate::engine::{Input, Reply};
use crate::error::Fatal;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::lock;
use crate::types::TypeConfig;

use super::Raft;
use super::admin::{UNASSIGNED_ID, unexpected};

impl<C: TypeConfig> Raft<C> {
    /// Delivers a peer's messages, in order. The network must have checked the sender's cluster and the
    /// target node.
    ///
    /// The messages are queued at once, but the call waits until at most
    /// [`receive_bytes_max`](crate::Tuning::receive_bytes_max) is unprocessed. For backpressure, read nothing
    /// more from the peer until it returns. Beyond that limit, messages that would exceed it by half also
    /// wait to be queued, and are lost if the call is dropped.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> Result<(), Fatal> {
        if messages.is_empty() {
            return Ok(());
        }
        let bytes = messages.iter().map(Message::size_bytes).sum();
        poll_fn(|cx| self.shared().received.poll_admission(bytes, cx)).await;
        let counted = self.shared().received.count(bytes);
        self.push(Event::Receive { from, messages, counted })?;
        poll_fn(|cx| self.shared().received.poll_capacity(cx)).await;
        Ok(())
    }

    /// Delivers a snapshot, or part of one. Returns the response once it is installed or rejected, or the
    /// leader starts another part.
    ///
    /// `data` must end with an error if the transfer is interrupted. The node then waits
    /// [`snapshot_progress_timeout_ms`](crate::Tuning::snapshot_progress_timeout_ms) for the leader to
    /// resume. An [`InvalidData`](std::io::ErrorKind::InvalidData) error means corruption, and restarts the
    /// transfer.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn receive_snapshot(
        &self,
        mut request: InstallSnapshot<C>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, Fatal> {
        let shared = self.shared();
        let incoming = lock(&shared.incoming).clone().filter(|incoming| incoming.matches(&request));
        if let Some(incoming) = incoming {
            let received = incoming.receive(shared.clock.now(), request.part, data).await;
            if received.is_some() {
                return Ok(InstallSnapshotResponse { term: request.term, installed: None, received });
            }
            // The install has ended, so ask the engine for its result.
            request.part.is_offset_probe = true;
            data = snapshot_stream(futures::stream::empty());
        }
        let install = Input::InstallSnapshot { request: UNASSIGNED_ID, snapshot: request };
        match self.call_engine_with(install, Some(data)).await? {
            Reply::InstallFinished(response) => Ok(response),
            reply => unexpected(&reply),
        }
    }

    /// Reports that `peer` is unreachable, so that the leader only probes it until it responds. Does nothing
    /// on a stopped node.
    pub fn report_unreachable(&self, peer: C::NodeId) {
        let _ = self.push(Event::input(Input::Unreachable { peer }));
    }

    /// This node's address in its membership, or else in the latest call of `initialize`.
    pub(crate) fn own_address(&self) -> Option<C::Node> {
        let listed = self.metrics().latest().membership.membership.node(self.id()).cloned();
        listed.or_else(|| lock(&self.shared().bootstrap_address).as_deref().cloned())
    }
}
