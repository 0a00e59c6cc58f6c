//! Opens the stores in a node's data directory, and starts Raft on them.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use openconsensus::{Raft, StartError};
use openconsensus_network_grpc::GrpcNetwork;
use openconsensus_store_common::files;
use openconsensus_store_common::reserve::Reserve;

use super::pin::HeldRuntime;
use super::plan::{FIRST_START, Plan};
use super::{fencing, id_file, retired, witness};
use crate::Store;
use crate::process::outcome::{Failure, Result};
use crate::store::{Identity, StoreOptions};

#[expect(clippy::large_enum_variant, reason = "clippy takes the generic stores for empty")]
pub(super) enum Stores<S: Store> {
    Full(S::Log, S::StateMachine),
    Witness(witness::Stores<S>),
}

impl<S: Store> Stores<S> {
    /// A task that fails when files are lost that Raft would not miss while the node is idle. Other stores
    /// stop Raft themselves.
    pub(super) fn watch(&self) -> BoxFuture<'static, Result<()>> {
        match self {
            Self::Full(..) => pending().boxed(),
            Self::Witness(stores) => stores.watch(),
        }
    }

    pub(super) async fn start(
        self,
        id: u64,
        plan: &Plan,
        network: GrpcNetwork<S::Types, S::Codec>,
    ) -> Result<Raft<S::Types>> {
        let (mut config, has) = (plan.raft_config(), |name: &str| plan.data_dir.join(name).exists());
        // The operator lifts a fence by deleting a file.
        config.unstable.ignores_stored_fence = !has(fencing::MARKER);
        config.unstable.replaces_live_ancestor = has(fencing::TARGETS) && !has(fencing::check_file::NAME);
        let runtime = HeldRuntime::new(plan);
        let started = match self {
            Self::Full(log, state) => Raft::start(id, config, runtime.clone(), network, log, state).await,
            Self::Witness(witness::Stores { log, state, .. }) => {
                Raft::start(id, config, runtime.clone(), network, log, state).await
            }
        };
        let raft = started.map_err(start_failure)?;
        if plan.bootstraps_at_once && !raft.is_initialized() {
            raft.skip_start_wait();
        }
        runtime.admit(Arc::new(raft.clone()), plan).await?;
        Ok(raft)
    }
}

fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Config(error) => Failure::usage(format!("configuration: {error}")),
        error => Failure::refused(error),
    }
}

type Opened<S> = (Stores<S>, <S as Store>::Reader);

/// Opens the stores and the disk reserve. Also returns the node id, and whether the stores are new.
pub(super) async fn open<S: Store>(store: Arc<S>, plan: &Plan) -> Result<(Opened<S>, Reserve, u64, bool)> {
    let (dir, cluster, fixed_id) = (plan.data_dir.clone(), plan.cluster.clone(), plan.id);
    let (reserve_bytes, segment_bytes) = (plan.disk_reserve_bytes, plan.log_segment_bytes);
    let is_witness = plan.is_witness;
    let opened = tokio::task::spawn_blocking(move || {
        let no_reserve = |error: io::Error| {
            Failure::refused(format!("cannot reserve disk space in {}: {error}", dir.display()))
        };
        files::create_dir(&dir).map_err(Failure::refused)?;
        // Before the stores: on a full disk, the reserve is the only space that they can get.
        let reserve = Reserve::open_deferred(&dir, reserve_bytes).map_err(no_reserve)?;
        let options = StoreOptions { segment_bytes, free_bytes_min: reserve.free_bytes_min() };
        let has_stores = |dir: &Path| witness::has_stores(&*store, is_witness, dir);
        if retired::is_pending(&dir)? || !has_stores(&dir)? {
            begin_first_start(&dir)?;
        }
        let claim = id_file::claim(&dir, fixed_id, S::FILES, &has_stores)?;
        let identity = Identity::new(cluster, claim.id);
        let opened = if is_witness {
            witness::open(&*store, &dir, &identity, &options)
                .map(|(stores, reader)| (Stores::Witness(stores), reader))?
        } else {
            store
                .open(&dir, &identity, &options)
                .map(|(log, state, reader)| (Stores::Full(log, state), reader))?
        };
        end_first_start(&dir)?;
        reserve.activate().map_err(no_reserve)?;
        Ok((opened, reserve, claim.id, claim.is_new))
    });
    opened.await.map_err(|error| Failure::fatal(format!("the files could not be opened: {error}")))?
}

fn begin_first_start(dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    let created =
        files::private().create(true).truncate(false).open(&path).and_then(|_| files::sync_dir(dir));
    created.map_err(|error| Failure::refused(format!("cannot create {}: {error}", path.display())))
}

/// Needs no fsync: the next start removes the file again.
fn end_first_start(dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::refused(format!("cannot remove {}: {error}", path.display())))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
