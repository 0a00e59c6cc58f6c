//! Opens the log and the state machine of a node in one directory.

use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus::{AppliedState, EntryCodec, MessagePackCodec};
use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_store_state::{Codec, FileSnapshots, SendConfig, StoredConfig};
use openconsensus_wal::{WalLog, WalOptions, inspect};
use rocksdb::DB;

use crate::application::Application;
use crate::database::Database;
use crate::directory::{Directory, delete};
use crate::error::into_io;
use crate::inspect::Inspection;
use crate::schema::{IMPORTED, RECORDS, Schema, format_of};
use crate::state_machine::RocksStateMachine;

pub(crate) const LOG: &str = "log";

/// The log and the state machine of a node.
pub type Stores<C, K = MessagePackCodec> = (WalLog<C, K>, RocksStateMachine<C>);

/// Opens or creates the stores of a node in `dir`: a write-ahead log in `log/`, the database in
/// `state.rocksdb/`, and `snapshots/`. Uses [`MessagePackCodec`]. Blocks.
///
/// # Errors
///
/// See [`OpenError`]. Log and state must belong to `identity` and to each other, and the application must
/// declare each column family that has rows. A rejected database stays unchanged.
pub fn open<C: StoredConfig>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: impl Application<C>,
) -> Result<Stores<C>, OpenError> {
    open_with(dir, identity, application, MessagePackCodec, &WalOptions::default())
}

/// As [`open`], with any codec and the log's options. The stores record the codec's name, and open with no
/// other.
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

/// A locked state that RocksDB has not opened for writing. That would delete the tables that a truncated
/// manifest omits, so all checks come first.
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
