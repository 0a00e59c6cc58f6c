//! `Sessions`: the replicated table that deduplicates retried writes (Raft thesis, 6.3).

mod large;
mod rows;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use crate::entries::Entries;
use crate::error::WriteError;
use crate::sync::lock;
use crate::types::{Index, LogTime, Payload, SessionId, SessionWrite, Stamp, TypeConfig};

use large::LargeResponses;

/// The session table: recent sessions and the responses that their clients may request again.
///
/// It is replicated state, so its limits are constants. The driver owns it. The state machine stores its
/// [rows](SessionRow) with each batch and loads them after a restart.
///
/// Responses of over 256 encoded bytes share 32 MiB. Beyond that, the oldest are discarded. Their writes stay
/// deduplicated, and a retry gets [`WriteError::SessionOver`].
#[derive(Clone, Debug)]
pub struct Sessions<C: TypeConfig> {
    sessions: BTreeMap<SessionId, Session<C::Response>>,
    /// All sessions, ordered by the timestamp of their latest write.
    by_last_use: BTreeSet<(LogTime, SessionId)>,
    /// The number of cached responses in all sessions.
    slots: usize,
    /// An unknown session whose `SessionId::after` is below this index counts as expired, because it may have been
    /// evicted.
    expired_below: Index,
    /// The highest schema version among the applied commands. It is kept here because every store persists and snapshots these rows.
    schema_version: u32,
    /// `None` if there are none, and while the [`Decisions`] of a batch have them.
    large: Option<Box<LargeResponses>>,
    /// Reveals a witness through a wrapper that does not forward `is_witness`.
    pub(crate) is_of_witness: bool,
    /// Not replicated: see [`avoiding_replay`](Self::avoiding_replay).
    pub(crate) avoids_replay: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Session<R> {
    last_used: LogTime,
    oldest_open: u64,
    /// The number of cached responses in all blocks.
    slots: usize,
    /// The blocks that hold responses that the client may still request, by sequence number divided by
    /// [`BLOCK_WRITES`].
    blocks: BTreeMap<u64, Block<R>>,
}

/// The responses to consecutive writes of a session, stored as one row. A row per response would dominate the cost of
/// applying a write. A block depends only on its own writes, so it is identical on all nodes.
#[derive(Clone, Debug, PartialEq)]
struct Block<R> {
    /// The timestamp of the block's latest write. `oldest_open` is the session's value at that write.
    last_used: LogTime,
    oldest_open: u64,
    /// Sorted by sequence number.
    slots: Vec<(u64, Slot<R>)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Slot<R> {
    Known(R),
    /// The command is being applied. Its response will be at this position among the batch's responses.
    Pending(usize),
    /// The write was applied, but its response was discarded or cannot be decoded. Stored bytes are kept for a
    /// build that can.
    Unreadable(Option<Box<[u8]>>),
}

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
    /// The changed blocks, in their state after the batch, sorted by id.
    stored: Vec<(BlockId, Block<C::Response>)>,
    steps: Vec<Step>,
    /// Borrowed from the table, because only the state machine's codec can tell the size of a response.
    large: Mutex<Option<Box<LargeResponses>>>,
    /// The new [`Sessions::expired_below`], if the batch evicts a session.
    expired_below: Option<Index>,
    /// The schema version in use, if the batch raises it.
    schema_version: Option<u32>,
}

/// A session and the number of one of its blocks.
type BlockId = (SessionId, u64);

/// A change to one block.
#[derive(Debug)]
enum Step {
    /// `write` has the session's `oldest_open`, and its response is at `position` among the batch's.
    Write { write: SessionWrite, time: LogTime, position: usize },
    /// A removed block never returns: its writes are released, or its session has expired.
    Remove(BlockId),
}

/// What the current batch has changed so far, in order.
#[derive(Debug, Default)]
struct Changes {
    steps: Vec<Step>,
    has_evictions: bool,
}

impl Changes {
    fn remove<R>(&mut self, session: SessionId, blocks: BTreeMap<u64, Block<R>>) {
        self.steps.extend(blocks.into_keys().map(|block| Step::Remove((session, block))));
    }

    fn written(&self) -> Vec<BlockId> {
        let mut blocks = Vec::new();
        for step in &self.steps {
            if let Step::Write { write, .. } = step
                && blocks.last() != Some(&block_of(write))
            {
                blocks.push(block_of(write));
            }
        }
        blocks.sort_unstable();
        blocks.dedup();
        blocks
    }
}

#[inline]
fn block_of(write: &SessionWrite) -> BlockId {
    (write.session, write.number / BLOCK_WRITES)
}

/// The number of sequence numbers per block.
const BLOCK_WRITES: u64 = 16;

/// [`Sessions::OPEN_WRITES_MAX`], for code that has no `TypeConfig`.
pub(super) const OPEN_WRITES_MAX: usize = 25_000;

impl<C: TypeConfig> Default for Sessions<C> {
    fn default() -> Self {
        Self {
            sessions: BTreeMap::new(),
            by_last_use: BTreeSet::new(),
            slots: 0,
            expired_below: 0,
            schema_version: 1,
            large: None,
            is_of_witness: false,
            avoids_replay: false,
        }
    }
}

impl<C: TypeConfig> Sessions<C> {
    pub(crate) fn avoiding_replay(self) -> Self {
        Self { avoids_replay: true, ..self }
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// A session expires after an idle hour of log time.
    pub const IDLE: Duration = Duration::from_secs(3600);

    /// The maximum stored responses; beyond it, the least recently used session is evicted. A session holds one per
    /// open write, and at least one.
    pub const ANSWERS_MAX: usize = 100_000;

    /// The maximum open writes per session. Further ones are rejected.
    pub const OPEN_WRITES_MAX: usize = OPEN_WRITES_MAX;

    /// The table of a [`Witness`](crate::Witness), which stays empty.
    pub(crate) fn of_witness() -> Self {
        Self { is_of_witness: true, ..Self::default() }
    }

    pub(crate) fn schema_version(&self) -> u32 {
        self.schema_version
    }

    /// The response to `write`, or `None` if no applied batch has executed it. A driver checks this before it reports a failed
    /// precondition, because the write's own first attempt makes the precondition of a retry fail.
    ///
    /// # Errors
    ///
    /// [`WriteError::SessionOver`] if the write may have been applied and its response is not available.
    pub fn recall(&self, write: &SessionWrite) -> Result<Option<C::Response>, WriteError<C>> {
        let session = self.sessions.get(&write.session);
        let is_expired = session
            .map_or(write.session.after < self.expired_below, |session| write.number < session.oldest_open);
        match session.and_then(|session| session.slot(write.number)) {
            Some(Slot::Known(response)) => Ok(Some(response.clone())),
            None if !is_expired => Ok(None),
            Some(Slot::Pending(_) | Slot::Unreadable(_)) | None => Err(WriteError::SessionOver),
        }
    }

    /// Decides which commands of `entries` to apply, and reserves a slot for the response to each admitted session
    /// write.
    pub(crate) fn decide(&mut self, entries: &Entries<C>, version: u32) -> Decisions<C> {
        let schema_version = (self.schema_version < version).then_some(version);
        self.schema_version = self.schema_version.max(version);
        let (mut skipped, mut changes) = (Vec::new(), Changes::default());
        changes.steps.reserve(entries.len());
        let mut position = 0;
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
        let block = |id: BlockId| Some((id, self.sessions.get(&id.0)?.blocks.get(&id.1)?.clone()));
        let stored = changes.written().into_iter().filter_map(block).collect();
        let expired_below = changes.has_evictions.then_some(self.expired_below);
        let large = Mutex::new(self.large.take());
        Decisions { skipped, stored, steps: changes.steps, large, expired_below, schema_version }
    }

    /// Whether to apply `write`. If so, reserves a slot for its response, which will be at `position` among the batch's
    /// responses.
    fn admits(&mut self, at: Stamp, write: &SessionWrite, position: usize, changes: &mut Changes) -> bool {
        while let Some((last_used, id)) = self.by_last_use.first().copied()
            && last_used + Self::IDLE <= at.time
        {
            self.evict(id, changes);
        }
        let id = write.session;
        // A valid `after` precedes the entry. Evicting a session with a higher one would expire sessions that start later.
        if write.number == 0 || at.log_id.index <= id.after {
            return false;
        }
        let session = match self.sessions.entry(id) {
            Entry::Vacant(_) if id.after < self.expired_below => return false,
            session => session.or_default(),
        };
        let oldest_open = session.oldest_open.max(write.oldest_open.min(write.number));
        if write.number < oldest_open || session.slot(write.number).is_some() {
            return false;
        }
        let (block, first_open) = (write.number / BLOCK_WRITES, oldest_open / BLOCK_WRITES);
        let has_old_blocks = session.blocks.first_key_value().is_some_and(|(first, _)| *first < first_open);
        if Self::OPEN_WRITES_MAX <= session.slots && !has_old_blocks {
            return false;
        }
        session.oldest_open = oldest_open;
        let before = session.slots;
        if has_old_blocks {
            let open = session.blocks.split_off(&first_open);
            let closed = std::mem::replace(&mut session.blocks, open);
            session.slots -= closed.values().map(|block| block.slots.len()).sum::<usize>();
            changes.remove(id, closed);
        }
        let own = session.blocks.entry(block).or_default();
        session.slots -= own.slots.len();
        own.reserve(at.time, oldest_open, write.number, position);
        session.slots += own.slots.len();
        self.slots = self.slots + session.slots - before;
        let last_used = std::mem::replace(&mut session.last_used, at.time);
        self.by_last_use.remove(&(last_used, id));
        while Self::ANSWERS_MAX < self.slots
            && let Some((_, oldest)) = self.by_last_use.first().copied()
        {
            self.evict(oldest, changes);
        }
        // Only after the eviction above, which must not pick this session: its response has yet to be stored.
        self.by_last_use.insert((at.time, id));
        let write = SessionWrite { oldest_open, ..*write };
        changes.steps.push(Step::Write { write, time: at.time, position });
        true
    }

    fn evict(&mut self, id: SessionId, changes: &mut Changes) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_last_use.remove(&(session.last_used, id));
        self.slots -= session.slots;
        self.expired_below = self.expired_below.max(id.after + 1);
        changes.remove(id, session.blocks);
        changes.has_evictions = true;
    }

    /// Records the `responses` to the applied commands, and returns the response for each command of `entries`.
    pub(crate) fn complete(
        &mut self,
        decisions: &Decisions<C>,
        entries: &Entries<C>,
        responses: Vec<C::Response>,
    ) -> Vec<Option<C::Response>> {
        self.record(decisions, &responses);
        let mut responses = responses.into_iter();
        let mut skipped = decisions.skipped.iter().peekable();
        let commands = entries.iter().filter(|entry| entry.payload.command().is_some());
        let outcomes = commands
            .map(|entry| match skipped.next_if(|(index, _)| *index == entry.log_id.index) {
                Some((_, write)) => match self.sessions.get(&write.session)?.slot(write.number)? {
                    Slot::Known(response) => Some(response.clone()),
                    Slot::Pending(_) | Slot::Unreadable(_) => None,
                },
                None => responses.next(),
            })
            .collect();
        if let Some(large) = lock(&decisions.large).take() {
            self.discard(large);
        }
        outcomes
    }

    /// Fills the reserved slots with the responses of the applied commands.
    fn record(&mut self, decisions: &Decisions<C>, responses: &[C::Response]) {
        for ((session, number), block) in &decisions.stored {
            let known = self.sessions.get_mut(session).and_then(|session| session.blocks.get_mut(number));
            let slots = known.into_iter().flat_map(|block| &mut block.slots);
            for ((_, known), (_, slot)) in slots.zip(&block.slots) {
                if let Slot::Pending(position) = slot {
                    *known = Slot::Known(responses[*position].clone());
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
        let same_slot = |one: &Slot<_>, other: &Slot<_>| match (one, other) {
            (Slot::Known(one), Slot::Known(other)) => same(one, other),
            (Slot::Pending(one), Slot::Pending(other)) => one == other,
            (Slot::Unreadable(one), Slot::Unreadable(other)) => one == other,
            (Slot::Known(_) | Slot::Pending(_) | Slot::Unreadable(_), _) => false,
        };
        let same_block = |one: &Block<_>, Block { last_used, oldest_open, slots }: &Block<_>| {
            (one.last_used, one.oldest_open, one.slots.len()) == (*last_used, *oldest_open, slots.len())
                && one
                    .slots
                    .iter()
                    .zip(slots)
                    .all(|(one, other)| one.0 == other.0 && same_slot(&one.1, &other.1))
        };
        let same_session =
            |one: &Session<_>, Session { last_used, oldest_open, slots, blocks }: &Session<_>| {
                (one.last_used, one.oldest_open, one.slots) == (*last_used, *oldest_open, *slots)
                    && one.blocks.keys().eq(blocks.keys())
                    && one.blocks.values().zip(blocks.values()).all(|(one, other)| same_block(one, other))
            };
        (self.expired_below, &self.by_last_use) == (other.expired_below, &other.by_last_use)
            && self.schema_version == other.schema_version
            && self.sessions.keys().eq(other.sessions.keys())
            && self
                .sessions
                .values()
                .zip(other.sessions.values())
                .all(|(one, other)| same_session(one, other))
    }
}

impl<R> Default for Session<R> {
    fn default() -> Self {
        Self { last_used: LogTime::ZERO, oldest_open: 0, slots: 0, blocks: BTreeMap::new() }
    }
}

impl<R> Session<R> {
    fn slot(&self, number: u64) -> Option<&Slot<R>> {
        let slots = &self.blocks.get(&(number / BLOCK_WRITES))?.slots;
        let at = slots.binary_search_by_key(&number, |(write, _)| *write).ok()?;
        Some(&slots[at].1)
    }
}

impl<R> Default for Block<R> {
    fn default() -> Self {
        Self { last_used: LogTime::ZERO, oldest_open: 0, slots: Vec::new() }
    }
}

impl<R> Block<R> {
    /// Reserves a slot for write `number`, and drops the responses that the client can no longer request.
    fn reserve(&mut self, last_used: LogTime, oldest_open: u64, number: u64, position: usize) {
        (self.last_used, self.oldest_open) = (last_used, oldest_open);
        self.slots.retain(|(write, _)| oldest_open <= *write);
        let at = self.slots.partition_point(|(write, _)| *write < number);
        self.slots.insert(at, (number, Slot::Pending(position)));
    }
}

#[cfg(test)]
mod tests;
