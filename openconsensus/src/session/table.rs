//! `Sessions`: the replicated table that deduplicates retried writes (Raft thesis, 6.3).

mod blocks;
mod id_map;
mod large;
mod recency;
mod rows;
mod shared;

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::entries::Entries;
use crate::error::WriteError;
use crate::sync::lock;
use crate::types::{Index, LogTime, Payload, SessionId, SessionWrite, Stamp, TypeConfig};

use blocks::{BLOCK_WRITES, BlockId, Session, Slot, block_of};
use id_map::IdMap;
use large::LargeResponses;
use recency::Recency;
use shared::Sharing;
pub use shared::{SessionsCopy, SharedSessions};

/// The session table: recent sessions and the responses that their clients may request again.
///
/// It is replicated state, so its limits are constants. The driver owns it. The state machine stores its
/// [rows](SessionRow) with each batch and loads them after a restart.
///
/// Responses of over 256 encoded bytes share 32 MiB. Beyond that, the oldest are discarded. Their writes stay
/// deduplicated, and a retry gets [`WriteError::SessionOver`].
#[derive(Clone, Debug)]
pub struct Sessions<C: TypeConfig> {
    sessions: SessionMap<C::Response>,
    recency: Recency,
    /// The number of cached responses in all sessions.
    slots: usize,
    /// [`ANSWERS_MAX`](Self::ANSWERS_MAX), which only tests lower.
    slots_max: usize,
    /// An unknown session whose `SessionId::after` is below this index counts as expired, because it may have
    /// been evicted.
    expired_below: Index,
    /// The highest schema version among the applied commands. It is kept here because every store persists
    /// and snapshots these rows.
    schema_version: u32,
    /// `None` if there are none, and while the [`Decisions`] of a batch have them.
    large: Option<Box<LargeResponses>>,
    /// Not replicated: how many batches this table has decided.
    batches: u64,
    /// Not replicated.
    pub(crate) machine: MachineTraits,
    /// Not replicated.
    sharing: Option<Sharing<C>>,
}

/// What a state machine says about itself. A wrapper may omit a method, but it passes on the sessions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MachineTraits {
    pub(crate) is_witness: bool,
    /// See [`avoiding_replay`](crate::unstable::avoiding_replay).
    pub(crate) avoids_replay: bool,
    /// See [`digesting_values`](crate::unstable::digesting_values).
    pub(crate) digests_values: bool,
    /// See [`saved_on_drop`](crate::unstable::saved_on_drop).
    pub(crate) is_saved_on_drop: bool,
    /// See [`flushing_cheaply`](crate::unstable::flushing_cheaply).
    pub(crate) flushes_cheaply: bool,
}

type SessionMap<R> = IdMap<SessionId, Session<R>>;

/// A change to the stored session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRow {
    /// The key. All keys have this length.
    pub key: [u8; 24],
    /// The new value; `None` removes the key.
    pub value: Option<Vec<u8>>,
}

/// The deduplication decisions for one batch, made before the batch is applied.
#[derive(Debug)]
pub(crate) struct Decisions<C: TypeConfig> {
    /// The entries whose commands must not be applied, in order.
    pub(crate) skipped: Vec<(Index, SessionWrite)>,
    /// The changed blocks, in their state after the batch.
    stored: Vec<StoredBlock>,
    /// The slots of those blocks.
    slots: Vec<(u64, Slot<C::Response>)>,
    steps: Vec<Step>,
    /// Borrowed from the table, because only the state machine's codec can tell the size of a response.
    large: Mutex<Option<Box<LargeResponses>>>,
    /// The new [`Sessions::expired_below`], if the batch evicts a session.
    expired_below: Option<Index>,
    /// The schema version in use, if the batch raises it.
    schema_version: Option<u32>,
    /// The table is [shared](SharedSessions), so the batch has no rows.
    pub(crate) is_shared: bool,
}

/// A block whose row a batch stores.
#[derive(Debug)]
struct StoredBlock {
    id: BlockId,
    last_used: LogTime,
    oldest_open: u64,
    /// Its part of [`Decisions::slots`].
    slots: Range<usize>,
}

/// A change to one block.
#[derive(Debug)]
enum Step {
    /// `write` has the session's `oldest_open`, and its response is at `position` among the batch's.
    Write { write: SessionWrite, time: LogTime, position: usize },
    /// A removed block never returns: its writes are released, or its session has expired.
    Remove(BlockId),
}

/// What the current batch has changed so far, in order.
#[derive(Debug)]
struct Changes {
    steps: Vec<Step>,
    /// Each written block, once. `None` if the batch has no rows.
    written: Option<Vec<BlockId>>,
    has_evictions: bool,
}

/// [`Sessions::OPEN_WRITES_MAX`], for code that has no `TypeConfig`.
pub(super) const OPEN_WRITES_MAX: usize = 25_000;

impl<C: TypeConfig> Default for Sessions<C> {
    fn default() -> Self {
        Self {
            sessions: IdMap::default(),
            recency: Recency::default(),
            slots: 0,
            slots_max: Self::ANSWERS_MAX,
            expired_below: 0,
            schema_version: 1,
            large: None,
            batches: 0,
            machine: MachineTraits::default(),
            sharing: None,
        }
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// A session expires after an idle hour of log time.
    pub const IDLE: Duration = Duration::from_hours(1);

    /// The maximum stored responses; beyond it, the least recently used session is evicted. A session holds
    /// one per open write, and at least one.
    pub const ANSWERS_MAX: usize = 100_000;

    /// The maximum open writes per session. Further ones are rejected.
    pub const OPEN_WRITES_MAX: usize = OPEN_WRITES_MAX;

    /// The table of a [`Witness`](crate::Witness), which stays empty.
    pub(crate) fn of_witness() -> Self {
        Self { machine: MachineTraits { is_witness: true, ..MachineTraits::default() }, ..Self::default() }
    }

    pub(crate) fn schema_version(&self) -> u32 {
        self.schema_version
    }

    /// The response to `write`, or `None` if no applied batch has executed it. A driver checks this before it
    /// reports a failed precondition, because the write's own first attempt makes the precondition of a retry
    /// fail.
    ///
    /// # Errors
    ///
    /// [`WriteError::SessionOver`] if the write may have been applied and its response is not available.
    pub fn recall(&self, write: &SessionWrite) -> Result<Option<C::Response>, WriteError<C>> {
        if let Some(Sharing::Accepted(shared)) = &self.sharing {
            return shared.read(|table| table.recall(write));
        }
        let session = self.sessions.get(&write.session);
        let is_expired = session
            .map_or(write.session.after < self.expired_below, |session| write.number < session.oldest_open);
        match session.and_then(|session| session.slot(write.number)) {
            Some(Slot::Known(response)) => Ok(Some(response.clone())),
            None if !is_expired => Ok(None),
            Some(Slot::Pending(_) | Slot::Unreadable(_)) | None => Err(WriteError::SessionOver),
        }
    }

    /// Decides which commands of `entries` to apply, and reserves a slot for the response to each admitted
    /// session write.
    pub(crate) fn decide(&mut self, entries: &Entries<C>, version: u32) -> Arc<Decisions<C>> {
        let Some(Sharing::Accepted(shared)) = &self.sharing else {
            return Arc::new(self.decide_here(entries, version, false));
        };
        self.schema_version = self.schema_version.max(version);
        shared.decide(entries, version)
    }

    fn decide_here(&mut self, entries: &Entries<C>, version: u32, is_shared: bool) -> Decisions<C> {
        let schema_version = (self.schema_version < version).then_some(version);
        self.schema_version = self.schema_version.max(version);
        self.batches += 1;
        // A block is removed about as often as one is filled.
        let steps = Vec::with_capacity(entries.len() + entries.len() / BLOCK_WRITES as usize + 1);
        let written = (!is_shared).then(|| Vec::with_capacity(entries.len()));
        let mut changes = Changes { steps, written, has_evictions: false };
        let (mut skipped, mut position) = (Vec::new(), 0);
        for entry in entries.iter() {
            let is_applied = match &entry.payload {
                Payload::InSession(command) => {
                    let is_admitted = self.admits(entry.stamp(), &command.write, position, &mut changes);
                    if !is_admitted {
                        skipped.push((entry.log_id.index, command.write));
                    }
                    is_admitted
                }
                Payload::Command(_) => true,
                Payload::Blank | Payload::Membership(_) => false,
            };
            position += usize::from(is_applied);
        }
        let written = changes.written.unwrap_or_default();
        let (mut stored, mut slots) =
            (Vec::with_capacity(written.len()), Vec::with_capacity(written.capacity()));
        for id in written {
            // The same batch may have removed the block.
            if let Some(block) = self.sessions.get(&id.0).and_then(|session| session.block(id.1)) {
                let (start, last_used, oldest_open) = (slots.len(), block.last_used, block.oldest_open);
                block.slots.iter().for_each(|slot| slots.push(slot.clone()));
                stored.push(StoredBlock { id, last_used, oldest_open, slots: start..slots.len() });
            }
        }
        let expired_below = changes.has_evictions.then_some(self.expired_below);
        let large = Mutex::new(self.large.take());
        Decisions {
            skipped,
            stored,
            slots,
            steps: changes.steps,
            large,
            expired_below,
            schema_version,
            is_shared,
        }
    }

    /// Whether to apply `write`. If so, reserves a slot for its response, which will be at `position` among
    /// the batch's responses.
    #[inline]
    fn admits(&mut self, at: Stamp, write: &SessionWrite, position: usize, changes: &mut Changes) -> bool {
        while self.recency.earliest().is_some_and(|earliest| earliest + Self::IDLE <= at.time) {
            if let Some(idle) = self.recency.take_first(&self.sessions) {
                self.evict(idle, changes);
            }
        }
        let id = write.session;
        // A valid `after` precedes the entry. Evicting a session with a higher one would expire sessions that
        // start later.
        if write.number == 0 || at.log_id.index <= id.after {
            return false;
        }
        let session = match self.sessions.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if id.after < self.expired_below => return false,
            Entry::Vacant(unknown) => {
                self.recency.list(at.time, id);
                unknown.insert(Session::new(at.time))
            }
        };
        let oldest_open = session.oldest_open.max(write.oldest_open.min(write.number));
        if write.number < oldest_open || session.slot(write.number).is_some() {
            return false;
        }
        if Self::OPEN_WRITES_MAX <= session.slots && !session.has_closed_blocks(oldest_open) {
            return false;
        }
        let (write, before) = (SessionWrite { oldest_open, ..*write }, session.slots);
        // The rows and the list of sessions rely on a last use that never decreases, even in a log that a
        // program has built itself.
        let time = at.time.max(session.last_used);
        let on_removal = |block| changes.steps.push(Step::Remove((id, block)));
        let block = session.reserve(time, &write, position, on_removal);
        if let Some(written) = &mut changes.written
            && std::mem::replace(&mut block.batch, self.batches) != self.batches
        {
            written.push(block_of(&write));
        }
        self.slots = self.slots + session.slots - before;
        if self.slots_max < self.slots {
            self.evict_others(id, changes);
        }
        changes.steps.push(Step::Write { write, time, position });
        true
    }

    /// Restores [`ANSWERS_MAX`](Self::ANSWERS_MAX). It spares the `writer`, whose response has yet to be
    /// stored.
    #[inline(never)]
    fn evict_others(&mut self, writer: SessionId, changes: &mut Changes) {
        let mut is_writer_taken = false;
        while self.slots_max < self.slots && self.recency.earliest().is_some() {
            match self.recency.take_first(&self.sessions) {
                Some(oldest) if oldest == writer => is_writer_taken = true,
                Some(oldest) => self.evict(oldest, changes),
                None => {}
            }
        }
        if is_writer_taken && let Some(session) = self.sessions.get(&writer) {
            self.recency.list(session.last_used, writer);
        }
    }

    fn evict(&mut self, id: SessionId, changes: &mut Changes) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.slots -= session.slots;
        self.expired_below = self.expired_below.max(id.after + 1);
        changes.steps.extend(session.blocks.iter().map(|block| Step::Remove((id, block.number))));
        changes.has_evictions = true;
    }

    /// Records the `responses` to the applied commands, and returns the response for each command of
    /// `entries`.
    pub(crate) fn complete(
        &mut self,
        decisions: &Decisions<C>,
        entries: &Entries<C>,
        responses: Vec<C::Response>,
    ) -> Vec<Option<C::Response>> {
        if let Some(Sharing::Accepted(shared)) = &self.sharing {
            return shared.read(|table| table.respond(decisions, entries, responses));
        }
        self.record(decisions, &responses);
        let outcomes = self.respond(decisions, entries, responses);
        if let Some(large) = lock(&decisions.large).take() {
            self.discard(large);
        }
        outcomes
    }

    /// Adds the stored responses to the skipped commands.
    fn respond(
        &self,
        decisions: &Decisions<C>,
        entries: &Entries<C>,
        responses: Vec<C::Response>,
    ) -> Vec<Option<C::Response>> {
        let mut responses = responses.into_iter();
        if decisions.skipped.is_empty() {
            return responses.map(Some).collect();
        }
        let mut skipped = decisions.skipped.iter().peekable();
        let commands = entries.iter().filter(|entry| entry.payload.command().is_some());
        commands
            .map(|entry| match skipped.next_if(|(index, _)| *index == entry.log_id.index) {
                Some((_, write)) => match self.sessions.get(&write.session)?.slot(write.number)? {
                    Slot::Known(response) => Some(response.clone()),
                    Slot::Pending(_) | Slot::Unreadable(_) => None,
                },
                None => responses.next(),
            })
            .collect()
    }

    /// Fills the reserved slots with the responses of the applied commands.
    fn record(&mut self, decisions: &Decisions<C>, responses: &[C::Response]) {
        for StoredBlock { id: (session, number), .. } in &decisions.stored {
            let Some(block) = self.sessions.get_mut(session).and_then(|it| it.block_mut(*number)) else {
                continue;
            };
            for (_, slot) in &mut block.slots {
                if let Slot::Pending(position) = slot {
                    *slot = Slot::Known(responses[*position].clone());
                }
            }
        }
    }
}

impl<C: TypeConfig<Response: PartialEq>> PartialEq for Sessions<C> {
    fn eq(&self, other: &Self) -> bool {
        self.eq_by(other, C::Response::eq)
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// As `==`, with `same` for the responses.
    pub(crate) fn eq_by(&self, other: &Self, same: impl Fn(&C::Response, &C::Response) -> bool) -> bool {
        (self.expired_below, self.schema_version) == (other.expired_below, other.schema_version)
            && self.sessions.eq_by(&other.sessions, |one, other| one.eq_by(other, &same))
    }
}

#[cfg(test)]
mod tests;
