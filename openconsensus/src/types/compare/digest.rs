//! `StateDigest`: a hash of a state that does not depend on the order of its rows.

use std::fmt;
use std::hash::{Hash, Hasher};

use siphasher::sip128::{Hasher128, SipHasher13};

/// A 128-bit hash of an application's state, for
/// [`RaftStateMachine::state_digest`](crate::RaftStateMachine::state_digest).
///
/// Start with the default, which is the digest of an empty state, and [add](Self::add_row) each row. With the
/// feature `serde`, `StateDigest::of` hashes any serializable value. Digests are the same on every platform
/// and in every release. They detect accidents, not forgery.
#[derive(Clone, Copy, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct StateDigest {
    bits: [u64; 2],
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) layouts: Layouts,
}

/// A Bloom filter of the structs in a [`StateDigest`], each by its name and those of its fields. It is empty
/// for a digest of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Layouts(pub [u64; 32]);

impl Layouts {
    /// Whether different digests prove different states. If a build has changed a struct, each of two equal
    /// states has a layout that the other lacks. A state that only lacks rows has none of its own.
    pub(crate) fn is_comparable(&self, other: &Self) -> bool {
        let covers =
            |one: &Self, other: &Self| one.0.iter().zip(other.0).all(|(one, other)| other & !one == 0);
        (*self == Self::default()) == (*other == Self::default())
            && (covers(self, other) || covers(other, self))
    }
}

impl StateDigest {
    /// Adds one row, such as `&[table, key, value]`. The order of the rows does not matter, and that of a
    /// row's fields does.
    pub fn add_row(&mut self, fields: &[&[u8]]) {
        let mut hasher = SipHasher13::new();
        fields.iter().for_each(|field| write_field(&mut hasher, field));
        // Sums rather than XORs, so that two equal rows do not cancel.
        self.bits = Self::from_bits(self.bits().wrapping_add(hasher.finish128().as_u128())).bits;
    }

    /// Adds one row, given the `StateDigest::of` its decoded value. That does not depend on how the value is
    /// encoded.
    pub fn add_decoded_row(&mut self, table: &str, key: &[u8], value: &Self) {
        self.add_row(&[table.as_bytes(), key, &value.bits().to_le_bytes()]);
        self.layouts.0.iter_mut().zip(value.layouts.0).for_each(|(own, added)| *own |= added);
    }

    /// The digest with these bits.
    pub fn from_bits(bits: u128) -> Self {
        Self { bits: [(bits >> 64) as u64, bits as u64], layouts: Layouts::default() }
    }

    /// Its bits.
    pub fn bits(self) -> u128 {
        u128::from(self.bits[0]) << 64 | u128::from(self.bits[1])
    }
}

impl PartialEq for StateDigest {
    fn eq(&self, other: &Self) -> bool {
        self.bits == other.bits
    }
}

impl Eq for StateDigest {}

impl Hash for StateDigest {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.bits.hash(hasher);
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
