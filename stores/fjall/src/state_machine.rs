//! `FjallStateMachine`: any [`Application`] as a durable state machine.

mod builds;
mod checked;
mod content;
mod state;
mod tree;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, EntryCodec, LogState, MaybeSend, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, StateDigest,
};
use openconsensus_store_common::worker::{Worker, run_aside};
use openconsensus_store_common::{About, Identity, OpenError};
use openconsensus_store_state::snapshot::Sender;
use openconsensus_store_state::{Codec, Opened, SendConfig};

use crate::application::Application;
use crate::options::Options;
use crate::reader::StateReader;

pub(crate) use checked::Checked;
use content::SnapshotJob;
use state::State;

/// A durable state machine that runs an [`Application`] on a fjall database and a directory of snapshots. See the crate documentation
/// for [durability](crate#durability) and [corruption](crate#corruption).
///
/// Dropping it completes the queued calls, flushes the write buffer, cancels snapshot builds, and waits for a running compaction.
pub struct FjallStateMachine<C: SendConfig, A: Application<C>> {
    worker: Worker<State<C, A>>,
    sender: Worker<Sender>,
    reader: StateReader<C>,
    opened: Opened<C>,
    path: PathBuf,
    identity: Identity,
}

impl<C: SendConfig, A: Application<C>> FjallStateMachine<C, A> {
    /// Opens or creates only the state machine, in the directories `path` and `snapshots`. Blocks. [`open`](crate::open) also opens a
    /// log; with another log, call [`check_log`](Self::check_log).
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
        let identity = checked.header.identity.clone();
        let reader = StateReader::closed();
        let state = State::new(checked, application, reader.clone()).map_err(io)?;
        let worker = Worker::spawn("fjall state", name.as_str(), state).map_err(io)?;
        let sender = Sender::spawn("fjall sending", &name).map_err(io)?;
        let handle = worker.handle().clone();
        health.on_failure(move |error| handle.fail(error));
        Ok(Self { worker, sender, reader, opened, path, identity })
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
        self.opened.check_log(&self.path, log.as_ref(), found)
    }
}

/// Each method queues its call at once, so calls run in the order in which they were made.
impl<C: SendConfig, A: Application<C>> RaftStateMachine<C> for FjallStateMachine<C, A> {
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
        Box::pin(self.worker.handle().failed())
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
        let (handle, name) = (self.worker.handle().clone(), self.path.display().to_string());
        let begun = handle.call(|state| state.begin_snapshot());
        Box::pin(async move {
            let build = begun.await??;
            let built =
                run_aside("fjall snapshot", name, move |is_wanted| build.run(is_wanted, SnapshotJob::write))?
                    .await?;
            handle.call_if_wanted(move |state| state.publish(built)).await?
        })
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let begun = self.worker.handle().call(|state| Ok(state.begin_digest()));
        let name = self.path.display().to_string();
        Box::pin(async move {
            let view = begun.await?;
            run_aside("fjall digest", name, move |is_wanted| view.run(is_wanted, content::digest))?.await
        })
    }

    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend {
        let (found, sender) =
            (self.worker.handle().read(|state| state.open_snapshot()), self.sender.handle().clone());
        async move { Ok(found.await?.map(|(meta, frames)| Snapshot { meta, data: frames.stream(sender) })) }
    }

    fn install_snapshot(
        &mut self,
        snapshot: Snapshot<C>,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let (Snapshot { meta, data }, handle) = (snapshot, self.worker.handle().clone());
        let size_bytes = meta.size_bytes.unwrap_or(0);
        let begun = handle.read(move |state| state.begin_receiving(size_bytes));
        async move {
            let received = begun.await?.receive(data, &handle).await?;
            // The node takes some kinds of error to mean that the state is unchanged, so a failure of the store has none of them.
            let fatal = |error| io::Error::other(format!("while the state was replaced: {error}"));
            handle.call(move |state| state.install(received, &meta).map_err(fatal)).await?
        }
    }
}

impl<C: SendConfig, A: Application<C>> fmt::Debug for FjallStateMachine<C, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FjallStateMachine").field("path", &self.path).finish_non_exhaustive()
    }
}
