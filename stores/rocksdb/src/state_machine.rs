//! `RocksStateMachine`: any [`Application`] as a durable state machine.

use std::path::Path;
use std::sync::{Mutex, PoisonError, mpsc};
use std::{fmt, io};

use openconsensus::unstable::saved_on_drop;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, EntryCodec, Owner, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta, StateDigest,
};
use openconsensus_store_common::room::check_room;
use openconsensus_store_common::watch::Watcher;
use openconsensus_store_common::worker::{Worker, run_aside};
use openconsensus_store_common::{About, Identity, OpenError, invalid_data};
use openconsensus_store_state::snapshot::content::with_row_digest;
use openconsensus_store_state::{CopyTarget, FileSnapshots, SendConfig};

use crate::application::Application;
use crate::compaction::Maintenance;
use crate::directory::Directory;
use crate::error::is_shortage;
use crate::inspect::Inspection;
use crate::open::Checked;
use crate::reader::StateReader;
use crate::state::State;

/// What a flush needs beyond the size of the memtables. It is small, because only a flush lets the log
/// shrink.
const FLUSH_MARGIN_BYTES: u64 = 1 << 20;

/// A durable state machine that runs an [`Application`] on RocksDB.
///
/// Dropping it waits for running reads, flushes the memtables, and closes the database.
pub struct RocksStateMachine<C: SendConfig> {
    /// Before `snapshots`, whose lock must outlast the database.
    worker: Worker<State<C>>,
    snapshots: FileSnapshots<C>,
    reader: StateReader<C>,
    directory: Directory,
    owner: Owner,
    _watchers: [Watcher; 2],
}

impl<C: SendConfig> RocksStateMachine<C> {
    /// Opens or creates only the state machine in `dir`, for another log than that of
    /// [`open`](crate::open()). Blocks.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open<K: EntryCodec<C>>(
        dir: impl AsRef<Path>,
        identity: &Identity,
        application: impl Application<C>,
        _codec: K,
    ) -> Result<Self, OpenError> {
        Self::start(Checked::open::<K>(dir.as_ref(), identity, &application, false)?, identity, application)
    }

    /// Returns a reader of the state. Call it before you pass the state machine to the node.
    pub fn reader(&self) -> StateReader<C> {
        self.reader.clone()
    }

    pub(crate) fn start(
        checked: Checked<C>,
        identity: &Identity,
        application: impl Application<C>,
    ) -> Result<Self, OpenError> {
        let path = &checked.directory.path;
        let io = |error| About(path).io(error);
        let reader = StateReader::new(checked.open_database().map_err(io)?, checked.codec);
        let state =
            State { application: Box::new(application), reader: reader.clone(), removals: Vec::new() };
        state.load().map_err(io)?;
        let maintenance = maintain(reader.clone()).map_err(io)?;
        let worker = Worker::spawn("rocksdb state", path.display().to_string(), state).map_err(io)?;
        let watcher = worker.handle().watch(|state| state.reader.database()?.check_health()).map_err(io)?;
        let Checked { directory, snapshots, codec, .. } = checked;
        let owner = Owner::new(&identity.cluster, &identity.node).with_codec(codec.name);
        Ok(Self { worker, snapshots, reader, directory, owner, _watchers: [watcher, maintenance] })
    }

    /// A callback that fails the state machine. A log has no other way to stop an idle node.
    pub(crate) fn stopper(&self) -> impl FnOnce(io::Error) + Send + use<C> {
        let handle = self.worker.handle().clone();
        move |error| handle.fail(error)
    }
}

impl<C: SendConfig> RaftStateMachine<C> for RocksStateMachine<C> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        self.worker.handle().call(|state| state.reader.view(|view| view.applied_state())).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        let sessions = |state: &mut State<C>| {
            let sessions = state.reader.view(|view| view.sessions())?;
            Ok(Some(with_row_digest(saved_on_drop(sessions), state.application.row_digest())))
        };
        self.worker.handle().call(sessions).await
    }

    fn owner(&self) -> Option<Owner> {
        Some(self.owner.clone())
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        Box::pin(self.worker.handle().failed())
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        self.worker.handle().call(move |state| state.apply(&batch)).await
    }

    fn avoids_replay(&self) -> bool {
        true
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let reader = self.reader();
        let stop = self.stopper();
        let flush = move |_: &dyn Fn() -> bool| {
            let database = reader.database()?;
            check_room(database.db.path(), database.unflushed_bytes(), FLUSH_MARGIN_BYTES)
                .map_err(|error| io::Error::new(io::ErrorKind::WouldBlock, error))?;
            match database.flush(reader.codec) {
                // The node would take this for a failed fsync, and advise repairing the disk.
                Err(error) if is_shortage(&error) => {
                    let declined = io::Error::new(io::ErrorKind::WouldBlock, error.to_string());
                    stop(error);
                    Err(declined)
                }
                result => result.map(drop),
            }
        };
        Some(Box::pin(async { run_aside("rocksdb flush", "flushing the database", flush)?.await }))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let reader = self.reader();
        let started = self.worker.handle().read(|state| {
            let row_digest = state.application.row_digest();
            let (capturing, captured) = mpsc::channel::<()>();
            let digest = run_aside("rocksdb digest", "hashing the database", move |is_wanted| {
                reader.view(|view| {
                    drop(capturing);
                    view.digest(row_digest, || is_wanted() && reader.database().is_ok())
                })
            });
            // The next batch waits until that thread has its view.
            let _ = captured.recv();
            digest
        });
        Box::pin(async { started.await?.await })
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let reader = self.reader();
        let built = self.snapshots.build(move |target| checkpoint(&reader, target));
        let path = self.directory.path.clone();
        // The checkpoint's files are those of the database.
        let blame = move |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => About(&path).io(error).into(),
            _ => error,
        };
        Box::pin(async { built.await.map_err(blame) })
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let directory = self.directory.clone();
        let path = self.worker.handle().call(move |_| directory.next()).await?;
        let target = path.clone();
        self.snapshots.install(snapshot, |copy| copy.move_to(target)).await?;
        // Some kinds of error would tell the node that the state is unchanged.
        self.worker.handle().call(move |state| state.switch_to(&path)).await.map_err(io::Error::other)
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        self.snapshots.current().await
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.snapshots.remove().await
    }
}

impl<C: SendConfig> fmt::Debug for RocksStateMachine<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksStateMachine").field("path", &self.directory.path).finish_non_exhaustive()
    }
}

/// Starts the thread that merges small tables and removes tombstones.
fn maintain<C: SendConfig>(reader: StateReader<C>) -> io::Result<Watcher> {
    let maintenance = Mutex::new(Maintenance::default());
    Watcher::spawn(Box::new(move || {
        let Ok(database) = reader.database() else { return };
        let mut maintenance = maintenance.lock().unwrap_or_else(PoisonError::into_inner);
        // A failed flush or compaction stops the node through `check_health`.
        if let Err(error) = database.compactions.during(|| maintenance.run(&database)) {
            tracing::debug!(%error, "postponed the merging of tables");
        }
    }))
}

fn checkpoint<C: SendConfig>(
    reader: &StateReader<C>,
    target: &CopyTarget<'_>,
) -> io::Result<AppliedState<C>> {
    let database = reader.database()?;
    target.check_space(database.unflushed_bytes())?;
    let before = database.flush(reader.codec)?;
    database.checkpoint(target.path())?;
    let applied = Inspection::open(target.path(), &database.schema)?.check(reader.codec)?;
    // RocksDB takes some damage to a manifest for a torn write, and opens an earlier state.
    if applied.last_applied.index < before {
        return Err(invalid_data(format!(
            "its manifest ends at entry {}, before {before}",
            applied.last_applied
        )));
    }
    Ok(applied)
}
