//! The single owner of a state machine: applies entries, responds to clients, and builds, opens and installs
//! snapshots.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyerror::AnyError;
use futures::channel::oneshot;
use futures::{FutureExt, select_biased};
use tracing::Instrument;

use crate::driver::shared::Shared;
use crate::driver::shared::event::{Event, OpenFor, Recall, SnapshotReader};
use crate::driver::shared::incoming::Incoming;
use crate::driver::shared::task::spawn;
use crate::driver::shared::throttle::Priority;
use crate::driver::snapshot::build::{build, flush};
use crate::driver::snapshot::first_flush::FirstFlush;
use crate::driver::write::responders::{Responders, respond_to_applied};
use crate::engine::schema_rules as rules;
use crate::engine::{Apply, Input, SnapshotId};
use crate::entries::Entries;
use crate::error::{Fatal, WriteError, panic_text};
use crate::message::{DigestStatus, InstallSnapshot};
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend};
use crate::session::Sessions;
use crate::storage::{AppliedState, ApplyBatch, RaftLogReader, RaftStateMachine, Snapshot};
use crate::sync::clock::within;
use crate::sync::{TaskGuard, lock};
use crate::types::{Index, LogId, TypeConfig};

use super::catch_up;
use super::digest::Capture;

/// How long a graceful stop may take to save the state. With a transfer of leadership, that stays below the
/// 15 s in which a service must exit, and the 30 s that Kubernetes allows.
const SAVE_TIMEOUT: Duration = Duration::from_secs(8);

/// A call of `apply` cannot be cancelled, so the batches of a stopping node grow only while they take less
/// than this.
const SAVE_BATCH_TIME: Duration = Duration::from_millis(100);

/// How many responses a follower keeps for its forwarded writes. If the leader's response is lost, it keeps
/// them until the write times out.
const UNCLAIMED_MAX: usize = 16_384;

/// What a node that stops gracefully has yet to save.
pub(crate) struct Unsaved {
    /// The last entry that it may apply.
    pub(crate) committed: Index,
    /// The last entry of its snapshot.
    pub(crate) saved: Index,
    pub(crate) since: Instant,
}

/// Committed entries, and the responders of their writes.
pub(crate) struct Committed<C: TypeConfig> {
    pub(crate) apply: Apply<C>,
    pub(crate) responders: Responders<C>,
    /// Whether the other responses are kept, because some may belong to forwarded writes whose entries are
    /// not known yet.
    pub(crate) keeps_unclaimed: bool,
}

/// A call of the state machine other than `apply`.
pub(crate) enum Work<C: TypeConfig> {
    /// Starts building a snapshot of the state at this point in the queue.
    BuildSnapshot {
        id: SnapshotId,
        cancel: oneshot::Receiver<()>,
    },
    /// Starts making that state durable.
    Flush {
        id: SnapshotId,
        cancel: oneshot::Receiver<()>,
    },
    RemoveSnapshot,
    /// Replaces the state with a snapshot from the leader.
    InstallSnapshot {
        id: SnapshotId,
        snapshot: InstallSnapshot<C>,
        incoming: Arc<Incoming<C>>,
        /// Dropped when the install has succeeded or failed.
        installing: TaskGuard,
        cancel: oneshot::Receiver<()>,
    },
    OpenSnapshot(SnapshotReader<C>, OpenFor),
    Recall(Recall<C>),
    /// Starts computing a digest, if the state is at the requested index.
    Digest(Capture),
    /// The last call of a node that stops gracefully.
    Save(Unsaved),
}

/// A call of the state machine that has not begun.
pub(super) enum Queued<C: TypeConfig> {
    Entries(Committed<C>),
    Work(Box<Work<C>>),
}

/// A call with its state machine. The thread that runs it also allocates its future, which is much cheaper
/// than freeing another thread's allocation.
pub(super) struct Job<C: TypeConfig> {
    pub(super) applier: Box<dyn AnyApplier<C>>,
    pub(super) call: Queued<C>,
    pub(super) entries_max: u64,
}

impl<C: TypeConfig> IntoFuture for Job<C> {
    type Output = Done<C>;
    type IntoFuture = Call<C>;

    fn into_future(self) -> Call<C> {
        match self.call {
            Queued::Entries(committed) => self.applier.start_apply(committed, self.entries_max),
            Queued::Work(work) => self.applier.start_work(*work),
        }
    }
}

/// The result of a call, which also returns ownership of the state machine.
pub(super) struct Done<C: TypeConfig> {
    pub(super) applier: Box<dyn AnyApplier<C>>,
    /// The last entry applied, if the call was an `apply`.
    pub(super) result: Result<Option<LogId>, Box<Fatal>>,
    /// The entries that did not fit into the call.
    pub(super) remaining: Option<Box<Committed<C>>>,
    pub(super) ended: Instant,
}

pub(super) type Call<C> = BoxFuture<'static, Done<C>>;

/// An [`Applier`] without its type parameters.
pub(super) trait AnyApplier<C: TypeConfig>: MaybeSend {
    fn may_block(&self) -> bool;

    fn applied(&self) -> Index;

    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Applies the first `entries_max` entries, or fewer.
    fn start_apply(self: Box<Self>, committed: Committed<C>, entries_max: u64) -> Call<C>;

    fn start_work(self: Box<Self>, work: Work<C>) -> Call<C>;
}

pub(crate) struct Applier<C: TypeConfig, R, D, S> {
    pub(crate) first_flush: Option<Box<FirstFlush<C>>>,
    /// Cancelled once the future of the latest build is dropped.
    pub(crate) last_build: Option<oneshot::Receiver<()>>,
    pub(crate) state_machine: S,
    pub(crate) reader: D,
    pub(crate) applied: AppliedState<C>,
    /// `None` if the state machine stores no sessions.
    pub(crate) sessions: Option<Sessions<C>>,
    /// Whether `apply` must take the session rows of the next batch, even if it has none. Checking the first
    /// batch stops a new node before it loses a row.
    pub(crate) is_row_check_due: bool,
    pub(crate) runtime: R,
    pub(crate) shared: Arc<Shared<C>>,
}

impl<C, R, D, S> AnyApplier<C> for Applier<C, R, D, S>
where
    C: TypeConfig,
    R: AsyncRuntime,
    D: RaftLogReader<C>,
    S: RaftStateMachine<C>,
{
    fn may_block(&self) -> bool {
        self.state_machine.apply_may_block()
    }

    fn applied(&self) -> Index {
        self.applied.last_applied.index
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        spawn(&self.runtime, &self.shared, task.map(Ok));
    }

    fn start_apply(mut self: Box<Self>, mut committed: Committed<C>, entries_max: u64) -> Call<C> {
        Box::pin(async move {
            let result = self.apply_prefix(&mut committed, entries_max).await.map(Some);
            let remaining = (!committed.apply.range.is_empty()).then(|| Box::new(committed));
            Done { ended: self.runtime.now(), applier: self, result, remaining }
        })
    }

    fn start_work(mut self: Box<Self>, work: Work<C>) -> Call<C> {
        Box::pin(async move {
            let result = self.work(work).await.map(|()| None).map_err(Box::new);
            Done { ended: self.runtime.now(), applier: self, result, remaining: None }
        })
    }
}

impl<C, R, D, S> Applier<C, R, D, S>
where
    C: TypeConfig,
    R: AsyncRuntime,
    D: RaftLogReader<C>,
    S: RaftStateMachine<C>,
{
    async fn work(&mut self, work: Work<C>) -> Result<(), Fatal> {
        match work {
            Work::BuildSnapshot { id, cancel } => {
                self.begin_build(id, cancel);
                Ok(())
            }
            Work::Flush { id, cancel } => {
                let first = self.first_flush.take().and_then(|first| first.unfinished());
                let next = first.or_else(|| Some((self.state_machine.make_durable()?, self.applied.clone())));
                let (flushing, covers) = next.ok_or_else(|| {
                    Fatal::StateMachine(AnyError::error("make_durable returned Some at start, and now None"))
                })?;
                let task = flush(id, flushing, covers, cancel, self.shared.clone());
                spawn(&self.runtime, &self.shared, task);
                Ok(())
            }
            Work::RemoveSnapshot => {
                if let Err(error) = self.state_machine.remove_snapshot().await {
                    tracing::warn!(
                        name: "raft.snapshot.not_removed", node = %self.shared.id, %error,
                        "failed to remove an unused snapshot; the next snapshot or start retries"
                    );
                }
                Ok(())
            }
            Work::InstallSnapshot { id, snapshot, incoming, installing, cancel } => {
                let last = snapshot.meta.last;
                let span = tracing::info_span!("raft.snapshot.install", node = %self.shared.id, leader = %snapshot.leader, %last);
                let installed = self.install(snapshot, &incoming, cancel).instrument(span).await?;
                let (reply, checked) = oneshot::channel();
                self.notify_worker(Event::CheckLog(reply));
                if checked.await.is_err() {
                    // The node is stopping, and has its reason.
                    return Ok(());
                }
                self.notify_worker(Event::input(Input::SnapshotInstalled { id, installed }));
                *lock(&self.shared.incoming) = None;
                // A resumed transfer is now passed to the engine, whose inbox already has the result.
                drop(installing);
                Ok(())
            }
            Work::Recall(Recall { writes, reply }) => {
                let recall = |write| match (&self.sessions, write) {
                    (Some(sessions), Some(write)) => sessions.recall(&write),
                    _ => Ok(None),
                };
                drop(reply.send(writes.into_iter().map(recall).collect()));
                Ok(())
            }
            Work::Digest(capture) => {
                if capture.index != self.applied.last_applied.index {
                    drop(capture.reply.send(DigestStatus::Missed));
                } else if !capture.reply.is_canceled() {
                    let digest = self.state_machine.state_digest();
                    spawn(&self.runtime, &self.shared, capture.complete(digest).map(Ok));
                }
                Ok(())
            }
            Work::OpenSnapshot(reader, _) => {
                // The caller may have been cancelled.
                let _ = reader.send(self.current_snapshot().await);
                Ok(())
            }
            Work::Save(unsaved) => {
                Box::pin(self.save(unsaved)).await.unwrap_or_else(|error| self.warn_of_replay(&error));
                Ok(())
            }
        }
    }

    fn begin_build(&mut self, id: SnapshotId, cancel: oneshot::Receiver<()>) {
        let building = self.state_machine.build_snapshot();
        let applied = self.applied.clone();
        let span =
            tracing::info_span!("raft.snapshot.build", node = %self.shared.id, last = %applied.last_applied);
        let (running, ended) = oneshot::channel();
        self.last_build = Some(ended);
        let task = build(id, building, applied, cancel, self.shared.clone()).inspect(|_| drop(running));
        spawn(&self.runtime, &self.shared, task.instrument(span));
    }

    fn warn_of_replay(&self, error: &str) {
        tracing::warn!(
            name: "raft.snapshot.not_saved", node = %self.shared.id, error,
            "stopping without having saved all committed entries; the next start applies them from the log, so do not \
             start a build with another `apply` on these stores"
        );
    }

    /// Applies the committed entries for up to half of [`SAVE_TIMEOUT`], and builds a snapshot in the
    /// remainder, unless the state saves itself.
    async fn save(&mut self, Unsaved { committed, saved, since }: Unsaved) -> Result<(), String> {
        let (clock, mut entries_max) = (self.shared.clock.clone(), 1);
        let left = |time| (since + time).saturating_duration_since(clock.now());
        while self.applied.last_applied.index < committed && !left(SAVE_TIMEOUT / 2).is_zero() {
            let (began, first) = (self.runtime.now(), self.applied.last_applied.index + 1);
            let read = within(
                &*clock,
                left(SAVE_TIMEOUT / 2),
                self.read(first..(committed + 1).min(first + entries_max)),
            );
            let Some(entries) = read.await.transpose().map_err(|fatal| fatal.to_string())? else { break };
            let mut batch = Committed {
                apply: Apply { range: entries.range(), entries },
                responders: Responders::new(),
                keeps_unclaimed: false,
            };
            self.apply_prefix(&mut batch, entries_max).await.map_err(|fatal| fatal.to_string())?;
            if self.runtime.now() < began + SAVE_BATCH_TIME {
                entries_max = self.shared.config().tuning.apply_entries_max.min(2 * entries_max);
            }
        }
        let (mut saved, applied) = (saved, self.applied.last_applied.index);
        if self.sessions.as_ref().is_some_and(|sessions| sessions.machine.is_saved_on_drop) {
            saved = applied;
        } else if saved < applied {
            // The stop has cancelled that build, and two must not overlap.
            if let Some(ended) = self.last_build.take() {
                let _ = ended.await;
            }
            let built = within(&*clock, left(SAVE_TIMEOUT), self.state_machine.build_snapshot()).await;
            let built = built.ok_or_else(|| format!("it took longer than {SAVE_TIMEOUT:?}"))?;
            let last = built.map_err(|error| error.to_string())?.last;
            tracing::info!(name: "raft.snapshot.built", node = %self.shared.id, %last, "built a snapshot");
            saved = last.index;
        }
        if saved < committed {
            return Err(format!("the saved state ends with entry {saved}, and {committed} is committed"));
        }
        Ok(())
    }

    async fn current_snapshot(&mut self) -> io::Result<Snapshot<C>> {
        self.state_machine.current_snapshot().await?.ok_or_else(|| io::Error::other("there is no snapshot"))
    }

    /// Reads a non-empty prefix of `range`, for committed entries that are no longer in memory.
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

    #[inline]
    fn begin_batch(&mut self, entries: Entries<C>) -> Result<ApplyBatch<C>, Box<Fatal>> {
        if self.state_machine.is_witness() {
            return Ok(ApplyBatch::without_commands(&self.applied, entries));
        }
        ApplyBatch::begin(&self.applied, entries, self.sessions.as_mut()).map_err(|entry| {
            Box::new(Fatal::StateMachine(AnyError::error(format!(
                "the command of entry {entry} belongs to a session, and the state machine of this node keeps none; \
                 return their table from `sessions`, also in a wrapper"
            ))))
        })
    }

    /// Calls `apply` once, and removes the applied entries and their responders from `committed`.
    async fn apply_prefix(
        &mut self,
        committed: &mut Committed<C>,
        entries_max: u64,
    ) -> Result<LogId, Box<Fatal>> {
        let Committed { apply: Apply { range: left, entries }, responders, keeps_unclaimed } = committed;
        let mut range = left.start..left.end.min(left.start.saturating_add(entries_max));
        let entries = if entries.is_empty() {
            // Boxed, to keep the common future small.
            let entries = Box::pin(self.read(range)).await?;
            range = entries.range();
            entries
        } else if range == *left {
            std::mem::take(entries)
        } else {
            let prefix = entries.slice(range.clone());
            *entries = entries.slice(range.end..left.end);
            prefix
        };
        left.start = range.end;
        let mut batch = self.begin_batch(entries)?;
        let (commands, version) = (batch.commands_len(), batch.schema_version());
        rules::check_apply(batch.entries(), version)?;
        // Safe to do before the call, because an error stops the node.
        batch.advance(&mut self.applied);
        let kept =
            (batch.has_sessions() || !responders.is_empty() || *keeps_unclaimed).then(|| batch.clone());
        let must_take_rows = std::mem::take(&mut self.is_row_check_due) || batch.has_sessions();
        let are_rows_taken = must_take_rows.then(|| batch.probe_session_rows());
        let (position, state_machine) = (batch.track(), &mut self.state_machine);
        let loan = self.shared.applying.borrow(responders);
        let responses = AssertUnwindSafe(async move { state_machine.apply(batch).await })
            .catch_unwind()
            .await
            // The unwinding continues, so that the state machine's `Drop` does not take this for a clean
            // shutdown.
            .unwrap_or_else(|panic| {
                resume_unwind(Box::new(format!("{} while: {position}", panic_text(&*panic))))
            })
            .map_err(|error| {
                Fatal::StateMachine(AnyError::new(&error).add_context(|| position.to_string()))
            })?;
        drop(loan);
        if are_rows_taken.is_some_and(|are_taken| !are_taken.load(Ordering::Relaxed)) {
            return Err(unstored_session_rows(range));
        }
        if responses.len() != commands {
            return Err(Fatal::StateMachine(AnyError::error(format!(
                "apply returned {} responses for the {commands} commands of entries {} to {}; it must return one for \
                 each",
                responses.len(),
                range.start,
                range.end - 1
            ))).into());
        }
        if 1 < version {
            self.shared.admission.applied(version);
        }
        self.shared.applied_time_ms.store(self.applied.time.as_millis(), Ordering::Release);
        if let Some(batch) = &kept {
            self.respond(batch, responses, responders, *keeps_unclaimed);
        }
        Ok(self.applied.last_applied)
    }

    fn respond(
        &mut self,
        batch: &ApplyBatch<C>,
        responses: Vec<C::Response>,
        responders: &mut Responders<C>,
        keeps_unclaimed: bool,
    ) {
        let (entries, mut others) = (batch.entries(), Vec::new());
        let unclaimed = keeps_unclaimed.then_some(&mut others);
        let superseded = match &mut self.sessions {
            Some(sessions) if batch.has_sessions() => {
                self.shared.session_applied.store(self.applied.last_applied.index, Ordering::Relaxed);
                let outcomes = sessions.outcomes(batch, responses);
                let expired = || Box::new(WriteError::SessionOver);
                let (commands, outcomes) = (outcomes.len(), outcomes.into_iter());
                respond_to_applied(
                    entries,
                    commands,
                    outcomes.map(|response| response.ok_or_else(expired)),
                    responders,
                    unclaimed,
                )
            }
            _ => respond_to_applied(
                entries,
                responses.len(),
                responses.into_iter().map(Ok),
                responders,
                unclaimed,
            ),
        };
        if !others.is_empty() {
            let mut unclaimed = lock(&self.shared.writes.unclaimed);
            let room = UNCLAIMED_MAX.saturating_sub(unclaimed.len());
            unclaimed.extend(others.drain(..room.min(others.len())));
        }
        for entry in superseded {
            self.notify_worker(Event::Superseded { entry });
        }
    }

    /// Returns whether the snapshot was installed. If not, the state is unchanged.
    async fn install(
        &mut self,
        snapshot: InstallSnapshot<C>,
        incoming: &Arc<Incoming<C>>,
        mut cancel: oneshot::Receiver<()>,
    ) -> Result<bool, Fatal> {
        let InstallSnapshot { leader, meta, .. } = snapshot;
        let (node, last) = (self.shared.id, meta.last);
        let semaphore = self.shared.throttle.installing.clone();
        let tuning = self.shared.config().tuning;
        let priority = Priority::of(&meta.membership.membership, node, meta.size_bytes);
        incoming.set_queued(true);
        let permit = select_biased! {
            _ = (&mut cancel).fuse() => return Ok(false),
            permit = pin!(semaphore.acquire(C::host(leader), priority, tuning).fuse()) => permit,
        };
        incoming.set_queued(false);
        tracing::info!(name: "raft.snapshot.install", %node, %leader, %last, "installing a snapshot");
        let data = incoming.stream(meta.size_bytes, self.shared.clone(), cancel);
        let applied = meta.applied_state();
        let installing = self.state_machine.install_snapshot(Snapshot { meta, data });
        // After the last byte, a state machine may take minutes to load a large state.
        let (clock, hung_ms) = (&*self.shared.clock, tuning.snapshot_install_timeout_ms);
        let result = permit.keep_for(installing, clock, &tuning, hung_ms, || incoming.bytes()).await;
        let has_failed = incoming.has_failed();
        match result {
            Ok(()) if has_failed => Err(Fatal::StateMachine(AnyError::error(format!(
                "install_snapshot returned no error for the snapshot of entry {last}, whose stream had ended in one: \
                 its state is incomplete"
            )))),
            Ok(()) => {
                tracing::info!(name: "raft.snapshot.installed", %node, %last, "installed a snapshot");
                self.shared.applied_time_ms.store(applied.time.as_millis(), Ordering::Release);
                self.applied = applied;
                let sessions = self.state_machine.sessions().await.map_err(|error| {
                    rules::snapshot_failure(last, &error, "reading the sessions of a snapshot")
                })?;
                self.sessions = sessions.map(Sessions::accept_offer);
                self.shared.admission.applied(self.sessions.as_ref().map_or(1, Sessions::schema_version));
                Ok(true)
            }
            // The transfer was interrupted or corrupt, or the disk is full. The state is unchanged, and the
            // leader retries.
            Err(error) if has_failed || leaves_state_unchanged(error.kind()) => {
                tracing::warn!(name: "raft.snapshot.failed", %node, %last, %error, "snapshot not installed");
                Ok(false)
            }
            Err(error) => Err(rules::snapshot_failure(last, &error, "installing a snapshot")),
        }
    }

    fn notify_worker(&self, event: Event<C>) {
        // A closed inbox means that the node is stopping.
        let _ = self.shared.inbox.push(event);
    }
}

#[cold]
fn unstored_session_rows(entries: Range<Index>) -> Box<Fatal> {
    Box::new(Fatal::StateMachine(AnyError::error(format!(
        "`sessions` returns a table, but `apply` has not called `session_rows` for entries {} to {}, so a retried write could be \
         applied twice; store those rows in every `apply`, or return `None` from `sessions`",
        entries.start,
        entries.end - 1
    ))))
}

/// Whether an `install_snapshot` error of this kind guarantees that the state is unchanged.
fn leaves_state_unchanged(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::StorageFull)
}
