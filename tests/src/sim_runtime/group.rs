//! `SimGroup`: one Raft group of a simulation, and its convergence check.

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

/// The virtual time that a group gets to recover after a repair.
pub(super) const RECOVERY_MAX: Duration = Duration::from_mins(1);

/// An upper bound on the staleness of metrics.
const METRICS_LATENESS_MAX: Duration = Duration::from_millis(200);

/// How long a converged group must stay unchanged.
const STABLE_FOR: Duration = Duration::from_secs(3);

/// The smallest jump of log time, less the rounding of two clock readings.
const JUMP_MS_MIN: i64 = 498;

/// How many ids are searched for a fresh one that maps to a given host.
const ID_SEARCH_MAX: u64 = 10_000;

/// One group of a simulation: its nodes by id, and clients that write and read. Dereferences to [`SimHosts`]
/// for faults.
pub struct SimGroup<C: TypeConfig<NodeId = u64>, S> {
    hosts: SimHosts<C, S>,
    id: GroupId,
    pub(super) observed: Observed<C>,
}

/// What the oracles have observed of one group. Clones share the data.
#[derive(Clone)]
pub(super) struct Observed<C: TypeConfig> {
    pub(super) oracle: Oracle,
    pub(super) logs: Logs<C>,
    pub(super) uses: Uses,
    /// Whether [`SimHosts::operate`] manages the group. It then shuts nodes down, and deleting a
    /// [needed](Self::needs) replica is a violation. Otherwise the application may be deleting the whole
    /// group.
    pub(super) is_operated: Arc<AtomicBool>,
    /// Whether [`SimHosts::disturb`] has requested a membership change, which may cancel a replacement.
    pub(super) has_random_changes: Arc<AtomicBool>,
    /// The id of the latest node on each host, and whether its stores still exist.
    ids: Arc<Mutex<BTreeMap<u64, (u64, bool)>>>,
}

/// A node that was running when this value was created.
pub(super) struct Node<C: TypeConfig, S> {
    pub(super) host: u64,
    pub(super) raft: Raft<C>,
    pub(super) stores: S,
    pub(super) runtime: SimRuntime,
}

impl<C: TypeConfig> Default for Observed<C> {
    fn default() -> Self {
        let (oracle, logs, uses, is_operated, has_random_changes, ids) = Default::default();
        Self { oracle, logs, uses, is_operated, has_random_changes, ids }
    }
}

impl<C: TypeConfig<NodeId = u64>> Observed<C> {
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

    /// Records that the stores of `node` were opened.
    pub(super) fn on_opened(&self, node: u64) {
        lock(&self.ids).insert(C::host(node), (node, true));
    }

    /// Records that the stores on `host` were deleted. The node's id is never reused.
    pub(super) fn on_deleted(&self, host: u64) {
        lock(&self.ids).entry(host).and_modify(|(_, is_there)| *is_there = false);
    }

    /// The latest node on `host`, even if it has left.
    pub(super) fn last_on(&self, host: u64) -> Option<u64> {
        lock(&self.ids).get(&host).map(|(node, _)| *node)
    }

    /// The node that has stores on `host`.
    pub(super) fn stored_on(&self, host: u64) -> Option<u64> {
        lock(&self.ids).get(&host).filter(|(_, is_there)| *is_there).map(|(node, _)| *node)
    }

    /// The id of the node on `host`, or a fresh id if there is none. `None` if no id is left.
    pub(super) fn id_on(&self, host: u64) -> Option<u64> {
        match lock(&self.ids).get(&host) {
            None => Some(host),
            Some((node, true)) => Some(*node),
            Some((last, false)) => (last + 1..last + ID_SEARCH_MAX).find(|id| C::host(*id) == host),
        }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    pub(super) fn new(hosts: SimHosts<C, S>, id: GroupId, observed: Observed<C>) -> Self {
        Self { hosts, id, observed }
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The handle of node `id`.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn raft(&self, id: u64) -> Raft<C> {
        self.node(id).raft
    }

    /// The latest metrics of node `id`.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn metrics(&self, id: u64) -> Arc<RaftMetrics<C>> {
        self.raft(id).metrics().latest()
    }

    /// The ids of the running nodes, sorted.
    pub fn running(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.nodes().iter().map(|node| node.raft.id()).collect();
        nodes.sort_unstable();
        nodes
    }

    /// What the group has exercised so far.
    pub fn coverage(&self) -> Coverage {
        self.observed.oracle.coverage()
    }

    /// Waits for a leader that a quorum of voters follows and that has applied an entry of its term. Returns
    /// its id.
    ///
    /// # Panics
    ///
    /// If there is none within a minute of virtual time.
    pub async fn leader(&self) -> u64 {
        self.until(RECOVERY_MAX, "a leader", || self.find_leader()).await
    }

    /// The non-blocking form of [`leader`](Self::leader).
    pub(super) fn find_leader(&self) -> Option<u64> {
        let nodes = self.nodes();
        let metrics: BTreeMap<u64, _> =
            nodes.iter().map(|node| (node.raft.id(), node.raft.metrics().latest())).collect();
        followed_leader(&metrics)
    }

    /// Waits until every request has completed, there is a leader, and all members have applied the same log.
    /// Asserts that this stays so for three seconds, [compares the replicas](Self::compare_replicas), and
    /// returns the members. No client may write meanwhile.
    ///
    /// # Panics
    ///
    /// If the group does not converge within a minute of virtual time, or [`check`](SimHosts::check) fails.
    pub async fn converge(&self) -> Vec<u64> {
        self.until(RECOVERY_MAX, "every request to complete", || (self.open_requests() == 0).then_some(()))
            .await;
        // The members are equal between two steps of that, too.
        self.until(RECOVERY_MAX, "a removed id to return", || (!self.is_returning()).then_some(())).await;
        let deadline = self.world().elapsed() + RECOVERY_MAX;
        let (members, term, last) = loop {
            let found = self.until(RECOVERY_MAX, "all members to be equal", || self.members_if_equal()).await;
            // Metrics may be stale, so require the same result twice.
            self.world().let_pass(METRICS_LATENESS_MAX).await;
            if self.members_if_equal().as_ref() != Some(&found) {
                continue;
            }
            let before = self.leader_priority();
            let forwarded = |id: &u64| self.metrics(*id).counters.received.write_requests;
            let forwarded_before = Vec::from_iter(found.0.iter().map(forwarded));
            let skew_before = self.leader_skew_ms();
            self.world().let_pass(STABLE_FOR).await;
            if found.0.iter().all(|id| self.metrics(*id).term == found.1) {
                // A forwarded write may still be in the transport after it has ended as `Unknown`.
                let has_late_write = found.0.iter().map(forwarded).ne(forwarded_before);
                // Log time follows a majority whose clocks run faster than the leader's, and each jump is an
                // entry.
                let skews = skew_before.zip(self.leader_skew_ms());
                let has_jumped = skews.is_some_and(|(before, after)| after + JUMP_MS_MIN <= before);
                if (has_late_write || has_jumped) && self.world().elapsed() < deadline {
                    continue;
                }
                break found;
            }
            // A voter with a higher priority may take over at any time.
            self.world().let_pass(METRICS_LATENESS_MAX).await;
            self.leader().await;
            if self.leader_priority() <= before {
                break found;
            }
        };
        for id in &members {
            let now = self.metrics(*id);
            assert_eq!(now.term, term, "the term of node {id} changed without a fault: {now:?}");
            assert_eq!(now.last, last, "node {id} has new entries without a write: {now:?}");
        }
        self.check();
        self.compare_replicas().await;
        members
    }

    fn leader_skew_ms(&self) -> Option<i64> {
        self.raft(self.find_leader()?).metrics().clock_skew_ms()
    }

    fn leader_priority(&self) -> Option<u32> {
        let leader = self.metrics(self.find_leader()?);
        Some(C::election_priority(leader.id, leader.membership.membership.node(leader.id)?))
    }

    /// The members, term and last entry, if all members follow one leader and have committed and applied its
    /// whole log.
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

    /// Has the oracle watch a node until it stops, and then calls `then`.
    pub(super) fn watch(&self, raft: &Raft<C>, then: impl FnOnce() + MaybeSend + 'static) {
        let oracle = &self.observed.oracle;
        let metrics = oracle.clone().watch(raft.metrics(), self.shared.options.config.clone());
        self.world().spawn(async move {
            metrics.await;
            then();
        });
        self.world().spawn(oracle.clone().watch_leadership(raft.id(), raft.leadership()));
    }

    /// The running nodes.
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
        self.running_node(id).unwrap_or_else(|| panic!("node {id} of group {} is not running", self.id))
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Deref for SimGroup<C, S> {
    type Target = SimHosts<C, S>;

    fn deref(&self) -> &SimHosts<C, S> {
        &self.hosts
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Clone for SimGroup<C, S> {
    fn clone(&self) -> Self {
        Self { hosts: self.hosts.clone(), id: self.id, observed: self.observed.clone() }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> fmt::Debug for SimGroup<C, S> {
    /// Prints the metrics of each node.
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
    fn node_returning_to_a_host_gets_a_new_id() {
        let observed = Observed::<Moving>::default();
        assert_eq!((observed.stored_on(3), observed.id_on(3)), (None, Some(3)));
        observed.on_opened(3);
        assert_eq!((observed.stored_on(3), observed.id_on(3)), (Some(3), Some(3)));
        observed.on_deleted(3);
        assert_eq!((observed.stored_on(3), observed.id_on(3)), (None, Some(1003)));
    }
}
