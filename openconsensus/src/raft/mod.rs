//! The handle of a node.

mod admin;
mod deprecated;
mod leadership;
mod members;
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

use crate::config::{Config, ValidConfig};
use crate::driver::{self, Item, Place, Shared};
use crate::engine::Input;
use crate::error::{Fatal, StartError};
use crate::network::RaftNetwork;
use crate::runtime::AsyncRuntime;
use crate::storage::{RaftLogStorage, RaftStateMachine};
use crate::type_config::TypeConfig;

pub(crate) use crate::driver::WRITE_OVERHEAD_BYTES;
pub(crate) use leadership::Leadership;
pub use leadership::LeadershipWatch;
pub use read::Freshness;
pub use session::Session;
pub use wait::Wait;
pub(crate) use watch::Latest;
pub use watch::MetricsWatch;

/// A node of a cluster: the handle through which an application writes, reads, changes the membership and watches, and
/// through which a network hands in what has arrived.
///
/// It is cheap to clone. Dropping the last clone stops the node, as [`shutdown`](Self::shutdown) does, but without
/// waiting for its end.
///
/// Every method may be called from any task at any time. A future that is dropped before it resolves gives up the
/// answer, not what was asked for: a write may still be carried out.
///
/// The [guide](crate::guide) says more of [writes](crate::guide::writes), [reads](crate::guide::reads),
/// [memberships](crate::guide::membership) and [errors](crate::guide::errors).
pub struct Raft<C: TypeConfig> {
    node: Arc<NodeHandle<C>>,
}

/// What all clones of a [`Raft`] have in common. Dropping it stops the node.
struct NodeHandle<C: TypeConfig> {
    shared: Arc<Shared<C>>,
}

impl<C: TypeConfig> Drop for NodeHandle<C> {
    fn drop(&mut self) {
        self.shared.stop(Fatal::Stopped);
    }
}

impl<C: TypeConfig> Raft<C> {
    /// Starts a node: recovers what its stores hold and begins as a follower, or, with empty stores, waits to be
    /// initialized or to be added to a cluster.
    ///
    /// `id` is the name of the node in its cluster; it must be the one that the stores were used with before. Returns
    /// when the node takes part, which may be long before it has caught up.
    ///
    /// # Errors
    ///
    /// Each names what is wrong and what to do about it. The stores are closed then. Nothing was changed, but for what
    /// a crash had interrupted: restoring a state machine from its own snapshot, and clearing a log that ends before
    /// it.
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
        let shared = driver::start(id, None, config, runtime, Arc::new(network), log, state_machine).await?;
        Ok(Self { node: Arc::new(NodeHandle { shared }) })
    }

    /// As [`start`](Self::start), on a host with many nodes.
    pub(crate) async fn start_on_host<R, N, L, S>(
        place: Place<C>,
        config: ValidConfig,
        runtime: R,
        network: Arc<N>,
        log: L,
        state_machine: S,
    ) -> Result<Self, StartError>
    where
        R: AsyncRuntime,
        N: RaftNetwork<C>,
        L: RaftLogStorage<C>,
        S: RaftStateMachine<C>,
    {
        let id = place.id;
        let shared = driver::start(id, Some(place), config, runtime, network, log, state_machine).await?;
        Ok(Self { node: Arc::new(NodeHandle { shared }) })
    }

    /// Tells the engine something. Does nothing on a node that has stopped.
    pub(crate) fn tell(&self, input: Input<C>) {
        let _ = self.push(Item::input(input));
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.shared().fatal().is_some()
    }

    /// The leader of the current term, if it is known.
    pub(crate) fn leader(&self) -> Option<C::NodeId> {
        self.shared().watch.published().leader
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.shared().is_resting.load(Ordering::Relaxed)
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn clock(&self) -> Arc<dyn driver::Clock> {
        self.shared().clock.clone()
    }

    fn shared(&self) -> &Arc<Shared<C>> {
        &self.node.shared
    }

    /// The name of this node.
    pub fn id(&self) -> C::NodeId {
        self.shared().id
    }

    fn push(&self, item: Item<C>) -> Result<(), Fatal> {
        self.shared().inbox.push(item).map_err(|_refused| self.shared().reason())
    }

    /// The latest metrics, and a way to wait for later ones. They are published at most every
    /// [`metrics_interval_ms`](crate::Tuning::metrics_interval_ms), changes of role, term and leader at once. Works on a
    /// node that has stopped too: [`fatal`](crate::RaftMetrics::fatal) then says why. What to look at stands in
    /// [the guide](crate::guide::observing).
    pub fn metrics(&self) -> MetricsWatch<C> {
        MetricsWatch::new(self.shared().watch.clone())
    }

    /// Tells when this node begins to lead, when it is [ready](crate::LeadershipEvent::Ready), and when it leads no more: for
    /// work that only the leader does.
    pub fn leadership(&self) -> LeadershipWatch {
        LeadershipWatch::new(self.shared().leadership.clone())
    }

    /// Waits for conditions of the metrics, each for at most `timeout`.
    pub fn wait(&self, timeout: std::time::Duration) -> Wait<C> {
        Wait::new(self.metrics(), self.shared().clock.clone(), timeout)
    }

    /// Stops the node and answers every waiter. Returns when all its tasks have ended and its stores and network are
    /// dropped, so that the stores can be opened again at once. Calls in progress and later ones return
    /// [`Fatal::Stopped`], writes that were appended and not answered
    /// [`WriteError::Unknown`](crate::WriteError::Unknown).
    ///
    /// A call of the storage or the state machine that is under way is waited for, not interrupted. If this node leads,
    /// the others need an election: [`leave`](Self::leave) hands over first.
    pub async fn shutdown(&self) {
        self.shared().stop(Fatal::Stopped);
        self.shared().tasks.ended().await;
    }

    /// A handle that does not keep the node alive. For a network that reports unreachable peers, say, and that the node
    /// itself owns.
    pub fn downgrade(&self) -> WeakRaft<C> {
        WeakRaft { node: Arc::downgrade(&self.node) }
    }
}

/// A [`Raft`] that does not keep the node alive.
pub struct WeakRaft<C: TypeConfig> {
    node: Weak<NodeHandle<C>>,
}

impl<C: TypeConfig> WeakRaft<C> {
    /// A handle, while there still is one.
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
