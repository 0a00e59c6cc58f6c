//! `WalGroups`: the stores of a Multi-Raft host, around the application's own state machines.

pub mod lifecycle;
mod record_files;
mod registry;

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use openconsensus::{
    DeploymentId, EntryCodec, GroupId, Groups, HostOptions, MaybeSend, MaybeSync, Owner, RaftStateMachine,
    StoreId, TypeConfig,
};
use openconsensus_store_common::{About, Identity, OpenError};

use crate::{HostLog, WalLog, WalOptions, inspect};
use lifecycle::{Backend, Claim, HostIds, Lifecycle, Record, Registry};
use record_files::{RecordFiles, Stored};

/// Opens and deletes the state machine of each group, for [`WalGroups`].
///
/// Calls for different groups run concurrently, and those for one group never do. They run on the host's
/// runtime, so move blocking work to another thread. An error affects only its group.
pub trait StateMachines<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// The state machine of a node.
    type StateMachine: RaftStateMachine<C>;

    /// Opens the state of `node`, or creates an empty one. The node is durably recorded by then, so after an
    /// error or a crash, either this call is repeated or [`delete`](Self::delete) follows.
    fn open(&self, node: &HostedNode<C>) -> impl Future<Output = io::Result<Self::StateMachine>> + MaybeSend;

    /// Deletes the state and snapshots of `node`, **durably**: what a crash brings back would become the
    /// state of the group's next node. The host has dropped the state machine.
    ///
    /// It is repeated after an error or a crash, so it must succeed if they are partly or wholly absent.
    fn delete(&self, node: &HostedNode<C>) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Checks a new node before anything is stored, such as the data that another host has sent. After an
    /// error, which is logged, the node is not created. The default accepts all.
    fn check(&self, _node: &HostedNode<C>) -> io::Result<()> {
        Ok(())
    }
}

/// The node that a group has on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostedNode<C: TypeConfig> {
    /// Its group.
    pub group: GroupId,
    /// Its id.
    pub id: C::NodeId,
    /// The [application data](openconsensus::Host::open_with_data) that it was created with.
    pub data: Vec<u8>,
}

/// Durable [`Groups`] for a [`Host`](openconsensus::Host) whose state machines are your own.
///
/// It stores all else: the logs in one [`HostLog`], each group's node and application data, the ids of
/// removed nodes, and the [host's identity](openconsensus::guide::groups#host-identity). You implement
/// [`StateMachines`].
///
/// - **Removal** survives a crash at any point. A removed node id is remembered, and never
///   [invited](Groups::invited) again.
/// - **Cost.** Each group that has had a node here keeps one small file. One thread writes these, with two
///   fsyncs for a creation and four for a removal. So a removal fails on a disk without a free block.
///
/// Cheap to clone. The directory is unlocked once all clones and logs are dropped.
#[doc(alias = "Multi-Raft")]
pub struct WalGroups<C: TypeConfig, K: EntryCodec<C>, M>(Arc<Lifecycle<C, K, OwnStates<M>>>);

impl<C: TypeConfig, K: EntryCodec<C>, M: StateMachines<C>> WalGroups<C, K, M> {
    /// Opens or creates `log/` and `registry/` in `dir`, and blocks while it verifies them. The rest of `dir`
    /// is free for the states. `identity` names the host, and `codec` encodes the log's entries and node ids.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. It checks that the log and the registry belong to each other before it writes to
    /// either.
    pub fn open(
        dir: impl AsRef<Path>,
        identity: &Identity,
        machines: M,
        codec: K,
    ) -> Result<Self, OpenError> {
        Self::open_with(dir, identity, machines, codec, &WalOptions::default())
    }

    /// As [`open`](Self::open), with options for the log.
    pub fn open_with(
        dir: impl AsRef<Path>,
        identity: &Identity,
        machines: M,
        _codec: K,
        options: &WalOptions,
    ) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        let (log_dir, registry_dir, mut checked) = (dir.join("log"), dir.join("registry"), None);
        // The check runs under the log's lock.
        let log = HostLog::open_checked(&log_dir, identity, options, |logs| {
            let Stored { ids, records } = Stored::read(&registry_dir)?;
            // The log is created first, so a crash leaves it without a registry, but never the reverse.
            if ids.is_some() && !inspect::exists(&log_dir).map_err(|error| About(&log_dir).io(error))? {
                return Err(About(&log_dir).damaged("the log is missing, though its registry is there"));
            }
            let registry = Registry::decode::<K>(records).map_err(|error| About(&registry_dir).io(error))?;
            registry.check_logs(&registry_dir, logs.keys().copied())?;
            checked = Some((registry, ids));
            Ok(())
        })?;
        let (registry, ids) = checked.expect("a log opens only after its check");
        let (records, ids) = RecordFiles::open(&registry_dir, ids)?;
        Ok(Self(Arc::new(Lifecycle::new(dir, identity, OwnStates { machines, records }, log, registry, ids))))
    }

    /// The value that it was opened with.
    pub fn state_machines(&self) -> &M {
        &self.0.backend().machines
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

impl<C: TypeConfig, K: EntryCodec<C>, M: StateMachines<C>> Groups<C> for WalGroups<C, K, M> {
    type Log = WalLog<C, K>;
    type StateMachine = M::StateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, C::NodeId)>> {
        Ok(self.0.registry().nodes())
    }

    fn owner(&self) -> Option<Owner> {
        Some(self.0.owner())
    }

    /// Unlike an invitation and `Host::open`, this call may reuse the id of a removed node, for example to
    /// restore a backup.
    async fn open(&self, group: GroupId, id: C::NodeId) -> io::Result<(WalLog<C, K>, M::StateMachine)> {
        self.0.open(group, id, &[]).await
    }

    async fn open_with_data(
        &self,
        group: GroupId,
        id: C::NodeId,
        data: &[u8],
    ) -> io::Result<(WalLog<C, K>, M::StateMachine)> {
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

impl<C: TypeConfig, K: EntryCodec<C>, M> Clone for WalGroups<C, K, M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: TypeConfig, K: EntryCodec<C>, M: StateMachines<C>> fmt::Debug for WalGroups<C, K, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalGroups").field("dir", &self.0.dir()).finish_non_exhaustive()
    }
}

/// The application's states, and the records in files beside them.
struct OwnStates<M> {
    machines: M,
    records: RecordFiles,
}

impl<C: TypeConfig, M: StateMachines<C>> Backend<C> for OwnStates<M> {
    type StateMachine = M::StateMachine;

    async fn save_ids(&self, ids: HostIds) -> io::Result<()> {
        self.records.save_ids(ids).await
    }

    async fn create(&self, node: &HostedNode<C>, record: Record) -> io::Result<()> {
        // No caller sees the error of an invited node.
        self.machines.check(node).inspect_err(|error| {
            tracing::warn!(
                name: "wal.node.rejected", group = node.group, node = %node.id, %error, "the application rejects a new node"
            );
        })?;
        self.records.save(node.group, record).await
    }

    async fn open(&self, node: &HostedNode<C>, _claim: Claim) -> io::Result<M::StateMachine> {
        self.machines.open(node).await
    }

    async fn commit_removal(&self, group: GroupId, record: Record) -> io::Result<()> {
        self.records.save(group, record).await
    }

    async fn finish_removal(
        &self,
        group: GroupId,
        node: Option<&HostedNode<C>>,
        record: Record,
    ) -> io::Result<()> {
        if let Some(node) = node {
            self.machines.delete(node).await?;
        }
        self.records.save(group, record).await
    }
}

fn misuse(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}
