//! Says why a call waits, once it has waited for the stall timeout.

use std::collections::BTreeSet;
use std::time::Instant;

use futures::channel::oneshot;

use crate::monitoring::health::HealthFault;
use crate::monitoring::metrics::Standing;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::Shared;
use super::event::{Awaited, Call, Event};
use super::published::Published;

impl<C: TypeConfig> Shared<C> {
    /// Runs `call`, and has the worker log one warning if it takes longer than the stall timeout. The
    /// caller's thread may have no timers.
    pub(crate) async fn explaining<F: Future>(
        &self,
        name: &'static str,
        awaited: Awaited<C>,
        call: F,
    ) -> F::Output {
        let (running, _running) = oneshot::channel();
        // On a stopped node, the call ends by itself.
        let _ = self.inbox.push(Event::Call(Box::new(Call { name, awaited, running })));
        call.await
    }

    /// Logs a warning if a read or write that began at `since` has waited for the stall timeout. Thousands
    /// may wait at once, so one warning covers all that began before it.
    pub(crate) fn explain_wait(&self, name: &str, since: Instant, now: Instant) {
        if now < since + self.config().stall_timeout() {
            return;
        }
        let mut explained_at = lock(&self.explained_at);
        if explained_at.is_none_or(|at| at < since) {
            *explained_at = Some(now);
            drop(explained_at);
            self.log_wait(name, Awaited::Cluster);
        }
    }

    pub(crate) fn log_wait(&self, call: &str, awaited: Awaited<C>) {
        let (cause, waited) = (self.watch.latest().cause(awaited), self.config().stall_timeout());
        tracing::warn!(name: "raft.waiting", node = %self.id, call, "{call} has waited for {waited:?}: {cause}");
    }
}

impl<C: TypeConfig> Published<C> {
    /// Why no leader will serve this node until an operator adds it again.
    pub(crate) fn exclusion(&self) -> Option<&'static str> {
        if self.health.own.fault == Some(HealthFault::DataLost) {
            Some("this node has lost its data, and must be replaced or added again")
        } else {
            (self.metrics.standing == Standing::Removed).then_some("this node was removed from the cluster")
        }
    }

    fn cause(&self, awaited: Awaited<C>) -> String {
        match awaited {
            Awaited::Cluster => self.obstacle().unwrap_or_else(|| match self.metrics.leader {
                Some(leader) if leader != self.metrics.id => {
                    format!("the leader, node {leader}, has not completed it")
                }
                _ => (self.unhealthy_peer(|_| true)).unwrap_or_else(|| {
                    "this node leads, but its disk, its peers or its state machine have not completed it"
                        .into()
                }),
            }),
            Awaited::Learner(id) => (self.obstacle().or_else(|| self.unhealthy_peer(|peer| peer == id)))
                .unwrap_or_else(|| format!("node {id} has not caught up")),
            Awaited::Handshake => "the node is in its start wait, or a listed node has not responded: check that all of them run".into(),
            Awaited::StartWait => self.own_fault().unwrap_or_else(|| {
                "before it serves alone, a node waits for a call of an existing cluster".into()
            }),
            Awaited::Digests => "a member has not sent the digest of its state".into(),
            Awaited::Stores => self
                .own_fault()
                .unwrap_or_else(|| "a call of this node's log or state machine has not returned".into()),
        }
    }

    /// What keeps this node from serving any request of the cluster.
    fn obstacle(&self) -> Option<String> {
        let (metrics, at) = (&self.metrics, &self.metrics.membership);
        let (membership, voters) = (&at.membership, at.membership.voters());
        if let Some(exclusion) = self.exclusion() {
            return Some(exclusion.into());
        }
        if !metrics.is_initialized() {
            return Some(
                "this node is not initialized: call `initialize`, or add the node to a cluster".into(),
            );
        }
        if let Some(fault) = self.own_fault() {
            return Some(fault);
        }
        if metrics.standing == Standing::Outsider {
            return Some("this node is not a member yet, or has not caught up to its addition".into());
        }
        if metrics.leader.is_none() {
            let others: Vec<_> = (voters.iter().filter(|id| **id != metrics.id))
                .filter_map(|id| Some(format!("node {id} at {:?}", membership.node(*id)?)))
                .collect();
            return Some(if others.is_empty() {
                "this node is the only voter, and has not been elected".into()
            } else {
                format!(
                    "no leader is known: check that the other voters run and reach each other: {}",
                    others.join(", ")
                )
            });
        }
        let missing: BTreeSet<_> = membership.goal().difference(voters).collect();
        (at.log_id.index == 1 && !missing.is_empty())
            .then(|| format!("the bootstrap waits for nodes {missing:?} to run and catch up"))
    }

    fn own_fault(&self) -> Option<String> {
        self.health.own.fault.map(|fault| format!("this node is unhealthy: {fault}"))
    }

    fn unhealthy_peer(&self, is_awaited: impl Fn(C::NodeId) -> bool) -> Option<String> {
        let mut awaited = self.health.peers().filter(|(id, _)| is_awaited(*id));
        awaited.find_map(|(id, health)| Some(format!("node {id} is unhealthy: {}", health.fault?)))
    }
}
