//! Applies batches, and publishes and installs snapshots, on the thread that owns the state.

use std::io::{self, Read};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use openconsensus::{AppliedState, ApplyBatch, Index, LogId, Sessions};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::protocol::{Backend, Failure, SnapshotDir};
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::snapshot::content::with_row_digest;
use openconsensus_store_state::thread::{ThreadBackend, WriteContent};
use openconsensus_store_state::{BoxError, Codec, SendConfig, catch_panic, misuse};

use crate::application::{Application, Transaction};
use crate::database::Database;
use crate::directory::{Directory, Header};
use crate::keys::SESSIONS;
use crate::options::Options;
use crate::reader::{StateReader, StateView};
use crate::tables::{Layers, Tables};

use super::builds::{Build, Builds};
use super::checked::Checked;
use super::content::{SnapshotRows, applied_row, dump, load_sessions};
use super::size_check::{Counter, SizeCheck};
use super::tree::Tree;

/// How often an idle state checks whether its flush has ended.
const FLUSH_POLL: Duration = Duration::from_millis(20);

/// The state of an application.
///
/// Invariant: the snapshot that `header` names is durable in the database that it names.
pub(super) struct State<C: SendConfig, A> {
    pub(super) application: A,
    applied: AppliedState<C>,
    builds: Builds<Tables>,
    tree: Tree,
    /// The calls of `make_durable` that wait for a flush of their entry.
    waiters: Vec<(Index, mpsc::Sender<io::Result<()>>)>,
    size_check: SizeCheck,
    reader: StateReader<C>,
    directory: Arc<Directory>,
    header: Header<C>,
    snapshots: SnapshotDir<C>,
    codec: &'static Codec<C>,
    options: Options,
}

impl<C: SendConfig, A: Application<C>> State<C, A> {
    pub(super) fn new(checked: Checked<C>, application: A, reader: StateReader<C>) -> io::Result<Self> {
        let Checked { directory, header, layers, applied, codec, folder, options } = checked;
        let tree = Tree::start(layers, applied.last_applied.index)?;
        // The last run may have stopped between a snapshot and its compaction.
        if let Some(current) = header.current.as_ref().filter(|it| it.last() == applied.last_applied) {
            tree.shrink_to(current.size_bytes);
        }
        let snapshots =
            SnapshotDir::new(folder, header.identity.cluster.clone(), codec, options.snapshots_kept);
        let state = Self {
            application,
            applied,
            builds: Builds::new(),
            tree,
            waiters: Vec::new(),
            size_check: SizeCheck::default(),
            reader,
            directory,
            header,
            snapshots,
            codec,
            options,
        };
        state.update_reader();
        Ok(state)
    }

    pub(super) fn sessions(&self) -> io::Result<Sessions<C>> {
        Ok(with_row_digest(load_sessions(&self.tables(), self.codec)?, self.application.row_digest()))
    }

    /// Fails unless a restart would find the files of the state.
    pub(super) fn check_files(&self) -> io::Result<()> {
        self.directory.check_header()?;
        self.directory.check_lock()?;
        self.tree.layers().stored.database.check_files()
    }

    /// After an error, the buffer has part of the batch. No view includes that version, and a failed worker
    /// never flushes.
    pub(super) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let Some(first) = batch.entries().first() else { return Ok(Vec::new()) };
        let before = self.applied.last_applied;
        if first.index != before.index + 1 {
            return Err(misuse(format!("entry {first} cannot be applied after entry {before}")));
        }
        self.directory.check_lock()?;
        let tables =
            Tables { is_applying: true, ..self.tree.layers().at(batch.applied_state().last_applied.index) };
        let mut transaction = Transaction::new(&tables);
        let responses = catch_panic(|| self.application.apply(&mut transaction, batch));
        // The application may have ignored a failed read.
        tables.layers.health.check()?;
        let responses = responses
            .map_err(io::Error::other)?
            .map_err(|error| error.downcast().map_or_else(io::Error::other, |error| *error))?;
        let (count, commands) = (responses.len(), batch.commands_len());
        if count != commands {
            return Err(misuse(format!("the application gave {count} responses to {commands} commands")));
        }
        for row in (self.codec.session_rows)(batch, &responses)? {
            transaction.put(SESSIONS, &row.key, row.value.as_deref())?;
        }
        self.applied = batch.applied_state().clone();
        self.size_check.add(batch.entries().size_bytes());
        self.update_reader();
        Ok(responses)
    }

    pub(super) fn import(
        &mut self,
        applied: AppliedState<C>,
        sessions: Vec<([u8; 24], Vec<u8>)>,
        fill: impl FnOnce(&mut Transaction<'_>) -> Result<(), BoxError>,
    ) -> io::Result<()> {
        let (before, last) = (self.applied.last_applied, applied.last_applied);
        if before.index != 0 || last.index == 0 {
            return Err(misuse(format!("a state of entry {last} cannot be imported after entry {before}")));
        }
        let tables = Tables { is_applying: true, ..self.tree.layers().at(last.index) };
        let mut transaction = Transaction::new(&tables);
        let filled = catch_panic(|| fill(&mut transaction));
        tables.layers.health.check()?;
        filled.map_err(io::Error::other)?.map_err(io::Error::other)?;
        sessions.iter().try_for_each(|(key, row)| transaction.put(SESSIONS, key, Some(row)))?;
        load_sessions(&tables, self.codec)?;
        self.applied = applied;
        self.update_reader();
        Ok(())
    }

    fn tables(&self) -> Tables {
        self.tree.layers().at(self.applied.last_applied.index)
    }

    /// Gives readers the current state, and lets go of older layers.
    fn update_reader(&self) {
        self.reader.set_view(Some(StateView::new(self.tables(), self.applied.clone())));
    }

    fn begin_flush(&mut self) -> io::Result<()> {
        self.tree.begin_flush(applied_row(&self.applied, self.codec)?, self.applied.last_applied.index)?;
        self.update_reader();
        Ok(())
    }

    fn finish_flush(&mut self) -> io::Result<()> {
        self.tree.finish_flush()?;
        self.update_reader();
        Ok(())
    }

    /// Returns a job that blocks until the applied entries are flushed.
    pub(super) fn make_durable(
        &mut self,
    ) -> Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<()> + Send + use<C, A>, Failure> {
        // A flush into deleted files makes nothing durable.
        self.check_files().map_err(Failure::Fatal)?;
        if self.tree.durable() < self.applied.last_applied.index {
            self.snapshots.folder().check_room_for_flush(self.tree.layers().active.bytes())?;
        }
        let (waiter, flushed) = mpsc::channel();
        self.waiters.push((self.applied.last_applied.index, waiter));
        Ok(move |_: &dyn Fn() -> bool| {
            flushed.recv().map_err(|_| io::Error::other("the state machine is closed"))?
        })
    }

    /// Ends and begins flushes. Only a full buffer waits for one.
    fn advance_flush(&mut self) -> io::Result<()> {
        if self.tree.is_flush_done() == Some(true) {
            self.finish_flush()?;
        }
        let durable = self.tree.durable();
        let is_awaited = self.waiters.iter().any(|(index, _)| durable < *index);
        if self.options.write_buffer_bytes <= self.tree.layers().active.bytes()
            || is_awaited && self.tree.is_flush_done().is_none()
        {
            self.begin_flush()?;
        }
        if !self.waiters.is_empty() && !is_awaited {
            // A caller may have stopped waiting.
            self.waiters.drain(..).for_each(|(_, waiter)| drop(waiter.send(Ok(()))));
            self.check_size();
        }
        Ok(())
    }

    /// Frees the space of deleted rows from time to time, as the build of a snapshot does.
    fn check_size(&mut self) {
        if !self.size_check.begin(self.tree.layers().stored.database.bytes()) {
            return;
        }
        let (view, shrink_to) = (self.capture_view(), self.tree.shrinker());
        let measure = move || {
            let mut size = Counter::default();
            // A failed read fails the store by itself.
            if view.run(&|| true, |tables, is_wanted| dump(&tables, &mut size, is_wanted)).is_ok() {
                shrink_to(size.0);
            }
        };
        // If the thread cannot start, the space is freed after the next measurement.
        drop(thread::Builder::new().name("fjall size".into()).spawn(measure));
    }

    /// Durably removes the record of the current snapshot.
    pub(super) fn forget_snapshot(&mut self) -> Result<(), Failure> {
        self.header.current = None;
        self.directory.write_header(&self.header, self.codec).map_err(Failure::Fatal)
    }

    /// Captures the state for a job on another thread.
    pub(super) fn capture_view(&mut self) -> Arc<Build<Tables>> {
        self.builds.add(self.tables())
    }
}

impl<C: SendConfig, A: Application<C>> Backend<C> for State<C, A> {
    /// The database of the next generation.
    type Staged = Layers;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.snapshots
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        Ok(self.header.current.clone())
    }

    /// An estimate of the new database, with its indexes and filters.
    fn install_bytes(&self, size_bytes: u64) -> u64 {
        size_bytes.saturating_add(size_bytes / 4)
    }

    fn stage(&mut self, applied: &AppliedState<C>, content: impl Read) -> Result<Layers, Failure> {
        let Layers { declared, health, .. } = &**self.tree.layers();
        let rows = SnapshotRows::new(content, declared)?;
        let database =
            Database::create(&self.directory, self.header.generation + 1, self.options.cache_bytes)?;
        database.ingest(std::iter::once(applied_row(applied, self.codec)).chain(rows))?;
        let layers = Layers::new(database.stored(), declared.clone(), health.clone());
        load_sessions(&Arc::new(layers.clone()).at(0), self.codec)?;
        Ok(layers)
    }

    /// The node purges the log up to the snapshot, so a crash must not roll the state back to an earlier
    /// entry.
    fn before_publish(&mut self, last: LogId) -> Result<(), Failure> {
        if self.tree.durable() < last.index {
            self.finish_flush().map_err(Failure::Fatal)?;
        }
        assert!(last.index <= self.tree.durable(), "no flush covers the snapshot of {last}");
        Ok(())
    }

    /// Writing the header switches the database and the snapshot at once.
    fn commit(&mut self, current: Current<C>, staged: Option<Layers>) -> Result<(), Failure> {
        if let Some(layers) = &staged {
            // If writing the header fails, it may name either database.
            layers.stored.database.keep(true);
            self.header.generation += 1;
        }
        self.header.current = Some(current.clone());
        self.directory.write_header(&self.header, self.codec).map_err(Failure::Fatal)?;
        let Some(layers) = staged else {
            self.tree.shrink_to(current.size_bytes);
            return Ok(());
        };
        self.tree.layers().stored.database.keep(false);
        self.tree = Tree::start(layers, current.last().index).map_err(Failure::Fatal)?;
        self.applied = current.applied;
        self.update_reader();
        Ok(())
    }

    fn check_health(&self) -> io::Result<()> {
        self.tree.layers().health.check()
    }
}

impl<C: SendConfig, A: Application<C>> ThreadBackend<C> for State<C, A> {
    fn applied(&self) -> &AppliedState<C> {
        &self.applied
    }

    /// Also begins the flush that publishing needs, so that `apply` does not wait for it then.
    fn capture(&mut self) -> Result<WriteContent, Failure> {
        self.snapshots.folder().check_room(self.tree.layers().active.bytes())?;
        self.begin_flush().map_err(Failure::Fatal)?;
        let view = self.capture_view();
        Ok(Box::new(move |output, is_wanted| {
            view.run(is_wanted, |tables, is_wanted| dump(&tables, output, is_wanted))
        }))
    }
}

impl<C: SendConfig, A: Application<C>> Work for State<C, A> {
    fn idle_after(&self) -> Option<Duration> {
        self.tree.is_flush_done().map(|_| FLUSH_POLL)
    }

    fn idle(&mut self) -> io::Result<()> {
        self.after_call()
    }

    fn after_call(&mut self) -> io::Result<()> {
        self.advance_flush()
    }

    fn on_failure(&mut self, error: &io::Error) {
        let failure = || Err(io::Error::new(error.kind(), error.to_string()));
        self.waiters.drain(..).for_each(|(_, waiter)| drop(waiter.send(failure())));
    }

    fn stop(&mut self) {
        if let Err(error) = self.begin_flush().and_then(|()| self.finish_flush()) {
            tracing::warn!(%error, "the state could not be flushed at shutdown; the next start replays the log");
        }
    }
}

impl<C: SendConfig, A> Drop for State<C, A> {
    fn drop(&mut self) {
        self.reader.set_view(None);
    }
}
