//! `RedbGroups`: the stores of a Multi-Raft host, in one log and one database.

mod machine;
mod open;
mod options;
mod pool;
mod registry;
mod snapshots;
mod states;
mod writer;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{DeploymentId, EntryCodec, GroupId, Groups, HostOptions, Owner, StoreId};
use openconsensus_store_common::Identity;
use openconsensus_store_common::worker::Worker;
use openconsensus_store_state::StoreKind;
use openconsensus_store_state::snapshot::Sender;
use openconsensus_store_state::{SendConfig, misuse};
use openconsensus_wal::{HostLog, WalLog};
use redb::StorageBackend;

use crate::application::Application;
use crate::database::Location;
use crate::error::OpenError;
use crate::reader::StateReader;
pub use machine::GroupStateMachine;
pub use options::GroupsOptions;
use pool::{Pool, catch_panic};
use registry::{Claim, HostIds, Registry, Replica};
use states::States;
use writer::Fsync;

/// Durable [`Groups`] for a [`Host`](openconsensus::Host): one write-ahead log, and one database in which each group has its own copy
/// of an [`Application`]'s tables.
///
/// - **Threads.** It runs nine by default, however many groups there are: three for the log, one that writes the database, one for
///   short reads and snapshot transfers, and the [snapshot threads](GroupsOptions::snapshot_threads).
/// - **Group commit.** The pending batches of all groups share one transaction, and all groups share each fsync. Readers never wait
///   for the writer.
/// - **Failures.** An `apply` that fails or panics stops only its group, but a slow one delays all. A disk error or a corrupt page
///   stops all groups; drop the store and open it again.
/// - **Removal** survives a crash at any point. A removed node id is remembered, and never [invited](Groups::invited) again.
/// - **On a nearly full disk**, a removal first deletes the group's snapshots, and may then use the space that
///   [`free_bytes_min`](crate::Options::free_bytes_min) reserves. It fails with [`StorageFull`](io::ErrorKind::StorageFull) only if the
///   pending writes of all groups still do not fit. The group's pages are reused, but only [`compact`](crate::compact()) shrinks the file.
///
/// [Durability](crate#durability), [corruption](crate#corruption) and [upgrades](crate#upgrades-and-rollbacks) are as for a single
/// node, and snapshots and [backups](crate::Backup) have the same format. See [the guide](openconsensus::guide::groups).
///
/// Cheap to clone. Dropping the last clone, log and state machine fsyncs the database and closes the files, even if readers remain.
#[doc(alias = "Multi-Raft")]
pub struct RedbGroups<C: SendConfig, K: EntryCodec<C>> {
    store: Arc<Store<C>>,
    log: HostLog<C, K>,
    owner: Owner,
}

/// Shared by the handles and the state machines. The threads are declared first, so that they stop before `states`
/// closes.
struct Store<C: SendConfig> {
    /// Builds and loads snapshots.
    pool: Pool,
    /// Runs short blocking calls.
    io: Worker<Sender>,
    states: Arc<States<C>>,
    registry: Arc<Registry<C>>,
    ids: Mutex<HostIds>,
    /// Held while `ids` change on disk.
    changing_ids: futures::lock::Mutex<()>,
}

impl<C: SendConfig, K: EntryCodec<C>> RedbGroups<C, K> {
    /// Opens or creates the stores of a host in `dir`: the log in `log/`, the database `groups.redb`, and `snapshots/`. Blocks while it
    /// verifies them. `identity` names the host.
    ///
    /// `codec` encodes commands, responses, node ids and memberships. The stores record its name, and open with no other codec.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. It checks every group, and that log and database belong to each other, before it writes to either.
    ///
    /// # Panics
    ///
    /// If a table name is declared twice.
    pub fn open(
        dir: impl AsRef<Path>,
        identity: &Identity,
        application: impl Application<C>,
        codec: K,
    ) -> Result<Self, OpenError> {
        Self::open_with(dir, identity, application, codec, &GroupsOptions::default())
    }

    /// As [`open`](Self::open), with options.
    pub fn open_with(
        dir: impl AsRef<Path>,
        identity: &Identity,
        application: impl Application<C>,
        _codec: K,
        options: &GroupsOptions,
    ) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        open::open(
            dir,
            Location::File(dir.join(StoreKind::RedbGroups.marker())),
            identity,
            application,
            options,
        )
    }

    /// As [`open_with`](Self::open_with), with the database on a custom backend, such as a simulated disk.
    pub fn open_on(
        dir: impl AsRef<Path>,
        backend: impl StorageBackend,
        identity: &Identity,
        application: impl Application<C>,
        _codec: K,
        options: &GroupsOptions,
    ) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        open::open(
            dir,
            Location::backend(dir.join(StoreKind::RedbGroups.marker()), backend),
            identity,
            application,
            options,
        )
    }

    /// A reader of `group`, if it has a node here. It stays valid across restarts of that node, until the node is removed.
    pub fn reader(&self, group: GroupId) -> Option<StateReader<C>> {
        let replica = self.store.registry.entry(group).node?;
        Some(self.store.states.reader(&replica))
    }

    /// The random id that this data directory got when it was created.
    pub fn store_id(&self) -> StoreId {
        lock(&self.store.ids).store
    }

    /// The [recorded](Self::set_deployment) deployment id, or [`DeploymentId::NONE`].
    pub fn deployment(&self) -> DeploymentId {
        lock(&self.store.ids).deployment
    }

    /// Options for [`Host::start_with`](openconsensus::Host::start_with) with the store id and the deployment id.
    pub fn host_options(&self) -> HostOptions {
        HostOptions::default().store(self.store_id()).deployment(self.deployment())
    }

    /// Durably records the deployment that this host belongs to. A running host also needs
    /// [`Host::set_deployment`](openconsensus::Host::set_deployment).
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if another id is recorded, or the error of the disk.
    pub async fn set_deployment(&self, deployment: DeploymentId) -> io::Result<()> {
        let _changing = self.store.changing_ids.lock().await;
        let ids = *lock(&self.store.ids);
        if !ids.deployment.is_none() && ids.deployment != deployment {
            let (dir, recorded) = (self.store.states.dir.display(), ids.deployment);
            return Err(misuse(format!("{dir} belongs to deployment {recorded}, not to {deployment}")));
        }
        let ids = HostIds { deployment, ..ids };
        self.store.states.write_durably(move |transaction| ids.put(transaction)).await?;
        *lock(&self.store.ids) = ids;
        Ok(())
    }

    /// Each step is idempotent. Deleting the state is the commit point: after it, a restart lists the removal as
    /// unfinished.
    async fn remove_claimed(&self, claim: &Claim<C>) -> io::Result<()> {
        let (Store { states, registry, .. }, group) = (&*self.store, claim.group);
        // Fails if the log is still open.
        drop(self.log.group(group).await?);
        let removed = registry.begin_removal(group);
        self.store.wait_for_publish(removed).await?;
        let mut entry = registry.entry(group);
        match states.delete(group, entry.encode::<K>()?, Fsync::Yes).await {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && states.fault.check().is_ok() => {
                let bytes = self.store.free_space_for_removal(group).await?;
                states.delete(group, entry.encode::<K>()?, Fsync::Urgent { bytes }).await?;
            }
            deleted => deleted?,
        }
        self.log.remove(group).await?;
        self.store.run(move |states| states.remove_snapshots(group)).await?;
        entry.is_removing = false;
        let record = entry.encode::<K>()?;
        // If a crash undoes this, the removal is repeated. Creating the group's next node makes it durable first.
        states.write(0, move |transaction| record.put(transaction, group)).await?;
        registry.set(group, entry);
        Ok(())
    }
}

impl<C: SendConfig, K: EntryCodec<C>> Groups<C> for RedbGroups<C, K> {
    type Log = WalLog<C, K>;
    type StateMachine = GroupStateMachine<C>;

    async fn load(&self) -> io::Result<Vec<(GroupId, C::NodeId)>> {
        Ok(self.store.registry.nodes())
    }

    fn owner(&self) -> Option<Owner> {
        Some(self.owner.clone())
    }

    /// Unlike an invitation and `Host::open`, this call may reuse the id of a removed node, for example to restore a backup. The node gets a new store
    /// id, so its former group does not mistake it for the old one.
    async fn open(&self, group: GroupId, id: C::NodeId) -> io::Result<(WalLog<C, K>, GroupStateMachine<C>)> {
        let Store { states, registry, .. } = &*self.store;
        let claim = registry.claim(group)?;
        if registry.entry(group).is_removing {
            self.remove_claimed(&claim).await?;
        }
        let log = self.log.group(group).await?;
        let mut entry = registry.entry(group);
        let replica = match entry.node.clone() {
            Some(replica) if replica.id != id => {
                return Err(misuse(format!("group {group} has node {} here, not node {id}", replica.id)));
            }
            Some(replica) => {
                // The previous state machine may have left a batch or a snapshot in flight.
                states.write(0, |_| Ok(())).await?;
                self.store.wait_for_publish(Some(replica.clone())).await?;
                replica
            }
            None => {
                let replica = entry.node.insert(Replica::new(group, id)).clone();
                // Durable before the log's first write, so every log has a record.
                states.create(group, entry.encode::<K>()?).await?;
                registry.set(group, entry);
                replica
            }
        };
        Ok((log, GroupStateMachine::open(self.store.clone(), replica, claim).await?))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.remove_claimed(&self.store.registry.claim(group)?).await
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        Ok(self.store.registry.unfinished_removals())
    }

    fn was_removed(&self, group: GroupId, id: C::NodeId) -> bool {
        let entry = self.store.registry.entry(group);
        entry.removed.contains(&id) && entry.node.is_none_or(|replica| replica.id != id)
    }
}

impl<C: SendConfig, K: EntryCodec<C>> Clone for RedbGroups<C, K> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), log: self.log.clone(), owner: self.owner.clone() }
    }
}

impl<C: SendConfig, K: EntryCodec<C>> std::fmt::Debug for RedbGroups<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedbGroups").field("dir", &self.store.states.dir).finish_non_exhaustive()
    }
}

impl<C: SendConfig> Store<C> {
    /// Runs a short blocking call on the I/O thread.
    async fn run<R: Send + 'static>(
        &self,
        call: impl FnOnce(&States<C>) -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let states = self.states.clone();
        self.io.handle().read(move |_| catch_panic(|| call(&states))).await
    }

    /// Deletes the snapshots of a group before its removal is durable, and returns the space that deleting its state needs.
    ///
    /// If a crash undoes the removal, the node builds a new snapshot: its state has all that the old one had.
    async fn free_space_for_removal(&self, group: GroupId) -> io::Result<u64> {
        let states = self.states.clone();
        self.pool
            .run(move |_| states.remove_snapshots(group).and_then(|()| states.delete_bytes_max(group)))
            .await
    }

    /// Waits until no snapshot of `replica` is being published.
    async fn wait_for_publish(&self, replica: Option<Arc<Replica<C>>>) -> io::Result<()> {
        self.run(move |_| {
            drop(replica.as_ref().map(|replica| lock(&replica.snapshots)));
            Ok(())
        })
        .await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
