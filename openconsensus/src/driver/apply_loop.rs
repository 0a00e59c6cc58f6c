//! The single owner of the state machine: applies entries, answers clients, installs snapshots and begins others.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use anyerror::AnyError;
use futures::channel::oneshot;
use futures::{FutureExt, select_biased};
use tracing::Instrument;

use crate::engine::{Apply, Input, SnapshotId};
use crate::entries::Entries;
use crate::entry::Index;
use crate::error::{Fatal, WriteError};
use crate::message::InstallSnapshot;
use crate::runtime::AsyncRuntime;
use crate::session::Sessions;
use crate::storage::{AppliedState, ApplyBatch, RaftLogReader, RaftStateMachine, Snapshot};
use crate::type_config::TypeConfig;

use super::answers::{Waiting, answer};
use super::inbox::Inbox;
use super::incoming::Incoming;
use super::item::{Item, SnapshotReader};
use super::shared::Shared;
use super::snapshot;
use super::stages::ApplyTiming;
use super::sync::{TaskGuard, lock};
use super::{catch_up, spawn};

/// Something to be done with the state machine. One ordered queue for all of it, so that no installation can race with
/// the entries before it.
pub(super) enum Work<C: TypeConfig> {
    /// Apply entries, and answer those who wait for them.
    Apply { apply: Apply<C>, waiting: VecDeque<Waiting<C>> },
    /// Begin to build a snapshot of the state as it is then.
    BuildSnapshot { id: SnapshotId, cancel: oneshot::Receiver<()> },
    /// Replace the state by that of a snapshot.
    InstallSnapshot {
        id: SnapshotId,
        snapshot: InstallSnapshot<C>,
        incoming: Arc<Incoming<C>>,
        /// Dropped when that is done, or cannot be.
        installing: TaskGuard,
        cancel: oneshot::Receiver<()>,
    },
    /// Hand out the current snapshot.
    OpenSnapshot(SnapshotReader<C>),
}

/// The loop and what it owns.
pub(super) struct ApplyLoop<C: TypeConfig, R, D, S> {
    pub(super) state_machine: S,
    pub(super) reader: D,
    /// How far the state machine has come.
    pub(super) applied: AppliedState<C>,
    /// Its sessions, if it keeps any.
    pub(super) sessions: Option<Sessions<C>>,
    pub(super) queue: Arc<Inbox<Work<C>>>,
    pub(super) runtime: R,
    pub(super) shared: Arc<Shared<C>>,
}

impl<C, R, D, S> ApplyLoop<C, R, D, S>
where
    C: TypeConfig,
    R: AsyncRuntime,
    D: RaftLogReader<C>,
    S: RaftStateMachine<C>,
{
    /// Works until the queue is closed. What is still queued then is dropped, which answers those who wait for it.
    pub(super) async fn run(mut self) -> Result<(), Fatal> {
        let mut failed = self.state_machine.failed().fuse();
        let mut taken = Vec::new();
        let mut works = VecDeque::new();
        loop {
            let is_open = {
                let mut taking = pin!(self.queue.take(&mut taken).fuse());
                select_biased! {
                    is_open = taking => is_open,
                    error = failed => return Err(Fatal::StateMachine(AnyError::new(&error))),
                }
            };
            if !is_open {
                return Ok(());
            }
            works.extend(taken.drain(..));
            while let Some(work) = works.pop_front() {
                if self.queue.is_closed() {
                    break;
                }
                self.work(work, &mut works).await?;
            }
        }
    }

    async fn work(&mut self, work: Work<C>, next: &mut VecDeque<Work<C>>) -> Result<(), Fatal> {
        match work {
            Work::Apply { mut apply, mut waiting } => {
                self.join_next(&mut apply, &mut waiting, next);
                self.apply(apply, waiting).await
            }
            Work::BuildSnapshot { id, cancel } => {
                let building = self.state_machine.build_snapshot();
                let applied = self.applied.clone();
                let span = tracing::info_span!("raft.snapshot.build", node = %self.shared.id, last = %applied.last_applied);
                let task = snapshot::build(id, building, applied, cancel, self.shared.clone());
                spawn(&self.runtime, &self.shared, task.instrument(span));
                Ok(())
            }
            Work::InstallSnapshot { id, snapshot, incoming, installing, cancel } => {
                let last = snapshot.meta.last;
                let span = tracing::info_span!("raft.snapshot.install", node = %self.shared.id, leader = %snapshot.leader, %last);
                // Boxed: it is rare, and every state machine would have room for it.
                let installed = Box::pin(self.install(snapshot, &incoming, cancel).instrument(span)).await?;
                self.tell(Item::input(Input::SnapshotInstalled { id, installed }));
                *lock(&self.shared.incoming) = None;
                // Whoever has waited for this asks the engine now, which was told before.
                drop(installing);
                Ok(())
            }
            Work::OpenSnapshot(reader) => {
                // Whoever has asked may have gone.
                let _ = reader.send(self.current_snapshot().await);
                Ok(())
            }
        }
    }

    async fn current_snapshot(&mut self) -> io::Result<Snapshot<C>> {
        self.state_machine.current_snapshot().await?.ok_or_else(|| io::Error::other("there is none"))
    }

    /// Joins what was queued meanwhile with `apply`, as far as it fits into one call of the state machine.
    fn join_next(
        &self,
        apply: &mut Apply<C>,
        waiting: &mut VecDeque<Waiting<C>>,
        next: &mut VecDeque<Work<C>>,
    ) {
        let entries_max = self.shared.config().tuning.apply_entries_max;
        let mut parts = Vec::new();
        while let Some(Work::Apply { apply: later, .. }) = next.front()
            && !apply.entries.is_empty()
            && !later.entries.is_empty()
            && later.range.end - apply.range.start <= entries_max
            && let Some(Work::Apply { apply: later, waiting: later_waiting }) = next.pop_front()
        {
            apply.range.end = later.range.end;
            parts.push(later.entries);
            waiting.extend(later_waiting);
        }
        if !parts.is_empty() {
            parts.insert(0, std::mem::take(&mut apply.entries));
            apply.entries = Entries::concat(parts);
        }
    }

    async fn apply(&mut self, apply: Apply<C>, mut waiting: VecDeque<Waiting<C>>) -> Result<(), Fatal> {
        let Apply { range, entries } = apply;
        let entries_max = self.shared.config().tuning.apply_entries_max;
        let mut next = range.start;
        while next < range.end && !self.queue.is_closed() {
            let chunk_end = range.end.min(next + entries_max);
            let chunk = if entries.is_empty() {
                self.read(next..chunk_end).await?
            } else {
                entries.slice(next..chunk_end)
            };
            next = chunk.range().end;
            self.apply_chunk(chunk, &mut waiting).await?;
        }
        Ok(())
    }

    /// Reads committed entries that are not in memory any more: some, and at least one.
    async fn read(&mut self, range: Range<Index>) -> Result<Entries<C>, Fatal> {
        let start = range.start;
        let bytes_max = self.shared.config().tuning.append_bytes_max;
        let entries = catch_up::read(&mut self.reader, range, bytes_max)
            .await
            .map_err(|error| Fatal::LogStorage(AnyError::new(&error)))?;
        if entries.is_empty() {
            return Err(Fatal::LogStorage(AnyError::error(format!(
                "entry {start} is committed and not applied, but the log reader does not find it"
            ))));
        }
        Ok(entries)
    }

    async fn apply_chunk(
        &mut self,
        entries: Entries<C>,
        waiting: &mut VecDeque<Waiting<C>>,
    ) -> Result<(), Fatal> {
        let range = entries.range();
        let batch = ApplyBatch::begin(&self.applied, entries, self.sessions.as_mut()).map_err(|entry| {
            Fatal::StateMachine(AnyError::error(format!(
                "the command of entry {entry} belongs to a session, and the state machine of this node keeps none"
            )))
        })?;
        let commands = batch.commands_len();
        let began = self.shared.clock.now();
        let responses = self.state_machine.apply(batch.clone()).await.map_err(|error| {
            let what = format!("applying entries {}..{}", range.start, range.end);
            Fatal::StateMachine(AnyError::new(&error).add_context(|| what))
        })?;
        if responses.len() != commands {
            return Err(Fatal::StateMachine(AnyError::error(format!(
                "apply returned {} responses for the {commands} commands of entries {}..{}; it must return one for \
                 each",
                responses.len(),
                range.start,
                range.end
            ))));
        }
        self.shared.admission.applied(batch.schema_version());
        self.answer(&batch, responses, waiting);
        self.applied = batch.into_applied_state();
        let timing = ApplyTiming { began, answered: self.shared.clock.now() };
        self.tell(Item::Applied { last: self.applied.last_applied, timing });
        Ok(())
    }

    fn answer(
        &mut self,
        batch: &ApplyBatch<C>,
        responses: Vec<C::Response>,
        waiting: &mut VecDeque<Waiting<C>>,
    ) {
        let entries = batch.entries();
        let superseded = match &mut self.sessions {
            Some(sessions) if batch.has_sessions() => {
                let outcomes = sessions.outcomes(batch, responses);
                let over = || Box::new(WriteError::SessionOver);
                let (commands, outcomes) = (outcomes.len(), outcomes.into_iter());
                answer(entries, commands, outcomes.map(|response| response.ok_or_else(over)), waiting)
            }
            _ => answer(entries, responses.len(), responses.into_iter().map(Ok), waiting),
        };
        for entry in superseded {
            self.tell(Item::Superseded { entry });
        }
    }

    /// Returns whether the snapshot was installed. If not, the state is as before.
    async fn install(
        &mut self,
        snapshot: InstallSnapshot<C>,
        incoming: &Arc<Incoming<C>>,
        mut cancel: oneshot::Receiver<()>,
    ) -> Result<bool, Fatal> {
        let InstallSnapshot { leader, meta, .. } = snapshot;
        let (node, last) = (self.shared.id, meta.last);
        let turns = self.shared.traffic.installing.clone();
        let tuning = self.shared.config().tuning;
        let _turn = select_biased! {
            _ = (&mut cancel).fuse() => return Ok(false),
            turn = pin!(turns.wait(C::host(leader), tuning).fuse()) => turn,
        };
        incoming.begin();
        tracing::info!(name: "raft.snapshot.install", %node, %leader, %last, "installing a snapshot");
        let data = incoming.stream(meta.size_bytes, self.shared.clone(), cancel);
        let applied = meta.applied_state();
        let result = self.state_machine.install_snapshot(Snapshot { meta, data }).await;
        let has_failed = incoming.has_failed();
        match result {
            Ok(()) if has_failed => Err(Fatal::StateMachine(AnyError::error(format!(
                "install_snapshot returned no error for the snapshot of entry {last}, whose stream had ended in one: \
                 its state is incomplete"
            )))),
            Ok(()) => {
                tracing::info!(name: "raft.snapshot.installed", %node, %last, "installed a snapshot");
                self.applied = applied;
                self.sessions = self.state_machine.sessions().await.map_err(|error| {
                    Fatal::StateMachine(
                        AnyError::new(&error).add_context(|| "reading the sessions of a snapshot"),
                    )
                })?;
                self.shared.admission.applied(self.sessions.as_ref().map_or(1, Sessions::schema_version));
                Ok(true)
            }
            // Broken off, damaged on its way, or too large: the state is as before, and the leader comes back later.
            Err(error) if has_failed || leaves_state(error.kind()) => {
                tracing::warn!(name: "raft.snapshot.failed", %node, %last, %error, "snapshot not installed");
                Ok(false)
            }
            Err(error) => {
                Err(Fatal::StateMachine(AnyError::new(&error).add_context(|| "installing a snapshot")))
            }
        }
    }

    fn tell(&self, item: Item<C>) {
        // A closed inbox means that the node stops: this loop sees it next.
        if self.shared.place.is_some() {
            // The task that polls this loop polls the core loop next.
            let _ = self.shared.inbox.push_joined(item);
        } else {
            let _ = self.shared.inbox.push(item);
        }
    }
}

/// Whether an error of this kind says that a snapshot was not installed and that the state is as before.
fn leaves_state(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::StorageFull)
}

#[cfg(test)]
mod tests;
