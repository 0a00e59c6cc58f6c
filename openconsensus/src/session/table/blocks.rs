//! One session's cached responses, in blocks.

use std::collections::VecDeque;

use crate::types::{LogTime, SessionId, SessionWrite};

/// The number of sequence numbers per block.
pub(super) const BLOCK_WRITES: u64 = 16;

/// A session and the number of one of its blocks.
pub(super) type BlockId = (SessionId, u64);

#[inline]
pub(super) fn block_of(write: &SessionWrite) -> BlockId {
    (write.session, write.number / BLOCK_WRITES)
}

#[derive(Clone, Debug)]
pub(super) struct Session<R> {
    pub(super) last_used: LogTime,
    pub(super) oldest_open: u64,
    /// The number of cached responses in all blocks.
    pub(super) slots: usize,
    /// The blocks that hold responses that the client may still request, sorted by number.
    pub(super) blocks: VecDeque<Block<R>>,
}

/// The responses to consecutive writes of a session, stored as one row. A row per response would dominate the
/// cost of applying a write. A block depends only on its own writes, so it is identical on all nodes.
#[derive(Clone, Debug)]
pub(super) struct Block<R> {
    /// Its sequence numbers, divided by [`BLOCK_WRITES`].
    pub(super) number: u64,
    /// The timestamp of the block's latest write. `oldest_open` is the session's value at that write.
    pub(super) last_used: LogTime,
    pub(super) oldest_open: u64,
    /// Sorted by sequence number.
    pub(super) slots: Vec<(u64, Slot<R>)>,
    /// Not replicated: the latest of this node's batches that has written the block.
    pub(super) batch: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Slot<R> {
    Known(R),
    /// The command is being applied. Its response will be at this position among the batch's responses.
    Pending(usize),
    /// The write was applied, but its response was discarded or cannot be decoded. Stored bytes are kept for
    /// a build that can.
    Unreadable(Option<Box<[u8]>>),
}

impl<R> Session<R> {
    pub(super) fn new(time: LogTime) -> Self {
        Self { last_used: time, oldest_open: 0, slots: 0, blocks: VecDeque::with_capacity(1) }
    }

    /// The position of a block, or where it belongs. That is usually the end.
    #[inline]
    pub(super) fn find(&self, block: u64) -> Result<usize, usize> {
        match self.blocks.back() {
            Some(last) if last.number == block => Ok(self.blocks.len() - 1),
            Some(last) if block < last.number => self.blocks.binary_search_by_key(&block, |it| it.number),
            Some(_) | None => Err(self.blocks.len()),
        }
    }

    #[inline]
    pub(super) fn block(&self, number: u64) -> Option<&Block<R>> {
        self.blocks.get(self.find(number).ok()?)
    }

    #[inline]
    pub(super) fn block_mut(&mut self, number: u64) -> Option<&mut Block<R>> {
        self.find(number).ok().and_then(|at| self.blocks.get_mut(at))
    }

    #[inline]
    pub(super) fn slot(&self, number: u64) -> Option<&Slot<R>> {
        let slots = &self.block(number / BLOCK_WRITES)?.slots;
        slots.last().filter(|(last, _)| number <= *last)?;
        let at = slots.binary_search_by_key(&number, |(write, _)| *write).ok()?;
        Some(&slots[at].1)
    }

    /// Whether a block lies wholly below `oldest_open`.
    #[inline]
    pub(super) fn has_closed_blocks(&self, oldest_open: u64) -> bool {
        self.blocks.front().is_some_and(|first| first.number < oldest_open / BLOCK_WRITES)
    }

    /// Reserves a slot for `write`, whose response will be at `position` among the batch's. Drops the
    /// responses that the client can no longer request, and passes the number of each removed block to
    /// `on_removal`. Returns the block of the write.
    #[inline]
    pub(super) fn reserve(
        &mut self,
        time: LogTime,
        &SessionWrite { number, oldest_open, .. }: &SessionWrite,
        position: usize,
        mut on_removal: impl FnMut(u64),
    ) -> &mut Block<R> {
        (self.last_used, self.oldest_open) = (time, oldest_open);
        let mut spare = None;
        while self.has_closed_blocks(oldest_open)
            && let Some(closed) = self.blocks.pop_front()
        {
            self.slots -= closed.slots.len();
            on_removal(closed.number);
            spare = Some(closed.slots);
        }
        let at = self.find(number / BLOCK_WRITES).unwrap_or_else(|at| {
            let mut slots = spare.unwrap_or_default();
            slots.clear();
            // A client with one open write needs one slot.
            slots.reserve_exact((number - oldest_open).min(BLOCK_WRITES - 1) as usize + 1);
            let block =
                Block { number: number / BLOCK_WRITES, last_used: time, oldest_open, slots, batch: 0 };
            self.blocks.insert(at, block);
            at
        });
        let block = &mut self.blocks[at];
        (block.last_used, block.oldest_open) = (time, oldest_open);
        self.slots -= block.slots.len();
        block.put(number, Slot::Pending(position));
        self.slots += block.slots.len();
        block
    }

    /// Whether the replicated parts are equal, with `same` for the responses.
    pub(super) fn eq_by(&self, other: &Self, same: &impl Fn(&R, &R) -> bool) -> bool {
        let Self { last_used, oldest_open, slots, blocks } = other;
        (self.last_used, self.oldest_open, self.slots) == (*last_used, *oldest_open, *slots)
            && self.blocks.len() == blocks.len()
            && self.blocks.iter().zip(blocks).all(|(one, other)| one.eq_by(other, same))
    }
}

impl<R> Block<R> {
    /// Adds the slot of write `number`, and drops those below `oldest_open`.
    #[inline]
    fn put(&mut self, number: u64, slot: Slot<R>) {
        match &mut self.slots[..] {
            [only] if only.0 < self.oldest_open => return *only = (number, slot),
            [first, ..] if first.0 < self.oldest_open => {
                self.slots.retain(|(write, _)| self.oldest_open <= *write);
            }
            _ => {}
        }
        if self.slots.last().is_none_or(|(last, _)| *last < number) {
            self.slots.push((number, slot));
        } else {
            let at = self.slots.partition_point(|(write, _)| *write < number);
            self.slots.insert(at, (number, slot));
        }
    }

    fn eq_by(&self, other: &Self, same: &impl Fn(&R, &R) -> bool) -> bool {
        let same_slot = |one: &Slot<R>, other: &Slot<R>| match (one, other) {
            (Slot::Known(one), Slot::Known(other)) => same(one, other),
            (Slot::Pending(one), Slot::Pending(other)) => one == other,
            (Slot::Unreadable(one), Slot::Unreadable(other)) => one == other,
            (Slot::Known(_) | Slot::Pending(_) | Slot::Unreadable(_), _) => false,
        };
        let Self { number, last_used, oldest_open, slots, batch: _ } = other;
        (self.number, self.last_used, self.oldest_open, self.slots.len())
            == (*number, *last_used, *oldest_open, slots.len())
            && self
                .slots
                .iter()
                .zip(slots)
                .all(|(one, other)| one.0 == other.0 && same_slot(&one.1, &other.1))
    }
}
