//! Moves an application from [`InMemory`] to a store on disk, keeping its cluster, log and sessions.
//!
//! Each node converts its own data directory when the new program first starts on it. The node keeps its id,
//! vote and log, and the cluster its id, membership, log time, schema version and sessions. Clients need no
//! change, and a write that is retried across the move is applied once and gets its stored response.
//!
//! # The program
//!
//! Keep the old state type. Write the new store's application for the same commands and responses. Implement
//! `ToRedb` or `ToFjall`, whose `fill` copies the old state into the tables, and declare the store as
//! [`Outgrown`]. `tests/it/outgrow.rs` has a complete application.
//!
//! ```text
//! use openconsensus_redb::Transaction;
//! use openconsensus_service::outgrow::{Outgrown, ToRedb, Types};
//! use openconsensus_service::store::Redb;
//!
//! impl ToRedb for Counters {
//!     fn fill(&self, tables: &Transaction<'_>) -> Result<(), BoxError> {
//!         let mut sums = tables.open_table(SUMS)?;
//!         for (name, sum) in &self.0 {
//!             sums.insert(&**name, sum)?;
//!         }
//!         Ok(())
//!     }
//! }
//!
//! // The application's new `Store`. `Tables` implements `openconsensus_redb::Application<Types<Counters>>`.
//! type OnDisk = Outgrown<Counters, Redb<Types<Counters>, Tables>>;
//! ```
//!
//! Raise the newest schema version in the new program, even if it has no new command: `1..=2` in place of
//! `1..=1`. The two stores have different digests for equal states, and a comparison can tell their nodes
//! apart only by that version.
//!
//! Nodes convert snapshots of different entries, and replay the rest of their logs with the new `apply`. Two
//! rules keep them equal:
//!
//! * **The new `apply` does what the old one did.** It returns the same responses, and leaves exactly the
//!   rows that `fill` would write for the old state at that entry. The conversion cannot check this, so test
//!   it, and change behaviour only in a later release.
//! * **`fill` writes nothing for `S::default()`**, because a new node starts with empty tables. Omit a row
//!   that has its initial value, and treat a missing row as that value. The conversion checks this.
//!
//! # The rollout
//!
//! 1. Take a backup, and check that all nodes are up to date. Suspend autopilot and liveness probes if a
//!    conversion could outlast their timeouts: a converting node does not respond.
//! 2. Stop a follower, start the new program on its directory, and wait until it has caught up. It needs disk
//!    space for the new database and one more snapshot. The conversion rejects a `snapshots/` that is a
//!    symbolic link or a mount point.
//! 3. Repeat for each other node, and for the leader last.
//! 4. Compare the replicas. If they are equal, take a new backup and delete `outgrown/`, which has the old
//!    snapshot, in each data directory.
//!
//! Once no old directory is left, you can replace `Outgrown<S, T>` with `T`.
//!
//! # If something goes wrong
//!
//! * If `fill` fails, the disk is full, or a node is running on the directory, the new program does not
//!   start. The old one still opens the data.
//! * If the process or machine crashes, start the new program again, and delete nothing. Until then, other
//!   programs either open the unchanged old data or reject the directory.
//! * A node that needs a snapshot from a leader on the other store stops, with its data unchanged. Convert
//!   the remaining nodes, and start it again. In a cluster of three, writes pause while a second node is
//!   down.
//! * A comparison during the rollout omits the nodes on another store than the leader's. Without a new schema
//!   version they may count as diverged instead, and serve nothing until `clear-divergence` or a comparison
//!   after the rollout.
//! * To use a backup from before the move, restore it with the old program, and then start the new one.
//! * The old program rejects a converted directory. To go back while the leader is unconverted, replace the
//!   converted nodes with empty old ones, one at a time. After that, restore the backup, which loses later
//!   writes.

#[cfg(feature = "fjall")]
mod fjall;
#[cfg(feature = "redb")]
mod redb;
mod target;

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{AppliedState, Index, LogId, MessagePackCodec, RaftStateMachine, TypeConfig};
use openconsensus_snapshot_store::{Options, State, StateReader};
use openconsensus_store_common::{About, files, invalid_data};
use openconsensus_store_state::conversion::Conversion;
use openconsensus_store_state::snapshot::content::{SESSIONS, TableReader};
use openconsensus_store_state::snapshot::{Folder, SnapshotFrames};
use openconsensus_store_state::{Codec, StoreKind};
use openconsensus_wal::{WalLog, inspect};

use crate::store::{Identity, Opened, Queryable, StoreOptions};
use crate::{Error, InMemory, Store};

#[cfg(feature = "fjall")]
pub use self::fjall::ToFjall;
#[cfg(feature = "redb")]
pub use self::redb::ToRedb;
/// The commands, responses and schema of a [`State`], for the new store.
pub use openconsensus_snapshot_store::Types;
use target::{Import, Target};

/// The new store is built with a log of its own, which is discarded.
const STAGING_SEGMENT_BYTES: u64 = 64 << 10;

/// Those of the supplied stores, and of a conversion that has not finished.
const FILES: &[&str] = &[
    "log",
    "log.redb",
    "snapshots",
    StoreKind::Fjall.marker(),
    StoreKind::Redb.marker(),
    StoreKind::Snapshot.marker(),
    "store-conversion",
];

/// The store `T`, which also opens a data directory of `InMemory<S>` by converting it in place.
///
/// `T` is `Redb` or `Fjall`, with the commands and responses of `S`. The conversion rewrites the latest
/// snapshot, with its applied state, sessions and schema version, and keeps the log. The next start completes
/// or repeats an interrupted conversion. The old snapshot stays in `outgrown/` until the operator deletes it.
///
/// The [module](crate::outgrow) has the rules for the new `apply`, and the steps of the rollout.
#[derive(Debug, Default)]
pub struct Outgrown<S, T> {
    store: T,
    old: PhantomData<fn() -> S>,
}

impl<S, T> Outgrown<S, T> {
    /// Wraps a store that has other than the default application or options.
    pub fn new(store: T) -> Self {
        Self { store, old: PhantomData }
    }
}

impl<S: State, T: Target<S>> Store for Outgrown<S, T> {
    type Types = T::Types;
    type Codec = T::Codec;
    type Log = T::Log;
    type StateMachine = T::StateMachine;
    type Reader = T::Reader;

    const FILES: Option<&'static [&'static str]> = Some(FILES);

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        self.store.exists(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, options: &StoreOptions) -> Result<Opened<Self>, Error> {
        let conversion = Conversion::new(dir);
        if conversion.is_interrupted() {
            let _lock = lock_log::<S>(dir, identity, options)?;
            finish(&conversion, dir)?;
        } else if files::len(&dir.join(StoreKind::Snapshot.marker())).map_err(Error::refused)?.is_some() {
            convert(&self.store, &conversion, dir, identity, options)?;
        }
        self.store.open(dir, identity, options)
    }

    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        options: &StoreOptions,
    ) -> Result<Opened<Self>, crate::store::OpenError> {
        self.store.open_without_log(dir, identity, options)
    }
}

impl<S: State, T: Target<S> + Queryable> Queryable for Outgrown<S, T> {
    type View = T::View;

    fn read<R>(reader: &T::Reader, read: impl FnOnce(&T::View) -> R) -> io::Result<(R, Index)> {
        T::read(reader, read)
    }

    fn read_slowly<R>(reader: &T::Reader, read: impl FnOnce(&T::View) -> R) -> io::Result<(R, Index)> {
        T::read_slowly(reader, read)
    }
}

fn convert<S: State, T: Target<S>>(
    store: &T,
    conversion: &Conversion,
    dir: &Path,
    identity: &Identity,
    options: &StoreOptions,
) -> Result<(), Error> {
    // The open log excludes a running node and another conversion.
    let (_lock, _, old) = InMemory::<S>::default().open(dir, identity, options)?;
    tracing::info!("converting {} from the snapshot store", dir.display());
    let options = StoreOptions { segment_bytes: Some(STAGING_SEGMENT_BYTES), ..options.clone() };
    let open_empty = || -> io::Result<T::StateMachine> {
        Ok(store.open(conversion.begin()?, identity, &options).map_err(io::Error::other)?.1)
    };
    let staged = check_schema::<S, T::Types>()
        .and_then(|()| check_initial_state::<S, T>(open_empty()?))
        .and_then(|()| import_snapshot::<S, T>(open_empty()?, dir, old));
    if let Err(error) = staged {
        // If this fails too, the next attempt removes the files.
        let _ = conversion.discard();
        return Err(Error::refused(format!(
            "cannot convert {} from the snapshot store: {error}; the data is unchanged, and the previous program still opens it",
            dir.display()
        )));
    }
    conversion.commit().map_err(|error| unfinished(dir, &error))?;
    finish(conversion, dir)
}

/// The log may have commands of any version that the old program knew.
fn check_schema<S: State, C: TypeConfig>() -> io::Result<()> {
    if S::SCHEMA.newest() <= C::SCHEMA.newest() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the old state has the schema {}, but the new `TypeConfig` has {}: give it `SCHEMA` and `command_version`",
        S::SCHEMA,
        C::SCHEMA
    )))
}

/// A node that joins later may replay the whole log onto empty tables, so those must stand for the initial
/// state.
fn check_initial_state<S: State, T: Target<S>>(mut scratch: T::StateMachine) -> io::Result<()> {
    let applied = AppliedState { last_applied: LogId::new(1, 1), ..AppliedState::default() };
    let empty = block_on(scratch.state_digest())?;
    T::import(&mut scratch, Import { applied, sessions: Vec::new(), state: None })?;
    if block_on(scratch.state_digest())? == empty {
        return Ok(());
    }
    Err(io::Error::other(
        "`fill` writes rows for the default state, but a new node starts with empty tables: omit a row that has its initial value, \
         and treat a missing row as that value",
    ))
}

fn import_snapshot<S: State, T: Target<S>>(
    mut new: T::StateMachine,
    dir: &Path,
    old: StateReader<S>,
) -> io::Result<()> {
    let last = old.read_with_log_id(|_, last| last)?;
    if last == LogId::ZERO {
        // There is no intact snapshot, so the log is complete.
        return Ok(());
    }
    let latest = Folder::new(&dir.join("snapshots"), 0).latest()?;
    let (_, path) = latest.ok_or_else(|| invalid_data("its snapshot has disappeared"))?;
    let (header, frames) = SnapshotFrames::open(&path, Codec::<T::Types>::of::<T::Codec>())?;
    if header.applied.last_applied != last {
        return Err(invalid_data("its snapshot has been replaced"));
    }
    let sessions = session_rows(frames)?;
    T::import(&mut new, Import { applied: header.applied, sessions, state: Some(old) })?;
    // The log may be purged up to here, so lagging peers need a snapshot.
    block_on(new.build_snapshot()).map(drop)
}

/// The sessions and the schema version in use, which all supplied stores encode alike.
fn session_rows(frames: SnapshotFrames) -> io::Result<Vec<([u8; 24], Vec<u8>)>> {
    let (mut tables, mut rows) = (TableReader::new(frames.into_content())?, Vec::new());
    while let Some(table) = tables.next_table()? {
        while let Some((key, value)) = tables.next_pair()? {
            if table.name == SESSIONS {
                let key = key.try_into().map_err(|_| invalid_data("a session key is not 24 bytes long"))?;
                rows.push((key, value));
            }
        }
    }
    Ok(rows)
}

/// Opens the log of a half-converted directory, which checks its owner and excludes another conversion.
fn lock_log<S: State>(
    dir: &Path,
    identity: &Identity,
    options: &StoreOptions,
) -> Result<WalLog<Types<S>, MessagePackCodec>, Error> {
    let log = dir.join("log");
    // Opening would create an empty log, and the node would forget its vote.
    if !inspect::exists(&log).map_err(|error| Error::refused(About(&log).io(error)))? {
        return Err(Error::refused(About(&log).damaged("the log is missing")));
    }
    WalLog::open(&log, identity, &options.wal(Options::default().wal)).map_err(Error::refused)
}

fn finish(conversion: &Conversion, dir: &Path) -> Result<(), Error> {
    while conversion.step().map_err(|error| unfinished(dir, &error))? {}
    tracing::info!(
        "converted {}; delete {} once all nodes are converted and their replicas are equal",
        dir.display(),
        conversion.outgrown().display()
    );
    Ok(())
}

fn unfinished(dir: &Path, error: &io::Error) -> Error {
    Error::refused(format!(
        "cannot finish converting {}: {error}; delete nothing, fix the cause, and start this program again",
        dir.display()
    ))
}
