//! Wrappers that report the calls of a node's stores to the history.

use std::io;
use std::ops::Range;

use futures::channel::oneshot;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState,
    MembershipAt, Owner, RaftLogReader, RaftLogStorage, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
    StateDigest, TypeConfig,
};

use super::history::History;

/// A log storage, a log reader or a [`Lent`] state machine.
#[derive(Clone)]
pub(super) struct Observed<C: TypeConfig, T> {
    pub(super) node: C::NodeId,
    pub(super) history: History<C>,
    pub(super) inner: T,
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, L: RaftLogStorage<C>> RaftLogStorage<C> for Observed<C, L> {
    type Reader = Observed<C, L::Reader>;

    fn reader(&self) -> Self::Reader {
        Observed { node: self.node, history: self.history.clone(), inner: self.inner.reader() }
    }

    /// A factory does not know which node a store is for.
    fn owner(&self) -> Option<Owner> {
        None
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        let state = self.inner.load().await?;
        self.history.check(|events| events.on_load(self.node, &state));
        Ok(state)
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        self.history.lock().node(self.node).hard_state = state;
        self.inner.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        self.history.check(|events| events.on_append(&entries));
        self.history.lock().node(self.node).log.extend(entries.iter().map(|entry| entry.log_id));
        self.inner.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.history.lock().node(self.node).log.retain(|id| id.index < from);
        self.inner.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.history.lock().node(self.node).log.retain(|id| upto.index < id.index);
        self.history.lock().node(self.node).purged = upto;
        self.inner.purge(upto).await
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.inner.command_guard()
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.inner.free_space()
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, R: RaftLogReader<C>> RaftLogReader<C> for Observed<C, R> {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        let entries = self.inner.read(range, bytes_max).await?;
        self.history.check(|events| entries.iter().try_for_each(|entry| events.on_read(self.node, entry)));
        Ok(entries)
    }

    async fn memberships(&mut self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<C>>>> {
        let memberships = self.inner.memberships(range).await?;
        for membership in memberships.iter().flatten() {
            self.history.check(|events| events.on_read_membership(self.node, membership));
        }
        Ok(memberships)
    }
}

/// A state machine that returns to the suite when its node drops it, so that the suite can read its contents.
pub(super) struct Lent<S>(Option<(S, oneshot::Sender<S>)>);

impl<S> Lent<S> {
    pub(super) fn new(machine: S) -> (Self, oneshot::Receiver<S>) {
        let (sender, returned) = oneshot::channel();
        (Self(Some((machine, sender))), returned)
    }

    fn machine(&self) -> &S {
        &self.0.as_ref().expect("only `drop` takes it").0
    }

    fn machine_mut(&mut self) -> &mut S {
        &mut self.0.as_mut().expect("only `drop` takes it").0
    }
}

impl<S> Drop for Lent<S> {
    fn drop(&mut self) {
        if let Some((machine, sender)) = self.0.take() {
            // The suite may not need it any more.
            let _ = sender.send(machine);
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, S: RaftStateMachine<C>> RaftStateMachine<C> for Observed<C, Lent<S>> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        let state = self.inner.machine_mut().applied_state().await?;
        let what = format!("the state machine of node {} loaded its applied state", self.node);
        self.history.check(|events| events.check_applied_state(what, &state));
        self.history.lock().node(self.node).applied = state.last_applied.index;
        Ok(state)
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.inner.machine_mut().sessions().await
    }

    /// A factory does not know which node a store is for.
    fn owner(&self) -> Option<Owner> {
        None
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        self.inner.machine_mut().failed()
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let responses = self.inner.machine_mut().apply(batch.clone()).await?;
        self.history.check(|events| events.on_apply(self.node, &batch, &responses));
        Ok(responses)
    }

    fn apply_may_block(&self) -> bool {
        self.inner.machine().apply_may_block()
    }

    fn is_witness(&self) -> bool {
        self.inner.machine().is_witness()
    }

    fn avoids_replay(&self) -> bool {
        self.inner.machine().avoids_replay()
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let (building, history) = (self.inner.machine_mut().build_snapshot(), self.history.clone());
        let what = format!("the state machine of node {} built a snapshot", self.node);
        Box::pin(async move {
            let meta = building.await?;
            history.check(|events| events.check_applied_state(what, &meta.applied_state()));
            Ok(meta)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.inner.machine_mut().make_durable()
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.inner.machine_mut().remove_snapshot().await
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.inner.machine_mut().state_digest()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        let snapshot = self.inner.machine_mut().current_snapshot().await?;
        if let Some(Snapshot { meta, .. }) = &snapshot {
            let what = format!("the state machine of node {} opened its snapshot", self.node);
            self.history.check(|events| events.check_applied_state(what, &meta.applied_state()));
        }
        Ok(snapshot)
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let last = snapshot.meta.last;
        self.inner.machine_mut().install_snapshot(snapshot).await?;
        self.history.lock().node(self.node).applied = last.index;
        Ok(())
    }
}
