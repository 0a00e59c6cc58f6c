//! `FjallStateMachine`: any [`Application`] as a durable state machine.

mod builds;
mod checked;
mod content;
mod size_check;
mod state;
mod tree;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use openconsensus::unstable::saved_on_drop;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, EntryCodec, LogState, MaybeSend, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, StateDigest,
};
use openconsensus_store_common::watch::Watcher;
use openconsensus_store_common::{About, Identity, OpenError};
use openconsensus_store_state::protocol::remove_current;
use openconsensus_store_state::thread::{StateThread, ThreadBackend};
use openconsensus_store_state::{BoxError, Codec, Opened, SendConfig};

use crate::application::{Application, Transaction};
use crate::options::Options;
use crate::reader::StateReader;

pub(crate) use checked::Checked;
use state::State;

/// A durable state machine that runs an [`Application`] on a fjall database and a directory of snapshots. See
/// the crate documentation for [durability](crate#durability) and [corruption](crate#corruption).
///
/// Dropping it completes the queued calls, flushes the write buffer, cancels snapshot builds, and waits for a
/// running compaction.
pub struct FjallStateMachine<C: SendConfig, A: Application<C>> {
    thread: StateThread<State<C, A>>,
    reader: StateReader<C>,
    opened: Opened<C>,
    path: PathBuf,
    identity: Identity,
    codec: &'static str,
    is_stored_once: bool,
    _watcher: Watcher,
}

impl<C: SendConfig, A: Application<C>> FjallStateMachine<C, A> {
    /// Opens or creates only the state machine, in the directories `path` and `snapshots`. Blocks.
    /// [`open`](crate::open) also opens a log; with another log, call [`check_log`](Self::check_log).
    ///
    /// A corrupt or missing snapshot is only logged: the node builds a new one.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open<K: EntryCodec<C>>(
        path: impl AsRef<Path>,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let (tables, codec) = (application.tables(), Codec::of::<K>());
        Self::start(
            Checked::open(path.as_ref(), snapshots.as_ref(), identity, tables, codec, options)?,
            application,
        )
    }

    pub(crate) fn start(checked: Checked<C>, application: A) -> Result<Self, OpenError> {
        let (path, opened) = (checked.directory.path().to_path_buf(), checked.opened());
        let (name, health) = (path.display().to_string(), checked.layers.health.clone());
        let io = |error| About(&path).io(error);
        checked.clean()?;
        let (identity, codec) = (checked.header.identity.clone(), checked.codec.name);
        let (reader, is_stored_once) = (StateReader::closed(), checked.options.snapshots_kept <= 1);
        let state = State::new(checked, application, reader.clone()).map_err(io)?;
        let thread = StateThread::spawn("fjall", &name, state).map_err(io)?;
        let handle = thread.handle().clone();
        health.on_failure(move |error| handle.fail(error));
        let watcher = thread.handle().watch(|state| state.check_files()).map_err(io)?;
        Ok(Self { thread, reader, opened, path, identity, codec, is_stored_once, _watcher: watcher })
    }

    /// A callback that flushes the state and then fails it. A log has no other way to stop an idle node.
    pub(crate) fn stopper(&self) -> impl FnOnce(io::Error) + Send + use<C, A> {
        let handle = self.thread.handle().clone();
        move |error| handle.stop_and_fail(error)
    }

    /// Returns a reader of the state. Call it before passing the state machine to
    /// [`Raft::start`](openconsensus::Raft::start).
    pub fn reader(&self) -> StateReader<C> {
        self.reader.clone()
    }

    /// Fills a state that has applied nothing with the content of another store: its applied state, its
    /// [session rows](ApplyBatch::session_rows) in this store's codec, and the tables that `fill` writes.
    ///
    /// Call [`build_snapshot`](RaftStateMachine::build_snapshot) next, which makes it durable.
    ///
    /// # Errors
    ///
    /// The state is in use, `fill` fails or panics, or this program cannot load the sessions. The store then
    /// fails, and keeps none of it.
    pub fn import(
        &mut self,
        applied: AppliedState<C>,
        sessions: Vec<([u8; 24], Vec<u8>)>,
        fill: impl FnOnce(&mut Transaction<'_>) -> Result<(), BoxError> + Send + 'static,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.thread.handle().call(move |state| state.import(applied, sessions, fill))
    }

    /// Checks that a separately opened log belongs to this state, as [`open`](crate::open) does.
    ///
    /// `log` identifies it in errors, and `found` is the result of its
    /// [`load`](openconsensus::RaftLogStorage::load). If there is no log yet, pass `None` before creating
    /// one.
    ///
    /// # Errors
    ///
    /// [`OpenError::Damaged`] if the state has applied entries that the log never had, or the log is purged
    /// beyond the state.
    pub fn check_log(&self, log: impl AsRef<Path>, found: Option<&LogState<C>>) -> Result<(), OpenError> {
        self.opened.check_log(&self.path, log.as_ref(), found)
    }
}

impl<C: SendConfig, A: Application<C>> RaftStateMachine<C> for FjallStateMachine<C, A> {
    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend {
        self.thread.handle().call(|state| Ok(state.applied().clone()))
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(openconsensus::Owner::new(&self.identity.cluster, &self.identity.node).with_codec(self.codec))
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.thread.handle().call(|state| state.sessions().map(saved_on_drop).map(Some))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        Box::pin(self.thread.handle().failed())
    }

    fn apply(
        &mut self,
        batch: ApplyBatch<C>,
    ) -> impl Future<Output = io::Result<Vec<C::Response>>> + MaybeSend {
        self.thread.handle().call(move |state| state.apply(&batch))
    }

    fn avoids_replay(&self) -> bool {
        true
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        self.thread.build_snapshot()
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.is_stored_once.then(|| self.thread.run_job("flush wait", State::make_durable))
    }

    fn remove_snapshot(&mut self) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.thread.run(|state| remove_current(state, State::forget_snapshot))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.thread.run_job("digest", |state| {
            let (view, rows) = (state.capture_view(), state.application.row_digest());
            Ok(move |is_wanted: &dyn Fn() -> bool| {
                view.run(is_wanted, |tables, is_wanted| content::digest(tables, rows, is_wanted))
            })
        })
    }

    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend {
        self.thread.current_snapshot()
    }

    fn install_snapshot(
        &mut self,
        snapshot: Snapshot<C>,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.thread.install_snapshot(snapshot)
    }
}

impl<C: SendConfig, A: Application<C>> fmt::Debug for FjallStateMachine<C, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FjallStateMachine").field("path", &self.path).finish_non_exhaustive()
    }
}
