//! Applies batches, and publishes and installs snapshots, on the thread that owns the state.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{AppliedState, ApplyBatch, Sessions, SnapshotMeta};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::snapshot::{self, Built, Current, Folder, Received, SnapshotFrames};
use openconsensus_store_state::{Codec, SendConfig, misuse};

use crate::application::{Application, Transaction};
use crate::database::Database;
use crate::directory::{Directory, Header};
use crate::keys::SESSIONS;
use crate::options::Options;
use crate::reader::{StateReader, StateView};
use crate::tables::{Layers, Tables};

use super::builds::{Build, Builds};
use super::checked::Checked;
use super::content::{SnapshotJob, SnapshotRows, applied_row, load_sessions};
use super::tree::Tree;

/// How often an idle state looks whether its flush has ended.
const FLUSH_POLL: Duration = Duration::from_millis(20);

/// The outer error stops the store. The inner one fails only the call, and leaves the state unchanged.
type Attempt<T> = io::Result<io::Result<T>>;

/// The state of an application.
///
/// Invariant: the snapshot that `header` names is durable in the database that it names.
pub(super) struct State<C: SendConfig, A> {
    application: A,
    applied: AppliedState<C>,
    builds: Builds<SnapshotJob<C>>,
    digests: Builds<Tables>,
    tree: Tree,
    reader: StateReader<C>,
    directory: Arc<Directory>,
    header: Header<C>,
    folder: Folder,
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
        let state = Self {
            application,
            applied,
            builds: Builds::new(),
            digests: Builds::new(),
            tree,
            reader,
            directory,
            header,
            folder,
            codec,
            options,
        };
        state.show();
        Ok(state)
    }

    pub(super) fn applied_state(&self) -> AppliedState<C> {
        self.applied.clone()
    }

    pub(super) fn sessions(&self) -> io::Result<Sessions<C>> {
        load_sessions(&self.tables(), self.codec)
    }

    /// After an error, the buffer has part of the batch. No view includes that version, and a failed worker never flushes.
    pub(super) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let Some(first) = batch.entries().first() else { return Ok(Vec::new()) };
        let before = self.applied.last_applied;
        if first.index != before.index + 1 {
            return Err(misuse(format!("entry {first} cannot be applied after entry {before}")));
        }
        let tables =
            Tables { is_applying: true, ..self.tree.layers().at(batch.applied_state().last_applied.index) };
        let mut transaction = Transaction::new(&tables);
        let responses = self.application.apply(&mut transaction, batch);
        // The application may have ignored a failed read.
        tables.layers.health.check()?;
        let responses =
            responses.map_err(|error| error.downcast().map_or_else(io::Error::other, |error| *error))?;
        let (count, commands) = (responses.len(), batch.commands_len());
        if count != commands {
            return Err(misuse(format!("the application gave {count} responses to {commands} commands")));
        }
        for row in (self.codec.session_rows)(batch, &responses)? {
            transaction.put(SESSIONS, &row.key, row.value.as_deref())?;
        }
        self.applied = batch.applied_state().clone();
        self.show();
        Ok(responses)
    }

    fn tables(&self) -> Tables {
        self.tree.layers().at(self.applied.last_applied.index)
    }

    /// Gives readers the current state, and lets go of older layers.
    fn show(&self) {
        self.reader.show(Some(StateView::new(self.tables(), self.applied.clone())));
    }

    fn begin_flush(&mut self) -> io::Result<()> {
        self.tree.begin_flush(applied_row(&self.applied, self.codec)?, self.applied.last_applied.index)?;
        self.show();
        Ok(())
    }

    fn finish_flush(&mut self) -> io::Result<()> {
        self.tree.finish_flush()?;
        self.show();
        Ok(())
    }

    /// Captures the state. It also begins the flush that [`publish`](Self::publish) needs, so that `apply` need not wait for it then.
    pub(super) fn begin_snapshot(&mut self) -> Attempt<Arc<Build<SnapshotJob<C>>>> {
        let room = self.folder.check_room(self.tree.layers().active.bytes());
        let unfinished = match room.and_then(|()| self.folder.unfinished()) {
            Ok(unfinished) => unfinished,
            Err(error) => return Ok(Err(error)),
        };
        self.begin_flush()?;
        let header =
            snapshot::Header { cluster: self.header.identity.cluster.clone(), applied: self.applied.clone() };
        let job = SnapshotJob { tables: self.tables(), header, codec: self.codec, unfinished };
        Ok(Ok(self.builds.add(job)))
    }

    pub(super) fn begin_digest(&mut self) -> Arc<Build<Tables>> {
        self.digests.add(self.tables())
    }

    /// Makes a snapshot that was built the current one, unless there is a later one.
    pub(super) fn publish(&mut self, built: Built<C>) -> Attempt<SnapshotMeta<C>> {
        let meta = built.meta();
        if self.header.current.as_ref().is_some_and(|current| meta.last.index < current.last().index) {
            return Ok(Ok(meta));
        }
        // The node purges the log up to the snapshot, so the state must not roll back beyond it.
        if self.tree.durable() < meta.last.index {
            self.finish_flush()?;
        }
        assert!(meta.last.index <= self.tree.durable(), "no flush covers the snapshot of {}", meta.last);
        let current = Current::after(self.header.current.as_ref(), &built);
        if let Err(error) = built.unfinished.finish(&current.name) {
            return Ok(Err(error));
        }
        self.commit(self.header.generation, current)?;
        self.tree.shrink_to(built.size_bytes);
        Ok(Ok(meta))
    }

    /// Makes a database and a snapshot the current ones, and removes old snapshots.
    fn commit(&mut self, generation: u64, current: Current<C>) -> io::Result<()> {
        let number = current.number;
        (self.header.generation, self.header.current) = (generation, Some(current));
        self.directory.write_header(&self.header, self.codec)?;
        if let Err(error) = self.folder.remove_old(Some(number), self.options.snapshots_kept) {
            tracing::warn!(%error, "old snapshots stay until the next snapshot or start");
        }
        Ok(())
    }

    pub(super) fn open_snapshot(&self) -> io::Result<Option<(SnapshotMeta<C>, SnapshotFrames)>> {
        self.header.current.as_ref().map(|current| current.open_to_send(&self.folder, self.codec)).transpose()
    }

    /// Begins to receive a snapshot, if there is room for its file and its database.
    pub(super) fn begin_receiving(&self, size_bytes: u64) -> io::Result<Received> {
        self.folder.check_room(size_bytes.saturating_add(database_bytes(size_bytes)))?;
        Received::begin(&self.folder)
    }

    /// Replaces the state by a snapshot that was received. Writing the header switches both at once.
    pub(super) fn install(&mut self, received: Received, meta: &SnapshotMeta<C>) -> Attempt<()> {
        let (last, applied) = (meta.last, self.applied.last_applied);
        if last.index < applied.index {
            return Err(misuse(format!("a snapshot of {last} cannot replace the later state of {applied}")));
        }
        let generation = self.header.generation + 1;
        let (layers, current) = match self.load(received, meta, generation) {
            Ok(loaded) => loaded,
            Err(error) => return Ok(Err(error)),
        };
        // If writing the header fails, it may name either database.
        layers.stored.database.keep(true);
        let applied = current.applied.clone();
        self.commit(generation, current)?;
        self.tree.layers().stored.database.keep(false);
        self.tree = Tree::start(layers, last.index)?;
        self.applied = applied;
        self.show();
        Ok(Ok(()))
    }

    /// Verifies a snapshot while it streams into a new database, and gives the file its name.
    fn load(
        &self,
        mut received: Received,
        meta: &SnapshotMeta<C>,
        generation: u64,
    ) -> io::Result<(Layers, Current<C>)> {
        let size_bytes = received.unfinished.file().metadata()?.len();
        self.folder.check_room(database_bytes(size_bytes))?;
        received.unfinished.file().sync_all()?;
        let (header, content) = received.open(self.codec, &self.header.identity.cluster, meta)?;
        let Layers { declared, health, .. } = &**self.tree.layers();
        let rows = SnapshotRows::new(content, declared)?;
        let database = Database::create(&self.directory, generation, self.options.cache_bytes)?;
        database.ingest(std::iter::once(applied_row(&header.applied, self.codec)).chain(rows))?;
        let layers = Layers::new(database.stored(), declared.clone(), health.clone());
        load_sessions(&Arc::new(layers.clone()).at(0), self.codec)?;
        let built = Built { unfinished: received.unfinished, header, size_bytes };
        let current = Current::after(self.header.current.as_ref(), &built);
        built.unfinished.finish(&current.name)?;
        Ok((layers, current))
    }
}

/// An estimate of the database that a snapshot becomes, with its indexes and filters.
fn database_bytes(snapshot_bytes: u64) -> u64 {
    snapshot_bytes.saturating_add(snapshot_bytes / 4)
}

impl<C: SendConfig, A: Application<C>> Work for State<C, A> {
    fn idle_after(&self) -> Option<Duration> {
        self.tree.is_flush_done().map(|_| FLUSH_POLL)
    }

    fn idle(&mut self) -> io::Result<()> {
        self.after_call()
    }

    fn after_call(&mut self) -> io::Result<()> {
        if self.options.write_buffer_bytes <= self.tree.layers().active.bytes() {
            self.begin_flush()
        } else if self.tree.is_flush_done() == Some(true) {
            self.finish_flush()
        } else {
            Ok(())
        }
    }

    fn stop(&mut self) {
        if let Err(error) = self.begin_flush().and_then(|()| self.finish_flush()) {
            tracing::warn!(%error, "the state could not be flushed at shutdown; the next start replays the log");
        }
    }
}

impl<C: SendConfig, A> Drop for State<C, A> {
    fn drop(&mut self) {
        self.reader.show(None);
    }
}
