//! `SimGroup`: one group of a simulation, on whatever hosts its nodes are.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    AsyncRuntime, GroupId, LogId, MaybeSend, MaybeSync, Raft, RaftMetrics, Term, TypeConfig,
};

use crate::cluster::followed_leader;

use super::coverage::Coverage;
use super::hosts::{SimHosts, lock};
use super::losses::Logs;
use super::oracle::Oracle;
use super::runtime::SimRuntime;
use super::uses::{InUse, Uses};

/// How long a group may take until all is well again, after everything was repaired. In virtual time.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// Metrics are not later than this.
const METRICS_LATENESS_MAX: Duration = Duration::from_millis(200);

/// How long it must then stay so.
const CALM: Duration = Duration::from_secs(3);

/// When a node leaves a host for good, its next name there is looked for among so many.
const NAMES_MAX: u64 = 10_000;

/// A group of a simulation: its nodes, by their names, and clients that write and read. What can happen to the hosts of the nodes is in
/// [`SimHosts`], which this leads to.
pub struct SimGroup<C: TypeConfig<NodeId = u64>, S> {
    hosts: SimHosts<C, S>,
    id: GroupId,
    pub(super) seen: Seen<C>,
}

/// What was seen of a group so far. All clones are one.
#[derive(Clone)]
pub(super) struct Seen<C: TypeConfig> {
    pub(super) oracle: Oracle,
    pub(super) logs: Logs<C>,
    pub(super) uses: Uses,
    /// Whether [`SimHosts::operate`] manages the group. It then shuts nodes down, and deleting a [needed](Self::needs) replica is a
    /// violation. Otherwise the application may be deleting the whole group.
    pub(super) is_operated: Arc<AtomicBool>,
    /// How the last node on each host was called, and whether it is there still.
    names: Arc<Mutex<BTreeMap<u64, (u64, bool)>>>,
}

/// A node that runs, or ran when this was taken.
pub(super) struct Node<C: TypeConfig, S> {
    pub(super) host: u64,
    pub(super) raft: Raft<C>,
    pub(super) stores: S,
    pub(super) runtime: SimRuntime,
}

impl<C: TypeConfig> Default for Seen<C> {
    fn default() -> Self {
        let (oracle, logs, uses, is_operated, names) = Default::default();
        Self { oracle, logs, uses, is_operated, names }
    }
}

impl<C: TypeConfig<NodeId = u64>> Seen<C> {
    /// Begins an exclusive use of the stores on `host`.
    pub(super) fn use_stores(&self, host: u64, action: &str) -> InUse {
        if self.uses.is_in_use(host) {
            self.oracle.report(format!("the stores on host {host} are {action} while they are in use"));
        }
        self.uses.begin(host)
    }

    /// Whether the committed membership, or one that may follow it, lists `node`.
    pub(super) fn may_be_member(&self, node: u64) -> bool {
        self.logs.memberships(&self.oracle).iter().any(|membership| membership.is_member(node))
    }

    /// Whether the group may rely on a vote or an entry that `node` has stored.
    pub(super) fn needs(&self, node: u64) -> bool {
        self.logs.has_participated(node)
            && self.may_be_member(node)
            && !self.logs.has_replicated_removal(node)
    }

    /// The stores of a node are opened.
    pub(super) fn arrives(&self, node: u64) {
        lock(&self.names).insert(C::host(node), (node, true));
    }

    /// The stores of the node on `host` are removed, and its name is never used again.
    pub(super) fn leaves(&self, host: u64) {
        lock(&self.names).entry(host).and_modify(|(_, is_there)| *is_there = false);
    }

    /// The latest node on `host`, even if it has left.
    pub(super) fn last_on(&self, host: u64) -> Option<u64> {
        lock(&self.names).get(&host).map(|(node, _)| *node)
    }

    /// The node that has stores on `host`.
    pub(super) fn stored_on(&self, host: u64) -> Option<u64> {
        lock(&self.names).get(&host).filter(|(_, is_there)| *is_there).map(|(node, _)| *node)
    }

    /// How a node on `host` is called: the one that is there, or a new one. `None` if there is no name left.
    pub(super) fn name_on(&self, host: u64) -> Option<u64> {
        match lock(&self.names).get(&host) {
            None => Some(host),
            Some((node, true)) => Some(*node),
            Some((last, false)) => (last + 1..last + NAMES_MAX).find(|id| C::host(*id) == host),
        }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    pub(super) fn new(hosts: SimHosts<C, S>, id: GroupId, seen: Seen<C>) -> Self {
        Self { hosts, id, seen }
    }

    /// Its name.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The handle of node `id`.
    ///
    /// # Panics
    ///
    /// When it does not run.
    pub fn raft(&self, id: u64) -> Raft<C> {
        self.node(id).raft
    }

    /// The latest metrics of node `id`.
    ///
    /// # Panics
    ///
    /// When it does not run.
    pub fn metrics(&self, id: u64) -> Arc<RaftMetrics<C>> {
        self.raft(id).metrics().latest()
    }

    /// The nodes that run, in order.
    pub fn running(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.nodes().iter().map(|node| node.raft.id()).collect();
        nodes.sort_unstable();
        nodes
    }

    /// What has happened so far.
    pub fn coverage(&self) -> Coverage {
        self.seen.oracle.coverage()
    }

    /// Waits until one of the running nodes leads, a quorum of its voters follows it, and an entry of its term is
    /// applied: then it is ready for anything.
    ///
    /// # Panics
    ///
    /// When there is none within a minute of virtual time.
    pub async fn leader(&self) -> u64 {
        self.until(RECOVERY_MAX, "a leader", || self.find_leader()).await
    }

    /// Who leads, if [`leader`](Self::leader) would not have to wait.
    pub(super) fn find_leader(&self) -> Option<u64> {
        let nodes = self.nodes();
        let metrics: BTreeMap<u64, _> =
            nodes.iter().map(|node| (node.raft.id(), node.raft.metrics().latest())).collect();
        followed_leader(&metrics)
    }

    /// Waits until all is well: a leader, every member with the same log, all of it applied; every
    /// request answered; and that it stays so. Then it [compares the replicas](Self::compare_replicas). No client may write
    /// meanwhile. Returns the members.
    ///
    /// # Panics
    ///
    /// When it does not come to that within a minute of virtual time, or when anything has
    /// happened that must not ([`check`](SimHosts::check)).
    pub async fn converge(&self) -> Vec<u64> {
        self.until(RECOVERY_MAX, "every request to be answered", || {
            (self.open_requests() == 0).then_some(())
        })
        .await;
        let (members, term, last) = loop {
            let found = self.until(RECOVERY_MAX, "all members to be equal", || self.members_if_equal()).await;
            // Metrics may be a little late. What is said twice holds.
            self.world().let_pass(METRICS_LATENESS_MAX).await;
            if self.members_if_equal().as_ref() == Some(&found) {
                break found;
            }
        };
        self.world().let_pass(CALM).await;
        for id in &members {
            let now = self.metrics(*id);
            assert_eq!(now.term, term, "node {id} has a new term, and nothing was wrong: {now:?}");
            assert_eq!(now.last, last, "node {id} has new entries, and nobody has written: {now:?}");
        }
        self.check();
        self.compare_replicas().await;
        members
    }

    /// The members of the group, if there is a leader and all of them have the same log, committed and applied.
    /// Also their term and their last entry.
    fn members_if_equal(&self) -> Option<(Vec<u64>, Term, LogId)> {
        let running = self.running();
        let leader = running.iter().map(|id| self.metrics(*id)).find(|metrics| {
            metrics.leader == Some(metrics.id) && metrics.applied == metrics.last && metrics.fatal.is_none()
        })?;
        let members: Vec<u64> = leader.membership.membership.nodes().keys().copied().collect();
        let is_equal = |id: &u64| {
            running.contains(id) && {
                let metrics = self.metrics(*id);
                metrics.last == leader.last
                    && metrics.committed == leader.last.index
                    && metrics.applied == leader.last
                    && metrics.leader == Some(leader.id)
            }
        };
        let is_done = members.iter().all(is_equal);
        is_done.then(|| (members, leader.term, leader.last))
    }

    /// Watches a node until it stops, and calls `then`.
    pub(super) fn watch(&self, raft: &Raft<C>, then: impl FnOnce() + MaybeSend + 'static) {
        let oracle = &self.seen.oracle;
        let metrics = oracle.clone().watch(raft.metrics(), self.shared.options.config.clone());
        self.world().spawn(async move {
            metrics.await;
            then();
        });
        self.world().spawn(oracle.clone().watch_leadership(raft.id(), raft.leadership()));
    }

    /// The nodes that run.
    pub(super) fn nodes(&self) -> Vec<Node<C, S>> {
        let on_host = |host: u64| {
            let running = self.running_host(host)?;
            let raft = running.process.node(self.id)?;
            Some(Node { host, raft, stores: running.stores, runtime: running.runtime })
        };
        self.hosts_running().into_iter().filter_map(on_host).collect()
    }

    pub(super) fn running_node(&self, id: u64) -> Option<Node<C, S>> {
        self.nodes().into_iter().find(|node| node.raft.id() == id)
    }

    pub(super) fn node(&self, id: u64) -> Node<C, S> {
        self.running_node(id).unwrap_or_else(|| panic!("node {id} of group {} does not run", self.id))
    }
}

/// Everything that can happen to hosts can happen to those of a group.
impl<C: TypeConfig<NodeId = u64>, S> Deref for SimGroup<C, S> {
    type Target = SimHosts<C, S>;

    fn deref(&self) -> &SimHosts<C, S> {
        &self.hosts
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Clone for SimGroup<C, S> {
    fn clone(&self) -> Self {
        Self { hosts: self.hosts.clone(), id: self.id, seen: self.seen.clone() }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> fmt::Debug for SimGroup<C, S> {
    /// What each node is at.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.network())?;
        self.nodes().iter().try_for_each(|node| writeln!(f, "{:?}", node.raft.metrics().latest()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Moving;

    impl TypeConfig for Moving {
        type Command = ();
        type Response = ();
        type NodeId = u64;
        type Node = ();

        fn host(id: u64) -> u64 {
            id % 1000
        }

        fn command_bytes(_command: &()) -> u64 {
            0
        }
    }

    #[test]
    fn a_node_that_comes_back_to_a_host_has_a_new_name() {
        let seen = Seen::<Moving>::default();
        assert_eq!((seen.stored_on(3), seen.name_on(3)), (None, Some(3)));
        seen.arrives(3);
        assert_eq!((seen.stored_on(3), seen.name_on(3)), (Some(3), Some(3)));
        seen.leaves(3);
        assert_eq!((seen.stored_on(3), seen.name_on(3)), (None, Some(1003)));
    }
}
