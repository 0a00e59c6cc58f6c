//! Keeps a node with a required cluster id from running on another cluster's directory, and from being added
//! to one.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openconsensus::wire::{InstallSnapshot, InstallSnapshotResponse, Message};
use openconsensus::{
    AsyncRuntime, ClusterId, Fatal, GroupId, Raft, Receiver, SnapshotStream, Standing, TokioRuntime,
};
use openconsensus_network_grpc::cluster::{ClusterGuard, format_id};

use super::discovery::check_directory;
use super::plan::Plan;
use crate::NodeTypes;
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;

type Tasks = Vec<BoxFuture<'static, ()>>;

/// Also says that there is no pin, because a misspelt variable has no other effect.
pub(super) fn log(plan: &Plan) {
    match plan.required_cluster.map(format_id) {
        Some(id) => tracing::info!("this node is pinned to cluster {id}"),
        None => tracing::info!(
            "this node is not pinned: in production, set --require-cluster-id once the cluster exists"
        ),
    }
}

/// Tokio's runtime, which runs no task of a pinned node until [`admit`](Self::admit) has checked its
/// directory.
///
/// Only Raft's start reads the membership, and a store may be loaded only once. If its tasks ran meanwhile, a
/// sole voter would elect itself, and append to the other cluster's log.
#[derive(Clone)]
pub(super) struct HeldRuntime(Arc<Mutex<Option<Tasks>>>);

impl HeldRuntime {
    pub(super) fn new(plan: &Plan) -> Self {
        Self(Arc::new(Mutex::new(plan.required_cluster.map(|_| Vec::new()))))
    }

    /// Lets `raft` run, or closes its stores if they are those of another cluster.
    pub(super) async fn admit(self, raft: AnyRaft, plan: &Plan) -> Result<()> {
        let held = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let (Some(tasks), Some(required)) = (held, plan.required_cluster) else { return Ok(()) };
        let metrics = raft.latest_metrics();
        // A joining node may have only the start of the log, with the id of a cluster from before a recovery.
        let found = (metrics.standing != Standing::Outsider).then(|| metrics.membership.membership.cluster());
        if let Err(reason) = check_directory(found.map(format_id).as_deref(), &format_id(required)) {
            drop(tasks);
            raft.shutdown().await;
            return Err(Failure::refused(format!("{} {reason}", plan.data_dir.display())));
        }
        tasks.into_iter().for_each(|task| TokioRuntime.spawn(task));
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl AsyncRuntime for HeldRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *held {
            Some(tasks) => tasks.push(task.boxed()),
            None => {
                drop(held);
                TokioRuntime.spawn(task);
            }
        }
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        TokioRuntime.sleep_until(deadline)
    }

    fn wall_clock(&self) -> SystemTime {
        TokioRuntime.wall_clock()
    }

    fn seed(&self) -> u64 {
        TokioRuntime.seed()
    }

    fn threads(&self) -> usize {
        TokioRuntime.threads()
    }
}

/// Delivers the messages of peers. Until a pinned node is a member, it gets only those of its cluster, so
/// that neither a bootstrap nor another cluster's `member add` can include it. Raft itself rejects other
/// clusters at a member.
pub(super) struct PinnedReceiver<C: NodeTypes> {
    raft: Raft<C>,
    guard: ClusterGuard,
    required: Option<ClusterId>,
    last_rejected: Mutex<Option<ClusterId>>,
}

impl<C: NodeTypes> PinnedReceiver<C> {
    pub(super) fn new(raft: &Raft<C>, plan: &Plan) -> Self {
        let (guard, required) = (ClusterGuard::for_node(raft), plan.required_cluster);
        Self { raft: raft.clone(), guard, required, last_rejected: Mutex::default() }
    }

    /// The only cluster that may reach the node now.
    fn only(&self) -> Option<ClusterId> {
        self.required.filter(|_| self.guard.id().is_none())
    }

    fn accepts(&self, required: ClusterId, from: u64, cluster: ClusterId) -> bool {
        let mut last = self.last_rejected.lock().unwrap_or_else(PoisonError::into_inner);
        if cluster != required && last.replace(cluster) != Some(cluster) {
            let theirs = if cluster.is_none() {
                "no cluster yet".into()
            } else {
                format!("cluster {}", format_id(cluster))
            };
            tracing::warn!(
                "ignoring node {from}, which is in {theirs}: this node joins only cluster {}, its --require-cluster-id",
                format_id(required)
            );
        }
        cluster == required
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: NodeTypes> Receiver<C> for PinnedReceiver<C> {
    fn receive(&self, from: u64, mut messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        if let Some(required) = self.only() {
            messages.retain(|message| self.accepts(required, from, message.recipient.cluster));
        }
        Receiver::receive(&self.raft, from, messages)
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        if self
            .only()
            .is_some_and(|required| !self.accepts(required, request.leader, request.recipient.cluster))
        {
            return ready(Ok(InstallSnapshotResponse {
                term: request.term,
                installed: None,
                received: None,
            }))
            .boxed();
        }
        Receiver::receive_snapshot(&self.raft, request, data)
    }

    fn report_unreachable(&self, peer: u64) {
        Receiver::report_unreachable(&self.raft, peer);
    }

    fn election_timeout(&self) -> Option<Duration> {
        Receiver::election_timeout(&self.raft)
    }

    fn has_stopped(&self) -> bool {
        Receiver::has_stopped(&self.raft)
    }

    fn local_nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        self.raft.local_nodes()
    }

    fn takes_calls_for(&self, wanted: &str) -> bool {
        self.raft.takes_calls_for(wanted)
    }

    fn on_call_rejected(&self, network: u64, wanted: &str) -> Option<String> {
        self.raft.on_call_rejected(network, wanted)
    }
}
