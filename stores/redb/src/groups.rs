//! `RedbGroups`: the stores of a Multi-Raft host, in one log and one database.

mod backend;
mod machine;
mod open;
mod options;
mod pool;
mod records;
mod snapshots;
mod states;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{DeploymentId, EntryCodec, GroupId, Groups, HostOptions, Owner, StoreId};
use openconsensus_store_common::Identity;
use openconsensus_store_common::worker::Worker;
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::StoreKind;
use openconsensus_store_state::snapshot::Sender;
use openconsensus_wal::WalLog;
use openconsensus_wal::lifecycle::Lifecycle;
use redb::StorageBackend;

use crate::application::Application;
use crate::database::Location;
use crate::error::OpenError;
use crate::reader::StateReader;
use backend::{RedbBackend, Replica};
pub use machine::GroupStateMachine;
pub use options::GroupsOptions;
use pool::{Pool, catch_panic};
use states::States;

/// Durable [`Groups`] for a [`Host`](openconsensus::Host): one write-ahead log, and one database in which
/// each group has its own copy of an [`Application`]'s tables.
///
/// - **Threads.** It runs nine by default, however many groups there are: three for the log, one that writes
///   the database, one for short reads and snapshot transfers, and the [snapshot
///   threads](GroupsOptions::snapshot_threads).
/// - **Group commit.** The pending batches of all groups share one transaction, and all groups share each
///   fsync. Readers never wait for the writer.
/// - **Failures.** An `apply` that fails or panics stops only its group, but a slow one delays all. A disk
///   error or a corrupt page stops all groups; drop the store and open it again.
/// - **Removal** survives a crash at any point. A removed node id is remembered, and never
///   [invited](Groups::invited) again.
/// - **On a nearly full disk**, a removal first deletes the group's snapshots, and may then use the space
///   that [`free_bytes_min`](crate::Options::free_bytes_min) reserves. It fails with
///   [`StorageFull`](io::ErrorKind::StorageFull) only if the pending writes of all groups still do not fit.
///   The group's pages are reused, but only [`compact`](crate::compact()) shrinks the file.
///
/// [Durability](crate#durability), [corruption](crate#corruption) and
/// [upgrades](crate#upgrades-and-rollbacks) are as for a single node, and snapshots and
/// [backups](crate::Backup) have the same format. See [the guide](openconsensus::guide::groups).
///
/// Cheap to clone. Dropping the last state machine fsyncs the database. Dropping the last clone and log too
/// closes the files, even if readers remain.
#[doc(alias = "Multi-Raft")]
pub struct RedbGroups<C: SendConfig, K: EntryCodec<C>>(Arc<Lifecycle<C, K, RedbBackend<C>>>);

/// Shared by the handles and the state machines. The threads are declared first, so that they stop before
/// `states` closes.
struct Store<C: SendConfig> {
    /// Builds and loads snapshots.
    pool: Pool,
    /// Runs short blocking calls.
    io: Worker<Sender>,
    states: Arc<States<C>>,
    /// One for each present node.
    replicas: Mutex<BTreeMap<GroupId, Arc<Replica>>>,
    /// How many state machines are open.
    machines: AtomicUsize,
}

impl<C: SendConfig, K: EntryCodec<C>> RedbGroups<C, K> {
    /// Opens or creates the stores of a host in `dir`: the log in `log/`, the database `groups.redb`, and
    /// `snapshots/`. Blocks while it verifies them. `identity` names the host.
    ///
    /// `codec` encodes commands, responses, node ids and memberships. The stores record its name, and open
    /// with no other codec.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. It checks every group, and that log and database belong to each other, before it
    /// writes to either.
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

    /// A reader of `group`, if it has a node here. It stays valid across restarts of that node, until the
    /// node is removed.
    pub fn reader(&self, group: GroupId) -> Option<StateReader<C>> {
        let RedbBackend(store) = self.0.backend();
        lock(&store.replicas).get(&group).map(|replica| store.states.reader(replica))
    }

    /// The random id that this data directory got when it was created.
    pub fn store_id(&self) -> StoreId {
        self.0.ids().store
    }

    /// The [recorded](Self::set_deployment) deployment id, or [`DeploymentId::NONE`].
    pub fn deployment(&self) -> DeploymentId {
        self.0.ids().deployment
    }

    /// Options for [`Host::start_with`](openconsensus::Host::start_with) with the store id and the deployment
    /// id.
    pub fn host_options(&self) -> HostOptions {
        self.0.host_options()
    }

    /// Durably records the deployment that this host belongs to. A running host also needs
    /// [`Host::set_deployment`](openconsensus::Host::set_deployment).
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if another id is recorded, or the error of the disk.
    pub async fn set_deployment(&self, deployment: DeploymentId) -> io::Result<()> {
        self.0.set_deployment(deployment).await
    }
}

impl<C: SendConfig, K: EntryCodec<C>> Groups<C> for RedbGroups<C, K> {
    type Log = WalLog<C, K>;
    type StateMachine = GroupStateMachine<C>;

    async fn load(&self) -> io::Result<Vec<(GroupId, C::NodeId)>> {
        Ok(self.0.registry().nodes())
    }

    fn owner(&self) -> Option<Owner> {
        Some(self.0.owner())
    }

    /// Unlike an invitation and `Host::open`, this call may reuse the id of a removed node, for example to
    /// restore a backup. The node gets a new store id, so its former group does not mistake it for the old
    /// one.
    async fn open(&self, group: GroupId, id: C::NodeId) -> io::Result<(WalLog<C, K>, GroupStateMachine<C>)> {
        self.0.open(group, id, &[]).await
    }

    async fn open_with_data(
        &self,
        group: GroupId,
        id: C::NodeId,
        data: &[u8],
    ) -> io::Result<(WalLog<C, K>, GroupStateMachine<C>)> {
        self.0.open(group, id, data).await
    }

    fn application_data(&self, group: GroupId) -> Vec<u8> {
        self.0.registry().application_data(group)
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.0.remove(group).await
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        Ok(self.0.registry().unfinished_removals())
    }

    fn was_removed(&self, group: GroupId, id: C::NodeId) -> bool {
        self.0.registry().was_removed(group, id)
    }
}

impl<C: SendConfig, K: EntryCodec<C>> Clone for RedbGroups<C, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: SendConfig, K: EntryCodec<C>> std::fmt::Debug for RedbGroups<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedbGroups").field("dir", &self.0.dir()).finish_non_exhaustive()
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
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
