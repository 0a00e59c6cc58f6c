//! `kv backup`, `restore` and `recover`, from the service crate.

use openconsensus_service::{Program, cli};

use crate::KvProgram;
use crate::outcome::{Exit, Result};
use crate::serve::KvStore;

pub use cli::{RecoverArgs, RestoreArgs};

/// The flags of `kv backup`.
pub type BackupArgs = cli::BackupArgs<KvProgram>;

/// Writes a backup of a running cluster.
///
/// # Errors
///
/// See [`cli::backup()`].
pub async fn backup(args: BackupArgs) -> Result<Exit> {
    cli::backup::<KvProgram, KvStore>(args).await
}

/// Creates a cluster from a backup, or only verifies the backup.
///
/// # Errors
///
/// See [`cli::restore()`].
pub async fn restore(args: RestoreArgs) -> Result<Exit> {
    cli::restore(args, &KvProgram::PROFILE, &KvStore::OFFLINE).await
}

/// Creates a cluster from the most up-to-date survivor.
///
/// # Errors
///
/// See [`cli::recover()`].
pub async fn recover(args: RecoverArgs) -> Result<Exit> {
    cli::recover(args, &KvProgram::PROFILE, &KvStore::OFFLINE).await
}
