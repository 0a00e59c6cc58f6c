//! The writes of a batch that has not committed: a log, and an index of it by key.
//!
//! The log only grows, and the index is persistent, so a cursor keeps its view with a clone that takes
//! constant time. The index follows the log lazily: a batch pays for hashing keys only if it reads, and for
//! sorting them only if it scans.

use std::collections::HashMap;
use std::ops::Bound;

use rocksdb::{Direction, Error, WriteBatch};
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use super::family::{Bytes, Family, Key};
use super::invalid_argument;

/// A position in the log.
pub(super) type WriteId = usize;

pub(super) enum Change {
    Put(Bytes),
    Merge(Bytes),
    Delete,
}

struct Write {
    key: Key,
    change: Change,
    /// The preceding write of this key. Set when the write is hashed, as is `first`.
    previous: Option<WriteId>,
    /// The first write of this key.
    first: WriteId,
    /// The result of a merge that has been read.
    merged: Option<Bytes>,
}

/// The latest write of each key of one family.
#[derive(Clone, Default)]
pub(super) struct Index {
    /// By the key's [spelling](Family::spelling).
    latest: HashTrieMapSync<Bytes, WriteId>,
    /// Without deletes, so that a scan does not step over them.
    sorted: RedBlackTreeMapSync<Key, WriteId>,
}

/// The writes of one family.
#[derive(Default)]
struct Writes {
    /// Those that no rollback has undone, in ascending order.
    kept: Vec<WriteId>,
    /// How many of `kept` are in each part of `index`.
    hashed: usize,
    sorted: usize,
    index: Index,
    /// By stored key, for forward and for reverse scans.
    shortcuts: [HashMap<Bytes, Shortcut>; 2],
}

/// The rest of a run of stored rows, all of which the batch has written. Without these, each command that
/// takes the head of a queue would step over the rows that the earlier ones have taken.
#[derive(Clone)]
pub(super) struct Shortcut {
    /// The key of the run's last row.
    pub(super) last: Bytes,
    /// The write that completed the run. An index that has it also has the earlier ones.
    pub(super) since: WriteId,
}

/// Why a key has no value.
pub(super) enum ReadError {
    /// RocksDB cannot read the stored row.
    Stored(Error),
    /// The application's merge operator rejects the operands, as it does on every node.
    Operator(Error),
}

/// It borrows nothing: in a mutex, that would make `Transaction` invariant in its lifetime.
pub(super) struct Pending {
    log: Vec<Write>,
    /// By the family's number. A batch often uses few of them.
    families: Vec<Option<Writes>>,
    /// Lengths of `log`.
    savepoints: Vec<WriteId>,
}

impl Pending {
    pub(super) fn new(families: usize) -> Self {
        Self { log: Vec::new(), families: (0..families).map(|_| None).collect(), savepoints: Vec::new() }
    }

    pub(super) fn push(&mut self, family: &Family<'_>, key: &[u8], change: Change) {
        let id = self.log.len();
        self.log.push(Write { key: family.key(key), change, previous: None, first: id, merged: None });
        self.families[family.number].get_or_insert_default().kept.push(id);
    }

    pub(super) fn set_savepoint(&mut self) {
        self.savepoints.push(self.log.len());
    }

    /// Returns whether there was a savepoint.
    pub(super) fn rollback_to_savepoint(&mut self, families: &[Family<'_>]) -> bool {
        let Some(savepoint) = self.savepoints.pop() else { return false };
        for (family, writes) in families.iter().zip(&mut self.families) {
            writes.iter_mut().for_each(|writes| writes.undo(family, &self.log, savepoint));
        }
        true
    }

    /// The latest write of a key.
    pub(super) fn latest(&mut self, family: &Family<'_>, key: &[u8]) -> Option<WriteId> {
        let writes = self.families[family.number].as_mut()?;
        writes.hash(family, &mut self.log);
        writes.index.latest(family, key)
    }

    /// The index of all writes so far, or `None` if the family has had none.
    pub(super) fn index(&mut self, family: &Family<'_>) -> Option<Index> {
        let writes = self.families[family.number].as_mut()?;
        writes.hash(family, &mut self.log);
        for &id in &writes.kept[writes.sorted..] {
            writes.index.sort(&self.log, self.log[id].previous, Some(id));
        }
        writes.sorted = writes.kept.len();
        Some(writes.index.clone())
    }

    /// The value of a key just after the write `id`, which has been hashed.
    pub(super) fn value(&mut self, family: &Family<'_>, id: WriteId) -> Result<Option<Bytes>, ReadError> {
        let key = &self.log[id].key.bytes;
        let mut operands = Vec::new();
        let mut next = Some(id);
        let base = loop {
            let Some(write) = next.map(|id| &self.log[id]) else {
                let stored = family.database.db.get_pinned_cf(family.handle, key);
                break stored.map_err(ReadError::Stored)?.map(|value| Bytes::from(&*value));
            };
            match (&write.change, &write.merged) {
                (Change::Put(value), _) | (_, Some(value)) => break Some(value.clone()),
                (Change::Delete, _) => break None,
                (Change::Merge(operand), None) => operands.push(operand),
            }
            next = write.previous;
        };
        if operands.is_empty() {
            return Ok(base);
        }
        operands.reverse();
        let merged = family.merge(key, base.as_deref(), &operands);
        let merged = merged.map_err(|status| ReadError::Operator(invalid_argument(&status)))?;
        // A value that grows with each merge would otherwise take quadratic memory.
        if let Some(older) = next {
            self.log[older].merged = None;
        }
        Ok(Some(self.log[id].merged.insert(merged).clone()))
    }

    /// If `index` hides the stored row at `key`, returns the end of its run, as far as that is known.
    pub(super) fn shortcut(
        &self,
        family: &Family<'_>,
        index: &Index,
        key: &[u8],
        direction: Direction,
    ) -> Option<Shortcut> {
        let writes = self.families[family.number].as_ref()?;
        let first = |key| index.latest(family, key).map(|id| self.log[id].first);
        let since = first(key)?;
        let known = writes.shortcuts[direction as usize].get(key);
        let valid = known.filter(|known| first(&self.log[known.since].key.bytes) == Some(known.since));
        Some(valid.cloned().unwrap_or_else(|| Shortcut { last: key.into(), since }))
    }

    pub(super) fn add_shortcuts(
        &mut self,
        family: &Family<'_>,
        from: Vec<Bytes>,
        direction: Direction,
        to: &Shortcut,
    ) {
        if let Some(writes) = &mut self.families[family.number] {
            writes.shortcuts[direction as usize].extend(from.into_iter().map(|key| (key, to.clone())));
        }
    }

    pub(super) fn write_batch(&self, families: &[Family<'_>]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for (family, writes) in families.iter().zip(&self.families) {
            for Write { key, change, .. } in
                writes.iter().flat_map(|writes| &writes.kept).map(|&id| &self.log[id])
            {
                match change {
                    Change::Put(value) => batch.put_cf(family.handle, &key.bytes, value),
                    Change::Merge(operand) => batch.merge_cf(family.handle, &key.bytes, operand),
                    Change::Delete => batch.delete_cf(family.handle, &key.bytes),
                }
            }
        }
        batch
    }
}

impl Writes {
    fn hash(&mut self, family: &Family<'_>, log: &mut [Write]) {
        for &id in &self.kept[self.hashed..] {
            let key = family.record_spelling(&log[id].key.bytes);
            let previous = self.index.latest.get(&key).copied();
            self.index.latest.insert_mut(key, id);
            log[id].previous = previous;
            log[id].first = previous.map_or(id, |previous| log[previous].first);
        }
        self.hashed = self.kept.len();
    }

    /// Undoes the writes from `savepoint` on.
    fn undo(&mut self, family: &Family<'_>, log: &[Write], savepoint: WriteId) {
        while let Some(id) = self.kept.pop_if(|id| savepoint <= *id) {
            let Write { key, previous, .. } = &log[id];
            if self.kept.len() < self.sorted {
                self.sorted -= 1;
                self.index.sort(log, Some(id), *previous);
            }
            if self.kept.len() < self.hashed {
                self.hashed -= 1;
                let key = family.record_spelling(&key.bytes);
                match previous {
                    Some(previous) => self.index.latest.insert_mut(key, *previous),
                    None => drop(self.index.latest.remove_mut(&key)),
                }
            }
        }
    }
}

impl Index {
    /// The first key with a value, from `start` on in that direction.
    pub(super) fn find(&self, start: Bound<&Key>, direction: Direction) -> Option<(Key, WriteId)> {
        let found = match direction {
            Direction::Forward => self.sorted.range((start, Bound::Unbounded)).next(),
            Direction::Reverse => self.sorted.range((Bound::Unbounded, start)).next_back(),
        };
        found.map(|(key, id)| (key.clone(), *id))
    }

    fn latest(&self, family: &Family<'_>, key: &[u8]) -> Option<WriteId> {
        self.latest.get(family.spelling(key).as_deref().unwrap_or(key)).copied()
    }

    /// Replaces the write `old` of a key with `new` in `sorted`.
    fn sort(&mut self, log: &[Write], old: Option<WriteId>, new: Option<WriteId>) {
        match [old, new].map(|id| id.filter(|id| !matches!(log[*id].change, Change::Delete))) {
            [_, Some(new)] => self.sorted.insert_mut(log[new].key.clone(), new),
            [Some(old), None] => drop(self.sorted.remove_mut(&log[old].key)),
            [None, None] => {}
        }
    }
}
