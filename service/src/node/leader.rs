//! Tasks that run only while the node leads.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use futures::future::BoxFuture;
use openconsensus::{Condition, LeadershipEvent, Term, TypeConfig, WriteError};

use super::{NodeHandle, Service, Types};

pub(super) type LeaderTask<P> = Arc<dyn Fn(Leader<P>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The node of a [leader task](super::NodeBuilder::leader_task) during one term. It dereferences to its
/// [`NodeHandle`].
pub struct Leader<P: Service> {
    node: NodeHandle<P>,
    term: Term,
}

impl<P: Service> Leader<P> {
    /// The term. It grows with each new leader, so external systems can use it as a fencing token.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Writes a command, unless this leadership has ended. A deposed leader's task therefore cannot change
    /// the state.
    ///
    /// # Errors
    ///
    /// See [`Raft::write_if`](openconsensus::Raft::write_if).
    pub async fn write(
        &self,
        command: <Types<P> as TypeConfig>::Command,
    ) -> Result<<Types<P> as TypeConfig>::Response, WriteError<Types<P>>> {
        self.node.raft().write_if(Condition::Term(self.term), command).await
    }
}

impl<P: Service> Deref for Leader<P> {
    type Target = NodeHandle<P>;

    fn deref(&self) -> &NodeHandle<P> {
        &self.node
    }
}

impl<P: Service> Clone for Leader<P> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), term: self.term }
    }
}

impl<P: Service> fmt::Debug for Leader<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader").field("node", &self.node).field("term", &self.term).finish()
    }
}

/// Runs `task` once in each term that the node leads, and drops it when that leadership ends. Returns when
/// the node stops.
pub(super) async fn run<P: Service>(node: NodeHandle<P>, task: LeaderTask<P>) {
    let mut events = node.raft().leadership();
    while let Some(event) = events.next().await {
        let LeadershipEvent::Ready { term } = event else { continue };
        // The only event that follows `Ready` is `Stopped`.
        tokio::select! {
            biased;
            _ = events.next() => {}
            () = task(Leader { node: node.clone(), term }) => {}
        }
    }
}
