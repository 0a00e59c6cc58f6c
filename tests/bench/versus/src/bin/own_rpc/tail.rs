//! Keeps only the tail of a log in memory, as a real store does. A log that only grew would measure page
//! faults.

use std::collections::VecDeque;

/// The size of the entry cache of openconsensus. A follower that lags by more fails the round.
const TAIL_BYTES: u64 = 32 << 20;

pub(crate) struct Tail<Id> {
    entries_max: u64,
    /// The index and the log id of the last entry of each append that is in memory.
    appends: VecDeque<(u64, Id)>,
}

impl<Id> Tail<Id> {
    pub(crate) fn new(payload_bytes: u64) -> Self {
        Self { entries_max: TAIL_BYTES / payload_bytes, appends: VecDeque::new() }
    }

    /// Notes the last entry of an append, and returns the last entry to drop from memory.
    pub(crate) fn append(&mut self, index: u64, id: Id) -> Option<Id> {
        self.appends.push_back((index, id));
        self.purge(index.checked_sub(self.entries_max)?)
    }

    /// Returns the last entry to drop from memory for a purge up to `index`.
    pub(crate) fn purge(&mut self, index: u64) -> Option<Id> {
        let count = self.appends.partition_point(|(last, _)| *last <= index);
        self.appends.drain(..count).next_back().map(|(_, id)| id)
    }
}
