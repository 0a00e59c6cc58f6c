//! The transactions of the state machine, on the thread that owns the file.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus::{AppliedState, ApplyBatch, LogId, Sessions, StateDigest};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::protocol::{Backend, Failure, SnapshotDir};
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::snapshot::content::with_row_digest;
use openconsensus_store_state::thread::{ThreadBackend, WriteContent};
use openconsensus_store_state::{BoxError, Codec, SendConfig, catch_panic, misuse};
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};

use crate::application::{Application, StateTable, Transaction, apply_batch};
use crate::error::{About, AboutRedb, OpenError, io_error, io_error_from_box};
use crate::options::Options;
use crate::scope::Scope;
use crate::verified::{Background, Integrity};

use super::checked::CheckedState;
use super::content;
use super::dirty_pages::DirtyPages;
use super::records::{put_applied, put_current, remove_current};
use super::staged::{Staged, begin_volatile};
use super::tables::{SESSIONS, load_sessions, read_sessions, store_sessions};
use super::unsynced::{Unsynced, tables_bytes_max};

/// The state of an application. Owned by one thread.
///
/// Invariants:
///
/// - `applied` is the applied state of `pending`, or of the last commit if there is no pending transaction.
/// - `current` is committed, and the entries that it covers are fsynced.
/// - `has_uncommitted` is true while `pending` holds applied batches, and stays true if they are rolled back.
pub(super) struct State<C: SendConfig, A> {
    database: Arc<Database>,
    background: Arc<Background>,
    integrity: Integrity,
    codec: &'static Codec<C>,
    /// Batches share one transaction until a reader needs them. Pages that they change repeatedly are then
    /// copied once, and the fixed cost of a commit is paid once.
    pending: Option<WriteTransaction>,
    /// The session rows that `pending` changes. Most change with every batch, so they are only written at the
    /// commit.
    session_rows: BTreeMap<[u8; 24], Option<Vec<u8>>>,
    has_uncommitted: Arc<AtomicBool>,
    application: A,
    /// Sorted by name.
    tables: Arc<[StateTable]>,
    applied: AppliedState<C>,
    current: Option<Current<C>>,
    snapshots: SnapshotDir<C>,
    options: Options,
    unsynced: Unsynced,
    dirty_pages: DirtyPages,
}

impl<C: SendConfig, A: Application<C>> State<C, A> {
    /// Opens a checked state for writing.
    pub(super) fn accept(checked: CheckedState<C, A>) -> Result<Self, OpenError> {
        let CheckedState { opened, verified, path, tables, folder, options, .. } = checked;
        // The record of the current snapshot must be durable before other snapshot files are removed.
        let (integrity, background) = (verified.integrity(), verified.background.clone());
        let database = verified.accept()?;
        checked.changes.apply(&database, &tables).map_err(|error| About(&path).redb(error))?;
        folder.prepare(opened.current.as_ref().map(|current| current.number), options.snapshots_kept)?;
        Ok(Self {
            database: Arc::new(database),
            background,
            integrity,
            codec: checked.codec,
            pending: None,
            session_rows: BTreeMap::new(),
            has_uncommitted: Arc::default(),
            application: checked.application,
            tables,
            applied: opened.applied,
            current: opened.current,
            snapshots: SnapshotDir::new(
                folder,
                checked.identity.cluster,
                checked.codec,
                options.snapshots_kept,
            ),
            options,
            unsynced: Unsynced::new(&path),
            dirty_pages: DirtyPages::new(),
        })
    }

    pub(super) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    /// Whether an applied batch is uncommitted. A client that has the response to an entry, and then reads
    /// `false` here, sees that entry in a new read transaction.
    pub(super) fn has_uncommitted(&self) -> &Arc<AtomicBool> {
        &self.has_uncommitted
    }

    pub(super) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let Some(first) = batch.entries().first() else { return Ok(Vec::new()) };
        let before = self.applied.last_applied;
        if first.index != before.index + 1 {
            return Err(misuse(format!("entry {first} cannot be applied after entry {before}")));
        }
        self.integrity.check_file()?;
        // An error below rolls back all uncommitted batches. The node applies them again from the log after a
        // restart.
        let transaction = match self.pending.take() {
            Some(transaction) => transaction,
            None => begin_volatile(&self.database)?,
        };
        let tables = Transaction::new(&transaction, &self.tables);
        let responses = catch_panic(|| apply_batch(&self.application, &tables, batch));
        // The application may have ignored a failed read.
        self.integrity.check()?;
        let responses = responses.map_err(io::Error::other)??;
        let rows = (self.codec.session_rows)(batch, &responses)?;
        self.session_rows.extend(rows.into_iter().map(|row| (row.key, row.value)));
        self.applied = batch.applied_state().clone();
        self.pending = Some(transaction);
        self.has_uncommitted.store(true, Ordering::Release);
        self.unsynced.add(batch);
        Ok(responses)
    }

    pub(super) fn import(
        &mut self,
        applied: AppliedState<C>,
        sessions: Vec<([u8; 24], Vec<u8>)>,
        fill: impl FnOnce(&Transaction<'_>) -> Result<(), BoxError>,
    ) -> io::Result<()> {
        let (before, last) = (self.applied.last_applied, applied.last_applied);
        if before.index != 0 || last.index == 0 {
            return Err(misuse(format!("a state of entry {last} cannot be imported after entry {before}")));
        }
        let transaction = self.begin_durable()?;
        let filled = catch_panic(|| fill(&Transaction::new(&transaction, &self.tables)));
        self.integrity.check()?;
        filled.map_err(io::Error::other)?.map_err(io_error_from_box)?;
        store_sessions(&transaction, Scope::Whole, sessions.into_iter().map(|(key, row)| (key, Some(row))))?;
        load_sessions(&transaction.open_table(SESSIONS).map_err(io_error)?, self.codec)?;
        put_applied(&transaction, Scope::Whole, self.codec, &applied)?;
        self.commit_durably(transaction)?;
        self.applied = applied;
        Ok(())
    }

    pub(super) fn sessions(&mut self) -> io::Result<Sessions<C>> {
        self.commit_pending()?;
        let sessions =
            read_sessions(&self.database.begin_read().map_err(io_error)?, Scope::Whole, self.codec)?;
        Ok(with_row_digest(sessions, self.application.row_digest()))
    }

    /// Commits the pending batches without an fsync, so that readers see them. An error loses them, so it
    /// must fail the store.
    pub(super) fn commit_pending(&mut self) -> io::Result<()> {
        match self.pending.take() {
            Some(transaction) => self.commit_applied(transaction),
            None => Ok(()),
        }
    }

    fn commit_applied(&mut self, transaction: WriteTransaction) -> io::Result<()> {
        store_sessions(&transaction, Scope::Whole, std::mem::take(&mut self.session_rows))?;
        put_applied(&transaction, Scope::Whole, self.codec, &self.applied)?;
        transaction.commit().map_err(io_error)?;
        self.has_uncommitted.store(false, Ordering::Release);
        Ok(())
    }

    /// Fsyncs the state if the disk has space. Otherwise the fsync can wait, because the log has every entry,
    /// while a write that runs out of space would fail the store.
    fn sync_if_space(&mut self) -> io::Result<()> {
        if self.unsynced.has_space(self.snapshots.folder()) { self.sync() } else { Ok(()) }
    }

    /// Makes all applied batches durable.
    fn sync(&mut self) -> io::Result<()> {
        let Some(mut transaction) = self.pending.take() else {
            let transaction = self.begin_durable()?;
            return self.commit_durably(transaction);
        };
        transaction.set_durability(Durability::Immediate).map_err(io_error)?;
        transaction.set_quick_repair(true);
        self.commit_applied(transaction)?;
        self.on_synced();
        Ok(())
    }

    /// Begins a transaction whose commit also makes all earlier ones durable. It commits the pending batches
    /// first, because the caller may abort the new transaction.
    fn begin_durable(&mut self) -> io::Result<WriteTransaction> {
        self.commit_pending()?;
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        // This saves the allocator state, which speeds up crash recovery.
        transaction.set_quick_repair(true);
        Ok(transaction)
    }

    fn commit_durably(&mut self, transaction: WriteTransaction) -> io::Result<()> {
        transaction.commit().map_err(io_error)?;
        self.on_synced();
        Ok(())
    }

    fn on_synced(&mut self) {
        self.dirty_pages.on_commit(self.unsynced.written_bytes(), self.background.take_written_bytes());
        self.unsynced.clear();
        self.background.end_writeback();
    }

    /// As [`sync`](Self::sync), but another thread waits for the disk.
    fn begin_sync(&mut self) -> io::Result<()> {
        self.background.clone().commit(|| self.sync())
    }

    /// Returns a job that blocks until the applied batches are durable.
    pub(super) fn make_durable(
        &mut self,
    ) -> Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<()> + Send + use<C, A>, Failure> {
        if !self.unsynced.is_empty() {
            self.snapshots.folder().check_room_for_flush(self.unsynced.space_bytes())?;
            self.begin_sync().map_err(Failure::Fatal)?;
        }
        let (background, integrity) = (self.background.clone(), self.integrity.clone());
        // A deleted file keeps nothing.
        Ok(move |_: &dyn Fn() -> bool| background.wait().and_then(|()| integrity.check_file()))
    }

    /// Durably removes the record of the current snapshot.
    pub(super) fn forget_snapshot(&mut self) -> Result<(), Failure> {
        self.snapshots.folder().check_room_for_state(self.unsynced.space_bytes())?;
        let transaction = self.begin_durable().map_err(Failure::Fatal)?;
        remove_current(&transaction)
            .and_then(|()| self.commit_durably(transaction))
            .map_err(Failure::Fatal)?;
        self.current = None;
        Ok(())
    }

    /// Begins a read transaction that sees every applied batch.
    fn begin_read(&mut self) -> Result<ReadTransaction, Failure> {
        self.commit_pending().map_err(Failure::Fatal)?;
        Ok(self.database.begin_read().map_err(io_error)?)
    }

    /// Captures the state, and returns the job that computes its digest.
    pub(super) fn capture_digest(
        &mut self,
    ) -> Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<StateDigest> + Send + use<C, A>, Failure> {
        let (transaction, tables, rows) =
            (self.begin_read()?, self.tables.clone(), self.application.row_digest());
        Ok(move |is_wanted: &dyn Fn() -> bool| {
            content::digest(&tables, &transaction, Scope::Whole, rows, is_wanted)
        })
    }
}

impl<C: SendConfig, A: Application<C>> Backend<C> for State<C, A> {
    type Staged = Staged;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.snapshots
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        Ok(self.current.clone())
    }

    fn install_bytes(&self, size_bytes: u64) -> u64 {
        tables_bytes_max(size_bytes).saturating_add(self.unsynced.space_bytes())
    }

    fn stage(&mut self, _: &AppliedState<C>, content: impl Read) -> Result<Staged, Failure> {
        self.commit_pending().map_err(Failure::Fatal)?;
        self.background.begin_writeback();
        let staged = Staged::load(self.database.clone(), self.tables.clone(), self.codec, content);
        staged.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::Unsupported => Failure::Rejected(error),
            // redb is unusable after an I/O error.
            _ => Failure::Fatal(error),
        })
    }

    /// The commit also writes all unsynced batches, and running out of space then would be fatal.
    fn before_publish(&mut self, _: LogId) -> Result<(), Failure> {
        Ok(self.snapshots.folder().check_room_for_state(self.unsynced.space_bytes())?)
    }

    fn commit(&mut self, current: Current<C>, staged: Option<Staged>) -> Result<(), Failure> {
        let is_install = staged.is_some();
        let commit = || {
            let transaction = self.begin_durable()?;
            if let Some(staged) = staged {
                staged.swap_in(&transaction)?;
                put_applied(&transaction, Scope::Whole, self.codec, &current.applied)?;
            }
            put_current(&transaction, Scope::Whole, self.codec, &current)?;
            self.commit_durably(transaction)
        };
        commit().map_err(Failure::Fatal)?;
        if is_install {
            self.applied = current.applied.clone();
        }
        self.current = Some(current);
        Ok(())
    }

    fn check_health(&self) -> io::Result<()> {
        self.integrity.check()
    }
}

impl<C: SendConfig, A: Application<C>> ThreadBackend<C> for State<C, A> {
    fn applied(&self) -> &AppliedState<C> {
        &self.applied
    }

    fn capture(&mut self) -> Result<WriteContent, Failure> {
        let (transaction, tables) = (self.begin_read()?, self.tables.clone());
        Ok(Box::new(move |output, is_wanted| {
            content::dump(&tables, &transaction, Scope::Whole, output, is_wanted)
        }))
    }
}

impl<C: SendConfig, A: Application<C>> Work for State<C, A> {
    fn idle_after(&self) -> Option<Duration> {
        (!self.unsynced.is_empty()).then(|| Duration::from_millis(self.options.state_sync_idle_ms))
    }

    fn idle(&mut self) -> io::Result<()> {
        self.sync_if_space()
    }

    fn after_call(&mut self) -> io::Result<()> {
        if self.unsynced.is_due(&self.options, || self.snapshots.folder().free_bytes()) {
            return self.sync_if_space();
        }
        // On a slow disk the commits grow, up to the limits of the options.
        let is_due = self.dirty_pages.is_due(self.unsynced.written_bytes()) && !self.background.is_busy();
        if is_due && self.unsynced.has_space(self.snapshots.folder()) { self.begin_sync() } else { Ok(()) }
    }

    fn stop(&mut self) {
        if !self.unsynced.is_empty()
            && let Err(error) = self.sync_if_space()
        {
            // The next start applies the unsynced entries again from the log.
            tracing::warn!(%error, "the state could not be fsynced at shutdown");
        }
    }
}
