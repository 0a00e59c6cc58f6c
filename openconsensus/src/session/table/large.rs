//! The byte limit of the session table.
//!
//! It discards responses, and never the record of a write. So it cannot change which commands are applied,
//! and replicas agree on those whatever their releases and codecs.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{LogTime, SessionWrite, TypeConfig};

use super::blocks::{BlockId, Slot, block_of};
use super::id_map::IdMap;
use super::rows::{slots, without_responses};
use super::{Sessions, Step};

/// Responses up to this size are limited by their number alone, to 25.6 MB.
pub(super) const SMALL_BYTES_MAX: usize = 256;

/// The limit for all larger responses together.
pub(super) const LARGE_BYTES_MAX: usize = if cfg!(test) { 8 << 10 } else { 32 << 20 };

/// An index of the large responses. It follows from the stored rows, so a restart does not change it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LargeResponses {
    blocks: IdMap<BlockId, LargeBlock>,
    by_last_use: BTreeSet<(LogTime, BlockId)>,
    bytes: usize,
    /// What the current batch discards, once its rows have been requested.
    discarded: Option<BTreeMap<BlockId, LargeBlock>>,
}

/// The large responses of one block.
#[derive(Clone, Debug, Default, PartialEq)]
struct LargeBlock {
    last_used: LogTime,
    /// Their sequence numbers and sizes, in ascending order.
    sizes: Vec<(u64, usize)>,
    /// The block's row without them, as of the latest batch.
    remainder: Vec<u8>,
}

impl LargeResponses {
    pub(super) fn load(&mut self, id: BlockId, last_used: LogTime, row: &[u8]) {
        let sizes = slots(row).filter_map(|(write, response)| Some((write, response?.len())));
        let sizes = sizes.filter(|(_, bytes)| SMALL_BYTES_MAX < *bytes).collect();
        let block = LargeBlock { last_used, sizes, remainder: Vec::new() };
        self.insert(id, LargeBlock { remainder: block.strip(row), ..block });
    }

    /// Enforces the limit on the `rows` that a batch writes, and adds those of older blocks that lose
    /// responses. `measure` returns the size of the response at a position. A repeated call does the same.
    pub(super) fn limit(
        &mut self,
        steps: &[Step],
        rows: &mut BTreeMap<BlockId, Vec<u8>>,
        measure: &dyn Fn(usize) -> usize,
    ) {
        let size = |write: &SessionWrite, position| {
            let mut stored = rows.get(&block_of(write)).into_iter().flat_map(|row| slots(row));
            match stored.find(|(number, _)| *number == write.number) {
                Some((_, response)) => response.map_or(0, <[u8]>::len),
                // The same batch has released it.
                None => measure(position),
            }
        };
        let discarded = self.discarded.take().unwrap_or_else(|| self.replay(steps, size));
        for (id, block) in &discarded {
            let row = rows.get(id).map_or_else(|| block.remainder.clone(), |row| block.strip(row));
            rows.insert(*id, row);
        }
        for (id, row) in rows {
            if let Some(block) = self.blocks.get_mut(id) {
                block.remainder = block.strip(row);
            }
        }
        self.discarded = Some(discarded);
    }

    /// Enforces the limit on a batch without rows. `measure` returns the size of the response at a position.
    pub(super) fn limit_without_rows(&mut self, steps: &[Step], mut measure: impl FnMut(usize) -> usize) {
        self.discarded = Some(self.replay(steps, |_, position| measure(position)));
    }

    /// Returns what to discard. It checks the limit after each write, because batches differ between nodes.
    fn replay(
        &mut self,
        steps: &[Step],
        mut size: impl FnMut(&SessionWrite, usize) -> usize,
    ) -> BTreeMap<BlockId, LargeBlock> {
        let mut discarded = BTreeMap::<BlockId, LargeBlock>::new();
        for step in steps {
            let (write, time, bytes) = match step {
                Step::Write { write, time, position } => (write, *time, size(write, *position)),
                Step::Remove(id) => {
                    self.remove(*id);
                    discarded.remove(id);
                    continue;
                }
            };
            let id = block_of(write);
            let mut block = LargeBlock { last_used: time, ..self.remove(id) };
            block.sizes.retain(|(number, _)| write.oldest_open <= *number);
            if LARGE_BYTES_MAX < bytes {
                // It can never fit, so it displaces no others.
                discarded.entry(id).or_default().add(write.number, bytes);
            } else if SMALL_BYTES_MAX < bytes {
                block.add(write.number, bytes);
            }
            self.insert(id, block);
            while LARGE_BYTES_MAX < self.bytes
                && let Some((_, oldest)) = self.by_last_use.first().copied()
            {
                let mut block = self.remove(oldest);
                let earlier = discarded.remove(&oldest).unwrap_or_default().sizes;
                earlier.into_iter().for_each(|(number, bytes)| block.add(number, bytes));
                discarded.insert(oldest, block);
            }
        }
        discarded
    }

    fn insert(&mut self, id: BlockId, block: LargeBlock) {
        if !block.sizes.is_empty() {
            self.bytes += block.bytes();
            self.by_last_use.insert((block.last_used, id));
            self.blocks.insert(id, block);
        }
    }

    fn remove(&mut self, id: BlockId) -> LargeBlock {
        let Some(block) = self.blocks.remove(&id) else { return LargeBlock::default() };
        self.bytes -= block.bytes();
        self.by_last_use.remove(&(block.last_used, id));
        block
    }
}

impl LargeBlock {
    fn add(&mut self, write: u64, bytes: usize) {
        let at = self.sizes.partition_point(|(number, _)| *number < write);
        self.sizes.insert(at, (write, bytes));
    }

    fn has(&self, write: u64) -> bool {
        self.sizes.iter().any(|(number, _)| *number == write)
    }

    fn bytes(&self) -> usize {
        self.sizes.iter().map(|(_, bytes)| bytes).sum()
    }

    fn strip(&self, row: &[u8]) -> Vec<u8> {
        without_responses(row, |write| self.has(write))
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// Takes the index back from a batch, and frees the responses that its rows have discarded.
    pub(super) fn discard(&mut self, mut large: Box<LargeResponses>) {
        // If the state machine has not requested the rows, the index is stale, and must never replace a row.
        let Some(discarded) = large.discarded.take() else { return };
        for ((session, number), discarded) in discarded {
            let block = self.sessions.get_mut(&session).and_then(|session| session.block_mut(number));
            for (write, slot) in block.into_iter().flat_map(|block| &mut block.slots) {
                if discarded.has(*write) {
                    *slot = Slot::Unreadable(None);
                }
            }
        }
        self.large = (!large.blocks.is_empty()).then_some(large);
    }
}

#[cfg(test)]
mod tests;
