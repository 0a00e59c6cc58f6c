//! The handle of a node.

mod admin;
mod alone;
mod compare;
mod hosted;
mod leadership;
mod log_time;
pub(crate) mod members;
mod read;
mod receive;
mod schema;
mod session;
mod wait;
mod watch;
mod write;
mod write_stream;

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use crate::config::Config;
use crate::driver::{self, Event, Shared};
use crate::engine::Input;
use crate::error::{Fatal, StartError};
use crate::network::RaftNetwork;
use crate::runtime::{AsyncRuntime, Binding};
use crate::storage::{RaftLogStorage, RaftStateMachine};
use crate::types::TypeConfig;

pub use leadership::LeadershipWatch;
pub use read::Freshness;
pub use session::Session;
pub use wait::Wait;
pub use watch::MetricsWatch;

/// The handle of a Raft node. Applications use it to write, read, administer and monitor, and networks use it
/// to deliver messages.
///
/// Cheap to clone and usable from [any task, thread or
/// executor](crate::guide::custom_parts#calling-from-other-threads). Dropping the last clone stops the node,
/// like [`shutdown`](Self::shutdown) but without waiting.
///
/// See the guide on [writes](crate::guide::writes), [reads](crate::guide::reads) and
/// [membership](crate::guide::membership).
///
/// # Errors
///
/// Each call has its own error type, with one variant for each reaction of the caller. The enums are
/// `#[non_exhaustive]`. Treat a variant that you do not recognize as an unknown outcome.
///
/// # Cancelling and repeating calls
///
/// You may drop the future of any call of `Raft` or [`Session`] at any point, and repeat the call, also
/// concurrently. A cancelled call has an **unknown** outcome: it may still take effect, and leaves nothing
/// that you must clean up.
///
/// | call | after it is cancelled | when it is repeated |
/// | --- | --- | --- |
/// | `write` and its variants, `Session::write` | Each command is applied at most once | It is a new write |
/// | `write_in_session` | The same | The same number is applied once |
/// | Reads, waits and watches | No effect | No effect |
/// | `initialize`, membership changes, transfers, snapshots, `purge_log` | A request that was queued continues | It has the same result, or is rejected as in progress or done. A transfer without a target moves leadership again |
/// | `leave` | The transfer continues, and the node may keep running | It stops the node |
/// | `shutdown` | The node stops | Each call returns only once the stores are closed |
/// | `start` | As after a crash, the next start recovers. The stores close in the background | Open the stores again once they are closed; the durable stores reject an earlier attempt |
pub struct Raft<C: TypeConfig> {
    node: Arc<NodeHandle<C>>,
}

/// Shared by all clones of a [`Raft`]. Dropping it stops the node.
struct NodeHandle<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    binding: Binding,
}

impl<C: TypeConfig> Drop for NodeHandle<C> {
    fn drop(&mut self) {
        self.shared.stop(Fatal::Stopped);
    }
}

impl<C: TypeConfig> Raft<C> {
    /// Recovers a node from its stores and starts it as a follower. With empty stores, it waits to be
    /// initialized or added to a cluster.
    ///
    /// `id` must be the same at every start. The call returns before the node has caught up.
    ///
    /// # Errors
    ///
    /// The stores are closed and unchanged, apart from crash recovery: restoring the state from its own
    /// snapshot, and clearing a log that ends before that snapshot or conflicts with it. An empty log may
    /// have been given its store id.
    pub async fn start<R, N, L, S>(
        id: C::NodeId,
        config: Config,
        runtime: R,
        network: N,
        log: L,
        state_machine: S,
    ) -> Result<Self, StartError>
    where
        R: AsyncRuntime,
        N: RaftNetwork<C>,
        L: RaftLogStorage<C>,
        S: RaftStateMachine<C>,
    {
        let config = config.validate()?;
        let (binding, stores) = (Binding::current(), (log, state_machine));
        let shared = driver::start_standalone(id, config, binding.bind(runtime), network, stores).await?;
        Ok(Self::new(shared, binding))
    }

    /// Creates the first handle of a node that has just started.
    pub(crate) fn new(shared: Arc<Shared<C>>, binding: Binding) -> Self {
        Self { node: Arc::new(NodeHandle { shared, binding }) }
    }

    pub(crate) fn binding(&self) -> &Binding {
        &self.node.binding
    }

    /// Sends an input to the engine. Does nothing on a stopped node.
    pub(crate) fn send_input(&self, input: Input<C>) {
        let _ = self.push(Event::input(input));
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.shared().fatal().is_some()
    }

    /// The leader of the current term, if it is known.
    pub(crate) fn leader(&self) -> Option<C::NodeId> {
        self.shared().watch.published().metrics.leader
    }

    pub(crate) fn is_quiesced(&self) -> bool {
        self.shared().is_quiesced.load(Ordering::Relaxed)
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn clock(&self) -> Arc<dyn crate::sync::clock::Clock> {
        self.shared().clock.clone()
    }

    pub(crate) fn shared(&self) -> &Arc<Shared<C>> {
        &self.node.shared
    }

    /// This node's id.
    pub fn id(&self) -> C::NodeId {
        self.shared().id
    }

    /// Whether this node is a [witness](crate::Witness).
    pub fn is_witness(&self) -> bool {
        self.shared().is_witness
    }

    fn push(&self, event: Event<C>) -> Result<(), Fatal> {
        self.shared().inbox.push(event).map_err(|_event| self.shared().reason())
    }

    /// Watches this node's [metrics](crate::guide::health#alerts). Changes of role, term, leader, membership,
    /// standing and snapshot are published at once, others at most every
    /// [`metrics_interval_ms`](crate::Tuning::metrics_interval_ms). After the node stops,
    /// [`fatal`](crate::RaftMetrics::fatal) gives the reason.
    pub fn metrics(&self) -> MetricsWatch<C> {
        MetricsWatch::new(self.shared())
    }

    /// Reports when this node is elected, is [ready](crate::LeadershipEvent::Ready), and steps down.
    pub fn leadership(&self) -> LeadershipWatch {
        LeadershipWatch::new(self.shared().leadership.clone())
    }

    /// Waits for conditions of the metrics, each for at most `timeout`.
    pub fn wait(&self, timeout: std::time::Duration) -> Wait<C> {
        Wait::new(self.metrics(), self.shared().clock.clone(), timeout)
    }

    /// Resolves with the reason once the node has stopped, by itself or by a [`shutdown`](Self::shutdown).
    /// The future does not keep the node alive.
    pub fn stopped(&self) -> impl Future<Output = Fatal> + use<C> {
        self.metrics().stopped()
    }

    /// Stops the node. Returns once its tasks have ended and its stores and any network of its own are
    /// dropped, so the stores can be reopened at once. Pending and later calls return [`Fatal::Stopped`], and
    /// appended writes [`WriteError::Unknown`](crate::WriteError::Unknown).
    ///
    /// It waits for store calls in flight. Prefer [`leave`](Self::leave): this call causes an election on a
    /// leader.
    ///
    /// If the state machine [avoids a replay](crate::RaftStateMachine::avoids_replay), as those of the
    /// supplied stores do, the node first confirms the commit index with its cluster, for at most the maximum
    /// election timeout. Dropping the future then stops it at once. The stopped node applies all committed
    /// entries, and saves its state. If that fails or takes over eight seconds, it logs
    /// `raft.snapshot.not_saved`, and the next start replays the log.
    pub async fn shutdown(&self) {
        let stop = std::mem::DropGuard::new((), |()| self.stop_gracefully());
        self.confirm_commit().await;
        drop(stop);
        self.shared().tasks.ended().await;
    }

    /// Returns a handle that does not keep the node alive, for components that the node owns, such as its
    /// network.
    pub fn downgrade(&self) -> WeakRaft<C> {
        WeakRaft { node: Arc::downgrade(&self.node) }
    }
}

/// A [`Raft`] that does not keep the node alive.
pub struct WeakRaft<C: TypeConfig> {
    node: Weak<NodeHandle<C>>,
}

impl<C: TypeConfig> WeakRaft<C> {
    /// Returns a [`Raft`], unless all were dropped.
    pub fn upgrade(&self) -> Option<Raft<C>> {
        self.node.upgrade().map(|node| Raft { node })
    }
}

impl<C: TypeConfig> Clone for Raft<C> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone() }
    }
}

impl<C: TypeConfig> Clone for WeakRaft<C> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone() }
    }
}

impl<C: TypeConfig> fmt::Debug for Raft<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raft").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl<C: TypeConfig> fmt::Debug for WeakRaft<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakRaft").finish_non_exhaustive()
    }
}
