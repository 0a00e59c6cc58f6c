//! Reads the key-value state concurrently with the state machine.

use std::ops::RangeBounds;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use openconsensus::{AppliedState, LogId};
use rpds::RedBlackTreeMapSync;

use crate::kv::{Checksum, Kv};

/// An immutable point-in-time view of a key-value store. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct KvView {
    // A persistent map, so a clone costs one reference count at any size.
    pub(crate) pairs: RedBlackTreeMapSync<String, Bytes>,
    pub(crate) applied: Arc<AppliedState<Kv>>,
    /// The rows of the session table.
    pub(crate) sessions: RedBlackTreeMapSync<[u8; 24], Bytes>,
}

impl KvView {
    /// The value of `key`.
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.pairs.get(key).map(|value| value.to_vec())
    }

    /// Up to `limit` pairs with keys in `range`, in ascending order.
    pub fn scan(&self, range: impl RangeBounds<String>, limit: usize) -> Vec<(String, Vec<u8>)> {
        let found = self.pairs.range(range).take(limit);
        found.map(|(key, value)| (key.clone(), value.to_vec())).collect()
    }

    /// Up to `limit` pairs whose keys start with `prefix`, in ascending order.
    pub fn scan_prefix(&self, prefix: &str, limit: usize) -> Vec<(String, Vec<u8>)> {
        let from = self.pairs.range(prefix.to_string()..);
        let found = from.take_while(|(key, _)| key.starts_with(prefix)).take(limit);
        found.map(|(key, value)| (key.clone(), value.to_vec())).collect()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.pairs.size()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// The [`Checksum`] of all keys and values.
    pub fn checksum(&self) -> u32 {
        let mut checksum = Checksum::new();
        self.pairs.iter().for_each(|(key, value)| checksum.add(key, value));
        checksum.finish()
    }

    /// The last applied entry.
    pub fn last_applied(&self) -> LogId {
        self.applied.last_applied
    }

    /// The last applied entry, and the membership as of that entry.
    pub fn applied_state(&self) -> &AppliedState<Kv> {
        &self.applied
    }
}

/// Reads a [`MemStateMachine`](crate::MemStateMachine) concurrently with `apply`. Cheap to clone.
///
/// Use one [`view`](Self::view) for several consistent reads. For a linearizable read, first call
/// [`Raft::read`](openconsensus::Raft::read) on the same node.
#[derive(Clone, Debug, Default)]
pub struct KvReader {
    state: Arc<RwLock<KvView>>,
}

impl KvReader {
    pub(crate) fn new(state: KvView) -> Self {
        Self { state: Arc::new(RwLock::new(state)) }
    }

    /// Updates the state atomically with respect to readers.
    pub(crate) fn update<R>(&self, f: impl FnOnce(&mut KvView) -> R) -> R {
        f(&mut self.state.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs `f` under the read lock. It blocks `apply`, so `f` must be short.
    fn with_state<R>(&self, f: impl FnOnce(&KvView) -> R) -> R {
        f(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// A view of the current state.
    pub fn view(&self) -> KvView {
        self.with_state(KvView::clone)
    }

    /// See [`KvView::get`].
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.with_state(|state| state.get(key))
    }

    /// See [`KvView::scan`].
    pub fn scan(&self, range: impl RangeBounds<String>, limit: usize) -> Vec<(String, Vec<u8>)> {
        self.view().scan(range, limit)
    }

    /// See [`KvView::scan_prefix`].
    pub fn scan_prefix(&self, prefix: &str, limit: usize) -> Vec<(String, Vec<u8>)> {
        self.view().scan_prefix(prefix, limit)
    }

    /// See [`KvView::len`].
    pub fn len(&self) -> usize {
        self.with_state(|state| state.len())
    }

    /// See [`KvView::is_empty`].
    pub fn is_empty(&self) -> bool {
        self.with_state(|state| state.is_empty())
    }

    /// See [`KvView::checksum`].
    pub fn checksum(&self) -> u32 {
        self.view().checksum()
    }

    /// See [`KvView::last_applied`].
    pub fn last_applied(&self) -> LogId {
        self.with_state(|state| state.last_applied())
    }
}
