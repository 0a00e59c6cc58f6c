//! A hash of a value's trace, in four lanes of 64 bits. It needs no buffer, and stays in registers.
//!
//! It detects the mistakes of a codec. It does not resist an attacker, who could only get a command accepted
//! in its decoded form, which every node then applies alike.

use super::sinks::Sink;

/// 2^64 divided by the golden ratio.
const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15;

/// The words go to the lanes in turn, so that their multiplications overlap. A CRC would be as fast, but
/// misses any change of a record that ends in its own CRC.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest([u64; 4]);

impl Digest {
    /// Adds a constant. This is linear, so repeated calls would cancel: a call of `mix` must follow soon.
    #[inline(always)]
    fn add(&mut self, word: u64) {
        self.0[0] = self.0[0].rotate_left(11).wrapping_add(word);
    }

    /// A folded multiplication.
    #[inline(always)]
    fn mix(&mut self, word: u64) {
        let [first, second, third, fourth] = self.0;
        let product = u128::from(first ^ word).wrapping_mul(MULTIPLIER);
        self.0 = [second, third, fourth, product as u64 ^ (product >> 64) as u64];
    }
}

impl Sink for Digest {
    /// The trace has the length before `bytes`.
    #[inline]
    fn write(&mut self, _tag: u8, mut bytes: &[u8]) {
        while let Some((block, rest)) = bytes.split_first_chunk::<32>() {
            block.as_chunks().0.iter().for_each(|word| self.mix(u64::from_le_bytes(*word)));
            bytes = rest;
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

    /// Numbers of which the last cancels the lane of the first.
    fn colliding(first: u64) -> [u64; 5] {
        const TAG_OF_U64: u64 = 9;
        let mut trace = Trace(Digest::default());
        let mut tuple = trace.serialize_tuple(5).unwrap();
        [first, 0, 0, 0].iter().for_each(|number| tuple.serialize_element(number).unwrap());
        trace.0.add(TAG_OF_U64);
        [first, 0, 0, 0, trace.0.0[0]]
    }

    #[test]
    fn swap_of_any_two_words_changes_the_digest() {
        let text: Vec<u8> = (0..100).map(|at| b'a' + at / 8).collect();
        let value = |text: &[u8]| {
            (
                String::from_utf8(text.into()).unwrap(),
                Vec::from_iter(text.chunks(8).map(|it| u64::from(it[0]))),
            )
        };
        for (one, other) in (0..12).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let mut swapped = text.clone();
            swapped.as_chunks_mut::<8>().0.swap(one, other);
            let ((text, numbers), (other_text, other_numbers)) = (value(&text), value(&swapped));
            assert!(!have_one_digest(&text, &other_text).unwrap());
            assert!(!have_one_digest(&numbers, &other_numbers).unwrap());
        }
    }

    #[test]
    fn public_comparison_tells_apart_values_with_one_digest() {
        assert!(have_one_digest(&colliding(1), &colliding(2)).unwrap());
        assert!(!serialize_alike(&colliding(1), &colliding(2)).unwrap());
    }
}
