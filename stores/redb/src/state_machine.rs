//! `RedbStateMachine`: any [`Application`] as a durable state machine, in one redb file and a snapshot
//! directory.

mod checked;
pub(crate) mod content;
mod dirty_pages;
mod encodings;
mod opened;
pub(crate) mod records;
mod staged;
mod state;
pub(crate) mod tables;
pub(crate) mod unsynced;

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus::unstable::{flushing_cheaply, saved_on_drop};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, EntryCodec, LogState, MaybeSend, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, StateDigest,
};
use openconsensus_store_common::Identity;
use openconsensus_store_state::protocol::remove_current;
use openconsensus_store_state::thread::{StateThread, ThreadBackend};
use openconsensus_store_state::{BoxError, Codec, Opened, SendConfig};
use redb::StorageBackend;

use crate::application::{Application, Transaction};
use crate::database::Location;
use crate::error::{About, OpenError, catch_corruption};
use crate::options::Options;
use crate::reader::{Source, StateReader};
use crate::verified::Integrity;

pub(crate) use checked::CheckedState;
pub(crate) use opened::{inspect_state, read_opened};
use state::State;

/// A durable state machine that runs an [`Application`], in one redb file and a directory of snapshots.
///
/// It commits the effects of a batch, the sessions and the applied state in one transaction. See the crate
/// documentation for [durability](crate#durability) and [corruption](crate#corruption).
///
/// Dropping it completes the queued calls, fsyncs the state and closes the file, even if readers remain.
pub struct RedbStateMachine<C: SendConfig, A: Application<C>> {
    thread: StateThread<State<C, A>>,
    reader: StateReader<C>,
    opened: Opened<C>,
    integrity: Integrity,
    identity: Identity,
    codec: &'static str,
    is_stored_once: bool,
}

impl<C: SendConfig, A: Application<C>> RedbStateMachine<C, A> {
    /// Opens or creates only the state, in the file `path` and the directory `snapshots`, for use with a log
    /// of your own. Otherwise use [`StoresBuilder`](crate::StoresBuilder).
    ///
    /// Blocks while it verifies pages, format, owner, tables and sessions. A corrupt or missing snapshot is
    /// only logged: the node builds a new one. The codec encodes memberships and session responses. The state
    /// and its snapshots record it, and open with no other.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    ///
    /// # Panics
    ///
    /// If a table name is declared twice.
    pub fn open_with_codec<K: EntryCodec<C>>(
        path: impl AsRef<Path>,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let (location, codec) = (Location::File(path.as_ref().into()), Codec::of::<K>());
        Self::start(CheckedState::open(location, snapshots.as_ref(), identity, application, codec, options)?)
    }

    /// Opens or creates the state on a custom backend, such as a simulated disk. `name` identifies it in
    /// errors.
    pub fn open_on_with_codec<K: EntryCodec<C>>(
        name: impl AsRef<Path>,
        backend: impl StorageBackend,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let (location, codec) = (Location::backend(name.as_ref(), backend), Codec::of::<K>());
        Self::start(CheckedState::open(location, snapshots.as_ref(), identity, application, codec, options)?)
    }

    pub(crate) fn start(checked: CheckedState<C, A>) -> Result<Self, OpenError> {
        let (path, identity) = (checked.path.clone(), checked.identity.clone());
        let about = About(&path);
        let (opened, codec, integrity) =
            (checked.opened.clone(), checked.codec, checked.verified.integrity());
        let is_stored_once = checked.options.snapshots_kept <= 1;
        let state = catch_corruption(&path, || State::accept(checked))?;
        let (database, has_uncommitted) = (Arc::downgrade(state.database()), state.has_uncommitted().clone());
        let name = path.display().to_string();
        let thread = StateThread::spawn("redb", &name, state).map_err(|error| about.io(error))?;
        let handle = thread.handle().clone();
        let commit_pending = Arc::new(move || handle.call(|state| state.commit_pending()));
        let reader = StateReader::new(
            database,
            Source::Whole { has_uncommitted, commit_pending },
            integrity.clone(),
            codec,
        );
        let handle = thread.handle().clone();
        integrity.on_corruption(move |error| handle.fail(error));
        Ok(Self { thread, reader, opened, integrity, identity, codec: codec.name, is_stored_once })
    }

    /// A callback that fsyncs the state and then fails it. A log has no other way to stop an idle node.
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
        fill: impl FnOnce(&Transaction<'_>) -> Result<(), BoxError> + Send + 'static,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.thread.handle().call(move |state| state.import(applied, sessions, fill))
    }

    /// Checks that a separately opened log belongs to this state, as [`StoresBuilder`](crate::StoresBuilder)
    /// does.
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
        self.opened.check_log(Path::new(self.thread.name()), log.as_ref(), found)
    }
}

impl<C: SendConfig, A: Application<C>> RaftStateMachine<C> for RedbStateMachine<C, A> {
    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend {
        self.thread.handle().call(|state| Ok(state.applied().clone()))
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(openconsensus::Owner::new(&self.identity.cluster, &self.identity.node).with_codec(self.codec))
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.thread.handle().call(|state| state.sessions().map(saved_on_drop).map(flushing_cheaply).map(Some))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let (failed, integrity, name) =
            (self.thread.handle().failed(), self.integrity.clone(), self.thread.name().to_owned());
        Box::pin(async move {
            let error = failed.await;
            // When a reader finds corruption, a concurrent write may fail first, without naming the cause.
            integrity
                .check()
                .err()
                .map_or(error, |cause| io::Error::new(cause.kind(), format!("{name}: {cause}")))
        })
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
        self.is_stored_once.then(|| self.thread.run_job("fsync wait", State::make_durable))
    }

    fn remove_snapshot(&mut self) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.thread.run(|state| remove_current(state, State::forget_snapshot))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.thread.run_job("digest", State::capture_digest)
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

impl<C: SendConfig, A: Application<C>> std::fmt::Debug for RedbStateMachine<C, A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedbStateMachine").field("file", &self.thread.name()).finish_non_exhaustive()
    }
}
