//! A fast hash for ids that consist of 64-bit words.

use std::hash::{BuildHasher, Hasher};

/// Builds [`WordHasher`]s. The default has no random seed, so the order of a map is reproducible.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WordHash {
    seed: u64,
}

impl WordHash {
    pub(crate) fn with_seed(seed: u64) -> Self {
        Self { seed }
    }
}

impl BuildHasher for WordHash {
    type Hasher = WordHasher;

    #[inline]
    fn build_hasher(&self) -> WordHasher {
        WordHasher(self.seed)
    }
}

pub(crate) struct WordHasher(u64);

impl Hasher for WordHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    /// Folding the product spreads ids that differ only in their high bits too.
    #[inline]
    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * 0xD6E8_FEB8_6659_FD93;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }
}
