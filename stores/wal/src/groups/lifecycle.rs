//! The order of writes that makes the creation and removal of a node survive a crash, for
//! [`WalGroups`](super::WalGroups) and `RedbGroups`. They differ in where the records and states are.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use openconsensus::{
    APPLICATION_DATA_BYTES_MAX, DeploymentId, EntryCodec, GroupId, HostOptions, MaybeSend, Owner, TypeConfig,
};
use openconsensus_store_common::Identity;

use super::registry::Entry;
pub use super::registry::{Claim, HostIds, Record, Registry};
use super::{HostedNode, misuse};
use crate::queue::lock;
use crate::{HostLog, WalLog};

/// Stores the records and the states of a host. Calls for one group never overlap, and each may be repeated
/// after an error or a crash.
pub trait Backend<C: TypeConfig> {
    /// The state machine of a node.
    type StateMachine;

    /// Durably stores the host's ids.
    fn save_ids(&self, ids: HostIds) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Durably stores the `record` that lists a new node.
    fn create(
        &self,
        node: &HostedNode<C>,
        record: Record,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Opens the state of a recorded node. The state machine may keep `claim`.
    fn open(
        &self,
        node: &HostedNode<C>,
        claim: Claim,
    ) -> impl Future<Output = io::Result<Self::StateMachine>> + MaybeSend;

    /// Durably stores a `record` without a node, which commits a removal. It may delete the state atomically
    /// with that.
    fn commit_removal(
        &self,
        group: GroupId,
        record: Record,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Deletes what is left of `node`, and then stores `record`. That must be durable no later than the
    /// group's next record. `node` is `None` if the interrupted removal had none, which only earlier releases
    /// have recorded.
    fn finish_removal(
        &self,
        group: GroupId,
        node: Option<&HostedNode<C>>,
        record: Record,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend;
}

/// The registry, ids and log of a host, and the calls that change them.
pub struct Lifecycle<C: TypeConfig, K: EntryCodec<C>, B> {
    /// Declared before the log, whose lock protects the directory until the backend has closed.
    backend: B,
    log: HostLog<C, K>,
    registry: Registry<C>,
    ids: Mutex<HostIds>,
    /// Held while `ids` change on disk.
    changing_ids: futures::lock::Mutex<()>,
    dir: PathBuf,
    owner: Owner,
}

impl<C: TypeConfig, K: EntryCodec<C>, B: Backend<C>> Lifecycle<C, K, B> {
    /// Joins the parts that the caller has opened in `dir`, and [checked](Registry::check_logs).
    pub fn new(
        dir: &Path,
        identity: &Identity,
        backend: B,
        log: HostLog<C, K>,
        registry: Registry<C>,
        ids: HostIds,
    ) -> Self {
        let owner = Owner::new(&identity.cluster, &identity.node).with_codec(K::NAME);
        let (ids, changing_ids) = (Mutex::new(ids), futures::lock::Mutex::new(()));
        Self { backend, log, registry, ids, changing_ids, dir: dir.into(), owner }
    }

    /// The backend.
    pub fn backend(&self) -> &B {
        &self.backend
    }

    /// The registry.
    pub fn registry(&self) -> &Registry<C> {
        &self.registry
    }

    /// The data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// See `Groups::owner`.
    pub fn owner(&self) -> Owner {
        self.owner.clone()
    }

    /// The durable ids.
    pub fn ids(&self) -> HostIds {
        *lock(&self.ids)
    }

    /// The default options with those ids.
    pub fn host_options(&self) -> HostOptions {
        let HostIds { store, deployment } = self.ids();
        HostOptions::default().store(store).deployment(deployment)
    }

    /// Durably records the deployment.
    ///
    /// # Errors
    ///
    /// Another id is recorded, or the backend fails.
    pub async fn set_deployment(&self, deployment: DeploymentId) -> io::Result<()> {
        let _changing = self.changing_ids.lock().await;
        let ids = self.ids();
        if !ids.deployment.is_none() && ids.deployment != deployment {
            let (dir, recorded) = (self.dir.display(), ids.deployment);
            return Err(misuse(format!("{dir} belongs to deployment {recorded}, not to {deployment}")));
        }
        let ids = HostIds { deployment, ..ids };
        self.backend.save_ids(ids).await?;
        *lock(&self.ids) = ids;
        Ok(())
    }

    /// See `Groups::open_with_data`. It first finishes an interrupted removal.
    ///
    /// # Errors
    ///
    /// The group is open or has another node, `data` is too long, or the log or the backend fails.
    pub async fn open(
        &self,
        group: GroupId,
        id: C::NodeId,
        data: &[u8],
    ) -> io::Result<(WalLog<C, K>, B::StateMachine)> {
        if APPLICATION_DATA_BYTES_MAX < data.len() {
            let (bytes, limit) = (data.len(), APPLICATION_DATA_BYTES_MAX);
            return Err(misuse(openconsensus::OpenError::<C>::DataTooLong { bytes, limit }.to_string()));
        }
        let claim = self.registry.claim(group)?;
        if self.registry.entry(group).is_removing {
            self.remove_claimed(&claim).await?;
        }
        let log = self.log.group(group).await?;
        let mut entry = self.registry.entry(group);
        match entry.node {
            Some(present) if present != id => {
                return Err(misuse(format!("group {group} has node {present} here, not node {id}")));
            }
            Some(_) => {}
            None => {
                entry = Entry { node: Some(id), data: data.to_vec(), ..entry };
                // Durable before the first write of the log or the state, so that each has a record.
                self.backend.create(&entry.hosted(group, id), entry.encode::<K>()?).await?;
                self.registry.set(&claim, entry.clone());
            }
        }
        Ok((log, self.backend.open(&entry.hosted(group, id), claim).await?))
    }

    /// See `Groups::remove`.
    ///
    /// # Errors
    ///
    /// The group is open, or the log or the backend fails.
    pub async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.remove_claimed(&self.registry.claim(group)?).await
    }

    /// Each step is idempotent. The first record is the commit point: after it, a restart lists the removal
    /// as unfinished.
    async fn remove_claimed(&self, claim: &Claim) -> io::Result<()> {
        let group = claim.group;
        // Fails if the log is still open.
        drop(self.log.group(group).await?);
        let mut entry = self.registry.entry(group);
        if let Some(id) = entry.node.take() {
            entry.removed.retain(|other| *other != id);
            entry.removed.push(id);
            entry.is_removing = true;
            // Before the disk has it, so that the next call finishes a removal that fails or is cancelled.
            self.registry.set(claim, entry.clone());
        }
        // Also without a node, because a creation that has failed may have reached the disk.
        self.backend.commit_removal(group, entry.encode::<K>()?).await?;
        if entry.is_removing {
            self.log.remove(group).await?;
            let node = entry.removed.last().map(|id| entry.hosted(group, *id));
            let entry = Entry { is_removing: false, data: Vec::new(), ..entry };
            self.backend.finish_removal(group, node.as_ref(), entry.encode::<K>()?).await?;
            self.registry.set(claim, entry);
        }
        Ok(())
    }
}
