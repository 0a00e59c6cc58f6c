//! A hash map by group id. It has no random seed, so simulations stay reproducible.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use crate::types::GroupId;

pub(super) type GroupMap<T> = HashMap<GroupId, T, BuildHasherDefault<GroupHasher>>;

#[derive(Default)]
pub(super) struct GroupHasher(u64);

impl Hasher for GroupHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    /// Folding the product spreads ids that differ only in their high bits too.
    #[inline]
    fn write_u64(&mut self, id: u64) {
        let product = u128::from(self.0 ^ id) * 0xD6E8_FEB8_6659_FD93;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }
}
