//! Makes an existing database the state of a new node.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use openconsensus_store_common::invalid_data;
use openconsensus_store_state::{SendConfig, misuse};
use openconsensus_wal::inspect;
use rocksdb::DB;
use rocksdb::checkpoint::Checkpoint;

use crate::application::Application;
use crate::directory::Directory;
use crate::error::into_io;
use crate::inspect::list_families;
use crate::open::LOG;
use crate::schema::{APPLIED, RECORDS, Schema};

/// Makes the closed database at `existing` the state of a new node in `dir`. Then pass the result of
/// [`open`](crate::open()) to [`import_cluster`](openconsensus::import_cluster); no node starts on it before
/// that. Blocks.
///
/// It opens `existing` for writing, as its own program would, and takes a checkpoint. On one file system,
/// that links the tables instead of copying them.
///
/// # Errors
///
/// `AlreadyExists` if `dir` has a node's data. Otherwise the database is missing, in use or corrupt, or has
/// an undeclared column family.
pub fn import_database<C: SendConfig>(
    existing: impl AsRef<Path>,
    dir: impl AsRef<Path>,
    application: &impl Application<C>,
) -> io::Result<()> {
    let directory = Directory::of(dir.as_ref())?;
    if !directory.databases()?.is_empty() || inspect::exists(&dir.as_ref().join(LOG))? {
        let what = format!("{} has a node's data: import into a new directory", dir.as_ref().display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
    }
    let schema = Schema::of(application)?;
    let names = list_families(existing.as_ref(), &schema)?;
    if let Some(name) = names.iter().find(|name| !schema.families.contains_key(*name)) {
        return Err(misuse(format!(
            "the application does not declare the database's column family {name:?}"
        )));
    }
    check_wal_files(existing.as_ref())?;
    let mut options = schema.options.clone();
    // The default would silently discard the WAL from the first record that it cannot replay.
    options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::TolerateCorruptedTailRecords);
    let families = || names.iter().map(|name| schema.descriptor(name));
    check_tables(
        &DB::open_cf_descriptors_read_only(&options, &existing, families(), false).map_err(into_io)?,
    )?;
    let import = |path: &Path| {
        let source = DB::open_cf_descriptors(&options, &existing, families())?;
        Checkpoint::new(&source)?.create_checkpoint(path)?;
        let db =
            DB::open_cf_descriptors(&schema.options, path, families().chain([schema.descriptor(RECORDS)]))?;
        let records = db.cf_handle(RECORDS).expect("it was just opened");
        db.put_cf(&records, APPLIED, [])?;
        db.flush_cf(&records)
    };
    directory.create(|path| import(path).map_err(into_io)).map(drop)
}

/// Fails if the database has left its latest writes in a `wal_dir`. The import must not consume them there,
/// because `existing` may be a copy.
fn check_wal_files(existing: &Path) -> io::Result<()> {
    let names = |dir: &Path| {
        fs::read_dir(dir).into_iter().flatten().flatten().flat_map(|entry| entry.file_name().into_string())
    };
    let latest = names(existing).filter_map(|name| name.strip_prefix("OPTIONS-")?.parse::<u64>().ok()).max();
    let Some(latest) = latest else { return Ok(()) };
    let options = fs::read_to_string(existing.join(format!("OPTIONS-{latest:06}")))?;
    let wal_dir = options.lines().find_map(|line| line.trim().strip_prefix("wal_dir=")).unwrap_or_default();
    let logs = |dir: &Path| names(dir).filter(|name| name.ends_with(".log"));
    if wal_dir.is_empty()
        || logs(existing).next().is_some() && logs(wal_dir.as_ref()).all(|name| existing.join(name).exists())
    {
        return Ok(());
    }
    Err(misuse(format!(
        "the database has the `wal_dir` {wal_dir}: first move its *.log files into {}",
        existing.display()
    )))
}

/// Fails if the manifest omits a table. Opening the database for writing would delete that, because RocksDB
/// takes a truncated manifest for a crash.
fn check_tables(read_only: &DB) -> io::Result<()> {
    let live = read_only.live_files().map_err(into_io)?;
    let live: BTreeSet<_> = live.iter().map(|file| file.name.trim_start_matches('/')).collect();
    for entry in fs::read_dir(read_only.path())? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".sst") && !live.contains(&*name) {
            return Err(invalid_data(format!(
                "the manifest in {} omits the table {name}, so the database is in use, has crashed, or is corrupt. \
                 Back it up, check its rows with its own program, and close it cleanly",
                read_only.path().display()
            )));
        }
    }
    Ok(())
}
