//! `Raw`: a MessagePack value that is inspected in place, without building a tree.

use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher13;

/// The bytes of one value. They must have passed a depth limit. Truncated bytes give a meaningless result,
/// but no panic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Raw<'a>(pub(super) &'a [u8]);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Nil,
    Text,
    /// A boolean, a number, bytes or an extension.
    Scalar,
    Array,
    Map,
}

/// A value without the values inside it.
struct Token<'a> {
    kind: Kind,
    marker: u8,
    data: &'a [u8],
    /// How many values follow as its contents. A map has two per entry.
    children: usize,
}

impl<'a> Raw<'a> {
    pub(super) fn kind(self) -> Kind {
        self.token().kind
    }

    /// The contents of a string, or the digits of another scalar.
    pub(super) fn name(self) -> String {
        match self.token() {
            Token { kind: Kind::Text, data, .. } => String::from_utf8_lossy(data).into(),
            Token { marker, data: [], .. } => marker.to_string(),
            Token { data, .. } => number(data).to_string(),
        }
    }

    /// Whether it is nil, zero, false, or an empty string, array or map.
    pub(super) fn is_empty(self) -> bool {
        let Token { marker, data, .. } = self.token();
        match marker {
            0x00 | 0x80 | 0x90 | 0xa0 | 0xc0 | 0xc2 => true,
            // 128-bit integers are encoded as bytes.
            0xc4 => data.is_empty() || data == [0; 16],
            0xca | 0xcb => number(data) == 0,
            _ => false,
        }
    }

    /// The number of elements of an array, or of entries of a map.
    pub(super) fn len(self) -> usize {
        let Token { kind, children, .. } = self.token();
        if kind == Kind::Map { children / 2 } else { children }
    }

    /// This array or map, with its items `times` times in a row.
    pub(super) fn repeat(self, times: usize) -> Vec<u8> {
        let mut items = self.0;
        let marker = if take_token(&mut items).kind == Kind::Map { 0xdf } else { 0xdd };
        [&[marker][..], &((self.len() * times) as u32).to_be_bytes(), &items.repeat(times)].concat()
    }

    /// This map, with the entries at the positions that `is_kept` selects.
    pub(super) fn filter(self, is_kept: &dyn Fn(usize) -> bool) -> Vec<u8> {
        let kept = self.entries().enumerate().filter(|(at, _)| is_kept(*at));
        let parts = Vec::from_iter(kept.flat_map(|(_, (key, value))| [key.0, value.0]));
        [&[0xdf][..], &((parts.len() / 2) as u32).to_be_bytes(), &parts.concat()].concat()
    }

    /// This value, with `other` in place of `part`, which is a slice of it.
    pub(super) fn replace(self, part: Self, other: &[u8]) -> Vec<u8> {
        let start = part.0.as_ptr().addr() - self.0.as_ptr().addr();
        [&self.0[..start], other, &self.0[start + part.0.len()..]].concat()
    }

    /// The elements of an array, or the keys and values of a map in turn.
    pub(super) fn children(self) -> impl Iterator<Item = Self> {
        let mut rest = self.0;
        (0..take_token(&mut rest).children)
            .map_while(move |_| (!rest.is_empty()).then(|| take_value(&mut rest)))
    }

    /// The entries of a map.
    pub(super) fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        let mut children = self.children();
        std::iter::from_fn(move || children.next().zip(children.next()))
    }

    /// A hash that ignores the order within maps and arrays, which hash maps and hash sets do not keep.
    pub(super) fn digest(mut self) -> u64 {
        take_digest(&mut self.0)
    }

    fn token(mut self) -> Token<'a> {
        take_token(&mut self.0)
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = SipHasher13::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn take_digest(bytes: &mut &[u8]) -> u64 {
    let Token { kind, marker, data, mut children } = take_token(bytes);
    let mut sum = 0_u64;
    while 0 < children && !bytes.is_empty() {
        let first = take_digest(bytes);
        sum = sum.wrapping_add(if kind == Kind::Map { hash((first, take_digest(bytes))) } else { first });
        children = children.saturating_sub(if kind == Kind::Map { 2 } else { 1 });
    }
    hash((marker, data, sum))
}

fn take_value<'a>(bytes: &mut &'a [u8]) -> Raw<'a> {
    let (start, mut left) = (*bytes, 1_usize);
    while 0 < left && !bytes.is_empty() {
        left = (left - 1).saturating_add(take_token(bytes).children);
    }
    Raw(&start[..start.len() - bytes.len()])
}

/// See <https://github.com/msgpack/msgpack/blob/master/spec.md#formats>.
fn take_token<'a>(bytes: &mut &'a [u8]) -> Token<'a> {
    let marker = take(bytes, 1).first().copied().unwrap_or(0xc0);
    let mut length = |width: usize| number(take(bytes, width)) as usize;
    let (kind, data_bytes, children) = match marker {
        0x00..=0x7f | 0xc1..=0xc3 | 0xe0..=0xff => (Kind::Scalar, 0, 0),
        0x80..=0x8f => (Kind::Map, 0, usize::from(marker & 0x0f) * 2),
        0x90..=0x9f => (Kind::Array, 0, usize::from(marker & 0x0f)),
        0xa0..=0xbf => (Kind::Text, usize::from(marker & 0x1f), 0),
        0xc0 => (Kind::Nil, 0, 0),
        0xc4..=0xc6 => (Kind::Scalar, length(1 << (marker - 0xc4)), 0),
        0xc7..=0xc9 => (Kind::Scalar, length(1 << (marker - 0xc7)).saturating_add(1), 0),
        0xca..=0xcb => (Kind::Scalar, 4 << (marker - 0xca), 0),
        0xcc..=0xd3 => (Kind::Scalar, 1 << (marker & 3), 0),
        0xd4..=0xd8 => (Kind::Scalar, (1 << (marker - 0xd4)) + 1, 0),
        0xd9..=0xdb => (Kind::Text, length(1 << (marker - 0xd9)), 0),
        0xdc..=0xdd => (Kind::Array, 0, length(2 << (marker - 0xdc))),
        0xde..=0xdf => (Kind::Map, 0, length(2 << (marker - 0xde)).saturating_mul(2)),
    };
    Token { kind, marker, data: take(bytes, data_bytes), children }
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(count.min(bytes.len()));
    *bytes = rest;
    taken
}

fn number(big_endian: &[u8]) -> u64 {
    big_endian.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::codec::MessagePackCodec;

    #[test]
    fn values_of_every_format_are_split_where_they_end() {
        fn encoded(value: impl serde::Serialize) -> Vec<u8> {
            let mut bytes = Vec::new();
            MessagePackCodec::encode(&value, &mut bytes).map(|()| bytes).unwrap()
        }
        let mut values = vec![encoded(()), encoded(true), encoded(0.5_f32), encoded(0.5), encoded(u128::MAX)];
        values.extend((0..63).flat_map(|bits| [encoded(1_i64 << bits), encoded(-1_i64 << bits)]));
        for length in [0, 1, 2, 4, 8, 16, 32, 256, 65_536] {
            let bytes = Bytes::from(vec![0xdd; length]);
            #[derive(serde::Serialize)]
            #[serde(rename = "_ExtStruct")]
            struct Extension((i8, Bytes));
            values.extend([encoded("x".repeat(length)), encoded(&bytes), encoded(Extension((1, bytes)))]);
            values.extend([
                encoded(vec![(); length]),
                encoded(BTreeMap::from_iter((0..length).map(|n| (n, ())))),
            ]);
        }
        let array = [&[0xdc, 0, values.len() as u8][..], &values.concat(), &[0xc0]].concat();
        assert!(Raw(&array).children().map(|child| child.0).eq(values.iter().map(Vec::as_slice)));
    }
}
