//! `kv backup`, `restore` and `recover`: a new cluster from what is left of an old one.

mod backup;
mod folder;
mod recover;

use std::path::Path;

use clap::Args;
use openconsensus::{
    ClusterId, RepairError, RepairOptions, Snapshot, TokioRuntime, recover_cluster_with, restore_cluster_with,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, Options};
use openconsensus_wal::WalOptions;

use crate::outcome::{Failure, Result, say};
use crate::serve::{Stores, open_stores, open_without_log};

pub use backup::{BackupArgs, RestoreArgs, backup, restore};
pub use recover::{RecoverArgs, recover};

/// The flags that `restore` and `recover` share.
#[derive(Clone, Debug, Args)]
struct TermArgs {
    /// Start in a term above this one, if terms serve as fencing tokens. The first term is always at least the Unix time in seconds
    #[arg(long, value_name = "TERM")]
    after_term: Option<u64>,
}

/// What a new cluster is made of.
enum Origin {
    Backup(Snapshot<Kv>),
    /// What a node has stored.
    Node,
    /// What a node has stored without its log.
    State,
}

/// Makes a new cluster in the data folder `dir`.
async fn found(
    dir: &Path,
    id: u64,
    cluster: &str,
    address: &str,
    origin: Origin,
    term: &TermArgs,
) -> Result<ClusterId> {
    let identity = Identity::new(cluster, id);
    let Stores { log, state_machine, .. } = match origin {
        Origin::State => open_without_log(dir, &identity)?,
        Origin::Backup(_) | Origin::Node => {
            open_stores(dir, &identity, KvApplication, None, &WalOptions::default(), &Options::default())?
        }
    };
    let (node, runtime) = (address.to_owned(), TokioRuntime);
    let options = RepairOptions::default().after_term(term.after_term.unwrap_or(0));
    let founded = match origin {
        Origin::Backup(backup) => {
            restore_cluster_with(id, node, runtime, log, state_machine, backup, options).await
        }
        Origin::Node | Origin::State => {
            recover_cluster_with(id, node, runtime, log, state_machine, options).await
        }
    };
    founded.map_err(|error: RepairError| Failure::refused(error))
}

/// What is to be done with a new cluster.
fn say_next(dir: &Path, id: u64, cluster: &str, address: &str) -> Result<()> {
    say!("a new cluster is in {}. Start it, then add nodes with empty directories:", dir.display())?;
    say!("  kv serve --id {id} --cluster {cluster} --listen {address} --data-dir {}", dir.display())?;
    say!("  kv member add ID=HOST:PORT --endpoints {address} --wait 60, then kv member promote ID")
}
