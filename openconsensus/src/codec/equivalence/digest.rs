//! A 64-bit hash of a value's trace. It needs no buffer, and stays in a register.
//!
//! It detects the mistakes of a codec. It does not resist an attacker, who could only get a command accepted in its decoded form, which
//! every node then applies alike.

use super::sinks::Sink;

/// From this size on, CRC-32 is the faster hash of a string.
const CHECKSUM_BYTES_MIN: usize = 256;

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
        let product = u128::from(self.0 ^ word) * MULTIPLIER;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }
}

impl Sink for Digest {
    /// The trace has the length before `bytes`.
    #[inline]
    fn write(&mut self, _tag: u8, mut bytes: &[u8]) {
        if CHECKSUM_BYTES_MIN <= bytes.len() {
            return self.mix(crc32fast::hash(bytes).into());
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
