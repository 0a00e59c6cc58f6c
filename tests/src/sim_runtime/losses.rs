//! Disks that are lost, or replaced by copies of others: which of them a cluster can do without, and what an operator does then.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{
    AsyncRuntime, CommandGuard, Entries, HardState, Index, LogId, LogState, MaybeSend, MaybeSync, Membership,
    Payload, RaftLogStorage, StoreId, TypeConfig,
};

use super::group::SimGroup;
use super::oracle::Oracle;
use super::uses::InUse;
use crate::lost_stores::{can_do_without, has_lost_store};

/// How long it takes at most until a node is started again, and until an operator looks at the cluster once more.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How long an operator waits until a member is replaced, before the next attempt.
const PATIENCE: Duration = Duration::from_secs(1);

/// What the logs of all nodes have held. All clones are one.
#[derive(Clone)]
pub(super) struct Logs<C: TypeConfig>(Arc<Mutex<Seen<C>>>);

struct Seen<C: TypeConfig> {
    /// Which store each node has now.
    stores: BTreeMap<u64, StoreId>,
    /// Every membership that was ever in a log.
    memberships: BTreeMap<LogId, Membership<C>>,
    /// The nodes that have appended each of them.
    holders: BTreeSet<(LogId, u64)>,
    /// The nodes that have saved a term.
    participants: BTreeSet<u64>,
}

impl<C: TypeConfig> Default for Logs<C> {
    fn default() -> Self {
        let (stores, memberships, holders, participants) = Default::default();
        Self(Arc::new(Mutex::new(Seen { stores, memberships, holders, participants })))
    }
}

impl<C: TypeConfig<NodeId = u64>> Logs<C> {
    /// The membership that is committed, and all that may come into force after it.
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

    /// Whether a quorum has appended a membership that removes `node`, as it must have before that is committed.
    pub(super) fn has_replicated_removal(&self, node: u64) -> bool {
        let seen = self.lock();
        seen.memberships.iter().any(|(log_id, membership)| {
            let removes = membership.store(node).is_some() && !membership.is_member(node);
            removes && membership.is_quorum(|voter| seen.holders.contains(&(*log_id, voter)))
        })
    }

    /// Whether `node` may have voted or acknowledged an entry.
    pub(super) fn has_participated(&self, node: u64) -> bool {
        self.lock().participants.contains(&node)
    }
}

impl<C: TypeConfig> Logs<C> {
    fn lock(&self) -> MutexGuard<'_, Seen<C>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: TypeConfig> Seen<C> {
    fn store_of(&self, id: u64) -> StoreId {
        self.stores.get(&id).copied().unwrap_or_default()
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// A node dies with its disk, and comes back with an empty one or with a copy of what `other` has. Nothing happens where the
    /// cluster could not do without the disk.
    pub(super) fn lose_disk(&self, id: u64, other: Option<u64>) {
        let memberships = self.memberships();
        let mut seen = self.seen.logs.lock();
        let is_member = memberships.iter().any(|membership| membership.is_member(id));
        if !is_member || self.is_changing(id) || !can_do_without(id, &memberships, |id| seen.store_of(id)) {
            return;
        }
        // It may be an old copy of what this node had. Nobody could tell then that votes and entries are forgotten.
        let was_own = |store| seen.memberships.values().any(|membership| membership.store(id) == Some(store));
        let other = other.filter(|other| !was_own(seen.store_of(*other)));
        seen.stores.remove(&id);
        drop(seen);
        if self.running_node(id).is_some() {
            self.kill(id);
        }
        let copied = other.map_or_else(String::new, |other| format!(", and gets a copy of that of n{other}"));
        self.world().note(format_args!("n{id} has lost its disk{copied}"));
        self.replace_disk(id, other);
        self.seen.oracle.count(|coverage| coverage.disks_lost += 1);
        let cluster = self.clone();
        self.world().spawn(async move {
            cluster.world().let_pass(PAUSE_MAX.mul_f64(cluster.world().generator().f64())).await;
            (*cluster).clone().start_alone(id).await;
            cluster.replace_members().await;
        });
    }

    /// Whether some member has not the disk that it had when it became one.
    pub(super) fn has_lost_disks(&self) -> bool {
        let (memberships, seen) = (self.memberships(), self.seen.logs.lock());
        let lost = |membership: &Membership<C>| {
            membership.nodes().keys().any(|id| has_lost_store(membership, *id, |id| seen.store_of(id)))
        };
        memberships.iter().any(lost)
    }

    /// The membership that is committed, and all that may come into force after it.
    pub(super) fn memberships(&self) -> Vec<Membership<C>> {
        self.seen.logs.memberships(&self.seen.oracle)
    }

    /// What an operator does until no leader shows a member that has lost its disk: replaces it, under a new id.
    async fn replace_members(self) {
        let mut random = self.world().generator();
        while self.has_lost_disks() {
            self.world().let_pass(PAUSE_MAX.mul_f64(random.f64())).await;
            let Some(leader) = self.some_leader() else { continue };
            let raft = self.raft(leader);
            let metrics = raft.metrics().latest();
            let leaving = metrics.membership.membership.retiring();
            let mut peers = metrics.peers.iter();
            let Some((&old, _)) = peers.find(|(id, peer)| peer.replaced && !leaving.contains(id)) else {
                continue;
            };
            let new = self.new_node().await;
            let address = self.shared.program.address(new);
            let replace = async move { raft.replace(old, new, address, PATIENCE).await };
            if let Some(Ok(_)) = self.ask(2 * PATIENCE, replace).await {
                self.seen.oracle.count(|coverage| coverage.members_replaced += 1);
            }
        }
    }

    /// A node under an id that no membership has named.
    async fn new_node(&self) -> u64 {
        let known = self.hosts();
        let is_new = |id: &u64| {
            self.seen.logs.lock().memberships.values().all(|membership| membership.store(*id).is_none())
        };
        if let Some(id) = known.iter().copied().find(is_new) {
            return id;
        }
        let id = known.last().map_or(1, |last| last + 1);
        // If it is killed meanwhile, somebody starts it again later.
        let _ = self.try_start(id).await;
        id
    }
}

/// A log storage that shows which store it is, and every membership that comes into it.
pub(super) struct WatchedLog<C: TypeConfig, L> {
    inner: L,
    node: u64,
    logs: Logs<C>,
    _in_use: InUse,
}

impl<C: TypeConfig, L> WatchedLog<C, L> {
    pub(super) fn new(inner: L, node: u64, logs: Logs<C>, in_use: InUse) -> Self {
        Self { inner, node, logs, _in_use: in_use }
    }
}

impl<C: TypeConfig, L: RaftLogStorage<C> + MaybeSync> RaftLogStorage<C> for WatchedLog<C, L> {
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
}
