//! `RedbStateMachine`: any [`Application`] as a durable state machine, in one redb file and a folder of snapshots.

mod checked;
pub(crate) mod content;
mod opened;
pub(crate) mod records;
mod state;
pub(crate) mod tables;
pub(crate) mod unsynced;
mod view;

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, EntryCodec, LogState, MaybeSend, PostcardCodec, RaftStateMachine,
    Sessions, Snapshot, SnapshotMeta, StateDigest,
};
use openconsensus_store_common::Identity;
use openconsensus_store_common::worker::{Worker, run_aside};
use openconsensus_store_state::snapshot::Sender;
use openconsensus_store_state::{Codec, Opened, SendConfig, StoredConfig};
use redb::StorageBackend;

use crate::application::Application;
use crate::database::Place;
use crate::error::{About, OpenError, catch_damage};
use crate::options::Options;
use crate::reader::{Source, StateReader};
use crate::verified::Integrity;

pub(crate) use checked::CheckedState;
pub(crate) use opened::{inspect_state, read_opened};
use state::State;

/// A durable state machine that runs an [`Application`], in one redb file and a directory of snapshots.
///
/// It commits the effects of a batch, the sessions and the applied state in one transaction. See the crate documentation for
/// [durability](crate#durability) and [corruption](crate#corruption).
///
/// Dropping it completes the queued calls, fsyncs the state and closes the file, even if readers remain.
pub struct RedbStateMachine<C: SendConfig, A: Application<C>> {
    worker: Worker<State<C, A>>,
    sending: Worker<Sender>,
    reader: StateReader<C>,
    opened: Opened<C>,
    integrity: Integrity,
    name: String,
    identity: Identity,
}

impl<C: StoredConfig, A: Application<C>> RedbStateMachine<C, A> {
    /// Opens or creates the state in the file `path` and the directory `snapshots`, with postcard and the default [`Options`].
    ///
    /// Blocks while it verifies pages, format, owner, tables and sessions. A corrupt or missing snapshot is only logged: the node
    /// builds a new one.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    ///
    /// # Panics
    ///
    /// If a table name is declared twice.
    pub fn open(
        path: impl AsRef<Path>,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
    ) -> Result<Self, OpenError> {
        Self::open_with(path, snapshots, identity, application, &Options::default())
    }

    /// As [`open`](Self::open), with options.
    pub fn open_with(
        path: impl AsRef<Path>,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        options: &Options,
    ) -> Result<Self, OpenError> {
        Self::open_with_codec(path, snapshots, identity, application, PostcardCodec, options)
    }

    /// Opens or creates the state on a custom backend, such as a simulated disk. `name` identifies it in errors.
    pub fn open_on(
        name: impl AsRef<Path>,
        backend: impl StorageBackend,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        options: &Options,
    ) -> Result<Self, OpenError> {
        Self::open_on_with_codec(name, backend, snapshots, identity, application, PostcardCodec, options)
    }
}

impl<C: SendConfig, A: Application<C>> RedbStateMachine<C, A> {
    /// As [`open_with`](Self::open_with), with any codec for memberships and session responses. The state and its snapshots record
    /// the codec, and open with no other.
    pub fn open_with_codec<K: EntryCodec<C>>(
        path: impl AsRef<Path>,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let (place, codec) = (Place::File(path.as_ref().into()), Codec::of::<K>());
        Self::start(CheckedState::open(place, snapshots.as_ref(), identity, application, codec, options)?)
    }

    /// As [`open_on`](Self::open_on), with any codec.
    pub fn open_on_with_codec<K: EntryCodec<C>>(
        name: impl AsRef<Path>,
        backend: impl StorageBackend,
        snapshots: impl AsRef<Path>,
        identity: &Identity,
        application: A,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let (place, codec) = (Place::backend(name.as_ref(), backend), Codec::of::<K>());
        Self::start(CheckedState::open(place, snapshots.as_ref(), identity, application, codec, options)?)
    }

    pub(crate) fn start(checked: CheckedState<C, A>) -> Result<Self, OpenError> {
        let (path, identity) = (checked.path.clone(), checked.identity.clone());
        let about = About(&path);
        let (opened, codec, integrity) =
            (checked.opened.clone(), checked.codec, checked.verified.integrity());
        let state = catch_damage(&path, || State::accept(checked))?;
        let (database, unseen) = (Arc::downgrade(state.database()), state.unseen().clone());
        let name = path.display().to_string();
        let worker = Worker::spawn("redb state", name.as_str(), state).map_err(|error| about.io(error))?;
        let sending = Sender::spawn("redb sending", &name).map_err(|error| about.io(error))?;
        let handle = worker.handle().clone();
        let show = Arc::new(move || handle.call(|state| state.show()));
        let reader = StateReader::new(database, Source::Whole { unseen, show }, integrity.clone(), codec);
        let handle = worker.handle().clone();
        integrity.on_corruption(move |error| handle.fail(error));
        Ok(Self { worker, sending, reader, opened, integrity, name, identity })
    }

    /// Returns a reader of the state. Call it before passing the state machine to [`Raft::start`](openconsensus::Raft::start).
    pub fn reader(&self) -> StateReader<C> {
        self.reader.clone()
    }

    /// Checks that a separately opened log belongs to this state, as [`open`](crate::open) does.
    ///
    /// `log` identifies it in errors, and `found` is the result of its [`load`](openconsensus::RaftLogStorage::load). If there is no
    /// log yet, pass `None` before creating one.
    ///
    /// # Errors
    ///
    /// [`OpenError::Damaged`] if the state has applied entries that the log never had, or the log is purged beyond the state.
    pub fn check_log(&self, log: impl AsRef<Path>, found: Option<&LogState<C>>) -> Result<(), OpenError> {
        self.opened.check_log(Path::new(&self.name), log.as_ref(), found)
    }
}

impl<C: SendConfig, A: Application<C>> RaftStateMachine<C> for RedbStateMachine<C, A> {
    // Each method queues its call at once, so that calls are carried out in the order in which they were made.

    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend {
        self.worker.handle().call(|state| Ok(state.applied_state()))
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(openconsensus::Owner::new(&self.identity.cluster, &self.identity.node))
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.worker.handle().call(|state| state.sessions().map(Some))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let (failed, integrity, name) =
            (self.worker.handle().failed(), self.integrity.clone(), self.name.clone());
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
        self.worker.handle().call(move |state| state.apply(&batch))
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        // An error of the first is one of the store; a file that cannot be made changes nothing.
        let shown = self.worker.handle().call(|state| state.show());
        let view = self.worker.handle().read(|state| state.view());
        let handle = self.worker.handle().clone();
        let name = self.name.clone();
        Box::pin(async move {
            shown.await?;
            let view = view.await?;
            let built = run_aside("redb snapshot", name, move |is_wanted| view.write(is_wanted))?.await?;
            // Until here nothing was changed but an unfinished file, which goes when it is dropped.
            handle.call_if_wanted(move |state| state.publish(built)).await?
        })
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let shown = self.worker.handle().call(|state| state.show());
        let (digest, name) = (self.worker.handle().read(|state| state.digest()), self.name.clone());
        Box::pin(async move {
            shown.await?;
            run_aside("redb digest", name, digest.await?)?.await
        })
    }

    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend {
        let found = self.worker.handle().read(|state| state.open_snapshot());
        let sending = self.sending.handle().clone();
        async move {
            let Some((meta, frames)) = found.await? else { return Ok(None) };
            Ok(Some(Snapshot { meta, data: frames.stream(sending) }))
        }
    }

    fn install_snapshot(
        &mut self,
        snapshot: Snapshot<C>,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let handle = self.worker.handle().clone();
        let size_bytes = snapshot.meta.size_bytes;
        // As long as it is only received, an error changes nothing: neither the state nor what later calls return.
        let begun = handle.read(move |state| state.begin_receiving(size_bytes));
        async move {
            let Snapshot { meta, data } = snapshot;
            let received = begun.await?.receive(data, &handle).await?;
            // What the sender got wrong is an error of this call only; what the disk refuses is one of the store.
            handle.call(move |state| state.install(received, &meta).map_err(half_way)).await?
        }
    }
}

/// An error that says that the state is not as before, whatever its kind was.
pub(crate) fn half_way(error: io::Error) -> io::Error {
    io::Error::other(format!("while the state was replaced: {error}"))
}

impl<C: SendConfig, A: Application<C>> std::fmt::Debug for RedbStateMachine<C, A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedbStateMachine").field("file", &self.name).finish_non_exhaustive()
    }
}
