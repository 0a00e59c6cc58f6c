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
use openconsensus_store_state::thread::{ThreadBackend, WriteContent};
use openconsensus_store_state::{Codec, SendConfig, misuse};
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};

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
    snapshots: SnapshotDir<C>,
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
            snapshots: SnapshotDir::new(
                folder,
                checked.identity.cluster,
                checked.codec,
                options.snapshots_kept,
            ),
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
        if self.unsynced.has_room(self.snapshots.folder()) { self.sync() } else { Ok(()) }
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

    /// Begins a read transaction that sees every applied batch.
    fn begin_read(&mut self) -> Result<ReadTransaction, Failure> {
        self.show().map_err(Failure::Fatal)?;
        Ok(self.database.begin_read().map_err(io_error)?)
    }

    /// Captures the state, and returns the job that computes its digest.
    pub(super) fn capture_digest(
        &mut self,
    ) -> Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<StateDigest> + Send + use<C, A>, Failure> {
        let (transaction, tables) = (self.begin_read()?, self.tables.clone());
        Ok(move |is_wanted: &dyn Fn() -> bool| {
            content::digest(&tables, &transaction, Scope::Whole, is_wanted)
        })
    }
}

impl<C: SendConfig, A: Application<C>> Backend<C> for State<C, A> {
    /// An uncommitted transaction that replaces all tables and the applied state.
    type Staged = WriteTransaction;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.snapshots
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        Ok(self.current.clone())
    }

    fn install_bytes(&self, size_bytes: u64) -> u64 {
        tables_bytes_max(size_bytes).saturating_add(self.unsynced.room_bytes())
    }

    fn stage(
        &mut self,
        applied: &AppliedState<C>,
        mut content: impl Read,
    ) -> Result<WriteTransaction, Failure> {
        let transaction = self.begin_durable().map_err(Failure::Fatal)?;
        content::load(&self.tables, &transaction, &mut content)
            .and_then(|()| load_sessions(&transaction.open_table(SESSIONS).map_err(io_error)?, self.codec))
            .map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::Unsupported => Failure::Rejected(error),
                // redb is unusable after an I/O error.
                _ => Failure::Fatal(error),
            })?;
        put_applied(&transaction, Scope::Whole, self.codec, applied).map_err(Failure::Fatal)?;
        Ok(transaction)
    }

    /// The commit also writes all unsynced batches, and running out of space then would be fatal.
    fn before_publish(&mut self, _: LogId) -> Result<(), Failure> {
        Ok(self.snapshots.folder().check_room_for_state(self.unsynced.room_bytes())?)
    }

    fn commit(&mut self, current: Current<C>, staged: Option<WriteTransaction>) -> Result<(), Failure> {
        let is_install = staged.is_some();
        let transaction = staged.map_or_else(|| self.begin_durable(), Ok).map_err(Failure::Fatal)?;
        put_current(&transaction, Scope::Whole, self.codec, &current).map_err(Failure::Fatal)?;
        self.commit_durably(transaction).map_err(Failure::Fatal)?;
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
        (!self.unsynced.is_nothing()).then(|| Duration::from_millis(self.options.state_sync_idle_ms))
    }

    fn idle(&mut self) -> io::Result<()> {
        self.sync_if_room()
    }

    fn after_call(&mut self) -> io::Result<()> {
        let is_due = self.unsynced.is_due(&self.options, || self.snapshots.folder().free_bytes());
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
