//! `StateDigest`: a hash of a state that does not depend on the order of its rows.

use std::fmt;
use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

/// A 128-bit hash of an application's state, for [`RaftStateMachine::state_digest`](crate::RaftStateMachine::state_digest).
///
/// Start with the default, which is the digest of an empty state, and [add](Self::add_row) each row. With the feature `serde`,
/// `StateDigest::of` hashes any serializable value. Digests are the same on every platform and in every release. They detect
/// accidents, not forgery.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct StateDigest([u64; 2]);

impl StateDigest {
    /// Adds one row, such as `&[table, key, value]`. The order of the rows does not matter, and that of a row's fields does.
    pub fn add_row(&mut self, fields: &[&[u8]]) {
        let mut hasher = SipHasher13::new();
        fields.iter().for_each(|field| write_field(&mut hasher, field));
        self.add(&hasher);
    }

    /// Sums rather than XORs, so that two equal rows do not cancel.
    pub(super) fn add(&mut self, row: &SipHasher13) {
        *self = Self::from_bits(self.bits().wrapping_add(row.finish128().as_u128()));
    }

    /// The digest with these bits.
    pub fn from_bits(bits: u128) -> Self {
        Self([(bits >> 64) as u64, bits as u64])
    }

    /// Its bits.
    pub fn bits(self) -> u128 {
        u128::from(self.0[0]) << 64 | u128::from(self.0[1])
    }
}

pub(super) fn write_field(hasher: &mut SipHasher13, field: &[u8]) {
    hasher.write(&(field.len() as u64).to_le_bytes());
    hasher.write(field);
}

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.bits())
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(rows: &[[&str; 2]]) -> StateDigest {
        let mut digest = StateDigest::default();
        rows.iter().for_each(|row| digest.add_row(&row.map(str::as_bytes)));
        digest
    }

    #[test]
    fn only_the_order_of_rows_is_ignored() {
        let original = digest(&[["a", "1"], ["b", "2"]]);
        assert_eq!(digest(&[["b", "2"], ["a", "1"]]), original);
        assert_ne!(digest(&[["a", "2"], ["b", "1"]]), original);
        assert_ne!(digest(&[["a1", ""], ["b", "2"]]), original);
        assert_ne!(digest(&[["a", "1"], ["b", "2"], ["c", "3"], ["c", "3"]]), original);
        // Nodes of different releases compare their digests.
        assert_eq!(original.to_string(), "70b9a1018351683415e64db048aaef37");
    }
}
