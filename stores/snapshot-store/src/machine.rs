//! `SnapshotStateMachine`: passes the calls of a node to the threads of the store.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, MaybeSend, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
    StateDigest,
};
use openconsensus_store_common::worker::{Worker, run_aside};
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::snapshot::Sender;

use crate::reader::StateReader;
use crate::state::{State, Types};
use crate::store::Store;

/// The state machine that [`open`](crate::open) returns: a [`State`] in memory, its sessions, and its latest snapshot file.
///
/// One thread applies commands, one reads snapshots for peers, and a temporary one builds each snapshot. So its futures never block, and
/// run on any executor. Dropping it completes the queued calls and unlocks the directory.
pub struct SnapshotStateMachine<S, C: SendConfig = Types<S>> {
    worker: Worker<Store<S, C>>,
    sender: Worker<Sender>,
    reader: StateReader<S>,
    name: Arc<str>,
}

impl<S: State, C: SendConfig> SnapshotStateMachine<S, C> {
    /// Returns a reader of the state. Call it before passing the state machine to [`Raft::start`](openconsensus::Raft::start).
    pub fn reader(&self) -> StateReader<S> {
        self.reader.clone()
    }

    pub(crate) fn start(dir: &Path, store: Store<S, C>) -> io::Result<Self> {
        let (name, reader) = (Arc::<str>::from(dir.display().to_string()), store.reader.clone());
        let worker = Worker::spawn("state", name.clone(), store)?;
        Ok(Self { worker, sender: Sender::spawn("snapshot sender", &name)?, reader, name })
    }
}

// An error of `call` fails the store, and an error of `read` only that call. Both queue at once, which keeps the calls in order.
impl<S, C> RaftStateMachine<C> for SnapshotStateMachine<S, C>
where
    S: State,
    C: SendConfig<Command = S::Command, Response = S::Response>,
{
    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend {
        self.worker.handle().read(|store| Ok(store.applied.clone()))
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.worker.handle().read(|store| store.sessions().map(Some))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        Box::pin(self.worker.handle().failed())
    }

    fn apply(
        &mut self,
        batch: ApplyBatch<C>,
    ) -> impl Future<Output = io::Result<Vec<C::Response>>> + MaybeSend {
        self.worker.handle().call(move |store| store.apply(&batch))
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let (worker, name) = (self.worker.handle().clone(), self.name.clone());
        let started = worker.read(move |store| run_aside("snapshot builder", name, store.capture()?));
        Box::pin(async move {
            let built = started.await?.await?;
            worker.call_if_wanted(move |store| store.publish(built)).await
        })
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        // The check that `run_aside` provides cannot pass to the thread with the large stack.
        let (name, interest) = (self.name.clone(), Arc::new(()));
        let wanted = Arc::downgrade(&interest);
        let started = self.worker.handle().read(move |store| {
            let state = store.clone_state()?;
            run_aside("state digest", name, move |_| state.digest(&|| 0 < wanted.strong_count()))
        });
        Box::pin(async move {
            let _interest = interest;
            started.await?.await
        })
    }

    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend {
        let opened = self.worker.handle().read(|store| store.open_snapshot());
        let sender = self.sender.handle().clone();
        async move { Ok(opened.await?.map(|(meta, frames)| Snapshot { meta, data: frames.stream(sender) })) }
    }

    fn install_snapshot(
        &mut self,
        snapshot: Snapshot<C>,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let (worker, Snapshot { meta, data }) = (self.worker.handle().clone(), snapshot);
        let size_bytes = meta.size_bytes;
        let begun = worker.read(move |store| store.begin_receiving(size_bytes));
        async move {
            let received = begun.await?.receive(data, &worker).await?;
            let (built, contents) = worker.read(move |store| store.verify(received, &meta)).await?;
            // The file may have its name by now, so an error must not have a kind that means "unchanged".
            worker.call(move |store| store.install(built, contents).map_err(io::Error::other)).await
        }
    }
}

impl<S, C: SendConfig> fmt::Debug for SnapshotStateMachine<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStateMachine").field("dir", &self.name).finish_non_exhaustive()
    }
}
