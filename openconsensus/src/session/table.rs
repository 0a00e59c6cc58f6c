//! `Sessions`: what a state machine remembers of sessions, so that it carries out no write twice.

mod rows;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::entries::Entries;
use crate::entry::{Index, LogTime, Payload, Stamp};
use crate::error::WriteError;
use crate::storage::ApplyBatch;
use crate::type_config::TypeConfig;

use super::{SessionId, SessionWrite};

/// The session table: recent sessions and the responses that their clients may request again.
///
/// It is replicated state, so its limits are constants. The driver owns it. The state machine stores its
/// [rows](SessionRow) with each batch and loads them after a restart.
#[derive(Clone, Debug)]
pub struct Sessions<C: TypeConfig> {
    sessions: BTreeMap<SessionId, Session<C::Response>>,
    /// All sessions, by the times of their latest writes.
    by_use: BTreeSet<(LogTime, SessionId)>,
    /// How many answers they have in all.
    answers: usize,
    /// A session that is not here and began after an earlier entry is over.
    begun_from: Index,
    /// The highest schema version among the applied commands. It is kept here because every store persists and snapshots these rows.
    schema_version: u32,
}

#[derive(Clone, Debug, PartialEq)]
struct Session<R> {
    used: LogTime,
    oldest_open: u64,
    /// How many answers there are in all blocks.
    answers: usize,
    /// Those in which the client may still want an answer. So many consecutive writes make one block: [`BLOCK_WRITES`].
    blocks: BTreeMap<u64, Block<R>>,
}

/// The answers to consecutive writes of a session, which are stored together. A row for each of them would take most of the time of
/// applying it. A block depends on its own writes only, so it is the same on all nodes.
#[derive(Clone, Debug, PartialEq)]
struct Block<R> {
    /// When the latest write of the block came, and what was open then.
    used: LogTime,
    oldest_open: u64,
    /// By the numbers of the writes, in ascending order.
    answers: Vec<(u64, Answer<R>)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Answer<R> {
    Known(R),
    /// The command is being applied. The answer will be the response at this place of the batch.
    Expected(usize),
    /// The write was applied, but its response cannot be decoded. Stored bytes are kept for a build that can.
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

/// What becomes of the commands of a batch, decided before it is applied.
#[derive(Debug)]
pub(crate) struct Judged<C: TypeConfig> {
    /// The entries whose commands are not carried out, in order.
    pub(crate) skipped: Vec<(Index, SessionWrite)>,
    /// The blocks that have changed, as they are after the batch.
    stored: Vec<(BlockId, Block<C::Response>)>,
    removed: BTreeSet<BlockId>,
    /// Where sessions are over, from which entry on others may begin.
    begun_from: Option<Index>,
    /// The schema version in use, if the batch raises it.
    schema_version: Option<u32>,
}

/// A session and the number of one of its blocks.
type BlockId = (SessionId, u64);

/// Which blocks a batch has changed so far.
#[derive(Debug, Default)]
struct Changes {
    stored: BTreeSet<BlockId>,
    removed: BTreeSet<BlockId>,
    has_ended_sessions: bool,
}

impl Changes {
    fn remove<R>(&mut self, session: SessionId, blocks: BTreeMap<u64, Block<R>>) {
        for block in blocks.into_keys() {
            self.stored.remove(&(session, block));
            self.removed.insert((session, block));
        }
    }
}

/// So many writes make one block.
const BLOCK_WRITES: u64 = 16;

/// [`Sessions::OPEN_WRITES_MAX`], whatever the types of the application are.
pub(super) const OPEN_WRITES_MAX: usize = 25_000;

impl<C: TypeConfig> Default for Sessions<C> {
    fn default() -> Self {
        Self {
            sessions: BTreeMap::new(),
            by_use: BTreeSet::new(),
            answers: 0,
            begun_from: 0,
            schema_version: 1,
        }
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
        let is_forgotten = session
            .map_or(write.session.after < self.begun_from, |session| write.number < session.oldest_open);
        match session.and_then(|session| session.answer(write.number)) {
            Some(Answer::Known(response)) => Ok(Some(response.clone())),
            None if !is_forgotten => Ok(None),
            Some(Answer::Expected(_) | Answer::Unreadable(_)) | None => Err(WriteError::SessionOver),
        }
    }

    /// Decides which commands of `entries` are carried out, and makes room for their answers.
    pub(crate) fn judge(&mut self, entries: &Entries<C>, version: u32) -> Judged<C> {
        let schema_version = (self.schema_version < version).then_some(version);
        self.schema_version = self.schema_version.max(version);
        let (mut skipped, mut changes) = (Vec::new(), Changes::default());
        let mut place = 0;
        for entry in entries.iter() {
            let is_carried_out = match &entry.payload {
                Payload::InSession(command) => {
                    let is_admitted = self.admits(entry.stamp(), &command.write, place, &mut changes);
                    if !is_admitted {
                        skipped.push((entry.log_id.index, command.write));
                    }
                    is_admitted
                }
                Payload::Command(_) => true,
                Payload::Blank | Payload::Membership(_) => false,
            };
            place += usize::from(is_carried_out);
        }
        let Changes { stored, removed, has_ended_sessions } = changes;
        let block = |id: BlockId| Some((id, self.sessions.get(&id.0)?.blocks.get(&id.1)?.clone()));
        let stored = stored.into_iter().filter_map(block).collect();
        let begun_from = has_ended_sessions.then_some(self.begun_from);
        Judged { skipped, stored, removed, begun_from, schema_version }
    }

    /// Whether the write is carried out. If so, its session expects the response at this place.
    fn admits(&mut self, at: Stamp, write: &SessionWrite, place: usize, changes: &mut Changes) -> bool {
        while let Some((used, id)) = self.by_use.first().copied()
            && used + Self::IDLE <= at.time
        {
            self.forget(id, changes);
        }
        let id = write.session;
        if write.number == 0 || at.log_id.index <= id.after {
            return false;
        }
        let session = match self.sessions.entry(id) {
            Entry::Vacant(_) if id.after < self.begun_from => return false,
            session => session.or_default(),
        };
        let oldest_open = session.oldest_open.max(write.oldest_open.min(write.number));
        if write.number < oldest_open || session.answer(write.number).is_some() {
            return false;
        }
        let (block, first_open) = (write.number / BLOCK_WRITES, oldest_open / BLOCK_WRITES);
        let has_old_blocks = session.blocks.first_key_value().is_some_and(|(first, _)| *first < first_open);
        if Self::OPEN_WRITES_MAX <= session.answers && !has_old_blocks {
            return false;
        }
        session.oldest_open = oldest_open;
        let before = session.answers;
        if has_old_blocks {
            let open = session.blocks.split_off(&first_open);
            let over = std::mem::replace(&mut session.blocks, open);
            session.answers -= over.values().map(|block| block.answers.len()).sum::<usize>();
            changes.remove(id, over);
        }
        let own = session.blocks.entry(block).or_default();
        session.answers -= own.answers.len();
        own.expect(at.time, oldest_open, write.number, place);
        session.answers += own.answers.len();
        changes.stored.insert((id, block));
        self.answers = self.answers + session.answers - before;
        let used = std::mem::replace(&mut session.used, at.time);
        self.by_use.remove(&(used, id));
        while Self::ANSWERS_MAX < self.answers
            && let Some((_, oldest)) = self.by_use.first().copied()
        {
            self.forget(oldest, changes);
        }
        // Behind the search for room: it must not end this session itself, whose answer is to be stored yet.
        self.by_use.insert((at.time, id));
        true
    }

    fn forget(&mut self, id: SessionId, changes: &mut Changes) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_use.remove(&(session.used, id));
        self.answers -= session.answers;
        self.begun_from = self.begun_from.max(id.after + 1);
        changes.remove(id, session.blocks);
        changes.has_ended_sessions = true;
    }

    /// The response for each command entry of `batch`, in order, given the state machine's `responses` to
    /// [`ApplyBatch::commands`]. `None` means that the entry was not applied and its session has no response for it.
    pub fn outcomes(
        &mut self,
        batch: &ApplyBatch<C>,
        responses: Vec<C::Response>,
    ) -> Vec<Option<C::Response>> {
        let Some(judged) = batch.judged() else { return responses.into_iter().map(Some).collect() };
        self.record(judged, &responses);
        let mut responses = responses.into_iter();
        let mut skipped = judged.skipped.iter().peekable();
        let commands = batch.entries().iter().filter(|entry| entry.payload.command().is_some());
        commands
            .map(|entry| match skipped.next_if(|(index, _)| *index == entry.log_id.index) {
                Some((_, write)) => match self.sessions.get(&write.session)?.answer(write.number)? {
                    Answer::Known(response) => Some(response.clone()),
                    Answer::Expected(_) | Answer::Unreadable(_) => None,
                },
                None => responses.next(),
            })
            .collect()
    }

    /// Remembers the answers to the commands that were carried out.
    fn record(&mut self, judged: &Judged<C>, responses: &[C::Response]) {
        for ((session, number), block) in &judged.stored {
            let known = self.sessions.get_mut(session).and_then(|session| session.blocks.get_mut(number));
            let answers = known.into_iter().flat_map(|block| &mut block.answers);
            for ((_, known), (_, answer)) in answers.zip(&block.answers) {
                if let Answer::Expected(place) = answer {
                    *known = Answer::Known(responses[*place].clone());
                }
            }
        }
    }
}

impl<C: TypeConfig<Response: PartialEq>> PartialEq for Sessions<C> {
    fn eq(&self, other: &Self) -> bool {
        (self.begun_from, &self.by_use) == (other.begun_from, &other.by_use)
            && self.schema_version == other.schema_version
            && self.sessions == other.sessions
    }
}

impl<R> Default for Session<R> {
    fn default() -> Self {
        Self { used: LogTime::ZERO, oldest_open: 0, answers: 0, blocks: BTreeMap::new() }
    }
}

impl<R> Session<R> {
    fn answer(&self, number: u64) -> Option<&Answer<R>> {
        let answers = &self.blocks.get(&(number / BLOCK_WRITES))?.answers;
        let at = answers.binary_search_by_key(&number, |(write, _)| *write).ok()?;
        Some(&answers[at].1)
    }
}

impl<R> Default for Block<R> {
    fn default() -> Self {
        Self { used: LogTime::ZERO, oldest_open: 0, answers: Vec::new() }
    }
}

impl<R> Block<R> {
    /// Another write has come, and expects its answer. Those that nobody wants any more are forgotten.
    fn expect(&mut self, used: LogTime, oldest_open: u64, number: u64, place: usize) {
        (self.used, self.oldest_open) = (used, oldest_open);
        self.answers.retain(|(write, _)| oldest_open <= *write);
        let at = self.answers.partition_point(|(write, _)| *write < number);
        self.answers.insert(at, (number, Answer::Expected(place)));
    }
}

#[cfg(test)]
mod tests;
