//! `Store`: the database that all replicas of a host share.
//!
//! A region stores its rows in a *space*, a number that prefixes each key. After a split both halves stay in
//! the same space, so nothing is copied. A snapshot is installed into a new space, so it never mixes with the
//! rows of an old replica.
//!
//! The database allows one write transaction at a time, so one thread group-commits the work of all replicas.
//! Commits are normally not fsynced, because the logs can replay what a crash loses. An fsynced commit, which
//! also makes all earlier ones durable, precedes every log purge and every removal of a replica.

use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError};

use futures::channel::oneshot;
use openconsensus::{AppliedState, GroupId};
use openconsensus_redb::group_commit::GroupCommit;
use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::directory::{self, Directory};
use crate::region::{Key, Region};
use crate::versions::{
    LOCKS, Lock, MARKS, Rows, Timestamp, VERSIONS, Version, decode, encode, io_error, row_bytes,
};

mod identity;
mod open;
mod view;
mod writer;

pub(crate) use identity::Identity;
pub(crate) use open::{CACHE_MIB, Checked};
pub(crate) use view::View;
use writer::{Completion, Job, Mode, SYNC_IDLE, Shared, Writer, report};

/// The metadata of each replica, by group.
const REPLICAS: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("replicas");
const APPLIED: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("applied");
/// Tombstones of removed replicas, by group and replica id.
const REMOVED: TableDefinition<'static, (u64, u64), ()> = TableDefinition::new("removed");
/// Singleton rows, such as the directory's state and the next free space.
const SINGLE: TableDefinition<'static, &'static str, &'static [u8]> = TableDefinition::new("single");
const DIRECTORY: &str = "directory";
/// The oracle's timestamp. It has its own row, because it changes much more often than the rest of the
/// directory.
const TIME: &str = "time";
/// The current and former hosts of the directory.
const HOSTS: &str = "hosts";
const NEXT_SPACE: &str = "next space";
const FORMAT: &str = "format";

/// The version of rows, snapshots and logged commands. Raise it when their bytes or the effect of a command
/// change.
pub(crate) const FORMAT_NOW: u64 = 3;

/// The oldest format that this program reads. Format 3 only adds to it.
const FORMAT_OLDEST: u64 = 2;

/// A region is restoring while its first key has a rollback mark with this timestamp, which no transaction
/// has and GC never reaches. As a row, it travels in snapshots. On any other key, where a merge may leave it,
/// it means nothing.
pub(crate) const RESTORING: Timestamp = Timestamp::MAX;

/// A replica's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    /// Its node id in the group.
    pub(crate) id: u64,
    pub(crate) region: Region,
    pub(crate) space: u64,
    /// The approximate size of its keys and values.
    pub(crate) bytes: u64,
    /// The GC safe point. Reads at earlier timestamps are rejected, and so are transactions that started
    /// earlier.
    pub(crate) collected: Timestamp,
    /// Every write commits after this timestamp. A region that was merged into this one may have served reads
    /// up to it.
    pub(crate) since: Timestamp,
    /// It has applied nothing yet, so its log may not exist.
    pub(crate) is_new: bool,
}

impl Replica {
    /// The key of the row [`RESTORING`].
    fn restoring_mark(&self) -> (u64, &[u8], Timestamp) {
        (self.space, &self.region.start, RESTORING)
    }
}

/// A host's database. Clones are cheap and share it.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
    writer: Arc<GroupCommit<Writer>>,
    threads: Threads,
}

/// Where writes and long reads run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Threads {
    Own,
    /// For simulations.
    Callers,
}

/// All tables of a write transaction.
pub(crate) struct Tables<'t> {
    versions: Table<'t, (u64, &'static [u8], u64), &'static [u8]>,
    locks: Table<'t, (u64, &'static [u8]), &'static [u8]>,
    marks: Table<'t, (u64, &'static [u8], u64), ()>,
    replicas: Table<'t, u64, &'static [u8]>,
    applied: Table<'t, u64, &'static [u8]>,
    removed: Table<'t, (u64, u64), ()>,
    single: Table<'t, &'static str, &'static [u8]>,
    /// Applied states to keep in memory, if the transaction allows it.
    deferred: Option<Vec<(GroupId, AppliedState<Shard>)>>,
}

impl Store {
    /// Opens or creates a database file. Verifies every page now, and again whenever it is read from disk.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file is corrupt, `Unsupported` if it is intact but has another format. Both leave
    /// it unchanged.
    pub fn open(file: &Path) -> io::Result<Self> {
        Checked::open(file, CACHE_MIB)?.accept()
    }

    /// An in-memory database for simulations. It writes on the caller's thread.
    ///
    /// # Errors
    ///
    /// The database cannot be initialized, which is not expected in memory.
    pub fn in_memory() -> io::Result<Self> {
        Self::simulated(redb::backends::InMemoryBackend::new())
    }

    /// Like [`in_memory`](Self::in_memory), on a simulated disk.
    ///
    /// # Errors
    ///
    /// The backend fails.
    pub fn simulated(backend: impl redb::StorageBackend) -> io::Result<Self> {
        let database = Database::builder().create_with_backend(backend).map_err(io::Error::other)?;
        Self::with(database, Threads::Callers)
    }

    fn with(database: Database, threads: Threads) -> io::Result<Self> {
        // Creates any missing tables.
        let mut transaction = database.begin_write().map_err(io::Error::other)?;
        transaction.set_quick_repair(true);
        Tables::open(&transaction)?
            .single
            .insert(FORMAT, encode(&FORMAT_NOW)?.as_slice())
            .map_err(io_error)?;
        transaction.commit().map_err(io::Error::other)?;
        let shared = Arc::new(Shared::new(database));
        let (database, fault, writer) =
            (shared.database.clone(), shared.fault.clone(), Writer::new(shared.clone()));
        let writer = match threads {
            Threads::Own => GroupCommit::spawn("shards-store", database, fault, writer, SYNC_IDLE)?,
            Threads::Callers => GroupCommit::inline(database, fault, writer),
        };
        Ok(Self { shared, writer: Arc::new(writer), threads })
    }

    /// Waits until the store finds a corrupt page, or a write finds an undecodable row. All later reads and
    /// writes fail.
    pub(crate) async fn failed(&self) -> io::Error {
        self.shared.fault.wait().await
    }

    /// Runs `work` in a transaction that other jobs may share, and returns after the commit. With
    /// `is_durable` the commit is fsynced, which also makes all earlier ones durable. After a disk error,
    /// none of the work is committed.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        is_durable: bool,
        work: impl FnOnce(&mut Tables<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run(if is_durable { Mode::Durable } else { Mode::Complete }, work).await
    }

    /// Like an unsynced [`write`](Self::write), but [`Tables::advance_applied`] may leave its row for a later
    /// commit.
    pub(crate) async fn apply<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Tables<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.run(Mode::Deferred, work).await
    }

    /// The applied state of a replica that has no batch in flight. In a [`View`], only the membership is
    /// current.
    pub(crate) fn applied(&self, group: GroupId) -> io::Result<AppliedState<Shard>> {
        let deferred = self.shared.deferred().get(&group).cloned();
        deferred.map_or_else(|| self.read()?.applied(group), Ok)
    }

    /// Runs a long read without blocking the async runtime.
    pub(crate) async fn read_in_background<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let view = self.read()?;
        if self.threads == Threads::Callers {
            return read(&view);
        }
        let (respond, response) = oneshot::channel();
        std::thread::Builder::new()
            .name("shards-read".into())
            .spawn(move || drop(respond.send(read(&view))))?;
        response.await.map_err(io::Error::other)?
    }

    async fn run<T: Send + 'static>(
        &self,
        mode: Mode,
        work: impl FnOnce(&mut Tables<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let fault = self.shared.fault.clone();
        fault.check()?;
        let (respond, response) = oneshot::channel();
        let work = move |tables: &mut Tables<'_>| -> Completion {
            let result = work(tables).inspect_err(|error| report(&fault, error));
            Box::new(move |committed| drop(respond.send(committed.and(result))))
        };
        self.writer.submit(Job { work: Box::new(work), mode });
        let closed = |_| self.shared.fault.check().and(Err(io::Error::other("the database was closed")));
        response.await.unwrap_or_else(closed)
    }

    /// The region of each replica on this host, as that replica has applied it.
    ///
    /// # Errors
    ///
    /// The database cannot be read.
    pub fn regions(&self) -> io::Result<Vec<Region>> {
        let replicas = self.read()?.replicas()?.into_iter();
        Ok(replicas.map(|(id, replica)| Region { id, ..replica.region }).collect())
    }

    /// A consistent view of the latest commit.
    pub(crate) fn read(&self) -> io::Result<View> {
        self.shared.fault.check()?;
        let mut latest = self.shared.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(view) = &latest.1 {
            return Ok(view.clone());
        }
        let transaction = self.shared.database.begin_read().map_err(io::Error::other)?;
        Ok(latest.1.insert(View::new(transaction).map_err(io::Error::other)?).clone())
    }

    /// The number of commits. The data is unchanged while this number is.
    pub(crate) fn commits(&self) -> u64 {
        self.shared.latest.lock().unwrap_or_else(PoisonError::into_inner).0
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl<'t> Tables<'t> {
    fn open(transaction: &'t WriteTransaction) -> io::Result<Self> {
        let opened = (|| {
            Ok::<_, redb::TableError>(Self {
                versions: transaction.open_table(VERSIONS)?,
                locks: transaction.open_table(LOCKS)?,
                marks: transaction.open_table(MARKS)?,
                replicas: transaction.open_table(REPLICAS)?,
                applied: transaction.open_table(APPLIED)?,
                removed: transaction.open_table(REMOVED)?,
                single: transaction.open_table(SINGLE)?,
                deferred: None,
            })
        })();
        opened.map_err(io::Error::other)
    }

    /// The MVCC rows of a space.
    pub(crate) fn rows(&mut self, space: u64) -> Rows<'_, 't> {
        let Self { versions, locks, marks, .. } = self;
        Rows { space, versions, locks, marks, bytes_delta: 0 }
    }

    pub(crate) fn replica(&self, group: GroupId) -> io::Result<Option<Replica>> {
        let replica = self.replicas.get(group).map_err(io_error)?;
        replica.map(|replica| decode(replica.value())).transpose()
    }

    pub(crate) fn put_replica(&mut self, group: GroupId, replica: &Replica) -> io::Result<()> {
        self.replicas.insert(group, encode(replica)?.as_slice()).map(drop).map_err(io_error)
    }

    pub(crate) fn put_applied(&mut self, group: GroupId, applied: &AppliedState<Shard>) -> io::Result<()> {
        self.applied.insert(group, encode(applied)?.as_slice()).map(drop).map_err(io_error)
    }

    /// Records the applied state after a batch. Unless it `is_urgent`, the row may wait for the next durable
    /// commit.
    pub(crate) fn advance_applied(
        &mut self,
        group: GroupId,
        applied: &AppliedState<Shard>,
        is_urgent: bool,
    ) -> io::Result<()> {
        if let Some(deferred) = &mut self.deferred {
            deferred.push((group, applied.clone()));
            if !is_urgent {
                return Ok(());
            }
        }
        self.put_applied(group, applied)
    }

    /// Removes a replica and its rows, and leaves a tombstone.
    pub(crate) fn remove(&mut self, group: GroupId) -> io::Result<()> {
        let Some(replica) = self.replica(group)? else { return Ok(()) };
        self.clear(&replica)?;
        if group == directory::DIRECTORY {
            // A later replica of the directory on this host must start empty.
            self.single.remove(DIRECTORY).map_err(io_error)?;
            self.single.remove(TIME).map_err(io_error)?;
        }
        self.replicas.remove(group).map_err(io_error)?;
        self.applied.remove(group).map_err(io_error)?;
        self.removed.insert((group, replica.id), ()).map(drop).map_err(io_error)
    }

    /// Removes the rows of a replica.
    pub(crate) fn clear(&mut self, replica: &Replica) -> io::Result<()> {
        let Region { start, end, version, .. } = &replica.region;
        if *version == 0 { Ok(()) } else { self.rows(replica.space).clear(start, end) }
    }

    pub(crate) fn is_restoring(&self, replica: &Replica) -> io::Result<bool> {
        Ok(self.marks.get(replica.restoring_mark()).map_err(io_error)?.is_some())
    }

    pub(crate) fn set_restoring(&mut self, replica: &Replica, is_restoring: bool) -> io::Result<()> {
        let mark = replica.restoring_mark();
        if is_restoring { self.marks.insert(mark, ()) } else { self.marks.remove(mark) }
            .map(drop)
            .map_err(io_error)
    }

    pub(crate) fn was_removed(&self, group: GroupId, id: u64) -> io::Result<bool> {
        Ok(self.removed.get((group, id)).map_err(io_error)?.is_some())
    }

    /// Allocates an unused space.
    pub(crate) fn new_space(&mut self) -> io::Result<u64> {
        let space: u64 =
            self.single.get(NEXT_SPACE).map_err(io_error)?.map_or(Ok(1), |next| decode(next.value()))?;
        self.single.insert(NEXT_SPACE, encode(&(space + 1))?.as_slice()).map_err(io_error)?;
        Ok(space)
    }

    pub(crate) fn put_directory(&mut self, directory: &Directory) -> io::Result<()> {
        self.put_time(directory.time)?;
        self.single.insert(DIRECTORY, encode(directory)?.as_slice()).map(drop).map_err(io_error)
    }

    pub(crate) fn put_time(&mut self, time: Timestamp) -> io::Result<()> {
        self.single.insert(TIME, encode(&time)?.as_slice()).map(drop).map_err(io_error)
    }

    /// Whether the replica's data is smaller than `bytes_max`. Measures the rows, because the stored size is
    /// only an estimate after a split.
    pub(crate) fn is_smaller_than(&self, replica: &Replica, bytes_max: u64) -> io::Result<bool> {
        let tables = (&self.versions, &self.locks, &self.marks);
        let rows = view::rows(tables, replica, None, bytes_max as usize)?;
        Ok(rows.iter().map(Row::bytes).sum::<u64>() < bytes_max)
    }

    /// Clears the range of `region` in `space`, for the replica of `group`. Replicas in one space must never
    /// overlap. Any other replica that overlaps the range, because it lags or was merged, first moves to a
    /// new space with all its rows.
    pub(crate) fn claim_range(&mut self, group: GroupId, space: u64, region: &Region) -> io::Result<()> {
        for (other, replica) in view::replicas(&self.replicas)? {
            let is_known = replica.region.version != 0;
            if other == group || replica.space != space || !is_known || !replica.region.overlaps(region) {
                continue;
            }
            let rows = view::rows((&self.versions, &self.locks, &self.marks), &replica, None, usize::MAX)?;
            self.clear(&replica)?;
            let moved = Replica { space: self.new_space()?, ..replica };
            rows.iter().try_for_each(|row| self.put_row(moved.space, row))?;
            self.put_replica(other, &moved)?;
        }
        self.rows(space).clear(&region.start, &region.end)
    }

    pub(crate) fn put_hosts(&mut self, hosts: &Vec<String>) -> io::Result<()> {
        self.single.insert(HOSTS, encode(hosts)?.as_slice()).map(drop).map_err(io_error)
    }

    /// Writes a row of a snapshot or merge into `space`.
    pub(crate) fn put_row(&mut self, space: u64, row: &Row) -> io::Result<()> {
        match row {
            Row::Version(key, inverted, bytes) => self
                .versions
                .insert((space, key.as_slice(), *inverted), bytes.as_slice())
                .map(drop)
                .map_err(io_error),
            Row::Lock(key, bytes) => {
                self.locks.insert((space, key.as_slice()), bytes.as_slice()).map(drop).map_err(io_error)
            }
            Row::Mark(key, start) => {
                self.marks.insert((space, key.as_slice(), *start), ()).map(drop).map_err(io_error)
            }
        }
    }
}

/// A region's data, or one snapshot frame of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The metadata of the source replica. Its id and space are meaningless on other hosts.
    pub(crate) replica: Replica,
    /// Only group 0 has it.
    pub(crate) directory: Option<Box<Directory>>,
    pub(crate) rows: Vec<Row>,
}

impl Contents {
    /// The size of its rows. The replica's stored size is only an estimate after a split.
    pub(crate) fn bytes(&self) -> u64 {
        self.rows.iter().map(Row::bytes).sum()
    }
}

/// A row of a region: an MVCC version, a lock or a rollback mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Row {
    Version(#[serde(with = "serde_bytes")] Key, u64, #[serde(with = "serde_bytes")] Vec<u8>),
    Lock(#[serde(with = "serde_bytes")] Key, #[serde(with = "serde_bytes")] Vec<u8>),
    Mark(#[serde(with = "serde_bytes")] Key, u64),
}

impl Row {
    /// Fails if this program cannot decode the row.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self {
            Self::Version(_, _, bytes) => Version::decode(bytes).map(drop),
            Self::Lock(_, bytes) => decode::<Lock>(bytes).map(drop),
            Self::Mark(..) => Ok(()),
        }
    }

    /// Its contribution to the region's size.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Version(key, _, value) | Self::Lock(key, value) => row_bytes(key, value) as u64,
            Self::Mark(key, _) => row_bytes(key, &[]) as u64,
        }
    }
}

#[cfg(test)]
mod gc_tests;
#[cfg(test)]
mod tests;
