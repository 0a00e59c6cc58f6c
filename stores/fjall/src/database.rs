//! One fjall database. All calls to fjall are here.
//!
//! Rows enter only by ingestion, which is atomic and durable. fjall's journal would write them once more, and its recovery cannot tell a
//! torn write from corruption. fjall neither keeps up compaction nor applies backpressure for ingestions, so the store does both, and
//! fjall runs no threads.

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::compaction::Leveled;
use fjall::config::CompressionPolicy;
use fjall::{AbstractTree, Keyspace, KeyspaceCreateOptions, LsmError, Readable, Slice};
use openconsensus_store_common::invalid_data;

use crate::buffer::Change;
use crate::directory::{Directory, sync_directory};
use crate::keys::Span;

const KEYSPACE: &str = "state";
/// Table files that stay open. fjall's default would use most of the usual limit of 1024.
const OPEN_FILES_MAX: usize = 128;

/// One generation of the state.
pub(crate) struct Database {
    keyspace: Keyspace,
    fjall: fjall::Database,
    /// Dropped last, when fjall has closed its files.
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
        let database =
            Self::start(Files { path, is_kept: false.into(), _directory: directory.clone() }, cache_bytes)?;
        // fjall does not fsync the names of its keyspaces' directories.
        sync_directory(&database.files.path.join("keyspaces"))?;
        Ok(database)
    }

    /// Opens an existing database. fjall deletes the files that its manifests do not name.
    pub(crate) fn open(
        directory: &Arc<Directory>,
        generation: u64,
        cache_bytes: u64,
    ) -> io::Result<Arc<Self>> {
        let path = directory.database(generation);
        read_required(&path.join("version"))?;
        // The first is fjall's list of keyspaces.
        for keyspace in ["0", "1"] {
            verify_manifest(&path.join("keyspaces").join(keyspace))?;
        }
        Self::start(Files { path, is_kept: true.into(), _directory: directory.clone() }, cache_bytes)
    }

    fn start(files: Files, cache_bytes: u64) -> io::Result<Arc<Self>> {
        // Otherwise the format would depend on whether another crate enables fjall's `lz4`.
        let options =
            || KeyspaceCreateOptions::default().data_block_compression_policy(CompressionPolicy::disabled());
        let (keyspace, fjall) = guarded(|| {
            let builder = fjall::Database::builder(&files.path).cache_size(cache_bytes);
            let fjall = builder.max_cached_files(Some(OPEN_FILES_MAX)).worker_threads_unchecked(0).open()?;
            Ok((fjall.keyspace(KEYSPACE, options)?, fjall))
        })?;
        Ok(Arc::new(Self { keyspace, fjall, files }))
    }

    /// Sets whether the files outlive this value.
    pub(crate) fn keep(&self, is_kept: bool) {
        self.files.is_kept.store(is_kept, Ordering::Release);
    }

    /// Adds changes, which must be in key order, in one atomic and durable step.
    pub(crate) fn ingest(&self, changes: impl Iterator<Item = io::Result<Change>>) -> io::Result<()> {
        let mut ingestion = self.keyspace.start_ingestion().map_err(io_error)?;
        for change in changes {
            match change? {
                (key, Some(value)) => ingestion.write(key, value),
                (key, None) => ingestion.write_tombstone(key),
            }
            .map_err(io_error)?;
        }
        ingestion.finish().map_err(io_error)
    }

    /// Runs one compaction. Returns false if none was due.
    pub(crate) fn compact(&self) -> io::Result<bool> {
        let tree = &self.keyspace.tree;
        let before = tree.current_version().id();
        let unseen_below = self.fjall.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        guarded(|| Ok(tree.compact(Arc::new(Leveled::default()), unseen_below)?))?;
        Ok(tree.current_version().id() != before)
    }

    /// How many ingestions await compaction. Each one slows down reads.
    pub(crate) fn uncompacted_runs(&self) -> usize {
        self.keyspace.tree.l0_run_count()
    }

    /// The rows as of now.
    pub(crate) fn stored(self: &Arc<Self>) -> Stored {
        Stored { snapshot: self.fjall.snapshot(), database: self.clone() }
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
    snapshot: fjall::Snapshot,
    pub(crate) database: Arc<Database>,
}

impl Stored {
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.snapshot.get(&self.database.keyspace, key).map_err(io_error)
    }

    pub(crate) fn scan(
        &self,
        span: Span,
    ) -> impl DoubleEndedIterator<Item = io::Result<(Slice, Slice)>> + use<> {
        self.snapshot.range(&self.database.keyspace, span).map(|row| row.into_inner().map_err(io_error))
    }
}

/// fjall stores the checksum of a manifest, but does not verify it. It would delete the files that a corrupt one omits, and the whole
/// keyspace if `current` is missing.
fn verify_manifest(keyspace: &Path) -> io::Result<()> {
    let path = keyspace.join("current");
    let current = read_required(&path)?;
    let fields = current.split_first_chunk().and_then(|(number, rest)| Some((*number, *rest.first_chunk()?)));
    let (number, checksum) =
        fields.ok_or_else(|| invalid_data(format!("{} is truncated", path.display())))?;
    let path = keyspace.join(format!("v{}", u64::from_le_bytes(number)));
    if xxhash_rust::xxh3::xxh3_128(&read_required(&path)?) != u128::from_le_bytes(checksum) {
        return Err(invalid_data(format!("the checksum of {} is wrong", path.display())));
    }
    // A killed process may have left `current` unsynced, and fjall is about to delete what its predecessor names.
    sync_directory(keyspace)
}

fn read_required(path: &Path) -> io::Result<Vec<u8>> {
    fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => invalid_data(format!("{} is missing", path.display())),
        _ => error,
    })
}

/// Turns a panic of fjall, which some corrupt files cause, into an error. The caller stops using the database.
fn guarded<T>(call: impl FnOnce() -> fjall::Result<T>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(io_error),
        Err(_) => Err(invalid_data("fjall panicked while it read its files")),
    }
}

fn io_error(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error)) => match error.kind() {
            // A short file, or a corrupt offset.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput => {
                invalid_data(format!("a file of the database is truncated or corrupt ({error})"))
            }
            _ => error,
        },
        fjall::Error::Locked => io::Error::new(io::ErrorKind::ResourceBusy, "the database is in use"),
        error => invalid_data(format!("the database fails fjall's integrity check ({error})")),
    }
}
