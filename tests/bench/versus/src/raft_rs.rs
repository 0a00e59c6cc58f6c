//! Shared raft-rs plumbing: a log store and the handling of a `Ready`.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Message, Snapshot};
use raft::storage::{GetEntriesContext, RaftState, Storage};
use raft::{RawNode, StorageError};

/// An in-memory log that takes ownership of a `Ready`'s entries. The bundled `MemStorage` clones them.
pub struct Log {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the entry before the first one.
    before: (u64, u64),
    entries: VecDeque<Entry>,
    /// Older entries are dropped to bound memory.
    entries_max: usize,
}

impl Log {
    /// An empty log of a node in a group with these voters.
    pub fn new(voters: &[u64], entries_max: usize) -> Self {
        Self {
            hard_state: HardState::default(),
            conf_state: ConfState::from((voters.to_vec(), vec![])),
            before: (0, 0),
            entries: VecDeque::new(),
            entries_max,
        }
    }

    fn append(&mut self, entries: Vec<Entry>) {
        self.entries.extend(entries);
        let surplus = self.entries.len().saturating_sub(self.entries_max);
        if let Some(last) = self.entries.drain(..surplus).last() {
            self.before = (last.index, last.term);
        }
    }

    fn offset(&self, index: u64) -> raft::Result<usize> {
        index
            .checked_sub(self.before.0 + 1)
            .map(|offset| offset as usize)
            .ok_or(StorageError::Compacted.into())
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let mut entries: Vec<_> =
            self.entries.range(self.offset(low)?..self.offset(high)?).cloned().collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        self.entries.get(self.offset(index)?).map(|entry| entry.term).ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.before.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.before.0 + self.entries.len() as u64)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Persists and applies a node's `Ready`, and returns the messages in sending order. `apply` receives the
/// committed entries in order, including the no-op entries of new leaders.
pub fn handle_ready(node: &mut RawNode<Log>, mut apply: impl FnMut(Vec<Entry>)) -> [Vec<Message>; 3] {
    let mut ready = node.ready();
    let messages = ready.take_messages();
    apply(ready.take_committed_entries());
    let entries = ready.take_entries();
    if !entries.is_empty() {
        node.mut_store().append(entries);
    }
    if let Some(hard_state) = ready.hs() {
        node.mut_store().hard_state = hard_state.clone();
    }
    let persisted = ready.take_persisted_messages();
    let mut light = node.advance(ready);
    if let Some(commit) = light.commit_index() {
        node.mut_store().hard_state.commit = commit;
    }
    apply(light.take_committed_entries());
    let later = light.take_messages();
    node.advance_apply();
    [messages, persisted, later]
}
