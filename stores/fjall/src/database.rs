//! One fjall database. All calls to fjall and to its tree, lsm-tree, are in this module.
//!
//! Rows enter only by ingestion, which is atomic and durable. fjall's journal would write them once more, and
//! its recovery cannot tell a torn write from corruption. fjall neither keeps up compaction nor applies
//! backpressure for ingestions, so the store does both.
//!
//! fjall creates the database, and the store then opens the tree of its keyspace directly. fjall would open
//! it with the options that it was created with, and would delete compacted files only after later
//! ingestions.

mod compaction;
mod verify;
mod version;
mod writeback;

use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use fjall::{KeyspaceCreateOptions, Slice};
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{CompressionPolicy, PartitioningPolicy, PinningPolicy};
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, SeqNo, SequenceNumberCounter};
use openconsensus_store_common::{invalid_data, watch};

use crate::buffer::Change;
use crate::directory::{Directory, sync_directory};
use crate::keys::Span;

use compaction::{LEVEL_0_FILES, Levels};
use version::Version;
use writeback::TableFiles;

const KEYSPACE: &str = "state";
/// The directories of fjall's list of keyspaces, and of [`KEYSPACE`].
const TREES: [&str; 2] = ["0", "1"];
/// Table files that stay open. fjall's default would use most of the usual limit of 1024.
const OPEN_FILES_MAX: usize = 128;
const TABLE_FILE_BYTES: u64 = 64 << 20;
/// Compaction keeps neither overwritten rows nor old versions: each reader holds its own [`Version`].
const KEEP_NO_HISTORY: SeqNo = SeqNo::MAX;

/// The rows between two ingestions. A compaction replaces the version by one with the same rows.
type Content = Arc<RwLock<Arc<Version>>>;

/// One generation of the state.
pub(crate) struct Database {
    /// Locked while an ingestion finishes, so that no content gets a version with later rows.
    latest: Mutex<Content>,
    tree: AnyTree,
    tables: TableFiles,
    /// The files of fjall's list of keyspaces, which never changes.
    list_files: Vec<PathBuf>,
    /// Dropped last, when the tree has closed its files.
    files: Files,
}

struct Files {
    path: PathBuf,
    is_kept: AtomicBool,
    /// Holds the lock.
    _directory: Arc<Directory>,
}

impl Database {
    /// Creates an empty database, which is removed when dropped unless it is [kept](Self::keep).
    pub(crate) fn create(
        directory: &Arc<Directory>,
        generation: u64,
        cache_bytes: u64,
    ) -> io::Result<Arc<Self>> {
        let path = directory.database(generation);
        if path.try_exists()? {
            fs::remove_dir_all(&path)?;
        }
        openconsensus_store_common::files::create_dir(&path)?;
        let files = Files { path, is_kept: false.into(), _directory: directory.clone() };
        create_files(&files.path)?;
        // fjall does not fsync the names of its keyspaces' directories.
        sync_directory(&files.path.join("keyspaces"))?;
        Self::start(files, cache_bytes)
    }

    /// Opens an existing database. fjall deletes the files that its manifests do not name.
    pub(crate) fn open(
        directory: &Arc<Directory>,
        generation: u64,
        cache_bytes: u64,
    ) -> io::Result<Arc<Self>> {
        let path = directory.database(generation);
        verify::read_required(&path.join("version"))?;
        for keyspace in TREES.map(|name| path.join("keyspaces").join(name)) {
            verify::keyspace(&keyspace)?;
            // A killed process may have left `current` unsynced, and fjall is about to delete what its
            // predecessor names.
            sync_directory(&keyspace)?;
        }
        Self::start(Files { path, is_kept: true.into(), _directory: directory.clone() }, cache_bytes)
    }

    fn start(files: Files, cache_bytes: u64) -> io::Result<Arc<Self>> {
        let (path, next) = (files.path.join("keyspaces").join(TREES[1]), SequenceNumberCounter::default());
        let tables = TableFiles(path.join("tables").into());
        let config = Config::new(path, next.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES_MAX))))
            .with_compaction_filter_factory(Some(Arc::new(tables.clone())))
            // Otherwise the format would depend on whether another crate enables fjall's `lz4`.
            .data_block_compression_policy(CompressionPolicy::disabled())
            // A whole filter or index can exceed a shard of the cache, and then every get reads it again.
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            // Affects only files with unpartitioned filters, which the format allows but this store does not
            // write.
            .filter_block_pinning_policy(PinningPolicy::all(true));
        let tree = guarded(|| config.open())?;
        next.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        let latest = Mutex::new(Arc::new(RwLock::new(Version::of(&tree))));
        let list_files = verify::required_files(&files.path.join("keyspaces").join(TREES[0]))?;
        Ok(Arc::new(Self { latest, tree, tables, list_files, files }))
    }

    /// Fails unless the files that [`open`](Self::open) needs exist.
    pub(crate) fn check_files(&self) -> io::Result<()> {
        let state = self.files.path.join("keyspaces").join(TREES[1]);
        // No compaction deletes the tables of a version that is held.
        let version = self.tree.current_version();
        let tables = version.iter_tables().map(|table| self.tables.0.join(table.id().to_string()));
        let fixed = [self.files.path.join("version"), state.join("current")];
        self.list_files.iter().try_for_each(|path| watch::check_exists(path))?;
        fixed.into_iter().chain(tables).try_for_each(|path| watch::check_exists(&path))?;
        // A compaction may replace the manifest meanwhile.
        let manifest = watch::check_exists(&state.join(format!("v{}", version.id())));
        if self.tree.current_version().id() == version.id() { manifest } else { Ok(()) }
    }

    /// Names the lost file and the remedy, which an error of the tree does not.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        match error.kind() {
            io::ErrorKind::NotFound => self.check_files().err().unwrap_or(error),
            _ => error,
        }
    }

    /// Sets whether the files outlive this value.
    pub(crate) fn keep(&self, is_kept: bool) {
        self.files.is_kept.store(is_kept, Ordering::Release);
    }

    /// Adds changes, which must be in key order, in one atomic and durable step.
    pub(crate) fn ingest(&self, changes: impl Iterator<Item = io::Result<Change>>) -> io::Result<()> {
        let mut ingestion = self.tree.ingestion().map_err(io_error)?;
        let mut writeback = self.tables.writeback();
        for change in changes {
            let (key, value) = change?;
            writeback.add(&key, value.as_deref().unwrap_or_default());
            match value {
                Some(value) => ingestion.write(key, value),
                None => ingestion.write_tombstone(key),
            }
            .map_err(io_error)?;
        }
        let mut latest = self.latest();
        ingestion.finish().map_err(io_error)?;
        *latest = Arc::new(RwLock::new(Version::of(&self.tree)));
        Ok(())
    }

    /// Runs one compaction, and deletes its inputs unless an older view holds them. Returns false if none was
    /// due.
    ///
    /// `state_bytes` is the size of a snapshot of the stored rows, if that was just measured.
    pub(crate) fn compact(&self, state_bytes: Option<u64>) -> io::Result<bool> {
        let (before, levels) = (self.tree.current_version().id(), self.levels());
        let has_changed = || self.tree.current_version().id() != before;
        let is_full =
            levels.needs_full_compaction() || state_bytes.is_some_and(|bytes| levels.exceeds_state(bytes));
        if !is_full {
            let leveled =
                Leveled::default().with_l0_threshold(LEVEL_0_FILES).with_table_target_size(TABLE_FILE_BYTES);
            guarded(|| self.tree.compact(Arc::new(leveled), KEEP_NO_HISTORY))?;
        }
        // Leveled compaction does nothing if it finds no step for its fullest level. A flush must not wait
        // for ever.
        if is_full || (levels.is_backlogged() && !has_changed()) {
            guarded(|| self.tree.major_compact(TABLE_FILE_BYTES, KEEP_NO_HISTORY))?;
        }
        let latest = self.latest();
        let new = Version::of(&self.tree);
        let old = std::mem::replace(&mut *latest.write().unwrap_or_else(PoisonError::into_inner), new);
        drop(latest);
        // Outside the locks: this deletes files.
        drop(old);
        Ok(has_changed())
    }

    /// Whether an ingestion must wait for [`compact`](Self::compact), to bound disk space and the cost of a
    /// read.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.levels().is_backlogged()
    }

    /// The size of its files.
    pub(crate) fn bytes(&self) -> u64 {
        let levels = self.levels();
        levels.upper_bytes + levels.last_bytes
    }

    /// The rows as of now.
    pub(crate) fn stored(self: &Arc<Self>) -> Stored {
        Stored { content: self.latest().clone(), database: self.clone() }
    }

    fn latest(&self) -> MutexGuard<'_, Content> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn levels(&self) -> Levels {
        let version = self.tree.current_version();
        let last_bytes = version.iter_levels().last().map_or(0, |level| level.size());
        Levels {
            runs: version.iter_levels().map(|level| level.run_count()).sum(),
            level_0_runs: version.l0().run_count(),
            level_0_files: version.l0().table_count(),
            upper_bytes: version.iter_levels().map(|level| level.size()).sum::<u64>() - last_bytes,
            last_bytes,
        }
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut()
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(%error, directory = %self.path.display(), "an unused database stays until the next start");
        }
    }
}

/// The rows of a database at one moment.
#[derive(Clone)]
pub(crate) struct Stored {
    content: Content,
    pub(crate) database: Arc<Database>,
}

impl Stored {
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.version().get(key).map_err(io_error)
    }

    pub(crate) fn scan(
        &self,
        span: Span,
    ) -> impl DoubleEndedIterator<Item = io::Result<(Slice, Slice)>> + use<> {
        self.version().scan(&span).map(|row| row.map_err(io_error))
    }

    fn version(&self) -> Arc<Version> {
        self.content.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Creates a database with one empty keyspace. The store ignores the options that fjall keeps in it, and
/// opens the tree directly.
fn create_files(path: &Path) -> io::Result<()> {
    let options =
        || KeyspaceCreateOptions::default().data_block_compression_policy(CompressionPolicy::disabled());
    let database = fjall::Database::builder(path).worker_threads_unchecked(0).open();
    database.and_then(|database| database.keyspace(KEYSPACE, options).map(drop)).map_err(
        |error| match error {
            fjall::Error::Io(error) => error,
            fjall::Error::Storage(error) => io_error(error),
            error => io::Error::other(error),
        },
    )?;
    // fjall preallocates 64 MiB for the journal, which stays empty.
    File::options().write(true).open(path.join("0.jnl"))?.set_len(0)
}

/// Turns a panic of fjall, which some corrupt files cause, into an error. The caller stops using the
/// database.
fn guarded<T>(call: impl FnOnce() -> lsm_tree::Result<T>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(io_error),
        Err(_) => Err(invalid_data("fjall panicked while it read its files")),
    }
}

fn io_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => match error.kind() {
            // A short file, or a corrupt offset.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput => {
                invalid_data(format!("a file of the database is truncated or corrupt ({error})"))
            }
            _ => error,
        },
        error => invalid_data(format!("the database fails fjall's integrity check ({error})")),
    }
}
