//! A 64-bit hash of a value's trace. It needs no buffer, and stays in a register.
//!
//! It detects the mistakes of a codec. It does not resist an attacker, who could only get a command accepted in its decoded form, which
//! every node then applies alike.

use super::sinks::Sink;

/// From this size on, a string is hashed in four lanes, whose multiplications overlap. A CRC would be as fast, but misses any change of a
/// record that ends in its own CRC.
const LANES_BYTES_MIN: usize = 128;

/// 2^64 divided by the golden ratio.
const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15;

#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest(u64);

impl Digest {
    /// Adds a constant. This is linear, so repeated calls would cancel: a call of `mix` must follow soon.
    #[inline(always)]
    fn add(&mut self, word: u64) {
        self.0 = self.0.rotate_left(11).wrapping_add(word);
    }

    /// A folded multiplication.
    #[inline(always)]
    fn mix(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word).wrapping_mul(MULTIPLIER);
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    /// Returns the bytes after the last whole block.
    fn mix_in_lanes<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let [mut a, mut b, mut c, mut d] = [1, 2, 3, 4].map(|lane| Self(self.0 ^ lane));
        let (words, _) = bytes.as_chunks();
        let (blocks, _) = words.as_chunks::<4>();
        for block in blocks {
            a.mix(u64::from_le_bytes(block[0]));
            b.mix(u64::from_le_bytes(block[1]));
            c.mix(u64::from_le_bytes(block[2]));
            d.mix(u64::from_le_bytes(block[3]));
        }
        [a, b, c, d].into_iter().for_each(|lane| self.mix(lane.0));
        &bytes[size_of_val(blocks)..]
    }
}

impl Sink for Digest {
    /// The trace has the length before `bytes`.
    #[inline]
    fn write(&mut self, _tag: u8, mut bytes: &[u8]) {
        if LANES_BYTES_MIN <= bytes.len() {
            bytes = self.mix_in_lanes(bytes);
        }
        while let Some((word, rest)) = bytes.split_first_chunk() {
            self.mix(u64::from_le_bytes(*word));
            bytes = rest;
        }
        let mut last = 0;
        for byte in bytes {
            last = last << 8 | u64::from(*byte);
        }
        self.mix(last);
    }

    #[inline(always)]
    fn write_scalar<const N: usize>(&mut self, tag: u8, bytes: [u8; N]) {
        // Without LTO, `copy_from_slice` is a call.
        let mut padded = [0; 16];
        *padded.first_chunk_mut().expect("no scalar is larger") = bytes;
        let (tag, value) = (u64::from(tag) + 1, u128::from_le_bytes(padded));
        if N <= 4 {
            return self.mix((value as u64) << 8 | tag);
        }
        self.add(tag);
        self.mix(value as u64);
        if 8 < N {
            self.mix((value >> 64) as u64);
        }
    }

    #[inline(always)]
    fn write_name(&mut self, tag: u8, name: &'static str) {
        let word = name.as_ptr().addr() as u64 ^ (name.len() as u64) << 48 ^ u64::from(tag) << 56;
        // A value follows the name of a field, but not that of a unit struct.
        if tag == b':' { self.add(word) } else { self.mix(word) }
    }
}

#[cfg(test)]
#[cfg(feature = "msgpack")]
mod tests {
    use serde::ser::{SerializeTuple, Serializer};

    use super::super::{Trace, have_one_digest, serialize_alike};
    use super::*;

    /// A pair whose second number cancels the digest so far.
    fn colliding(first: u64) -> (u64, u64) {
        const TAG_OF_U64: u64 = 9;
        let mut trace = Trace(Digest::default());
        trace.serialize_tuple(2).unwrap().serialize_element(&first).unwrap();
        trace.0.add(TAG_OF_U64);
        (first, trace.0.0)
    }

    #[test]
    fn public_comparison_tells_apart_values_with_one_digest() {
        assert!(have_one_digest(&colliding(1), &colliding(2)).unwrap());
        assert!(!serialize_alike(&colliding(1), &colliding(2)).unwrap());
    }
}
