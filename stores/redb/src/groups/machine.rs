//! `GroupStateMachine`: the state machine of one group.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openconsensus::unstable::saved_on_drop;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, LogId, RaftStateMachine, SessionRow, Sessions, Snapshot,
    SnapshotMeta, StateDigest,
};
use openconsensus_store_state::snapshot::content::with_row_digest;
use openconsensus_store_state::{BoxError, SendConfig, misuse, protocol};
use openconsensus_wal::lifecycle::Claim;
use pollster::block_on;

use super::Store;
use super::backend::Replica;
use super::snapshots::Snapshots;
use super::writer::Work;
use crate::application::Transaction;
use crate::reader::StateReader;
use crate::scope::Scope;
use crate::state_machine::content;
use crate::state_machine::records::get_applied;
use crate::state_machine::tables::read_sessions;

/// The state machine of one group in [`RedbGroups`](crate::RedbGroups). It owns no thread and no file.
pub struct GroupStateMachine<C: SendConfig> {
    store: Arc<Store<C>>,
    replica: Arc<Replica>,
    /// Includes the batch in flight, if any.
    last_applied: LogId,
    _claim: Claim,
}

impl<C: SendConfig> GroupStateMachine<C> {
    pub(super) async fn open(store: Arc<Store<C>>, replica: Arc<Replica>, claim: Claim) -> io::Result<Self> {
        store.machines.fetch_add(1, Ordering::Relaxed);
        let mut machine = Self { store, replica, last_applied: LogId::ZERO, _claim: claim };
        machine.last_applied = machine.applied_state().await?.last_applied;
        Ok(machine)
    }

    /// A reader of the state, like [`RedbGroups::reader`](crate::RedbGroups::reader).
    pub fn reader(&self) -> StateReader<C> {
        self.store.states.reader(&self.replica)
    }

    /// Gives an empty state the content of another store: the tables that `fill` writes, the rows of its
    /// `sessions`, and its `applied` state. It also builds a snapshot, and is atomic and durable. The caller
    /// copies the log and the hard state.
    ///
    /// `fill` runs in one transaction, delays the other groups meanwhile, and may be called more than once.
    ///
    /// # Errors
    ///
    /// The state is not empty, `applied` is, `fill` fails, the sessions have another codec, or the disk
    /// fails.
    pub async fn import(
        &mut self,
        applied: AppliedState<C>,
        sessions: Vec<SessionRow>,
        fill: impl Fn(&Transaction<'_>) -> Result<(), BoxError> + Send + 'static,
    ) -> io::Result<()> {
        let (before, last) = (self.last_applied, applied.last_applied);
        if before != LogId::ZERO || last.index == 0 {
            let what = format!(
                "cannot import entry {last} over entry {before}: only a non-empty state over an empty one"
            );
            return Err(misuse(what));
        }
        on_pool(&self.store, &self.replica, |snapshots| snapshots.import(applied, sessions, fill)).await?;
        self.last_applied = last;
        Ok(())
    }

    async fn on_io_thread<R: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Snapshots<'_, C>) -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let replica = self.replica.clone();
        self.store.run(move |states| call(&mut Snapshots::new(states, &replica, &|| true))).await
    }
}

async fn on_pool<C: SendConfig, R: Send + 'static>(
    store: &Store<C>,
    replica: &Arc<Replica>,
    task: impl FnOnce(&mut Snapshots<'_, C>) -> io::Result<R> + Send + 'static,
) -> io::Result<R> {
    let (states, replica) = (store.states.clone(), replica.clone());
    store.pool.run(move |is_wanted| task(&mut Snapshots::new(&states, &replica, is_wanted))).await
}

impl<C: SendConfig> RaftStateMachine<C> for GroupStateMachine<C> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        let scope = Scope::Group(self.replica.group);
        self.store.run(move |states| get_applied(&states.read()?, scope, states.codec)).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        let scope = Scope::Group(self.replica.group);
        let sessions =
            self.store.run(move |states| read_sessions(&states.read()?, scope, states.codec)).await?;
        Ok(Some(with_row_digest(saved_on_drop(sessions), self.store.states.row_digest)))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let fault = self.store.states.fault.clone();
        Box::pin(async move { fault.wait().await })
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let Some(first) = batch.entries().first() else { return Ok(Vec::new()) };
        let before = self.last_applied;
        if first.index != before.index + 1 {
            return Err(misuse(format!("entry {first} cannot be applied after entry {before}")));
        }
        self.last_applied = batch.applied_state().last_applied;
        let responses = self.store.states.submit(Work::Apply(self.replica.group, batch)).await;
        responses.inspect_err(|_| self.last_applied = before)
    }

    fn avoids_replay(&self) -> bool {
        true
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let (store, replica, view) = (self.store.clone(), self.replica.clone(), self.store.states.read());
        Box::pin(async move { on_pool(&store, &replica, |snapshots| snapshots.build(view?)).await })
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let (store, scope) = (self.store.clone(), Scope::Group(self.replica.group));
        let (view, tables, rows) =
            (store.states.read(), store.states.tables.clone(), store.states.row_digest);
        Box::pin(async move {
            store.pool.run(move |is_wanted| content::digest(&tables, &view?, scope, rows, is_wanted)).await
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        let found = self.on_io_thread(|snapshots| protocol::open_current(snapshots)).await?;
        Ok(found.map(|(meta, frames)| Snapshot { meta, data: frames.stream(self.store.io.handle().clone()) }))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<C>) -> io::Result<()> {
        let (last, applied) = (meta.last, self.last_applied);
        let (received, meta) = self
            .on_io_thread(move |snapshots| Ok((protocol::begin_receiving(snapshots, applied, &meta)?, meta)))
            .await?;
        let received = received.receive(data, self.store.io.handle()).await?;
        on_pool(&self.store, &self.replica, move |snapshots| {
            Ok(protocol::install(snapshots, received, &meta)?)
        })
        .await?;
        self.last_applied = last;
        Ok(())
    }
}

impl<C: SendConfig> Drop for GroupStateMachine<C> {
    /// One fsync ends a host's shutdown, although the application may still hold the store.
    fn drop(&mut self) {
        let states = &self.store.states;
        if self.store.machines.fetch_sub(1, Ordering::AcqRel) == 1
            && states.fault.check().is_ok()
            && let Err(error) = block_on(states.write_durably(|_| Ok(())))
        {
            tracing::warn!(%error, "the states could not be fsynced at shutdown; the next start replays the log");
        }
    }
}

impl<C: SendConfig> std::fmt::Debug for GroupStateMachine<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupStateMachine").field("group", &self.replica.group).finish_non_exhaustive()
    }
}
