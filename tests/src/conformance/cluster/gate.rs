//! `Gate`: the receiver between the network and a node. It checks what arrives, and injects faults into any
//! network.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use openconsensus::wire::Body;
use openconsensus::{
    BoxFuture, Fatal, InstallSnapshot, InstallSnapshotResponse, Membership, Message, Receiver,
    SnapshotStream, TypeConfig, WeakRaft,
};

use super::history::History;
use crate::conformance::silence::Silence;

/// What the gates withhold from their nodes.
pub(super) enum Fault<C: TypeConfig> {
    /// All messages to and from this node.
    Partition(C::NodeId),
    /// All entries for this node.
    Lag(C::NodeId),
    /// The entry that ends joint consensus with these voters, and all later ones.
    StayJoint(BTreeSet<C::NodeId>),
}

/// The current fault, shared by all gates.
#[derive(Clone, Default)]
pub(super) struct SharedFault<C: TypeConfig>(Arc<Mutex<Option<Fault<C>>>>);

impl<C: TypeConfig> SharedFault<C> {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Fault<C>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Gate<C: TypeConfig> {
    pub(super) node: C::NodeId,
    /// Resolves once the node has started, which needs the network first.
    pub(super) raft: Shared<oneshot::Receiver<WeakRaft<C>>>,
    pub(super) history: History<C>,
    pub(super) fault: SharedFault<C>,
    pub(super) silence: Silence,
}

impl<C: TypeConfig> Gate<C> {
    async fn raft(&self) -> Result<WeakRaft<C>, Fatal> {
        self.raft.clone().await.map_err(|_never_started| Fatal::Stopped)
    }

    /// Whether to deliver `message`, which this may shorten.
    fn admits(&self, from: C::NodeId, message: &mut Message<C>) -> bool {
        if let Body::Append { entries, .. } = &message.body {
            self.history.check(|events| events.on_receive(entries));
        }
        match (&*self.fault.lock(), &mut message.body) {
            (Some(Fault::Partition(node)), _) => *node != from && *node != self.node,
            (Some(Fault::Lag(node)), Body::Append { .. }) => *node != self.node,
            (Some(Fault::StayJoint(voters)), Body::Append { entries, .. }) => {
                let is_final = |next: &Membership<C>| !next.is_joint() && next.voters() == voters;
                let withheld = entries.iter().find(|entry| entry.payload.membership().is_some_and(is_final));
                let Some(end) = withheld.map(|entry| entry.log_id.index) else { return true };
                *entries = entries.slice(entries.range().start..end);
                !entries.is_empty()
            }
            (Some(Fault::Lag(_) | Fault::StayJoint(_)) | None, _) => true,
        }
    }
}

impl<C: TypeConfig> Receiver<C> for Gate<C> {
    fn receive(&self, from: C::NodeId, mut messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        if let Some(unanswered) = self.silence.swallow() {
            return unanswered;
        }
        messages.retain_mut(|message| self.admits(from, message));
        Box::pin(async move { self.raft().await?.receive(from, messages).await })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let what = format!("the network delivered a snapshot to node {}", self.node);
        self.history.check(|events| events.check_applied_state(what, &request.meta.applied_state()));
        Box::pin(async move { self.raft().await?.receive_snapshot(request, data).await })
    }

    fn election_timeout(&self) -> Option<Duration> {
        self.raft.clone().now_or_never()?.ok()?.election_timeout()
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        if let Some(Ok(raft)) = self.raft.clone().now_or_never() {
            raft.report_unreachable(peer);
        }
    }
}
