//! A batch of commands on its way to the log, and its precondition.

use smallvec::SmallVec;

use super::entry::Payload;
use super::ids::{Index, Term};
use super::session::{SessionCommand, SessionWrite};
use super::type_config::TypeConfig;

/// A precondition that the leader checks when it appends a command. See
/// [`Raft::write_if`](crate::Raft::write_if).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "Precondition")]
pub enum Condition {
    /// The leader is in this term. This fences the work of a deposed leader.
    ///
    /// A leader of an earlier term cannot know whether a session write is a retry that a later leader has
    /// applied, so it returns `NotLeader` instead of `Outdated`.
    Term(Term),
    /// The log has no entry after this index, not even a new leader's no-op.
    NothingAfter(Index),
}

/// An ordered batch of commands. `vec.into()` creates one without sessions.
#[derive(Debug)]
pub struct Commands<C: TypeConfig> {
    /// A single command is inline, which saves a write to an idle group an allocation and a cache miss.
    commands: SmallVec<C::Command, 1>,
    /// The [`command_bytes`](TypeConfig::command_bytes) of each, which may take a pass over the command.
    /// Empty until they are [measured](Self::measure), because a write straight to the engine needs no list.
    sizes: SmallVec<u64, 2>,
    /// The position in `commands` of each command that belongs to a session, in ascending order.
    sessions: Vec<(usize, SessionWrite)>,
    condition: Option<Condition>,
    /// Whether a command exceeds the schema version in use, so that the leader may reject the batch.
    has_new_version: bool,
    /// Whether no earlier write of this node may be appended after these, because they belong to a stream.
    pub(crate) keeps_order: bool,
}

impl<C: TypeConfig> From<Vec<C::Command>> for Commands<C> {
    fn from(commands: Vec<C::Command>) -> Self {
        Self { commands: commands.into(), ..Self::default() }
    }
}

impl<C: TypeConfig> Default for Commands<C> {
    fn default() -> Self {
        Self {
            commands: SmallVec::new(),
            sizes: SmallVec::new(),
            sessions: Vec::new(),
            condition: None,
            has_new_version: false,
            keeps_order: false,
        }
    }
}

impl<C: TypeConfig> Commands<C> {
    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Adds a command, which may belong to a session.
    pub fn push(&mut self, command: C::Command, write: Option<SessionWrite>) {
        if !self.sizes.is_empty() {
            self.sizes.push(C::command_bytes(&command));
        }
        self.push_command(command, write);
    }

    /// The same for a measured batch, given the command's [`command_bytes`](TypeConfig::command_bytes).
    #[inline]
    pub(crate) fn push_sized(&mut self, bytes: u64, command: C::Command, write: Option<SessionWrite>) {
        debug_assert!(self.is_measured());
        self.sizes.push(bytes);
        self.push_command(command, write);
    }

    #[inline(always)]
    fn push_command(&mut self, command: C::Command, write: Option<SessionWrite>) {
        if let Some(write) = write {
            self.sessions.push((self.commands.len(), write));
        }
        self.commands.push(command);
    }

    #[inline]
    pub(crate) fn is_measured(&self) -> bool {
        self.sizes.len() == self.commands.len()
    }

    /// Records the size of each command, unless that is done.
    #[inline]
    pub(crate) fn measure(&mut self) {
        if !self.is_measured() {
            self.sizes = self.commands.iter().map(C::command_bytes).collect();
        }
    }

    /// The [`command_bytes`](TypeConfig::command_bytes) of each command of a measured batch.
    pub(crate) fn sizes(&self) -> &[u64] {
        assert!(self.is_measured(), "the commands are not measured");
        &self.sizes
    }

    /// Adds a precondition: the commands are appended together if it holds, and otherwise not at all.
    #[must_use]
    pub fn only_if(self, condition: impl Into<Option<Condition>>) -> Self {
        Self { condition: condition.into(), ..self }
    }

    pub(crate) fn condition(&self) -> Option<Condition> {
        self.condition
    }

    /// The highest schema version of any command.
    #[inline]
    pub(crate) fn version(&self) -> u32 {
        self.commands.iter().map(C::command_version).fold(1, u32::max)
    }

    /// Records whether any command exceeds the schema version `in_use`.
    pub(crate) fn compare_version(&mut self, in_use: u32) {
        self.has_new_version = in_use < self.version();
    }

    /// Whether the leader's decision depends on what else is in the batch. It must then not be merged with
    /// other callers' commands.
    pub(crate) fn is_alone(&self) -> bool {
        self.has_new_version
            || match self.condition {
                None => false,
                // A session changes the error: see `Condition::Term`.
                Some(Condition::Term(_)) => self.has_sessions(),
                Some(Condition::NothingAfter(_)) => true,
            }
    }

    /// Whether the batch may be merged with commands that have this precondition, and are not
    /// [alone](Self::is_alone).
    #[inline]
    pub(crate) fn may_merge(&self, condition: Option<Condition>) -> bool {
        self.condition == condition && !self.is_alone()
    }

    /// Iterates over the commands alone.
    pub fn iter(&self) -> std::slice::Iter<'_, C::Command> {
        self.commands.iter()
    }

    /// The session and sequence number of each command, in order. `None` for a command without a session.
    pub fn session_writes(&self) -> impl Iterator<Item = Option<SessionWrite>> {
        let mut sessions = self.sessions.iter().peekable();
        (0..self.len())
            .map(move |position| sessions.next_if(|(at, _)| *at == position).map(|(_, write)| *write))
    }

    /// Each command with its size, which a change must keep.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&mut C::Command, u64)> {
        self.measure();
        self.commands.iter_mut().zip(self.sizes.iter().copied())
    }

    /// Moves all commands out of `other`, which keeps its capacity.
    pub(crate) fn append(&mut self, other: &mut Self) {
        self.measure();
        other.measure();
        let before = self.commands.len();
        self.sessions.extend(other.sessions.drain(..).map(|(position, write)| (before + position, write)));
        self.commands.append(&mut other.commands);
        self.sizes.append(&mut other.sizes);
    }

    pub(crate) fn reserve(&mut self, count: usize) {
        self.commands.reserve_exact(count);
        self.sizes.reserve_exact(count);
    }

    /// Removes and returns the commands from position `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        self.measure();
        let first = self.sessions.partition_point(|(position, _)| *position < at);
        let sessions =
            self.sessions.split_off(first).into_iter().map(|(position, write)| (position - at, write));
        Self {
            commands: self.commands.drain(at..).collect(),
            sizes: self.sizes.drain(at..).collect(),
            sessions: sessions.collect(),
            condition: self.condition,
            has_new_version: self.has_new_version,
            keeps_order: self.keeps_order,
        }
    }

    /// Whether any command belongs to a session.
    pub(crate) fn has_sessions(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Yields each command after its size.
    pub(crate) fn into_sized(mut self) -> impl Iterator<Item = (u64, (C::Command, Option<SessionWrite>))> {
        self.measure();
        std::mem::take(&mut self.sizes).into_iter().zip(self)
    }

    /// Passes each command to `take` as a log payload, with its position and the size of its entry.
    #[inline(always)]
    pub(crate) fn for_each_payload(self, mut take: impl FnMut(usize, Payload<C>, u64)) {
        let (sizes, mut sessions) = (&self.sizes[..], &self.sessions[..]);
        for (position, command) in self.commands.into_iter().enumerate() {
            let payload = match *sessions {
                [(at, write), ..] if at == position => {
                    sessions = &sessions[1..];
                    Payload::InSession(Box::new(SessionCommand { write, command }))
                }
                _ => Payload::Command(command),
            };
            let bytes = payload
                .entry_bytes(|it| sizes.get(position).copied().unwrap_or_else(|| C::command_bytes(it)));
            take(position, payload, bytes);
        }
    }
}

/// Yields each command with its session and sequence number, if it has them.
impl<C: TypeConfig> IntoIterator for Commands<C> {
    type Item = (C::Command, Option<SessionWrite>);
    type IntoIter = IntoIter<C>;

    fn into_iter(self) -> IntoIter<C> {
        IntoIter { commands: self.commands.into_iter().enumerate(), sessions: self.sessions.into_iter() }
    }
}

/// The owning iterator of [`Commands`].
#[derive(Debug)]
pub struct IntoIter<C: TypeConfig> {
    commands: std::iter::Enumerate<smallvec::IntoIter<C::Command, 1>>,
    sessions: std::vec::IntoIter<(usize, SessionWrite)>,
}

impl<C: TypeConfig> Iterator for IntoIter<C> {
    type Item = (C::Command, Option<SessionWrite>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (position, command) = self.commands.next()?;
        let is_in_session = self.sessions.as_slice().first().is_some_and(|(at, _)| *at == position);
        let write = if is_in_session { self.sessions.next() } else { None };
        Some((command, write.map(|(_, write)| write)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.commands.size_hint()
    }
}

impl<C: TypeConfig> ExactSizeIterator for IntoIter<C> {}
