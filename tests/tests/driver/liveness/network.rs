//! Carries the traffic of hosts and of standalone nodes over the same machine links, so that a network fault affects
//! both alike.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openconsensus::{
    Between, BoxFuture, Fatal, GroupId, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError,
    Raft, RaftNetwork, Receiver, SnapshotStream,
};
use openconsensus_tests::MemNetworkNode;

use super::stores::Counter;

/// Takes the sending machine, the receiving machine and a message. Returns whether to deliver the message.
pub(super) type Filter = Box<dyn FnMut(u64, u64, &mut Message<Counter>) -> bool + Send>;

pub(super) struct Port {
    pub(super) machine: u64,
    pub(super) inner: MemNetworkNode<Counter>,
    /// The lane for entries, if they have one of their own.
    pub(super) bulk: Option<MemNetworkNode<Counter>>,
    /// The group and id of a standalone node. A host routes its messages itself.
    pub(super) node: Option<(GroupId, u64)>,
    pub(super) filter: Arc<Mutex<Filter>>,
    /// A machine whose address has changed. Peers reach it only over routes learned from its own messages.
    pub(super) moved: Arc<Mutex<Option<u64>>>,
}

impl RaftNetwork<Counter> for Port {
    fn send(&self, peer: u64, node: Option<&u32>, mut messages: Vec<Message<Counter>>) {
        if node.is_some() && *self.moved.lock().unwrap() == Some(peer) {
            return;
        }
        messages.retain_mut(|message| {
            if let Some((group, from)) = self.node {
                (message.recipient.group, message.between) = (group, Some(Between { from, to: peer }));
            }
            self.filter.lock().unwrap()(self.machine, peer, message)
        });
        if let Some(bulk) = &self.bulk {
            messages.extract_if(.., |it| it.is_bulk()).for_each(|it| bulk.send(peer, node, vec![it]));
        }
        self.inner.send(peer, node, messages);
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &u32,
        mut request: InstallSnapshot<Counter>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        if let Some((group, _)) = self.node {
            request.recipient.group = group;
        }
        self.inner.send_snapshot(peer, node, request, data)
    }
}

/// Routes inbound messages to the standalone nodes of a machine.
#[derive(Default)]
pub(super) struct Router(pub(super) Mutex<BTreeMap<GroupId, Raft<Counter>>>);

impl Router {
    pub(super) fn get(&self, group: GroupId) -> Option<Raft<Counter>> {
        self.0.lock().unwrap().get(&group).cloned()
    }
}

impl Receiver<Counter> for Router {
    fn receive(&self, _: u64, messages: Vec<Message<Counter>>) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(async move {
            for mut message in messages {
                if let Some(raft) = self.get(std::mem::take(&mut message.recipient.group)) {
                    let _stopped = raft.receive(message.between.take().unwrap().from, vec![message]).await;
                }
            }
            Ok(())
        })
    }

    fn receive_snapshot(
        &self,
        mut request: InstallSnapshot<Counter>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let raft = self.get(std::mem::take(&mut request.recipient.group)).ok_or(Fatal::Stopped);
        Box::pin(async move { raft?.receive_snapshot(request, data).await })
    }

    fn report_unreachable(&self, machine: u64) {
        self.0.lock().unwrap().values().for_each(|raft| raft.report_unreachable(machine));
    }
}
