//! Opens the log and the state machine of a node in one directory, and imports a database into it.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use openconsensus::{AppliedState, EntryCodec, MessagePackCodec};
use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_store_state::{Codec, FileSnapshots, SendConfig, StoredConfig, misuse};
use openconsensus_wal::{WalLog, WalOptions, inspect};
use rocksdb::DB;
use rocksdb::checkpoint::Checkpoint;

use crate::application::Application;
use crate::database::Database;
use crate::directory::{Directory, delete};
use crate::error::into_io;
use crate::inspect::{Inspection, list_families};
use crate::schema::{APPLIED, IMPORTED, RECORDS, Schema, format_of};
use crate::state_machine::RocksStateMachine;

const LOG: &str = "log";

/// The log and the state machine of a node.
pub type Stores<C, K = MessagePackCodec> = (WalLog<C, K>, RocksStateMachine<C>);

/// Opens or creates the stores of a node in `dir`: a write-ahead log in `log/`, the database in `state.rocksdb/`,
/// and `snapshots/`. Uses [`MessagePackCodec`]. Blocks.
///
/// # Errors
///
/// See [`OpenError`]. Log and state must belong to `identity` and to each other, and the application must declare
/// each column family that has rows. A rejected database stays unchanged.
pub fn open<C: StoredConfig>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: impl Application<C>,
) -> Result<Stores<C>, OpenError> {
    open_with(dir, identity, application, MessagePackCodec, &WalOptions::default())
}

/// As [`open`], with any codec and the log's options. The stores record the codec's name, and open with no other.
///
/// # Errors
///
/// As for [`open`].
pub fn open_with<C: SendConfig, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: impl Application<C>,
    _codec: K,
    options: &WalOptions,
) -> Result<Stores<C, K>, OpenError> {
    let wal = dir.as_ref().join(LOG);
    let has_log = inspect::exists(&wal).map_err(|error| About(&wal).io(error))?;
    // The state is created first: a crash between the two leaves an unused state without a log.
    let checked = Checked::open::<K>(dir.as_ref(), identity, &application, has_log)?;
    let applied = checked.applied.last_applied;
    if !has_log && is_used(&checked.applied) {
        return Err(
            About(&wal).damaged(format!("the log is missing, though the state is of entry {applied}"))
        );
    }
    let log = WalLog::open_checked(&wal, identity, options, |found| {
        if found.purged.index <= applied.index {
            return Ok(());
        }
        let what = format!("it is of entry {applied}, but the log is purged up to entry {}", found.purged);
        Err(About(&checked.directory.path).damaged(what))
    })?;
    let state = RocksStateMachine::start(checked, identity, application)?;
    log.on_lost_files(state.stopper());
    Ok((log, state))
}

/// Makes the closed database at `existing` the state of a new node in `dir`. Then pass the result of [`open`] to
/// [`import_cluster`](openconsensus::import_cluster); no node starts on it before that. Blocks.
///
/// It opens `existing` for writing, as its own program would, and takes a checkpoint. On one file system, that links
/// the tables instead of copying them. Back it up first: RocksDB takes a truncated manifest for a crash, and deletes the
/// tables that it omits.
///
/// # Errors
///
/// `AlreadyExists` if `dir` has a node's data. Otherwise the database is missing, in use or corrupt, or has an
/// undeclared column family.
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

/// Fails if the database has left its latest writes in a `wal_dir`. The import must not consume them there, because
/// `existing` may be a copy.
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

/// A locked state that RocksDB has not opened for writing. That would delete the tables that a truncated manifest
/// omits, so all checks come first.
pub(crate) struct Checked<C: SendConfig> {
    pub(crate) directory: Directory,
    pub(crate) snapshots: FileSnapshots<C>,
    pub(crate) codec: &'static Codec<C>,
    schema: Arc<Schema>,
    applied: AppliedState<C>,
}

impl<C: SendConfig> Checked<C> {
    pub(crate) fn open<K: EntryCodec<C>>(
        dir: &Path,
        identity: &Identity,
        application: &impl Application<C>,
        has_log: bool,
    ) -> Result<Self, OpenError> {
        let directory = Directory::of(dir)?;
        let about = About(&directory.path);
        let io = |error: io::Error| error.downcast().unwrap_or_else(|error| about.io(error));
        let schema = Arc::new(Schema::of(application).map_err(io)?);
        let codec = Codec::of::<K>();
        // Its lock keeps other processes out of the whole directory.
        let snapshots = open_snapshots::<C, K>(dir, schema.clone()).map_err(io)?;
        let has_owner = directory.check_owner(identity)?;
        let path = match directory.databases().map_err(io)?.pop() {
            Some(path) => path,
            None if has_owner || has_log => return Err(about.damaged("the database is missing")),
            None => directory.create(|path| create_empty(path, &schema)).map_err(io)?,
        };
        let applied = Inspection::open(&path, &schema).and_then(|found| found.check(codec)).map_err(io)?;
        // A killed process may have left a manifest or a rename unsynced.
        files::sync_tree(&directory.path).map_err(io)?;
        if !has_owner {
            if has_log || is_used(&applied) {
                return Err(about.damaged("its file `owner` is missing"));
            }
            directory.set_owner(identity).map_err(io)?;
        }
        Ok(Self { directory, snapshots, codec, schema, applied })
    }

    /// Opens the current database, and deletes what an install has left.
    pub(crate) fn open_database(&self) -> io::Result<Database> {
        let mut paths = self.directory.databases()?;
        let current = paths.pop().ok_or(io::ErrorKind::NotFound)?;
        for path in [&current, &self.directory.next()?] {
            let staged = path.with_extension("snapshot-install");
            paths.extend(staged.exists().then_some(staged));
        }
        paths.iter().for_each(|path| delete(path));
        Database::open(&current, self.schema.clone(), &format_of(self.codec))
    }
}

fn is_used<C: SendConfig>(applied: &AppliedState<C>) -> bool {
    IMPORTED.index < applied.last_applied.index || !applied.membership.membership.is_empty()
}

fn open_snapshots<C: SendConfig, K: EntryCodec<C>>(
    dir: &Path,
    schema: Arc<Schema>,
) -> io::Result<FileSnapshots<C>> {
    let codec = Codec::<C>::of::<K>();
    let verify = move |path: &Path| {
        let checkpoint = Inspection::open(path, &schema)?;
        checkpoint.verify()?;
        checkpoint.check(codec).map(drop)
    };
    let snapshots = FileSnapshots::open::<K>(dir.join("snapshots"))?;
    Ok(snapshots
        .immutable_files(|name| name.ends_with(".sst") || name.ends_with(".blob"))
        .verify_with(verify))
}

fn create_empty(path: &Path, schema: &Schema) -> io::Result<()> {
    let mut options = schema.options.clone();
    options.create_if_missing(true);
    let families = [rocksdb::DEFAULT_COLUMN_FAMILY_NAME, RECORDS].map(|name| schema.descriptor(name));
    DB::open_cf_descriptors(&options, path, families).map(drop).map_err(into_io)
}
