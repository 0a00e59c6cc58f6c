//! `States`: the database and the snapshot directory that hold the states of all groups.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures::channel::oneshot;
use futures::{FutureExt, TryFutureExt};
use openconsensus::{AppliedState, GroupId};
use openconsensus_store_state::snapshot::Folder;
use openconsensus_store_state::{Codec, RowDigest, SendConfig, StoreKind};
use openconsensus_wal::lifecycle::Record;
use redb::{Database, ReadTransaction, ReadableDatabase, WriteTransaction};

use super::backend::Replica;
use super::records::put_record;
use super::writer::{Fsync, Job, Work, Writer};
use crate::application::StateTable;
use crate::error::io_error;
use crate::group_commit::{Fault, GroupCommit};
use crate::options::Options;
use crate::reader::{Source, StateReader};
use crate::scope::Scope;
use crate::state_machine::records::{put_applied, remove_records};
use crate::state_machine::unsynced::SYNC_BYTES;
use crate::verified::Integrity;

pub(super) const SNAPSHOTS: &str = "snapshots";

/// Each write is queued at once, and its future resolves after the commit. A write that fails has no effect,
/// unless `fault` is set.
pub(super) struct States<C: SendConfig> {
    pub(super) writer: GroupCommit<Writer<C>>,
    pub(super) database: Arc<Database>,
    pub(super) fault: Fault,
    pub(super) integrity: Integrity,
    pub(super) codec: &'static Codec<C>,
    /// In the order of their names.
    pub(super) tables: Arc<[StateTable]>,
    pub(super) row_digest: Option<RowDigest>,
    pub(super) dir: PathBuf,
    pub(super) cluster: String,
    pub(super) options: Options,
    /// The number of the next [`Scope::Staged`].
    pub(super) staged: AtomicU64,
}

impl<C: SendConfig> States<C> {
    pub(super) fn read(&self) -> io::Result<ReadTransaction> {
        self.fault.check()?;
        self.database.begin_read().map_err(io_error)
    }

    pub(super) fn reader(&self, replica: &Replica) -> StateReader<C> {
        let source = Source::Group { group: replica.group, is_removed: replica.is_removed.clone() };
        StateReader::new(Arc::downgrade(&self.database), source, self.integrity.clone(), self.codec)
    }

    pub(super) fn submit(&self, work: Work<C>) -> impl Future<Output = io::Result<Vec<C::Response>>> + Send {
        let (respond, response) = oneshot::channel();
        self.writer.submit(Job::new(work, respond));
        response.map(|outcome| {
            outcome.unwrap_or_else(|_| Err(io::Error::other("the database's writer panicked")))
        })
    }

    /// Writes about `bytes` without an fsync.
    pub(super) fn write(
        &self,
        bytes: u64,
        write: impl Fn(&WriteTransaction) -> io::Result<()> + Send + 'static,
    ) -> impl Future<Output = io::Result<()>> + Send {
        self.submit(Work::Write { write: Box::new(write), bytes, fsync: Fsync::No }).map_ok(drop)
    }

    /// Also makes all earlier writes durable.
    pub(super) fn write_durably(
        &self,
        write: impl Fn(&WriteTransaction) -> io::Result<()> + Send + 'static,
    ) -> impl Future<Output = io::Result<()>> + Send {
        self.submit(Work::Write { write: Box::new(write), bytes: 0, fsync: Fsync::Yes }).map_ok(drop)
    }

    /// Creates the empty state of a group, atomically with its `record`.
    pub(super) async fn create(&self, group: GroupId, record: Record) -> io::Result<()> {
        let (scope, tables, codec) = (Scope::Group(group), self.tables.clone(), self.codec);
        self.write_durably(move |transaction| {
            tables.iter().try_for_each(|table| table.create(transaction, scope)).map_err(io_error)?;
            put_applied(transaction, scope, codec, &AppliedState::default())?;
            put_record(transaction, group, &record)
        })
        .await
    }

    /// Deletes the state of a group, atomically with writing its `record`.
    pub(super) async fn delete(&self, group: GroupId, record: Record, fsync: Fsync) -> io::Result<()> {
        let (scope, tables) = (Scope::Group(group), self.tables.clone());
        let write = move |transaction: &WriteTransaction| {
            tables.iter().try_for_each(|table| table.delete(transaction, scope)).map_err(io_error)?;
            remove_records(transaction, scope)?;
            put_record(transaction, group, &record)
        };
        self.submit(Work::Write { write: Box::new(write), bytes: 0, fsync }).await.map(drop)
    }

    /// An upper bound on the disk space that [`delete`](Self::delete) needs. Reads all pages of the group.
    pub(super) fn delete_bytes_max(&self, group: GroupId) -> io::Result<u64> {
        let (view, mut pages) = (self.read()?, 0);
        for table in &*self.tables {
            pages += table.pages(&view, Scope::Group(group)).map_err(io_error)?;
        }
        // A custom backend has no file.
        let file_bytes =
            self.dir.join(StoreKind::RedbGroups.marker()).metadata().map_or(0, |file| file.len());
        // Twice what redb needs: 8 bytes to list a freed page, and 2 bits of allocator state for each 4 KiB
        // of the file.
        Ok(16 * pages + file_bytes / 8192 + SYNC_BYTES)
    }

    /// The snapshot directory of a group, which exists from its first snapshot on.
    pub(super) fn snapshot_dir(&self, group: GroupId) -> PathBuf {
        self.dir.join(SNAPSHOTS).join(group.to_string())
    }

    pub(super) fn folder(&self, group: GroupId) -> Folder {
        Folder::new(&self.snapshot_dir(group), self.options.free_bytes_min)
    }

    /// Needs no fsync: opening removes the snapshots that no record names.
    pub(super) fn remove_snapshots(&self, group: GroupId) -> io::Result<()> {
        self.folder(group).remove()
    }
}
