//! The transactions of the state machine, on the thread that owns the file.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus::{AppliedState, ApplyBatch, Sessions, SnapshotMeta, StateDigest};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::snapshot::{Built, Current, Folder, Header, Received, SnapshotFrames};
use openconsensus_store_state::{Codec, SendConfig, misuse};
use redb::{Database, Durability, ReadableDatabase, WriteTransaction};

use crate::application::{Application, StateTable, Transaction, apply_batch};
use crate::error::{About, AboutRedb, OpenError, io_error};
use crate::options::Options;
use crate::scope::Scope;
use crate::verified::Integrity;

use super::checked::CheckedState;
use super::content;
use super::records::{put_applied, put_current};
use super::tables::{SESSIONS, load_sessions, read_sessions, store_sessions};
use super::unsynced::{Unsynced, tables_bytes_max};
use super::view::View;

/// The state of an application. Owned by one thread.
///
/// Invariant: `applied` is that of `open`, or of the last transaction where there is none; `current` is that of the last
/// transaction, and what it covers is synced. `unseen` is true while `open` holds what was applied, and for ever when that
/// was lost.
pub(super) struct State<C: SendConfig, A> {
    database: Arc<Database>,
    integrity: Integrity,
    codec: &'static Codec<C>,
    /// Batches go on in one transaction until somebody wants to see the state: pages that they change again and again are
    /// copied once, and most of what a commit costs is paid once for all of them.
    open: Option<WriteTransaction>,
    /// What `open` is to store of the sessions. Most rows change with each batch, so they are stored when it is committed.
    session_rows: BTreeMap<[u8; 24], Option<Vec<u8>>>,
    unseen: Arc<AtomicBool>,
    application: A,
    /// In the order of their names.
    tables: Arc<[StateTable]>,
    applied: AppliedState<C>,
    current: Option<Current<C>>,
    folder: Folder,
    cluster: String,
    options: Options,
    unsynced: Unsynced,
}

impl<C: SendConfig, A: Application<C>> State<C, A> {
    /// Opens a checked state for writing.
    pub(super) fn accept(checked: CheckedState<C, A>) -> Result<Self, OpenError> {
        let CheckedState { opened, verified, path, tables, folder, options, .. } = checked;
        // The record of the current snapshot must be durable before other snapshot files are removed.
        let (integrity, database) = (verified.integrity(), verified.accept()?);
        checked.changes.apply(&database, &tables).map_err(|error| About(&path).redb(error))?;
        folder.prepare(opened.current.as_ref().map(|current| current.number), options.snapshots_kept)?;
        Ok(Self {
            database: Arc::new(database),
            integrity,
            codec: checked.codec,
            open: None,
            session_rows: BTreeMap::new(),
            unseen: Arc::default(),
            application: checked.application,
            tables,
            applied: opened.applied,
            current: opened.current,
            folder,
            cluster: checked.identity.cluster,
            options,
            unsynced: Unsynced::nothing(&path),
        })
    }

    pub(super) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    /// Whether something was applied that no transaction shows yet. Whoever learns from an answer that an entry is applied,
    /// and finds this false afterwards, sees it.
    pub(super) fn unseen(&self) -> &Arc<AtomicBool> {
        &self.unseen
    }

    pub(super) fn applied_state(&self) -> AppliedState<C> {
        self.applied.clone()
    }

    pub(super) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let Some(first) = batch.entries().first() else { return Ok(Vec::new()) };
        let before = self.applied.last_applied;
        if first.index != before.index + 1 {
            return Err(misuse(format!("entry {first} cannot be applied after entry {before}")));
        }
        // When anything below fails, all that is not committed is given up; it will be applied again from the log.
        let transaction = match self.open.take() {
            Some(transaction) => transaction,
            None => self.begin_volatile()?,
        };
        let changing = Transaction::new(&transaction, &self.tables);
        let responses = apply_batch(&self.application, &changing, batch);
        // The application may have ignored a failed read.
        self.integrity.check()?;
        let responses = responses?;
        let rows = (self.codec.session_rows)(batch, &responses)?;
        self.session_rows.extend(rows.into_iter().map(|row| (row.key, row.value)));
        self.applied = batch.applied_state().clone();
        self.open = Some(transaction);
        self.unseen.store(true, Ordering::Release);
        self.unsynced.add(batch);
        Ok(responses)
    }

    /// The sessions as they are stored now.
    pub(super) fn sessions(&mut self) -> io::Result<Sessions<C>> {
        self.show()?;
        read_sessions(&self.database.begin_read().map_err(io_error)?, Scope::Whole, self.codec)
    }

    fn begin_volatile(&self) -> io::Result<WriteTransaction> {
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        transaction.set_durability(Durability::None).map_err(io_error)?;
        Ok(transaction)
    }

    /// Lets readers see everything that was applied. An error loses it, so it must be one of the store.
    pub(super) fn show(&mut self) -> io::Result<()> {
        match self.open.take() {
            Some(transaction) => self.commit_applied(transaction),
            None => Ok(()),
        }
    }

    fn commit_applied(&mut self, transaction: WriteTransaction) -> io::Result<()> {
        store_sessions(&transaction, Scope::Whole, std::mem::take(&mut self.session_rows))?;
        put_applied(&transaction, Scope::Whole, self.codec, &self.applied)?;
        transaction.commit().map_err(io_error)?;
        self.unseen.store(false, Ordering::Release);
        Ok(())
    }

    /// Makes everything that was applied durable, if there is room. It can wait, because the log has all of it; a write that
    /// finds no room would end the store.
    fn sync_if_room(&mut self) -> io::Result<()> {
        if self.unsynced.has_room(&self.folder) { self.sync() } else { Ok(()) }
    }

    /// Makes everything that was applied durable.
    fn sync(&mut self) -> io::Result<()> {
        let Some(mut transaction) = self.open.take() else {
            let transaction = self.begin_durable()?;
            return self.commit_durably(transaction);
        };
        transaction.set_durability(Durability::Immediate).map_err(io_error)?;
        transaction.set_quick_repair(true);
        self.commit_applied(transaction)?;
        self.unsynced.clear();
        Ok(())
    }

    /// Begins a transaction whose commit makes all before it durable, too. Not the open one: what is begun here may be
    /// given up without harm, and what was applied may not.
    fn begin_durable(&mut self) -> io::Result<WriteTransaction> {
        self.show()?;
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        // Commits of this kind are rare, so they can afford what makes opening after a crash quick.
        transaction.set_quick_repair(true);
        Ok(transaction)
    }

    fn commit_durably(&mut self, transaction: WriteTransaction) -> io::Result<()> {
        transaction.commit().map_err(io_error)?;
        self.unsynced.clear();
        Ok(())
    }

    /// A consistent view of the state now, from which a snapshot can be written. Everything that was applied must be shown.
    pub(super) fn view(&self) -> io::Result<View<C>> {
        assert!(self.open.is_none(), "a snapshot of {} would lack what is open", self.applied.last_applied);
        let header = Header { cluster: self.cluster.clone(), applied: self.applied.clone() };
        Ok(View {
            transaction: self.database.begin_read().map_err(io_error)?,
            codec: self.codec,
            tables: self.tables.clone(),
            unfinished: self.folder.unfinished()?,
            header,
        })
    }

    /// Captures the state after [`show`](Self::show), and returns the work of computing its digest, for another thread.
    pub(super) fn digest(
        &self,
    ) -> io::Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<StateDigest> + Send + use<C, A>> {
        let (transaction, tables) = (self.database.begin_read().map_err(io_error)?, self.tables.clone());
        Ok(move |is_wanted: &dyn Fn() -> bool| {
            content::digest(&tables, &transaction, Scope::Whole, is_wanted)
        })
    }

    /// Makes a snapshot that was built the current one, unless there is a later one. The inner error leaves all as it was;
    /// the outer one is one of this store.
    pub(super) fn publish(&mut self, built: Built<C>) -> io::Result<io::Result<SnapshotMeta<C>>> {
        let meta = built.meta();
        if self.current.as_ref().is_some_and(|current| meta.last.index < current.last().index) {
            return Ok(Ok(meta));
        }
        if let Err(error) = self.folder.check_room_for_state(self.unsynced.room_bytes()) {
            return Ok(Err(error));
        }
        let transaction = self.begin_durable()?;
        Ok(self.replace_current(transaction, built)?.map(|()| meta))
    }

    /// Gives the file its name, then commits the transaction that counts from then on, then removes the file before.
    /// A crash in between leaves a file that nobody names, which `open` removes. The inner error is one of giving it its
    /// name: nothing is changed then.
    fn replace_current(
        &mut self,
        transaction: WriteTransaction,
        built: Built<C>,
    ) -> io::Result<io::Result<()>> {
        let current = Current::after(self.current.as_ref(), &built);
        let number = current.number;
        put_current(&transaction, Scope::Whole, self.codec, &current)?;
        if let Err(error) = built.unfinished.finish(&current.name) {
            return Ok(Err(error));
        }
        self.commit_durably(transaction)?;
        self.current = Some(current);
        if let Err(error) = self.folder.remove_old(Some(number), self.options.snapshots_kept) {
            // It does no harm; the next one tries again, and so does the next start.
            tracing::warn!(%error, "old snapshots could not be removed");
        }
        Ok(Ok(()))
    }

    /// Opens the current snapshot.
    pub(super) fn open_snapshot(&self) -> io::Result<Option<(SnapshotMeta<C>, SnapshotFrames)>> {
        self.current.as_ref().map(|current| current.open_to_send(&self.folder, self.codec)).transpose()
    }

    /// Begins to receive a snapshot, if there is room for its file and, beside all that there is, for its state.
    pub(super) fn begin_receiving(&self, size_bytes: Option<u64>) -> io::Result<Received> {
        let size_bytes = size_bytes.unwrap_or(0);
        self.folder.check_room(size_bytes.saturating_add(tables_bytes_max(size_bytes)))?;
        Received::begin(&self.folder)
    }

    /// Replaces the state by a snapshot that was received. The inner error is one of the snapshot, or of the room that it
    /// needs, and leaves all as it was; the outer one is one of this store.
    pub(super) fn install(
        &mut self,
        mut received: Received,
        meta: &SnapshotMeta<C>,
    ) -> io::Result<io::Result<()>> {
        let applied = self.applied.last_applied;
        if meta.last.index < applied.index {
            let last = meta.last;
            return Err(misuse(format!("a snapshot of {last} cannot replace the later state of {applied}")));
        }
        let size_bytes = received.unfinished.file().metadata()?.len();
        let room =
            self.folder.check_room(tables_bytes_max(size_bytes).saturating_add(self.unsynced.room_bytes()));
        if let Err(error) = room.and_then(|()| received.unfinished.file().sync_all()) {
            return Ok(Err(error));
        }
        let transaction = self.begin_durable()?;
        let loaded = self.load(&transaction, &mut received, meta);
        // A corrupt page of this store is no fault of the snapshot.
        self.integrity.check()?;
        let header = match loaded {
            Ok(header) => header,
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Unsupported) => {
                return Ok(Err(error));
            }
            Err(error) => return Err(error),
        };
        let applied = header.applied.clone();
        put_applied(&transaction, Scope::Whole, self.codec, &applied)?;
        self.replace_current(transaction, Built { unfinished: received.unfinished, header, size_bytes })??;
        self.applied = applied;
        Ok(Ok(()))
    }

    /// Loads a snapshot file into the tables, and checks all of it on the way.
    fn load(
        &self,
        transaction: &WriteTransaction,
        received: &mut Received,
        meta: &SnapshotMeta<C>,
    ) -> io::Result<Header<C>> {
        let (header, mut content) = received.open(self.codec, &self.cluster, meta)?;
        content::load(&self.tables, transaction, &mut content)?;
        load_sessions(&transaction.open_table(SESSIONS).map_err(io_error)?, self.codec)?;
        Ok(header)
    }
}

impl<C: SendConfig, A: Application<C>> Work for State<C, A> {
    fn idle_after(&self) -> Option<Duration> {
        (!self.unsynced.is_nothing()).then(|| Duration::from_millis(self.options.state_sync_idle_ms))
    }

    fn idle(&mut self) -> io::Result<()> {
        self.sync_if_room()
    }

    fn after_call(&mut self) -> io::Result<()> {
        let is_due = self.unsynced.is_due(&self.options, || self.folder.free_bytes());
        if is_due { self.sync_if_room() } else { Ok(()) }
    }

    fn stop(&mut self) {
        if !self.unsynced.is_nothing()
            && let Err(error) = self.sync_if_room()
        {
            // Nothing is lost: it is in the log and will be applied again.
            tracing::warn!(%error, "the state could not be fsynced at shutdown");
        }
    }
}
