//! `SnapshotStateMachine`: passes the calls of a node to the threads of the store.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use openconsensus::unstable::{SharedSessions, avoiding_replay, digesting_values};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, MaybeSend, Owner, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta, StateDigest,
};
use openconsensus_store_common::watch::Watcher;
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::thread::{StateThread, ThreadBackend};

use crate::digest::Digests;
use crate::reader::StateReader;
use crate::state::{State, Types};
use crate::store::Store;

/// The state machine that [`open`](crate::open) returns: a [`State`] in memory, its sessions, and its latest
/// snapshot file.
///
/// One thread applies commands, one reads snapshots for peers, and temporary ones build snapshots. So its
/// futures never block, and run on any executor. Dropping it completes the queued calls and unlocks the
/// directory.
pub struct SnapshotStateMachine<S, C: SendConfig = Types<S>> {
    thread: StateThread<Store<S, C>>,
    reader: StateReader<S>,
    sessions: SharedSessions<C>,
    digests: Arc<Digests>,
    owner: Owner,
    _watcher: Watcher,
}

impl<S: State, C: SendConfig> SnapshotStateMachine<S, C> {
    /// Returns a reader of the state. Call it before passing the state machine to
    /// [`Raft::start`](openconsensus::Raft::start).
    pub fn reader(&self) -> StateReader<S> {
        self.reader.clone()
    }
}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> SnapshotStateMachine<S, C> {
    pub(crate) fn start(dir: &Path, store: Store<S, C>, owner: Owner) -> io::Result<Self> {
        let (reader, sessions) = (store.reader.clone(), store.shared_sessions.clone());
        let thread = StateThread::spawn("memory", &dir.display().to_string(), store)?;
        let watcher = thread.handle().watch(Store::check_files)?;
        Ok(Self { thread, reader, sessions, digests: Arc::default(), owner, _watcher: watcher })
    }

    /// A callback that saves the state and then fails it. A log has no other way to stop an idle node.
    pub(crate) fn stopper(&self) -> impl FnOnce(io::Error) + Send + use<S, C> {
        let handle = self.thread.handle().clone();
        move |lost| drop(handle.call(move |store| Err::<(), _>(store.save_after(&lost))))
    }
}

// An error of `call` fails the store, and an error of `read` only that call. Both queue at once, which keeps
// the calls in order.
impl<S, C> RaftStateMachine<C> for SnapshotStateMachine<S, C>
where
    S: State,
    C: SendConfig<Command = S::Command, Response = S::Response>,
{
    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend {
        self.thread.handle().read(|store| Ok(store.applied().clone()))
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.thread.handle().read(|store| Ok(Some(avoiding_replay(digesting_values(store.sessions()?)))))
    }

    fn owner(&self) -> Option<Owner> {
        Some(self.owner.clone())
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        Box::pin(self.thread.handle().failed())
    }

    fn apply(
        &mut self,
        batch: ApplyBatch<C>,
    ) -> impl Future<Output = io::Result<Vec<C::Response>>> + MaybeSend {
        self.thread.handle().call(move |store| store.apply(&batch))
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn avoids_replay(&self) -> bool {
        true
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        // By the time that the store's thread gets to it, the node may have moved the table on.
        let table = self.sessions.copy();
        drop(self.thread.handle().call(move |store| store.prepare_build(table)));
        self.thread.build_snapshot()
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        // The job's own cancellation check cannot be sent to the thread with the large stack.
        let interest = Arc::new(());
        let (wanted, digests) = (Arc::downgrade(&interest), self.digests.clone());
        let digest = self.thread.run_job("digest", move |store| {
            let state = store.clone_state()?;
            Ok(move |_: &dyn Fn() -> bool| digests.of(state, &|| 0 < wanted.strong_count()))
        });
        Box::pin(async move {
            let _interest = interest;
            digest.await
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

impl<S, C: SendConfig> fmt::Debug for SnapshotStateMachine<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStateMachine").field("dir", &self.thread.name()).finish_non_exhaustive()
    }
}
