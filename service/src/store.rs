//! `Store`: how a node opens its log and state machine, and the supplied implementations.

pub(crate) mod envelope;
#[cfg(feature = "fjall")]
mod fjall;
pub(crate) mod inspection;
#[cfg(feature = "snapshot-store")]
mod memory;
#[cfg(feature = "redb")]
mod redb;
#[cfg(any(feature = "fjall", feature = "redb"))]
mod tables;

use std::io;
use std::path::Path;

use openconsensus::{ClusterId, EntryCodec, Index, RaftLogStorage, RaftStateMachine, TypeConfig};
use openconsensus_store_common::{About, files};
use openconsensus_store_state::{SendConfig, StoreKind};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::{WalOptions, inspect};

use crate::Error;

#[cfg(feature = "fjall")]
pub use self::fjall::Fjall;
#[cfg(feature = "redb")]
pub use self::redb::Redb;
pub(crate) use inspection::{Inspection, Survivor};
#[cfg(feature = "snapshot-store")]
pub use memory::InMemory;
pub use openconsensus_store_common::{Identity, OpenError};

/// The [`Store::FILES`] of the supplied stores.
pub const SUPPLIED_FILES: &[&str] = &[
    "log",
    "log.redb",
    "snapshots",
    StoreKind::Fjall.marker(),
    StoreKind::Redb.marker(),
    StoreKind::Snapshot.marker(),
];

/// The file or directory that marks each supplied store.
const STATE_MARKERS: [&str; 3] =
    [StoreKind::Redb.marker(), StoreKind::Fjall.marker(), StoreKind::Snapshot.marker()];

/// A [`TypeConfig`] with numeric ids and `host:port` addresses. Implemented automatically.
pub trait NodeTypes: SendConfig + TypeConfig<NodeId = u64, Node = String> {}

impl<C: SendConfig + TypeConfig<NodeId = u64, Node = String>> NodeTypes for C {}

/// Stands for the types of any application, in code that handles no command. Such code is not generic, so it
/// is compiled once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Untyped;

impl TypeConfig for Untyped {
    type Command = ();
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes((): &()) -> u64 {
        0
    }
}

/// Opens the log and the state machine of a node in its data directory. The methods may block.
///
/// The items with defaults serve [recovery](crate::repair). They suit any store that keeps a `WalLog` in the
/// subdirectory `log`. Dropping what [`open`](Self::open) returns must close the files. Recovery recognizes a
/// running node by a [`File::try_lock`] on any of its files, or by a file that changes during the copy.
///
/// [`File::try_lock`]: std::fs::File::try_lock
pub trait Store: Send + Sync + 'static {
    /// The commands and responses.
    type Types: NodeTypes;

    /// Encodes entries, in the log and between peers.
    type Codec: EntryCodec<Self::Types> + Default;

    /// The log.
    type Log: RaftLogStorage<Self::Types>;

    /// The state machine. Exactly-once writes need one that [stores sessions](RaftStateMachine::sessions),
    /// and replica comparison one that [hashes its state](RaftStateMachine::state_digest).
    type StateMachine: RaftStateMachine<Self::Types>;

    /// Reads the state while the node applies commands.
    type Reader: Clone + Send + Sync + 'static;

    /// The files and subdirectories that recovery copies, and that a rejoin retires. `None` for all but those
    /// of the node itself, such as the disk reserve: a rejoin then also moves an operator's files, and
    /// deletes no earlier copy.
    const FILES: Option<&'static [&'static str]> = None;

    /// Whether `dir` holds a store, even a corrupt one. If not, the node counts as new, and accepts only a
    /// directory without foreign files.
    ///
    /// # Errors
    ///
    /// The directory is unreadable, or must not be used.
    fn exists(&self, dir: &Path) -> Result<bool, Error>;

    /// Opens the store in `dir`, or creates it. It must lock the store, and reject the store of another
    /// `identity`.
    ///
    /// # Errors
    ///
    /// The store is corrupt, locked or foreign. It must stay unchanged.
    fn open(&self, dir: &Path, identity: &Identity, options: &StoreOptions) -> Result<Opened<Self>, Error>;

    /// Verifies the log of the stopped node in `dir` without changing it, and returns its owner.
    ///
    /// # Errors
    ///
    /// [`OpenError::Damaged`] if the log is corrupt or missing. Any other error ends the recovery.
    fn verify_log(&self, dir: &Path) -> Result<Identity, OpenError> {
        verify_wal(&dir.join("log"))
    }

    /// Opens the state in `dir`, with a new, empty log: the last resort of recovery. `dir` is a copy that
    /// lacks `log` and `log.redb`.
    ///
    /// # Errors
    ///
    /// [`OpenError::WrongIdentity`] if the state records another owner; recovery then retries with that one.
    /// [`OpenError::Damaged`] if the state is lost too. The default always fails.
    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        options: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        let _ = (identity, options);
        let error = io::Error::other("this store cannot be opened without its log");
        Err(OpenError::Io { file: dir.into(), error })
    }

    /// Inspects the stopped node in `dir` without changing it. With `None`, the default, recovery opens a
    /// copy instead.
    ///
    /// # Errors
    ///
    /// The directory may hold the latest writes, but cannot be read now. That ends the recovery.
    fn inspect(&self, dir: &Path) -> Result<Option<Inspection<Self::Types>>, Error> {
        let _ = dir;
        Ok(None)
    }

    /// Describes why the store in `dir` cannot be opened. Override it to name a command of the program, such
    /// as a migration.
    fn explain(&self, dir: &Path, error: &OpenError) -> String {
        let _ = dir;
        error.to_string()
    }

    /// Called after a graceful stop of the node in `dir`, for what [`Recorded`](crate::Recorded) keeps in
    /// memory.
    #[doc(hidden)]
    fn save_history(&self, dir: &Path, reader: &Self::Reader, cluster: ClusterId) -> io::Result<()> {
        let _ = (dir, reader, cluster);
        Ok(())
    }
}

/// The result of [`Store::open`].
pub type Opened<S> = (<S as Store>::Log, <S as Store>::StateMachine, <S as Store>::Reader);

/// A store that can serve the queries of an [`Application`](crate::Application).
pub trait Queryable: Store {
    /// The state at one log index.
    type View;

    /// Calls `read` with the current state, and returns its result and the index of the last entry in that
    /// state.
    ///
    /// # Errors
    ///
    /// The state is closed or unreadable.
    fn read<T>(reader: &Self::Reader, read: impl FnOnce(&Self::View) -> T) -> io::Result<(T, Index)>;

    /// As [`read`](Self::read), for a query, which runs on a blocking thread and may take long. Override it
    /// if `read` would delay writes or other reads meanwhile. A wrapper of `InMemory` must forward it, or a
    /// slow query stops writes.
    ///
    /// # Errors
    ///
    /// As for `read`.
    fn read_slowly<T>(reader: &Self::Reader, read: impl FnOnce(&Self::View) -> T) -> io::Result<(T, Index)> {
        Self::read(reader, read)
    }
}

/// The operator's settings that concern a store.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StoreOptions {
    /// The size of a WAL segment. `None` for the [default](Self::wal).
    pub segment_bytes: Option<u64>,
    /// The disk space that snapshots must leave free. `None` for the store's default.
    pub free_bytes_min: Option<u64>,
}

impl StoreOptions {
    /// `default` with the operator's segment size, or else with segments of at most 16 MiB.
    pub fn wal(&self, default: WalOptions) -> WalOptions {
        /// Up to four segments are spare or partly used.
        const DEFAULT_BYTES_MAX: u64 = 16 << 20;
        let segment_bytes = self.segment_bytes.unwrap_or(default.segment_bytes.min(DEFAULT_BYTES_MAX));
        WalOptions { segment_bytes, ..default }
    }
}

/// Whether `dir` has the state of a supplied store or a write-ahead log. Opening then reports what is missing
/// or foreign.
///
/// # Errors
///
/// The directory is unreadable.
pub fn has_supplied_store(dir: &Path) -> Result<bool, Error> {
    for marker in STATE_MARKERS {
        if files::len(&dir.join(marker)).map_err(Error::refused)?.is_some() {
            return Ok(true);
        }
    }
    let log = dir.join("log");
    inspect::exists(&log).map_err(|error| Error::refused(format!("cannot read {}: {error}", log.display())))
}

pub(crate) fn verify_wal(log: &Path) -> Result<Identity, OpenError> {
    let exists = inspect::exists(log).map_err(|error| About(log).io(error))?;
    let verified = if exists { inspect::verify(&ReadOnly::new(log))? } else { None };
    Ok(verified.ok_or_else(|| About(log).damaged("the log is missing"))?.header.identity)
}
