//! `Reference`: a state machine outside the cluster, which applies the committed entries and never restarts.

use std::collections::BTreeMap;

use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Index, LogId, Payload, RaftStateMachine, Sessions, Snapshot,
    TypeConfig,
};

use super::history::History;
use crate::conformance::StateMachineFactory;
use crate::conformance::equality::Response;
use crate::conformance::verdict::{CheckError, ensure_eq, ensure_ok, fail};

/// The most blank entries in one batch.
const BATCH_ENTRIES_MAX: u64 = 1 << 16;

pub(super) struct Reference<'a, C: TypeConfig, M: StateMachineFactory<C>> {
    factory: &'a M,
    /// Declared before the disk, so that it is dropped first.
    machine: M::Machine,
    _disk: M::Disk,
    history: History<C>,
    applied: AppliedState<C>,
    sessions: Option<Sessions<C>>,
    /// The contents at each index at which a command was applied, and at 0.
    contents: BTreeMap<Index, Vec<u8>>,
}

impl<'a, C: TypeConfig, M: StateMachineFactory<C>> Reference<'a, C, M> {
    pub(super) async fn open(factory: &'a M, history: History<C>) -> Result<Self, CheckError> {
        let (what, disk) = ("opening a new state machine", factory.disk());
        let mut machine = ensure_ok(what, factory.open(&disk).await)?;
        let applied = ensure_ok(what, machine.applied_state().await)?;
        let sessions = ensure_ok(what, machine.sessions().await)?;
        let contents = [(0, ensure_ok(what, factory.contents(&mut machine).await)?)].into();
        Ok(Self { factory, machine, _disk: disk, history, applied, sessions, contents })
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.sessions.is_some()
    }

    /// Fails unless the state machine of a stopped node has the contents of the entries that it has applied.
    pub(super) async fn compare(
        &mut self,
        node: C::NodeId,
        machine: &mut M::Machine,
    ) -> Result<(), CheckError> {
        self.catch_up().await?;
        let at = self.history.lock().node(node).applied;
        let contents = ensure_ok("reading the contents", self.factory.contents(machine).await)?;
        if self.contents.range(..=at).next_back().is_some_and(|(_, expected)| *expected == contents) {
            return Ok(());
        }
        fail(
            format!("the state machine of node {node} has diverged: its contents at entry {at} differ"),
            "the contents of a state machine that applied the same entries without a restart or a snapshot",
        )
    }

    /// Extends the history of a stopped cluster with blank entries, and returns a snapshot at index `last`.
    pub(super) async fn backup_at(&mut self, last: Index) -> Result<Snapshot<C>, CheckError> {
        self.catch_up().await?;
        let (term, time) = (self.applied.last_applied.term, self.applied.time);
        let blank = |index| Entry { log_id: LogId::new(term, index), time, payload: Payload::Blank };
        while self.next() <= last {
            let range = self.next()..(self.next() + BATCH_ENTRIES_MAX).min(last + 1);
            self.apply(range.map(blank).collect::<Vec<_>>().into()).await?;
        }
        self.history.lock().committed.insert(last, vec![blank(last)].into());
        ensure_ok("building a snapshot", self.machine.build_snapshot().await)?;
        let snapshot = ensure_ok("opening a snapshot", self.machine.current_snapshot().await)?;
        snapshot.map_or_else(|| fail("no current snapshot", "the one that was built"), Ok)
    }

    fn next(&self) -> Index {
        self.applied.last_applied.index + 1
    }

    async fn catch_up(&mut self) -> Result<(), CheckError> {
        loop {
            self.history.verdict()?;
            let index = self.next();
            let Some(entry) = self.history.lock().committed.get(&index).cloned() else { return Ok(()) };
            let expected = self.apply(entry).await?.pop();
            if expected.is_some() {
                let contents = self.factory.contents(&mut self.machine).await;
                self.contents.insert(index, ensure_ok("reading the contents", contents)?);
            }
            let events = self.history.lock();
            let mut applied = events.writes.iter().filter_map(|write| write.applied.as_ref());
            let observed = applied.find(|(at, _)| *at == index).map(|(_, response)| response);
            let what =
                format!("the state machines have diverged from their log: the response to entry {index}");
            ensure_eq(what, observed.map(Response), expected.as_ref().map(Response))?;
        }
    }

    async fn apply(&mut self, entries: Entries<C>) -> Result<Vec<C::Response>, CheckError> {
        let what = format!("applying entries {:?}", entries.range());
        let batch = match &mut self.sessions {
            Some(sessions) => ApplyBatch::in_sessions(&self.applied, entries, sessions),
            None => ApplyBatch::new(&self.applied, entries),
        };
        let responses = ensure_ok(what, self.machine.apply(batch.clone()).await)?;
        if let Some(sessions) = &mut self.sessions {
            sessions.outcomes(&batch, responses.clone());
        }
        self.applied = batch.applied_state().clone();
        Ok(responses)
    }
}
