//! `ApplyBatch`: the input of a state machine's `apply`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::codec::EntryCodec;
use crate::entries::Entries;
use crate::session::{Decisions, SessionRow, Sessions, SessionsCopy, SharedSessions};
use crate::types::{LogId, MembershipAt, Payload, Stamp, TypeConfig};

use super::AppliedState;
use super::position::{ApplyPosition, Cursor, Tracked};

/// Consecutive committed entries, and the metadata to store with their effects.
#[derive(Clone, Debug)]
pub struct ApplyBatch<C: TypeConfig> {
    entries: Entries<C>,
    commands: usize,
    /// The highest schema version among the commands.
    schema_version: u32,
    /// The version in use before the batch.
    pub(crate) schema_version_before: u32,
    applied_state: AppliedState<C>,
    /// The deduplication decisions. `None` if the batch does not change the session table.
    decisions: Option<Arc<Decisions<C>>>,
    /// Set if the driver [tracks](Self::track) the commands.
    cursor: Option<Cursor>,
    /// Set by [`session_rows`](Self::session_rows), if the batch is [probed](Self::probe_session_rows).
    are_rows_taken: Option<Arc<AtomicBool>>,
}

impl<C: TypeConfig> ApplyBatch<C> {
    /// Creates a batch of `entries` that follows `before`, without sessions.
    ///
    /// # Panics
    ///
    /// If `entries` do not follow `before.last_applied`, or a command belongs to a session.
    pub fn new(before: &AppliedState<C>, entries: Entries<C>) -> Self {
        Self::begin(before, entries, None)
            .unwrap_or_else(|id| panic!("the command of entry {id} belongs to a session"))
    }

    /// Like [`new`](Self::new), but deduplicates against `sessions`, which must be as of `before`. After
    /// applying the batch, pass the responses to [`Sessions::outcomes`].
    ///
    /// # Panics
    ///
    /// If `entries` do not follow `before.last_applied`.
    pub fn in_sessions(before: &AppliedState<C>, entries: Entries<C>, sessions: &mut Sessions<C>) -> Self {
        Self::begin(before, entries, Some(sessions)).expect("a session table was given")
    }

    /// Fails with the log id of a session command if `sessions` is `None`.
    pub(crate) fn begin(
        before: &AppliedState<C>,
        entries: Entries<C>,
        sessions: Option<&mut Sessions<C>>,
    ) -> Result<Self, LogId> {
        let (mut batch, in_session) = Self::scan(before, entries);
        batch.schema_version_before = sessions.as_deref().map_or(1, Sessions::schema_version);
        batch.decisions = match (in_session, sessions) {
            (None, None) => None,
            (None, Some(sessions)) if batch.schema_version <= sessions.schema_version() => None,
            (_, Some(sessions)) => Some(sessions.decide(&batch.entries, batch.schema_version)),
            (Some(id), None) => return Err(id),
        };
        batch.commands -= batch.decisions.as_ref().map_or(0, |decisions| decisions.skipped.len());
        Ok(batch)
    }

    /// A batch for a witness, which applies none of the commands.
    pub(crate) fn without_commands(before: &AppliedState<C>, entries: Entries<C>) -> Self {
        Self { commands: 0, schema_version: 1, ..Self::scan(before, entries).0 }
    }

    /// A batch that ignores sessions, and the last entry that belongs to one.
    #[inline]
    fn scan(before: &AppliedState<C>, entries: Entries<C>) -> (Self, Option<LogId>) {
        let mut applied_state = before.clone();
        if let Some(first) = entries.first() {
            let expected = before.last_applied.index + 1;
            assert!(
                first.index == expected,
                "entry {first} cannot be applied: the next one is at {expected}"
            );
        }
        applied_state.last_applied = entries.last().unwrap_or(before.last_applied);
        applied_state.time = before.time.max(entries.time());
        let mut commands = 0;
        let mut in_session = None;
        let mut schema_version = 1;
        for entry in entries.iter() {
            schema_version = entry.payload.command().map_or(1, C::command_version).max(schema_version);
            match &entry.payload {
                Payload::Command(_) => commands += 1,
                Payload::Blank => {}
                Payload::Membership(membership) => {
                    applied_state.membership =
                        MembershipAt { log_id: entry.log_id, membership: membership.clone() };
                }
                Payload::InSession(_) => {
                    commands += 1;
                    in_session = Some(entry.log_id);
                }
            }
        }
        let batch = Self {
            entries,
            commands,
            schema_version,
            schema_version_before: 1,
            applied_state,
            decisions: None,
            cursor: None,
            are_rows_taken: None,
        };
        (batch, in_session)
    }

    /// The commands to apply, in order, each with its log id and timestamp. Omits other entries and duplicate
    /// session writes.
    ///
    /// Batch boundaries differ between nodes, so use each command's timestamp, never the batch's.
    ///
    /// If `apply` fails or panics, the node's error [names the
    /// entry](crate::guide::state_machine#when-apply-fails) that this iterator returned last. So apply each
    /// command before you take the next.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = (Stamp, &C::Command)> {
        let mut skipped = self.decisions.as_ref().map_or(&[][..], |decisions| &decisions.skipped);
        let mut entries = self.entries.iter();
        let commands = (0..self.commands).map(move |_| {
            loop {
                let entry = entries.next().expect("the commands were counted");
                match (entry.payload.command(), skipped) {
                    (Some(_), [(index, _), rest @ ..]) if *index == entry.log_id.index => skipped = rest,
                    (Some(command), _) => break (entry.stamp(), command),
                    (None, _) => {}
                }
            }
        });
        Tracked { commands, cursor: self.cursor.as_deref() }
    }

    /// The number of [`commands`](Self::commands).
    pub fn commands_len(&self) -> usize {
        self.commands
    }

    /// All entries, including those without a command.
    pub fn entries(&self) -> &Entries<C> {
        &self.entries
    }

    /// The applied state to store atomically with the batch's effects.
    ///
    /// There is none for a single command, because the [session rows](Self::session_rows) describe only the
    /// end of the batch. So neither a crash nor a snapshot may see part of one. Apply it in one transaction,
    /// with a savepoint for each command that may roll back. A volatile state machine can instead take its
    /// view in the call of [`build_snapshot`](crate::RaftStateMachine::build_snapshot), which never overlaps
    /// `apply`. If each command needs a transaction of its own, set
    /// [`apply_entries_max`](crate::Tuning::apply_entries_max) to 1.
    pub fn applied_state(&self) -> &AppliedState<C> {
        &self.applied_state
    }

    /// The changes to the session table, given the `responses` to the commands. Store them in order,
    /// atomically with the batch's effects. A removed key may be absent.
    ///
    /// Call it in every `apply`, also without commands, or the node stops: one row records the schema version
    /// in use.
    ///
    /// # Errors
    ///
    /// None at present. A response that the codec cannot read back, or that exceeds the table's
    /// [byte limit](Sessions), is marked as not stored.
    pub fn session_rows<K: EntryCodec<C>>(&self, responses: &[C::Response]) -> io::Result<Vec<SessionRow>> {
        if self.shared_decisions().is_some() {
            return Ok(Vec::new());
        }
        self.note_rows_taken();
        Ok(self.decisions.as_ref().map_or_else(Vec::new, |decisions| decisions.rows::<K>(responses)))
    }

    fn note_rows_taken(&self) {
        if let Some(are_taken) = &self.are_rows_taken {
            are_taken.store(true, Ordering::Relaxed);
        }
    }

    fn shared_decisions(&self) -> Option<&Arc<Decisions<C>>> {
        self.decisions.as_ref().filter(|decisions| decisions.is_shared)
    }

    pub(crate) fn probe_session_rows(&mut self) -> Arc<AtomicBool> {
        self.are_rows_taken.get_or_insert_default().clone()
    }

    /// Starts recording which command the state machine is applying, on any thread. A single entry needs no
    /// cursor.
    pub(crate) fn track(&mut self) -> ApplyPosition {
        self.cursor = (1 < self.entries.len()).then(Cursor::default);
        ApplyPosition { entries: self.entries.range(), cursor: self.cursor.clone() }
    }

    /// Whether the batch changes the session table.
    pub(crate) fn has_sessions(&self) -> bool {
        self.decisions.is_some()
    }

    pub(crate) fn schema_version(&self) -> u32 {
        self.schema_version
    }

    /// Moves `before` to the end of this batch. Shared memberships are cloned only when they change.
    pub(crate) fn advance(&self, before: &mut AppliedState<C>) {
        let AppliedState { last_applied, time, membership } = &self.applied_state;
        (before.last_applied, before.time) = (*last_applied, *time);
        if before.membership.log_id != membership.log_id {
            before.membership = membership.clone();
        }
    }
}

impl<C: TypeConfig> SharedSessions<C> {
    /// Stores the `responses` to `batch` in the table. Returns false if the state machine must store the
    /// batch's [rows](ApplyBatch::session_rows) instead. A repeated call changes nothing.
    pub fn record(&self, batch: &ApplyBatch<C>, responses: &[C::Response]) -> bool {
        let Some(decisions) = batch.shared_decisions() else { return false };
        self.complete(decisions, responses);
        batch.note_rows_taken();
        true
    }

    /// A copy of the table. `None` if it is not shared, or the node has passed on a batch that is not
    /// [recorded](Self::record) yet.
    pub fn copy(&self) -> Option<SessionsCopy<C>> {
        self.try_copy().ok().flatten()
    }

    /// A copy of the table for the state at `applied`, or `None` if the table is not shared.
    ///
    /// # Errors
    ///
    /// The table is ahead of that state by this batch, which the node is about to pass to `apply`.
    pub fn copy_at(&self, applied: &AppliedState<C>) -> Result<Option<SessionsCopy<C>>, Box<ApplyBatch<C>>> {
        self.try_copy().map_err(|(entries, decisions)| {
            let batch = ApplyBatch::scan(applied, entries).0;
            let commands = batch.commands - decisions.skipped.len();
            Box::new(ApplyBatch { commands, decisions: Some(decisions), ..batch })
        })
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// The response for each command entry of `batch`, in order, given the state machine's `responses` to
    /// [`ApplyBatch::commands`]. `None` means that the entry was not applied and its session has no response
    /// for it.
    pub fn outcomes(
        &mut self,
        batch: &ApplyBatch<C>,
        responses: Vec<C::Response>,
    ) -> Vec<Option<C::Response>> {
        match &batch.decisions {
            Some(decisions) => self.complete(decisions, &batch.entries, responses),
            None => responses.into_iter().map(Some).collect(),
        }
    }
}
