//! Single, batched and conditional writes.

use std::future::poll_fn;
use std::iter::Peekable;
use std::task::Poll;

use futures::FutureExt;
use futures::channel::oneshot;

use crate::driver::{BatchResponse, EnqueueError, EnqueueMode, Event, Recall, ResponseHandle, write_bytes};
use crate::error::WriteError;
use crate::types::{Commands, Condition, Index, LogId, SessionWrite, TypeConfig};

use super::Raft;

impl<C: TypeConfig> Raft<C> {
    /// Replicates a command and returns its response once this node has applied it.
    ///
    /// This is one attempt, whose errors the caller handles. Prefer
    /// [`Session::write`](crate::Session::write), which retries and applies the command exactly once.
    ///
    /// A follower forwards it to the leader unless [`forward_writes`](crate::Config::forward_writes) is off,
    /// and returns [`Unknown`](crate::WriteError::Unknown) if that exceeds
    /// [`read_timeout_ms`](crate::Tuning::read_timeout_ms).
    ///
    /// A node keeps as many writes in flight as it completes in its fixed latency plus a second, and at most
    /// [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) bytes. Further writes queue, as all do
    /// during a leadership transfer. Dropping the future cancels a write only while it is queued.
    ///
    /// Once many callers give up on an overloaded node, it keeps its queue short, and rejects the excess with
    /// [`WriteError::Busy`].
    ///
    /// # Errors
    ///
    /// Only after [`WriteError::Unknown`] can the command have been applied, now or later.
    #[doc(alias = "propose")]
    pub async fn write(&self, mut command: C::Command) -> Result<C::Response, WriteError<C>> {
        let size = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let mut handle = self.enqueue(command, None, size, EnqueueMode::Single)?;
        poll_fn(|cx| handle.poll(cx)).await
    }

    /// Like [`write`](Self::write), but returns the command's log id as soon as this node knows it to be
    /// committed.
    ///
    /// A quorum has then stored the command, and every later [`read`](Self::read) sees it. This node may not
    /// have stored or applied it yet, and its response is discarded. Until it is applied, the command counts
    /// as in flight, so a slow state machine still holds back further writes.
    ///
    /// A leader does not wait for its own disk. A follower learns of the commit after its own fsync, or from
    /// the next append or heartbeat if that comes first. The call has no session, so a retry after `Unknown`
    /// needs an [idempotency key](crate::guide::writes#idempotency-keys).
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write).
    pub async fn write_until_committed(&self, command: C::Command) -> Result<LogId, WriteError<C>> {
        let mut command = Commands::from(vec![command]);
        let bytes = self.admit_all(&mut command).await?;
        command.compare_version(self.schema_version_in_use());
        let (on_commit, committed) = oneshot::channel();
        let queued = self.shared().writes.push_until_committed(command, bytes, on_commit);
        let mut handle = queued.map_err(|error| self.enqueue_error(&error))?;
        let mut committed = committed.fuse();
        poll_fn(|cx| match committed.poll_unpin(cx) {
            Poll::Ready(Ok(log_id)) => {
                handle.dismiss();
                Poll::Ready(Ok(log_id))
            }
            Poll::Ready(Err(_)) | Poll::Pending => handle.poll_all(cx).map_ok(|applied| applied.first),
        })
        .await
    }

    /// Like [`write`](Self::write), but fails instead of waiting in the queue.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). [`WriteError::Busy`] and [`WriteError::Transferring`] come at once,
    /// with nothing appended. Only at the start of a burst may the call wait, for up to half a second, in
    /// case the queue drains. Like any write, it takes part in [group
    /// commit](crate::guide::writes#group-commit).
    pub async fn try_write(&self, mut command: C::Command) -> Result<C::Response, WriteError<C>> {
        let size = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let mut handle =
            self.enqueue_many(one(command, None, size), write_bytes(size), EnqueueMode::TryBatch)?;
        poll_fn(|cx| handle.poll(cx)).await
    }

    /// Fails if this node is overloaded, so that a further write would wait long in its queue.
    ///
    /// A server can call it before it decodes a request. Unlike [`try_write`](Self::try_write), it does not
    /// fail merely because a leadership transfer is in progress.
    ///
    /// # Errors
    ///
    /// [`WriteError::Busy`].
    pub fn check_load(&self) -> Result<(), WriteError<C>> {
        Ok(self.shared().writes.check_load()?)
    }

    /// Like [`write`](Self::write), but only if the precondition holds when the leader appends the command.
    ///
    /// [`Condition::Term`] fences a deposed leader, and concurrent writes with the same term share a batch.
    /// [`Condition::NothingAfter`] gives optimistic concurrency over the whole log; for a condition on one
    /// key, compare in the state machine.
    ///
    /// ```no_run
    /// # async fn example(raft: openconsensus::Raft<impl openconsensus::TypeConfig<Command = String>>) -> Result<(), Box<dyn std::error::Error>> {
    /// use openconsensus::{Condition, WriteError};
    ///
    /// loop {
    ///     let index = raft.read().await?;
    ///     let command = "computed from the state".to_owned();
    ///     match raft.write_if(Condition::NothingAfter(index), command).await {
    ///         Err(WriteError::Outdated { .. }) => continue,
    ///         outcome => break drop(outcome?),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write), plus [`WriteError::Outdated`].
    pub async fn write_if(
        &self,
        condition: Condition,
        mut command: C::Command,
    ) -> Result<C::Response, WriteError<C>> {
        let (size, version) = (self.admit(&mut command)?, C::command_version(&command));
        self.require_version(version).await?;
        let mut handle = match condition {
            Condition::Term(term) if version <= self.schema_version_in_use() => {
                let queued = self.shared().writes.push_in_term(command, term, size);
                queued.map_err(|error| self.enqueue_error(&error))?
            }
            Condition::Term(_) | Condition::NothingAfter(_) => {
                let command = one(command, None, size).only_if(condition);
                self.enqueue_many(command, write_bytes(size), EnqueueMode::Batch)?
            }
        };
        poll_fn(|cx| handle.poll(cx)).await
    }

    /// Replicates commands in order and returns their responses. This is not atomic, and other writes may
    /// interleave.
    ///
    /// A large call is written in sequential parts of [`append_bytes_max`](crate::Tuning::append_bytes_max),
    /// so that it does not starve other writers. Commands with a precondition are appended together.
    ///
    /// Pass a `Vec`, or [`Commands`] numbered by sessions, which are safe to retry as a whole. A session may
    /// have [`OPEN_WRITES_MAX`](crate::Sessions::OPEN_WRITES_MAX) writes open.
    ///
    /// # Errors
    ///
    /// [`WriteError::Unknown`] means that some commands may have been applied. It names the first undecided
    /// entry or, if a later part of a large call was rejected, the call's first entry. Any other error means
    /// that no command was applied. One oversized or unencodable command rejects them all.
    pub async fn write_many(
        &self,
        commands: impl Into<Commands<C>>,
    ) -> Result<Vec<C::Response>, WriteError<C>> {
        let mut commands = commands.into();
        let bytes = self.admit_all(&mut commands).await?;
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        if bytes <= self.part_bytes_max() || commands.condition().is_some() {
            return Ok(self.write_part(commands, bytes, EnqueueMode::Batch).await?.responses);
        }
        let mut responses = Vec::with_capacity(commands.len());
        let mut first = None;
        let mut commands = commands.into_sized().peekable();
        while commands.peek().is_some() {
            let (part, bytes) = self.next_part(&mut commands);
            let mode = if first.is_some() { EnqueueMode::LaterBatch } else { EnqueueMode::Batch };
            match self.write_part(part, bytes, mode).await {
                Ok(batch) => {
                    first.get_or_insert(batch.first);
                    responses.extend(batch.responses);
                }
                Err(unknown @ WriteError::Unknown { .. }) => return Err(unknown),
                // Earlier parts may have been applied, and retrying the whole call would apply them twice.
                Err(error) => return Err(first.map_or(error, |log_id| WriteError::Unknown { log_id })),
            }
        }
        Ok(responses)
    }

    /// Like [`write_many`](Self::write_many), but admits all commands at once or none. Several commands that
    /// together exceed [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) get
    /// [`WriteError::BatchTooLarge`].
    ///
    /// # Errors
    ///
    /// As for [`write_many`](Self::write_many). [`WriteError::Busy`] and [`WriteError::Transferring`] come at
    /// once, with nothing appended.
    pub async fn try_write_many(
        &self,
        commands: impl Into<Commands<C>>,
    ) -> Result<Vec<C::Response>, WriteError<C>> {
        let mut commands = commands.into();
        let bytes = self.admit_all(&mut commands).await?;
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let limit = self.shared().config().uncommitted_bytes_max;
        // A single oversized command is admitted when nothing else is in flight. The caller can split a
        // larger batch.
        if limit < bytes && 1 < commands.len() {
            return Err(WriteError::BatchTooLarge { bytes, limit });
        }
        Ok(self.write_part(commands, bytes, EnqueueMode::TryBatch).await?.responses)
    }

    async fn write_part(
        &self,
        commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
    ) -> Result<BatchResponse<C>, WriteError<C>> {
        self.check_sessions(commands.has_sessions())?;
        let may_repeat = commands.has_sessions() && commands.condition().is_some();
        let writes = may_repeat.then(|| commands.session_writes().collect());
        let mut handle = self.enqueue_many(commands, bytes, mode)?;
        match (poll_fn(|cx| handle.poll_all(cx)).await, writes) {
            (Err(WriteError::Outdated { term, last }), Some(writes)) => {
                let responses =
                    Box::pin(self.recall(last, writes)).await?.ok_or(WriteError::Outdated { term, last })?;
                Ok(BatchResponse { first: LogId::ZERO, responses })
            }
            (outcome, _) => outcome,
        }
    }

    /// Queues one admitted command of this `size`.
    #[inline]
    pub(super) fn enqueue(
        &self,
        command: C::Command,
        write: Option<SessionWrite>,
        size: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, WriteError<C>> {
        let version = C::command_version(&command);
        if 1 < version && self.schema_version_in_use() < version {
            return self.enqueue_many(one(command, write, size), write_bytes(size), mode);
        }
        self.shared().writes.push(command, write, size, mode).map_err(|error| self.enqueue_error(&error))
    }

    fn enqueue_many(
        &self,
        mut commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, WriteError<C>> {
        commands.compare_version(self.schema_version_in_use());
        self.shared().writes.push_many(commands, bytes, mode).map_err(|error| self.enqueue_error(&error))
    }

    /// A retry may fail its precondition because of its own first attempt. Returns that attempt's responses,
    /// or `None` if the log up to `last` has none of the writes.
    async fn recall(
        &self,
        last: Index,
        writes: Vec<Option<SessionWrite>>,
    ) -> Result<Option<Vec<C::Response>>, WriteError<C>> {
        let unknown = || WriteError::Unknown { log_id: LogId::ZERO };
        self.submit_read(|reader| Event::ReadEntry { reader, index: last }).await.map_err(|_| unknown())?;
        let (reply, recalled) = oneshot::channel();
        self.push(Event::Recall(Recall { writes, reply })).map_err(|_| unknown())?;
        let mut recalled = recalled.await.map_err(|_| unknown())?.into_iter();
        if recalled.as_slice().iter().any(|outcome| matches!(outcome, Ok(Some(_)))) {
            recalled
                .map(|outcome| outcome.ok().flatten().ok_or_else(unknown))
                .collect::<Result<_, _>>()
                .map(Some)
        } else {
            recalled.find_map(Result::err).map_or(Ok(None), Err)
        }
    }

    /// Takes as many commands as fit into one part, but at least one. Also returns the sum of their
    /// [`write_bytes`].
    fn next_part(
        &self,
        commands: &mut Peekable<impl Iterator<Item = (u64, (C::Command, Option<SessionWrite>))>>,
    ) -> (Commands<C>, u64) {
        let bytes_max = self.part_bytes_max();
        let mut part = Commands::default();
        let mut bytes = 0;
        while let Some((size, (command, write))) = commands
            .next_if(|(size, _)| part.is_empty() || write_bytes(*size).saturating_add(bytes) <= bytes_max)
        {
            bytes += write_bytes(size);
            part.push_sized(size, command, write);
        }
        (part, bytes)
    }

    /// The most bytes that one caller has queued or in flight, which bounds how long other callers wait for
    /// it.
    pub(super) fn part_bytes_max(&self) -> u64 {
        let config = self.shared().config();
        config.tuning.append_bytes_max.min(config.uncommitted_bytes_max)
    }

    /// Checks the size and encoding of a command, and returns its `command_bytes`.
    pub(super) fn admit(&self, command: &mut C::Command) -> Result<u64, WriteError<C>> {
        let size = C::command_bytes(command);
        self.shared().admission.admit(command, size, self.shared().command_bytes_max())?;
        Ok(size)
    }

    /// Rejects a session write if the state machine stores no sessions.
    pub(super) fn check_sessions(&self, in_session: bool) -> Result<(), WriteError<C>> {
        if in_session && !self.shared().stores_sessions { Err(WriteError::NoSessions) } else { Ok(()) }
    }

    async fn admit_all(&self, commands: &mut Commands<C>) -> Result<u64, WriteError<C>> {
        let (mut bytes, mut version) = (0_u64, 1);
        for (command, size) in commands.iter_mut() {
            self.shared().admission.admit(command, size, self.shared().command_bytes_max())?;
            bytes = bytes.saturating_add(write_bytes(size));
            version = C::command_version(command).max(version);
        }
        self.require_version(version).await?;
        Ok(bytes)
    }

    fn enqueue_error(&self, error: &EnqueueError) -> WriteError<C> {
        match error {
            EnqueueError::Busy(busy) => (*busy).into(),
            EnqueueError::Closed => self.shared().reason().into(),
        }
    }
}

/// A batch of one command of this `size`.
fn one<C: TypeConfig>(command: C::Command, write: Option<SessionWrite>, size: u64) -> Commands<C> {
    let mut commands = Commands::default();
    commands.push_sized(size, command, write);
    commands
}
