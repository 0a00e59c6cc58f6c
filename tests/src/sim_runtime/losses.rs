//! Wiped and swapped disks: which losses a cluster can survive, and how an operator replaces the node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{
    AsyncRuntime, CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState, MaybeSend, MaybeSync,
    Membership, MembershipChange, Owner, Payload, RaftLogStorage, StoreId, TypeConfig,
};

use super::group::SimGroup;
use super::oracle::Oracle;
use super::uses::InUse;
use crate::lost_stores::{can_do_without, has_lost_store};

/// The maximum delay before a node restarts, and between an operator's checks.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The timeout of one attempt to replace a member.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the logs of a group's nodes have ever held. Clones share the data.
#[derive(Clone)]
pub(super) struct Logs<C: TypeConfig>(Arc<Mutex<LogHistory<C>>>);

struct LogHistory<C: TypeConfig> {
    /// The current store id of each node.
    stores: BTreeMap<u64, StoreId>,
    /// Every membership that was ever in a log.
    memberships: BTreeMap<LogId, Membership<C>>,
    /// The nodes that have appended each of them.
    holders: BTreeSet<(LogId, u64)>,
    /// The nodes that have saved a term.
    participants: BTreeSet<u64>,
    /// A member has lost its disk, and has yet to get its role back under the same id.
    is_returning: bool,
}

impl<C: TypeConfig> Default for Logs<C> {
    fn default() -> Self {
        let (stores, memberships, holders, participants, is_returning) = Default::default();
        Self(Arc::new(Mutex::new(LogHistory { stores, memberships, holders, participants, is_returning })))
    }
}

impl<C: TypeConfig<NodeId = u64>> Logs<C> {
    /// The committed membership, and all later ones that may still commit.
    pub(super) fn memberships(&self, oracle: &Oracle) -> Vec<Membership<C>> {
        let mut found = Vec::new();
        for (log_id, membership) in self.lock().memberships.iter().rev() {
            let applied = oracle.applied_at(log_id.index);
            if applied.is_none_or(|applied| applied == *log_id) {
                found.push(membership.clone());
            }
            if applied == Some(*log_id) {
                break;
            }
        }
        found
    }

    /// The memberships that have been applied, oldest first.
    pub(super) fn applied_memberships(&self, oracle: &Oracle) -> Vec<Membership<C>> {
        let is_applied = |log_id: &LogId| oracle.applied_at(log_id.index) == Some(*log_id);
        self.lock()
            .memberships
            .iter()
            .filter(|(log_id, _)| is_applied(log_id))
            .map(|(_, it)| it.clone())
            .collect()
    }

    /// Whether a quorum has appended a membership that removes `node`, as it must have before that is
    /// committed.
    pub(super) fn has_replicated_removal(&self, node: u64) -> bool {
        let observed = self.lock();
        observed.memberships.iter().any(|(log_id, membership)| {
            let removes = membership.store(node).is_some() && !membership.is_member(node);
            removes && membership.is_quorum(|voter| observed.holders.contains(&(*log_id, voter)))
        })
    }

    /// Whether `node` may have voted or acknowledged an entry.
    pub(super) fn has_participated(&self, node: u64) -> bool {
        self.lock().participants.contains(&node)
    }
}

impl<C: TypeConfig> Logs<C> {
    fn lock(&self) -> MutexGuard<'_, LogHistory<C>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: TypeConfig> LogHistory<C> {
    fn store_of(&self, id: u64) -> StoreId {
        self.stores.get(&id).copied().unwrap_or_default()
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// Kills node `id` and restarts it with an empty disk, or with a copy of that of `other`. Does nothing if
    /// the cluster could not survive the loss. An even id returns if it can, and the others are replaced.
    pub(super) fn lose_disk(&self, id: u64, other: Option<u64>) {
        let memberships = self.memberships();
        if !memberships.iter().all(|membership| self.keeps_state_without(id, membership)) {
            return;
        }
        let is_settled = matches!(&memberships[..], [only] if only.goal().is_empty() && !only.is_joint()
            && only.nodes().keys().all(|id| !only.is_witness(*id)));
        let returns = id.is_multiple_of(2) && other.is_none() && is_settled && !self.has_lost_disks();
        let was_voter = memberships.iter().any(|membership| membership.is_voter(id));
        let mut observed = self.observed.logs.lock();
        let is_member = memberships.iter().any(|membership| membership.is_member(id));
        if !is_member
            || observed.is_returning
            || self.is_starting_or_stopping(id)
            || !can_do_without(id, &memberships, |id| observed.store_of(id))
        {
            return;
        }
        // Skip an old copy of this node's own store: its id would match, so the lost votes and entries would
        // go undetected.
        let was_own =
            |store| observed.memberships.values().any(|membership| membership.store(id) == Some(store));
        let other = other.filter(|other| !was_own(observed.store_of(*other)));
        observed.stores.remove(&id);
        observed.is_returning = returns;
        drop(observed);
        if self.running_node(id).is_some() {
            self.kill(id);
        }
        let copied = other.map_or_else(String::new, |other| format!(", and gets a copy of that of n{other}"));
        self.world().note(format_args!("n{id} has lost its disk{copied}"));
        self.replace_disk(id, other);
        self.observed.oracle.count(|coverage| coverage.disks_lost += 1);
        let cluster = self.clone();
        self.world().spawn(async move {
            cluster.world().let_pass(PAUSE_MAX.mul_f64(cluster.world().generator().f64())).await;
            (*cluster).clone().start_detached(id).await;
            if returns { cluster.return_member(id, was_voter).await } else { cluster.replace_members().await }
        });
    }

    /// A quorum with a witness may lack the state. So beside one, a disk is lost only if it is the first, and
    /// if another full voter has all of its entries.
    fn keeps_state_without(&self, id: u64, membership: &Membership<C>) -> bool {
        if !membership.nodes().keys().any(|id| membership.is_witness(*id)) {
            return true;
        }
        let log = |id: u64| Some(self.running_node(id)?.raft.metrics().latest());
        let covers = |other: u64| {
            log(id)
                .zip(log(other))
                .is_some_and(|(lost, other)| lost.last <= other.last && lost.last.index <= other.stable)
        };
        !self.has_lost_disks()
            && membership.goal().is_empty()
            && membership.full_voters().any(|other| other != id && covers(other))
    }

    /// Whether some member no longer has the store that it joined with.
    pub(super) fn has_lost_disks(&self) -> bool {
        let (memberships, observed) = (self.memberships(), self.observed.logs.lock());
        let lost = |membership: &Membership<C>| {
            membership.nodes().keys().any(|id| has_lost_store(membership, *id, |id| observed.store_of(id)))
        };
        observed.is_returning || memberships.iter().any(lost)
    }

    pub(super) fn is_returning(&self) -> bool {
        self.observed.logs.lock().is_returning
    }

    /// The committed membership, and all later ones that may still commit.
    pub(super) fn memberships(&self) -> Vec<Membership<C>> {
        self.observed.logs.memberships(&self.observed.oracle)
    }

    /// Acts as an operator: replaces each member that the leader reports as having lost its data, under a new
    /// id.
    async fn replace_members(self) {
        let mut random = self.world().generator();
        while self.has_lost_disks() {
            self.world().let_pass(PAUSE_MAX.mul_f64(random.f64())).await;
            // Replacing a node that is returning would remove it again, and its store can join only once.
            let Some(leader) = self.some_leader().filter(|_| !self.is_returning()) else { continue };
            let raft = self.raft(leader);
            let metrics = raft.metrics().latest();
            if 1 < metrics.membership.membership.commit_zones() {
                // The lost node may be the only one in its zone, and the new one has no zone.
                let raft = raft.clone();
                let lower =
                    async move { raft.change_membership(MembershipChange::SetCommitZones(1), None).await };
                self.request_within(REPLACE_TIMEOUT, lower).await;
            }
            let leaving = metrics.membership.membership.retiring();
            let mut peers = metrics.peers.iter();
            let Some((&old, _)) = peers.find(|(id, peer)| peer.replaced && !leaving.contains(id)) else {
                continue;
            };
            let new = self.new_node().await;
            let address = self.shared.program.address(new);
            let replace = async move { raft.replace(old, new, address, REPLACE_TIMEOUT).await };
            if let Some(Ok(_)) = self.request_within(2 * REPLACE_TIMEOUT, replace).await {
                self.observed.oracle.count(|coverage| coverage.members_replaced += 1);
            }
        }
    }

    /// Acts as an operator: removes member `id`, adds its empty store, and restores its role.
    async fn return_member(self, id: u64, was_voter: bool) {
        let mut random = self.world().generator();
        let next_step = |membership: &Membership<C>| {
            let is_lost = has_lost_store(membership, id, |id| self.observed.logs.lock().store_of(id));
            if 1 < membership.commit_zones() {
                Some(MembershipChange::SetCommitZones(1))
            } else if !membership.is_member(id) {
                Some(MembershipChange::AddLearners([(id, self.shared.program.address(id))].into()))
            } else if is_lost {
                Some(MembershipChange::Remove([id].into()))
            } else {
                (was_voter && !membership.is_voter(id)).then(|| MembershipChange::Promote([id].into()))
            }
        };
        while self.memberships().iter().any(|membership| next_step(membership).is_some()) {
            self.world().let_pass(PAUSE_MAX.mul_f64(random.f64())).await;
            let Some(raft) = self.some_leader().map(|leader| self.raft(leader)) else { continue };
            let at = raft.metrics().latest().membership.clone();
            let Some(change) = next_step(&at.membership) else { continue };
            let request = async move { raft.change_membership(change, Some(at.log_id)).await };
            self.request_within(REPLACE_TIMEOUT, request).await;
        }
        self.observed.logs.lock().is_returning = false;
        self.observed.oracle.count(|coverage| coverage.members_replaced += 1);
        self.world().note(format_args!("n{id} has returned"));
    }

    /// Finds or starts a node whose id no membership has used.
    async fn new_node(&self) -> u64 {
        let known = self.hosts();
        let is_new = |id: &u64| {
            self.observed.logs.lock().memberships.values().all(|membership| membership.store(*id).is_none())
        };
        if let Some(id) = known.iter().copied().find(is_new) {
            return id;
        }
        let id = known.last().map_or(1, |last| last + 1);
        // If it is killed while starting, a later fault or the repair starts it again.
        let _ = self.try_start(id).await;
        id
    }
}

/// A log storage that reports its store id and every appended membership to [`Logs`].
pub(super) struct ObservedLog<C: TypeConfig, L> {
    inner: L,
    node: u64,
    logs: Logs<C>,
    _in_use: InUse,
}

impl<C: TypeConfig, L> ObservedLog<C, L> {
    pub(super) fn new(inner: L, node: u64, logs: Logs<C>, in_use: InUse) -> Self {
        Self { inner, node, logs, _in_use: in_use }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, L: RaftLogStorage<C> + MaybeSync> RaftLogStorage<C> for ObservedLog<C, L> {
    type Reader = L::Reader;

    fn reader(&self) -> L::Reader {
        self.inner.reader()
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.inner.command_guard()
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        let state = self.inner.load().await?;
        self.logs.lock().stores.insert(self.node, state.hard_state.store);
        Ok(state)
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        self.logs.lock().stores.insert(self.node, state.store);
        self.logs.lock().participants.extend((0 < state.term).then_some(self.node));
        self.inner.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        for entry in entries.iter() {
            if let Payload::Membership(membership) = &entry.payload {
                self.logs.lock().memberships.insert(entry.log_id, membership.clone());
                self.logs.lock().holders.insert((entry.log_id, self.node));
            }
        }
        self.inner.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.inner.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.inner.purge(upto).await
    }

    fn owner(&self) -> Option<Owner> {
        self.inner.owner()
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.inner.free_space()
    }
}
