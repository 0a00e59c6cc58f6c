//! Creates a new cluster from a backup, or from the survivors of one that has lost its quorum for good.
//!
//! - [`BackupFile::download`] saves a backup, and [`restore`] creates a cluster from it.
//! - [`Survey::take`] inspects the survivors, [`Survey::choose`] picks one, and [`recover`] creates a cluster
//!   from a copy of it.
//!
//! The functions block on the disk, so do not call them on a runtime that runs a node. The new data directory
//! appears completely or not at all.

mod backup;
mod copy;
mod survey;
mod witnesses;

use std::collections::BTreeSet;
use std::path::PathBuf;

use openconsensus::{
    ClusterId, RepairOptions, TokioRuntime, WitnessReplay, recover_cluster_with, restore_cluster_with,
};
use openconsensus_network_grpc::cluster::format_id;

use crate::Store;
use crate::address::parse_reachable;
use crate::node::fencing::check_file::CheckFile;
use crate::node::fencing::history_file::HistoryFile;
use crate::node::fencing::{NO_ADDRESS, Targets};
use crate::node::id_file;
use crate::process::data_dir::check_outside;
use crate::process::new_directory::NewDirectory;
use crate::process::outcome::{Failure, Result};
use crate::process::progress::Progress;
use crate::store::{Identity, StoreOptions};

pub use crate::store::inspection::{Inspection, Survivor};
pub use backup::{BackupFile, BackupInfo};
pub use survey::{Choice, Survey};

/// The first node of a new cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Target {
    /// Its data directory, which must be empty or missing.
    pub data_dir: PathBuf,
    /// The address at which other nodes will reach it.
    pub address: String,
    /// Sets the lowest term of the new cluster.
    pub options: RepairOptions,
    /// The settings with which its store is opened.
    pub store_options: StoreOptions,
    /// Shows the current step. Hidden by default.
    pub progress: Progress,
}

impl Target {
    /// A target with default options.
    pub fn new(data_dir: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        Self {
            data_dir: data_dir.into(),
            address: address.into(),
            options: RepairOptions::default(),
            store_options: StoreOptions::default(),
            progress: Progress::hidden(),
        }
    }

    fn options_for(&self, old_nodes: OldNodes) -> RepairOptions {
        if old_nodes == OldNodes::Ignore { self.options.clone().no_fence() } else { self.options.clone() }
    }

    fn claim(&self) -> Result<NewDirectory> {
        parse_reachable(&self.address).map_err(Failure::usage)?;
        NewDirectory::create(&self.data_dir)
    }
}

/// What a restored or recovered cluster does about the nodes of the old cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OldNodes {
    /// It stops each one that it reaches, and keeps it from restarting. But its node does not start while
    /// they have a quorum.
    Fence,
    /// It leaves them alone: for a rehearsal on a copy of a live cluster's data.
    Ignore,
    /// As [`Fence`](Self::Fence), but it also stops a quorum that serves, whose later writes are then lost.
    ReplaceLive,
}

/// A cluster with one member, which is ready to start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewCluster {
    /// Its name, which is that of the old cluster.
    pub cluster: String,
    /// Its new id.
    pub cluster_id: ClusterId,
    /// The id of its member.
    pub id: u64,
}

/// As [`restore_with`] and [`OldNodes::Fence`].
///
/// # Errors
///
/// As for `restore_with`.
pub async fn restore<S: Store>(
    store: &S,
    backup: &BackupFile<S>,
    id: Option<u64>,
    target: &Target,
) -> Result<NewCluster> {
    restore_with(store, backup, id, OldNodes::Fence, target).await
}

/// Creates a cluster from a backup. Its node gets `id`, or a random one.
///
/// It fences the nodes of the backup's cluster that contact it, and those at its own [expected
/// addresses](crate::NodeBuilder::peers) if its node is one of them.
///
/// # Errors
///
/// The store cannot install the backup, or the target is not empty. Nothing is left in the target.
pub async fn restore_with<S: Store>(
    store: &S,
    backup: &BackupFile<S>,
    id: Option<u64>,
    old_nodes: OldNodes,
    target: &Target,
) -> Result<NewCluster> {
    let (cluster, id) = (backup.info().cluster.clone(), id.unwrap_or_else(id_file::generate));
    let new = target.claim()?;
    let (log, state, _) = store.open(new.path(), &Identity::new(&cluster, id), &target.store_options)?;
    let (address, options) = (target.address.clone(), target.options_for(old_nodes));
    let snapshot = backup.snapshot(target.progress.clone())?;
    let ancestor = snapshot.meta.membership.membership.cluster();
    let former_members = Vec::from_iter(snapshot.meta.membership.membership.nodes().values().cloned());
    let restored =
        restore_cluster_with(id, [(id, address)].into(), TokioRuntime, log, state, snapshot, options).await;
    let cluster_id = restored.map_err(Failure::refused)?;
    if old_nodes != OldNodes::Ignore && !ancestor.is_none() {
        let mut targets = Targets::load(new.path())?;
        targets.nodes.insert((ancestor, NO_ADDRESS.into()));
        targets.save_in(new.path())?;
    }
    finish(new, old_nodes, &[ancestor], former_members, NewCluster { cluster, cluster_id, id })
}

/// Creates a cluster from a copy of `survivor`, whose id its node keeps. It replays the logs of the witnesses
/// that the survey has found to continue the survivor's. **Acknowledged writes that all of them lack are
/// lost**, so pick it with [`Survey::choose`].
///
/// # Errors
///
/// The survivor is running or unreadable, or the target is not empty. Nothing is left in the target.
pub async fn recover<S: Store>(
    store: &S,
    survivor: &Survivor<S::Types>,
    old_nodes: OldNodes,
    target: &Target,
) -> Result<NewCluster> {
    let Survivor { dir, cluster, id, replays, .. } = survivor;
    let witnesses = replays.iter().map(|(dir, _)| dir);
    check_outside(&target.data_dir, &Vec::from_iter(witnesses.clone().chain([dir]).cloned()))?;
    let new = target.claim()?;
    let mut opened = copy::open(store, survivor, &new, target)?;
    for witness in witnesses {
        if witnesses::replay::<S>(*id, opened, witness, &new, target).await? != WitnessReplay::Replayed {
            let (witness, dir) = (witness.display(), dir.display());
            return Err(Failure::refused(format!(
                "{witness} or {dir} has changed: stop its node, and start over"
            )));
        }
        opened = copy::reopen(store, survivor, &new, target)?;
    }

    target.progress.describe("creating the new cluster");
    let (log, state, _) = opened;
    let (address, options) = (target.address.clone(), target.options_for(old_nodes));
    let recovered = recover_cluster_with(*id, address, TokioRuntime, log, state, options).await;
    let cluster_id = recovered.map_err(Failure::refused)?;

    let (_, mut memberships) = survey::read::<S>(copy::reopen(store, survivor, &new, target)?).await?;
    memberships.retain(|old| old.cluster() != cluster_id && !old.cluster().is_none());
    if old_nodes != OldNodes::Ignore {
        // The survivor may itself be fencing an even older cluster.
        let mut targets = Targets::load(dir)?;
        for old in &memberships {
            targets.nodes.extend(old.nodes().values().map(|address| (old.cluster(), address.clone())));
        }
        targets.save_in(new.path())?;
    }
    let ancestors = Vec::from_iter(memberships.iter().map(|old| old.cluster()));
    let members = BTreeSet::from_iter(memberships.iter().flat_map(|old| old.nodes().values().cloned()));
    let created = NewCluster { cluster: cluster.clone(), cluster_id, id: *id };
    finish(new, old_nodes, &ancestors, Vec::from_iter(members), created)
}

fn finish(
    dir: NewDirectory,
    old_nodes: OldNodes,
    ancestors: &[ClusterId],
    former_members: Vec<String>,
    new: NewCluster,
) -> Result<NewCluster> {
    if old_nodes != OldNodes::ReplaceLive {
        CheckFile::new(format_id(new.cluster_id), former_members).save_in(dir.path())?;
    }
    let sources = ancestors.iter().filter(|_| old_nodes == OldNodes::Ignore);
    HistoryFile::new(sources.copied().map(format_id).collect()).save_in(dir.path())?;
    id_file::write(dir.path(), new.id)?;
    dir.finish()?;
    Ok(new)
}
