//! The runs of one group, delta-encoded.
//!
//! In a log of many busy groups, the frames of one group lie far apart, so each append starts a run. Such a
//! run takes about 8 bytes here.

use std::ops::Range;

use openconsensus::Index;

use super::{LiveBytes, Location, Run};
use crate::frame::ALIGN;

/// A block of this size is full. It bounds what a lookup decodes, and lies just below a capacity at which a
/// `Vec` doubles.
const BLOCK_BYTES: usize = 240;

/// Runs in the order of their entries. They do not overlap, but may have gaps during recovery.
#[derive(Debug, Default)]
pub(super) struct Runs {
    blocks: Vec<Block>,
}

impl Runs {
    /// The last run. The caller may extend it, but must not change where it starts.
    pub(super) fn last_mut(&mut self) -> Option<&mut Run> {
        self.blocks.last_mut().map(|block| &mut block.last)
    }

    /// Adds a run after all others.
    pub(super) fn push(&mut self, run: Run) {
        match self.blocks.last_mut() {
            Some(block) if block.earlier.len() < BLOCK_BYTES => return block.push(run),
            Some(full) => full.earlier.shrink_to_fit(),
            None => {}
        }
        if self.blocks.len() == self.blocks.capacity() {
            self.blocks.reserve_exact(1 + self.blocks.len() / 4);
        }
        self.blocks.push(Block { last: run, earlier: Vec::new(), segment_min: run.location.segment });
    }

    /// Removes the entries in `range`. Given a `location`, records that they are now stored there.
    pub(super) fn replace(
        &mut self,
        range: Range<Index>,
        location: Option<Location>,
        live_bytes: &mut LiveBytes,
    ) {
        // A block that ends just before the range is included, so that consecutive insertions fill it.
        let from = self.blocks.partition_point(|block| block.last.end < range.start);
        let to = (self.blocks.partition_point(|block| block.last.end < range.end) + 1).min(self.blocks.len());
        let mut kept = Self::default();
        let mut inserted = location.map(|location| Run { first: range.start, end: range.end, location });
        inserted.iter().for_each(|run| live_bytes.add(run.location));
        for run in self.blocks[from..to].iter().flat_map(|block| block.runs_from(0)) {
            let (before, after) = (run.part(0..range.start), run.part(range.end..Index::MAX));
            if run.first < range.end && range.start < run.end {
                before.iter().chain(&after).for_each(|part| live_bytes.add(part.location));
                live_bytes.remove(run.location);
            }
            let between = inserted.take_if(|_| after.is_some());
            [before, between, after].into_iter().flatten().for_each(|run| kept.push(run));
        }
        inserted.into_iter().for_each(|run| kept.push(run));
        self.blocks.splice(from..to, kept.blocks);
        self.blocks.shrink_to(2 * self.blocks.len());
    }

    /// Whether a run holds the entry at `index`.
    pub(super) fn contains(&self, index: Index) -> bool {
        let block = self.blocks_from(index).first();
        let run = block.and_then(|block| block.backwards().find(|run| run.first <= index));
        run.is_some_and(|run| index < run.end)
    }

    /// The runs that hold entries at or after `index`.
    pub(super) fn iter_from(&self, index: Index) -> impl Iterator<Item = Run> {
        self.blocks_from(index).iter().flat_map(move |block| block.runs_from(index))
    }

    /// The first run in `segment` that holds entries at or after `index`.
    pub(super) fn first_in(&self, segment: u64, index: Index) -> Option<Run> {
        let blocks = self.blocks_from(index).iter().filter(|block| block.segment_min <= segment);
        blocks.flat_map(|block| block.runs_from(index)).find(|run| run.location.segment == segment)
    }

    fn blocks_from(&self, index: Index) -> &[Block] {
        &self.blocks[self.blocks.partition_point(|block| block.last.end <= index)..]
    }
}

/// One or more runs.
#[derive(Debug)]
struct Block {
    last: Run,
    /// A stack of varints that describes each earlier run relative to the start of its successor.
    earlier: Vec<u8>,
    /// Lets relocation skip blocks that have nothing in the oldest segment.
    segment_min: u64,
}

impl Block {
    fn push(&mut self, next: Run) {
        let Run { first, end, location } = std::mem::replace(&mut self.last, next);
        self.segment_min = self.segment_min.min(next.location.segment);
        let is_near = end == next.first && location.segment == next.location.segment;
        let distance = next.location.offset.checked_sub(location.offset);
        let distance = distance.filter(|distance| is_near && distance.is_multiple_of(ALIGN)).unwrap_or(0);
        // A distance of 0 announces an absolute position.
        if distance == 0 {
            for number in [next.first - end, location.segment, location.offset] {
                push_varint(&mut self.earlier, number);
            }
        }
        for number in [distance / ALIGN, location.bytes, end - first] {
            push_varint(&mut self.earlier, number);
        }
    }

    fn backwards(&self) -> impl Iterator<Item = Run> {
        let mut stack = &self.earlier[..];
        std::iter::successors(Some(self.last), move |next| {
            let mut pop = || pop_varint(&mut stack);
            let (count, bytes) = (pop()?, pop()?);
            let (offset, segment, end) = match pop()? {
                0 => (pop()?, pop()?, next.first - pop()?),
                distance => (next.location.offset - distance * ALIGN, next.location.segment, next.first),
            };
            Some(Run { first: end - count, end, location: Location { segment, offset, bytes } })
        })
    }

    fn runs_from(&self, index: Index) -> impl Iterator<Item = Run> {
        let runs: Vec<Run> = self.backwards().take_while(|run| index < run.end).collect();
        runs.into_iter().rev()
    }
}

/// Writes seven bits per byte, the lowest first. The high bit marks the byte at which a pop ends.
fn push_varint(stack: &mut Vec<u8>, mut number: u64) {
    stack.push(number as u8 | 0x80);
    while 0x7f < number {
        number >>= 7;
        stack.push(number as u8 & 0x7f);
    }
}

fn pop_varint(stack: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    loop {
        let byte = *stack.split_off_last()?;
        number = number << 7 | u64::from(byte & 0x7f);
        if 0x7f < byte {
            return Some(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heap_bytes(runs: &Runs) -> usize {
        let packed: usize = runs.blocks.iter().map(|block| block.earlier.capacity()).sum();
        packed + runs.blocks.capacity() * size_of::<Block>()
    }

    #[test]
    fn scattered_appends_take_few_bytes_and_a_purge_frees_them() {
        // One of 1,000 groups that append 344 bytes in turn.
        let location = |index: Index| {
            let position = index * 1000 * 344;
            Location { segment: position >> 26, offset: position % (1 << 26), bytes: 344 }
        };
        let (mut appended, mut recovered, mut live_bytes) =
            (Runs::default(), Runs::default(), LiveBytes::default());
        for index in 1..=5000 {
            appended.push(Run { first: index, end: index + 1, location: location(index) });
            recovered.replace(index..index + 1, Some(location(index)), &mut live_bytes);
        }
        assert!(appended.iter_from(0).eq(recovered.iter_from(0)));
        for runs in [&appended, &recovered] {
            assert!(heap_bytes(runs) <= 9 * 5000, "{} bytes", heap_bytes(runs));
        }
        recovered.replace(0..4991, None, &mut live_bytes);
        assert!(heap_bytes(&recovered) <= 400, "{} bytes", heap_bytes(&recovered));
    }

    #[test]
    fn packed_runs_behave_like_a_list() {
        for seed in 0..8 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut runs, mut live_bytes, mut list) =
                (Runs::default(), LiveBytes::default(), Vec::<Run>::new());
            let base = if seed % 2 == 0 { 1 } else { Index::MAX - 100_000 };
            for _ in 0..600 {
                let end = list.last().map_or(base, |run| run.end);
                let (offset, bytes) = (4 * random.u64(..1 << 31), random.u64(1..70_000));
                let location = Location { segment: random.u64(1..4), offset, bytes };
                if 0 < random.u8(..3) {
                    let run = Run { first: end, end: end + random.u64(1..9), location };
                    live_bytes.add(location);
                    runs.push(run);
                    list.push(run);
                } else {
                    let first = random.u64(base..end + 5);
                    let count_max = if random.u8(..30) == 0 { 400 } else { 9 };
                    let (end, location) =
                        (first + random.u64(1..count_max), random.bool().then_some(location));
                    runs.replace(first..end, location, &mut live_bytes);
                    let before = list.iter().filter_map(|run| run.part(0..first));
                    let after = list.iter().filter_map(|run| run.part(end..Index::MAX));
                    list = before
                        .chain(location.map(|location| Run { first, end, location }))
                        .chain(after)
                        .collect();
                }
                let index = random.u64(base..end + 5);
                let expected = || list.iter().copied().filter(|run| index < run.end);
                assert!(runs.iter_from(index).eq(expected()), "seed {seed}");
                assert_eq!(runs.contains(index), expected().any(|run| run.first <= index), "seed {seed}");
                let first = expected().find(|run| run.location.segment == location.segment);
                assert_eq!(runs.first_in(location.segment, index), first, "seed {seed}");
                assert_eq!(
                    live_bytes.bytes(),
                    list.iter().map(|run| run.location.bytes).sum::<u64>(),
                    "seed {seed}"
                );
            }
            assert!(2 < runs.blocks.len(), "seed {seed} fills too few blocks");
        }
    }
}
