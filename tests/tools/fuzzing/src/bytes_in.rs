//! Turns fuzzer input into choices. Exhausted input reads as zeros.

use std::collections::BTreeMap;

pub(crate) struct BytesIn<'a> {
    remaining: &'a [u8],
    /// Whether the memberships that are drawn from it have witnesses and zones.
    pub(crate) has_placement: bool,
}

impl<'a> BytesIn<'a> {
    pub(crate) fn new(data: &'a [u8]) -> Self {
        Self { remaining: data, has_placement: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        let Some((first, remaining)) = self.remaining.split_first() else { return 0 };
        self.remaining = remaining;
        *first
    }

    /// A number below `end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        u64::from(self.byte()) % end
    }

    /// One of three zones for each of `ids`, or the empty name.
    pub(crate) fn zones(&mut self, ids: impl IntoIterator<Item = u64>) -> BTreeMap<u64, String> {
        ids.into_iter().map(|id| (id, ["a", "b", "c", ""][self.below(4) as usize].to_owned())).collect()
    }

    /// A number that is usually small, sometimes near `u64::MAX`, and sometimes arbitrary.
    pub(crate) fn number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..=200 => u64::from(small) % 16,
            large @ 201..=230 => u64::MAX - u64::from(large - 201),
            _ => (0..8).fold(0, |sum, _| sum << 8 | u64::from(self.byte())),
        }
    }
}
