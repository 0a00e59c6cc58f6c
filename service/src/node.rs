//! One node of a service: its stores, ports and background tasks.

mod access;
mod alone;
mod builder;
pub(crate) mod discovery;
mod disk_full;
mod exposition;
pub(crate) mod fencing;
mod gate;
mod handle;
pub(crate) mod id_file;
mod initialize;
mod leader;
mod limits;
mod moved;
mod pin;
pub(crate) mod plan;
mod ports;
mod priorities;
mod proxy;
mod readiness;
pub(crate) mod retired;
mod start;
mod stores;
mod usage;
pub(crate) mod witness;
mod zone;

use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use openconsensus_network_grpc::Services;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use crate::http::Telling;
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;
use crate::{Program, Store};

pub use builder::NodeBuilder;
pub use handle::NodeHandle;
pub use leader::Leader;

/// How long a stopping leader tries to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping node waits for the queries that still run.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// A program that runs nodes. Every [`Application`](crate::Application) is one. Implement it yourself only
/// for a gRPC protocol that replaces the typed client.
pub trait Service: Program + Sized {
    /// Opens the log and the state machine.
    type Store: Store;

    /// The encoded `FileDescriptorSet`s of [`services`](Self::services), for server reflection.
    const DESCRIPTORS: &'static [&'static [u8]] = &[];

    /// The gRPC services for clients, besides the administration service.
    fn services(node: &NodeHandle<Self>) -> Services;
}

/// The [`TypeConfig`](openconsensus::TypeConfig) of a service.
pub type Types<P> = <<P as Service>::Store as Store>::Types;

/// A running node. It dereferences to its [`NodeHandle`].
///
/// Call [`shutdown`](Self::shutdown) to stop it. Dropping it closes its ports and ends its tasks, without a
/// leadership transfer. A [`NodeHandle`] does not keep it running.
#[must_use = "the node stops when this is dropped"]
pub struct Node<P: Service> {
    handle: NodeHandle<P>,
    running: Running,
}

impl<P: Service> Node<P> {
    /// Describes a node of `cluster` that keeps its data in `data_dir` and listens on `address`.
    pub fn builder(
        cluster: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        address: impl Into<String>,
    ) -> NodeBuilder<P>
    where
        P::Store: Default,
    {
        NodeBuilder::new(P::Store::default(), cluster, data_dir, address)
    }

    /// The bound address. It differs from the requested one if that has port 0 or a host name.
    pub fn listen_address(&self) -> &str {
        self.running.serving.address()
    }

    /// The bound address of the [metrics](NodeBuilder::metrics).
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.running.metrics.as_ref().map(Telling::address)
    }

    /// The bound address of the dashboard.
    pub fn dashboard_address(&self) -> Option<SocketAddr> {
        self.running.dashboard.as_ref().map(Telling::address)
    }

    /// Resolves when the node stops by itself: its store or a task has failed, it cannot bootstrap, it was
    /// fenced, or it [must restart](Self::must_restart). Cancel-safe.
    pub async fn failed(&self) -> Failure {
        self.running.supervisor.failure.clone().await
    }

    /// Whether a node with [`peers`](NodeBuilder::peers) has [stopped](Self::failed) because it can rejoin
    /// only with empty stores. Shut it down and start it again, or use [`NodeBuilder::run_until`], which
    /// does.
    pub fn must_restart(&self) -> bool {
        self.running.supervisor.must_restart.load(Ordering::SeqCst)
    }

    /// Transfers leadership if this node leads, responds to pending calls, saves the state, closes the stores
    /// and frees the ports. It waits up to 20 s for running queries, which may keep the stores locked.
    pub async fn shutdown(self) {
        let Self { handle, running } = self;
        running.shutdown().await;
        let cluster = handle.raft().metrics().latest().membership.membership.cluster();
        let save =
            move || handle.store().save_history(&handle.admin().info().data_dir, handle.reader(), cluster);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            tracing::warn!(
                "subscribers that lag cannot resume here, because their history was not saved: {error}"
            );
        }
    }
}

impl<P: Service> Deref for Node<P> {
    type Target = NodeHandle<P>;

    fn deref(&self) -> &NodeHandle<P> {
        &self.handle
    }
}

impl<P: Service> fmt::Debug for Node<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.handle).finish()
    }
}

/// The parts of a node that do not depend on the application's types.
struct Running {
    raft: StopOnDrop,
    queries: Arc<RwLock<()>>,
    serving: ports::Serving,
    metrics: Option<Telling>,
    dashboard: Option<Telling>,
    supervisor: Supervisor,
}

impl Running {
    fn shutdown(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.supervisor.task.shutdown().await;
            let raft = &self.raft.0;
            if raft.latest_metrics().fatal.is_none()
                && self.supervisor.failure.clone().now_or_never().is_none()
            {
                leave(raft).await;
            }
            raft.shutdown().await;
            self.serving.shutdown().await;
            for page in [self.metrics, self.dashboard].into_iter().flatten() {
                page.close().await;
            }
            // After the timeout, the next start reports that the stores are in use.
            drop(tokio::time::timeout(QUERY_TIMEOUT, self.queries.write()).await);
        })
    }
}

/// A handle would otherwise keep a leader alive whose ports are closed.
struct StopOnDrop(AnyRaft);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        // The first poll stops the node, and the rest only waits for its tasks.
        self.0.shutdown().now_or_never();
    }
}

/// The background tasks of a node. A task that returns an error or panics stops the node.
#[derive(Default)]
struct Tasks(JoinSet<Result<()>>);

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = Result<()>> + Send + 'static) {
        self.spawn_boxed(task.boxed());
    }

    /// tokio compiles its scheduling code for each type of future.
    fn spawn_boxed(&mut self, task: BoxFuture<'static, Result<()>>) {
        self.0.spawn(task);
    }
}

/// Stops the node at the first failure, whether or not the application awaits [`Node::failed`].
struct Supervisor {
    task: JoinSet<()>,
    failure: Shared<BoxFuture<'static, Failure>>,
    must_restart: Arc<AtomicBool>,
}

impl Supervisor {
    fn start(
        raft: AnyRaft,
        node: Arc<discovery::Discovery>,
        mut tasks: Tasks,
        must_restart: Arc<AtomicBool>,
    ) -> Self {
        let is_restarting = must_restart.clone();
        let (report, failure) = tokio::sync::oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let failure = tokio::select! {
                biased;
                failure = first_failure(&mut tasks) => failure,
                fatal = raft.stopped() => if is_restarting.load(Ordering::SeqCst) {
                    // The discovery task has stopped the node, and is recording why.
                    first_failure(&mut tasks).await
                } else {
                    Failure::fatal(format!("the node has stopped: {fatal}"))
                },
            };
            drop(tasks);
            let failure = node.record_conflict().await.unwrap_or(failure);
            // Before the shutdown, which a stalled disk can block.
            let _ = report.send(failure);
            raft.shutdown().await;
        });
        let failure = async move {
            match failure.await {
                Ok(failure) => failure,
                Err(_shutting_down) => std::future::pending().await,
            }
        };
        Self { task, failure: failure.boxed().shared(), must_restart }
    }
}

async fn first_failure(tasks: &mut Tasks) -> Failure {
    while let Some(ended) = tasks.0.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return failure,
            Err(error) => return Failure::fatal(format!("the node has stopped: {error}")),
        }
    }
    std::future::pending().await
}

/// Transfers leadership, and then stops the node and saves its state.
async fn leave(raft: &AnyRaft) {
    let mut leave = raft.leave();
    match tokio::time::timeout(TRANSFER_TIMEOUT, &mut leave).await {
        Ok(left) => log_successor(left),
        // The node has stopped, and is saving its state.
        Err(_) if raft.latest_metrics().fatal.is_some() => log_successor(leave.await),
        Err(_) => tracing::warn!("stopping without a new leader: the leadership transfer timed out"),
    }
}

fn log_successor(left: Result<Option<u64>, crate::proto::Failure>) {
    match left {
        Ok(None) => {}
        Ok(Some(leader)) => tracing::info!("node {leader} leads now"),
        Err(failure) => tracing::warn!("stopping without a new leader: {}", failure.text),
    }
}
