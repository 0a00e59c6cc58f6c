//! `Member`: a node that the suite has started, and helpers that wait for messages to arrive.

use std::sync::Arc;
use std::time::Duration;

use openconsensus::wire::Body;
use openconsensus::{AsyncRuntime, LogId, MaybeSend, Message, RaftNetwork, TypeConfig};

use super::NetworkFactory;
use super::recorder::{Received, Recorder};
use crate::conformance::samples::commands_of;
use crate::conformance::verdict::{CheckError, fail};
use crate::conformance::watchdog::note_step;

/// The interval at which conditions are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A node with the network under test, and a recorder in place of Raft.
pub(super) struct Member<C: TypeConfig, F: NetworkFactory<C>> {
    pub(super) id: C::NodeId,
    pub(super) node: C::Node,
    pub(super) network: Arc<F::Network>,
    pub(super) recorder: Recorder<C>,
    endpoint: F::Endpoint,
}

impl<C: TypeConfig, F: NetworkFactory<C>> Member<C, F> {
    /// Starts node `number`.
    pub(super) async fn start(factory: &F, number: u64) -> Self {
        Self::start_as(factory, factory.node_id(number), None, Recorder::new()).await
    }

    pub(super) async fn start_as(
        factory: &F,
        id: C::NodeId,
        address: Option<&C::Node>,
        recorder: Recorder<C>,
    ) -> Self {
        let started = factory.start(id, address, Arc::new(recorder.clone())).await;
        Self {
            id,
            node: started.node,
            network: Arc::new(started.network),
            recorder,
            endpoint: started.endpoint,
        }
    }

    /// Stops the node, and returns its address.
    pub(super) async fn stop(self, factory: &F) -> C::Node {
        drop(self.network);
        factory.stop(self.endpoint).await;
        self.node
    }

    pub(super) fn send(&self, to: &Self, messages: Vec<Message<C>>) {
        self.network.send(to.id, Some(&to.node), messages);
    }

    /// The rounds of the heartbeats received from `from`.
    pub(super) fn heartbeats(&self, from: &Self) -> Vec<u64> {
        self.recorder.received().heartbeats.get(&from.id).cloned().unwrap_or_default()
    }

    /// The first indexes of the appends received from `from`.
    pub(super) fn appends(&self, from: &Self) -> Vec<u64> {
        self.recorder.received().appends.get(&from.id).cloned().unwrap_or_default()
    }

    /// Sends heartbeats to `peer` at `node`, as a leader does, until the condition holds. Returns the last
    /// round.
    pub(super) async fn heartbeat_until(
        &self,
        factory: &F,
        peer: C::NodeId,
        node: &C::Node,
        first: u64,
        expectation: &str,
        is_true: impl Fn() -> bool,
    ) -> Result<u64, CheckError> {
        let runtime = factory.runtime();
        let patience = factory.limits().patience;
        let deadline = runtime.now() + patience;
        let mut round = first;
        while !is_true() {
            if deadline <= runtime.now() {
                let what = format!("heartbeats from {} to {peer} at {node:?}", self.id);
                return fail(format!("{what}: {}", self.describe_timeout(peer, patience)), expectation);
            }
            self.network.send(peer, Some(node), vec![heartbeat(round)]);
            round += 1;
            note_step();
            runtime.sleep_until(runtime.now() + 2 * POLL_INTERVAL).await; // paces the heartbeats
        }
        Ok(round)
    }

    /// Waits until this node's received messages satisfy a condition. A timeout includes the last error of
    /// `sender`.
    pub(super) async fn until(
        &self,
        factory: &F,
        sender: &Self,
        seen: &str,
        expectation: &str,
        is_true: impl Fn(&Received<C>) -> bool,
    ) -> Result<(), CheckError> {
        let waited = eventually(factory, seen, expectation, || is_true(&self.recorder.received())).await;
        let why = sender.describe_timeout(self.id, factory.limits().patience);
        waited.or_else(|_timed_out| fail(format!("{seen}: {why}"), expectation))
    }

    /// Describes a timeout, with the network's last error for `peer` if it has one.
    fn describe_timeout(&self, peer: C::NodeId, patience: Duration) -> String {
        let cause = self.network.failure(peer).map_or_else(String::new, |error| format!(", because {error}"));
        format!("not within {patience:?}{cause}")
    }
}

/// Waits until a condition holds.
pub(super) async fn eventually<C: TypeConfig>(
    factory: &impl NetworkFactory<C>,
    seen: &str,
    expectation: &str,
    is_true: impl Fn() -> bool,
) -> Result<(), CheckError> {
    let (runtime, patience) = (factory.runtime(), factory.limits().patience);
    let deadline = runtime.now() + patience;
    while !is_true() {
        if deadline <= runtime.now() {
            return fail(format!("{seen}: not within {patience:?}"), expectation);
        }
        note_step();
        runtime.sleep_until(runtime.now() + POLL_INTERVAL).await; // paces the polling
    }
    Ok(())
}

/// Spawns `task`, and returns a channel that receives its result.
pub(super) fn spawn<T: MaybeSend + 'static>(
    runtime: &impl AsyncRuntime,
    task: impl Future<Output = T> + MaybeSend + 'static,
) -> futures::channel::oneshot::Receiver<T> {
    let (sender, receiver) = futures::channel::oneshot::channel();
    runtime.spawn(async move {
        // The check may have timed out and dropped the receiver.
        let _ = sender.send(task.await);
    });
    receiver
}

pub(super) fn heartbeat<C: TypeConfig>(round: u64) -> Message<C> {
    Message::new(1, Body::Heartbeat { round, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 })
}

/// An append of one entry at `index` with a command of `bytes` bytes.
pub(super) fn append<C: TypeConfig>(
    factory: &impl NetworkFactory<C>,
    index: u64,
    bytes: usize,
) -> Message<C> {
    let entries = commands_of(factory, 1, index..index + 1, bytes);
    let prev = if index == 1 { LogId::ZERO } else { LogId::new(1, index - 1) };
    Message::new(1, Body::Append { prev, entries, commit: 0 })
}
