//! Makes a group of each database that another Raft library has left.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use openconsensus::{GroupId, Groups, RepairError, TokioRuntime, import_cluster};
use openconsensus_store_common::files;
use openconsensus_wal::WalOptions;
use rusqlite::{Connection, OpenFlags};

use crate::Stores;

/// This file exists during an import. A database whose import is unfinished has rows that are in no log.
const MARKER: &str = "importing";

/// Fails if the host in `dir` must not start yet.
pub fn check_finished(dir: &Path) -> Result<()> {
    ensure!(!dir.join(MARKER).try_exists()?, "an import into {} has not finished: repeat it", dir.display());
    Ok(())
}

/// Imports each `TENANT/GROUP.db` below `old`, as a group whose only member is `host`. Returns how many
/// groups are new. Repeat it after a failure.
pub async fn import_all(dir: &Path, host: u64, address: &str, old: &Path) -> Result<usize> {
    let (databases, stores) = (list(old)?, crate::open(dir, host, &WalOptions::default())?);
    File::create(dir.join(MARKER))?.sync_all()?;
    files::sync_dir(dir)?;
    let mut imported = 0;
    for old in databases {
        let is_new = import(&stores, host, address, &old).await;
        imported += usize::from(is_new.with_context(|| old.file.display().to_string())?);
    }
    files::remove(&dir.join(MARKER))?;
    Ok(imported)
}

/// Returns `false` if an earlier call has imported the group.
async fn import(stores: &Stores, host: u64, address: &str, old: &OldDatabase) -> Result<bool> {
    let OldDatabase { tenant, group, file } = old;
    // The group has since moved away, and would exist twice.
    if stores.was_removed(*group, host) {
        return Ok(false);
    }
    if stores.application_data(*group).is_empty() {
        copy(file, &stores.state_machines().dir_of(*group, host, tenant.as_bytes())?)?;
    }
    let (log, state) = stores.open_with_data(*group, host, tenant.as_bytes()).await?;
    ensure!(stores.application_data(*group) == tenant.as_bytes(), "another tenant has group {group}");
    let imported = import_cluster(host, address.to_owned(), TokioRuntime, log, state).await;
    stores.state_machines().readers.lock().expect("no panic").remove(group);
    match imported {
        Ok(_) => Ok(true),
        Err(RepairError::AlreadyInitialized { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Copies a database, with the commits in its WAL. The copy is durable before the group is recorded.
fn copy(from: &Path, dir: &Path) -> Result<()> {
    files::remove(dir)?;
    files::create_dir(dir)?;
    let source = Connection::open_with_flags(from, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    source.backup(rusqlite::MAIN_DB, dir.join("state.db"), None::<fn(_)>)?;
    Ok(files::sync_tree(dir)?)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OldDatabase {
    group: GroupId,
    tenant: String,
    file: PathBuf,
}

fn list(old: &Path) -> Result<Vec<OldDatabase>> {
    let mut databases = Vec::new();
    for dir in fs::read_dir(old).with_context(|| old.display().to_string())? {
        let dir = dir?;
        for file in fs::read_dir(dir.path()).with_context(|| dir.path().display().to_string())? {
            let (file, tenant) = (file?, dir.file_name().to_string_lossy().into_owned());
            if let Some(group) = file.file_name().to_string_lossy().strip_suffix(".db") {
                let group =
                    group.parse().with_context(|| format!("{group}.db is not named after a group"))?;
                databases.push(OldDatabase { group, tenant, file: file.path() });
            }
        }
    }
    ensure!(!databases.is_empty(), "there is no TENANT/GROUP.db in {}", old.display());
    databases.sort();
    Ok(databases)
}
