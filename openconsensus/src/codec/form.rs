//! The encoding behind [`ByteForm`](crate::ByteForm): its header, its primitives, and memberships.
//!
//! A value is the CRC-32 of the rest (4 bytes, little-endian), the version (1 byte), a [`Kind`] (1 byte), and
//! its fields. The fields follow [postcard's wire format](https://postcard.jamesmunns.com/wire-format). A
//! node id or node is a byte string that holds the codec's output. The postcard crate cannot do this, because
//! it needs serde for the application's types.
//!
//! A reader of a value that is only sent between nodes ignores bytes after the fields that it knows, so that
//! a later release can add some.
//!
//! Decoding allocates only for what it has read, never for an announced length. No type is recursive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::{Buf, Bytes};

use super::EntryCodec;
use crate::types::{ClusterId, CodecError, FORMAT_3, Membership, MembershipFields, StoreId, TypeConfig};

/// What each encoding says of a message from a release before 0.2.0.
pub const OLD_PEER: &str = "the peer runs a release before 0.2.0, whose messages differ: stop all nodes, upgrade them, and start them again";

/// The first version of every kind.
const VERSION: u8 = 1;
/// The only version of the kinds that [are requests](Kind::is_request).
const REQUEST_VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 2;

/// The type of a value, so that bytes of one type never decode as another.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    LogId = 1,
    HardState = 2,
    LogState = 3,
    Entry = 4,
    Entries = 5,
    Membership = 6,
    MembershipAt = 7,
    AppliedState = 8,
    SnapshotMeta = 9,
    Message = 10,
    Messages = 11,
    InstallSnapshot = 12,
    InstallSnapshotResponse = 13,
    Request = 14,
    Response = 15,
}

/// A buffer of this size holds most values without entries, and spares them several reallocations.
const SMALL_VALUE_BYTES: usize = 128;

/// Below this size, another pass is cheaper than combining two checksums.
const COMBINED_BYTES_MIN: usize = 16 << 10;

impl Kind {
    /// Whether a node sends it unasked. The responses have kept their version, so that any caller can read
    /// why it is rejected.
    fn is_request(self) -> bool {
        matches!(self, Self::Message | Self::Messages | Self::InstallSnapshot | Self::Request)
    }

    fn is_sent(self) -> bool {
        self.is_request() || matches!(self, Self::InstallSnapshotResponse | Self::Response)
    }

    fn oldest_version(self) -> u8 {
        if self.is_request() { REQUEST_VERSION } else { VERSION }
    }

    /// The header, and the fields that `put` appends.
    pub(crate) fn encode(
        self,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<Vec<u8>, CodecError> {
        self.encode_as(self.oldest_version(), put)
    }

    /// The same for a kind with several versions.
    pub(crate) fn encode_as(
        self,
        version: u8,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<Vec<u8>, CodecError> {
        let mut out = Vec::with_capacity(SMALL_VALUE_BYTES);
        self.append_as(version, &mut out, |out| put(out).map(|()| 0)).map(|()| out)
    }

    /// As [`encode`](Self::encode), at the end of `out`.
    pub(crate) fn append(
        self,
        out: &mut Vec<u8>,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<(), CodecError> {
        self.append_around(out, |out| put(out).map(|()| 0))
    }

    /// As [`append`](Self::append), for a value that ends with another value. `put` returns the size of that
    /// one, whose checksum spares a second pass over its bytes.
    pub(crate) fn append_around(
        self,
        out: &mut Vec<u8>,
        put: impl FnOnce(&mut Vec<u8>) -> Result<usize, CodecError>,
    ) -> Result<(), CodecError> {
        self.append_as(self.oldest_version(), out, put)
    }

    fn append_as(
        self,
        version: u8,
        out: &mut Vec<u8>,
        put: impl FnOnce(&mut Vec<u8>) -> Result<usize, CodecError>,
    ) -> Result<(), CodecError> {
        let start = out.len();
        out.extend_from_slice(&[0, 0, 0, 0, version, self as u8]);
        let inner_bytes = put(out)?;
        let (checksum, rest) = out[start..].split_at_mut(CHECKSUM_BYTES);
        let mut sum = crc32fast::Hasher::new();
        if COMBINED_BYTES_MIN <= inner_bytes {
            let (head, covered) = rest.split_at(rest.len() - inner_bytes + CHECKSUM_BYTES);
            let known = u32::from_le_bytes(*head.last_chunk().expect("the inner value has a checksum"));
            sum.update(head);
            sum.combine(&crc32fast::Hasher::new_with_initial_len(known, covered.len() as u64));
        } else {
            sum.update(rest);
        }
        checksum.copy_from_slice(&sum.finalize().to_le_bytes());
        Ok(())
    }

    /// Checks the header, and decodes all remaining bytes with `take`.
    pub(crate) fn decode<T>(self, bytes: Bytes, take: Take<T>) -> Result<T, Undecodable> {
        self.decode_versions(bytes, &[take])
    }

    /// The same with a decoder for each version, from the first.
    pub(crate) fn decode_versions<T>(self, bytes: Bytes, takes: &[Take<T>]) -> Result<T, Undecodable> {
        match bytes.split_first_chunk() {
            Some((sum, rest)) if u32::from_le_bytes(*sum) == crc32fast::hash(rest) => {
                self.take_all(bytes, takes)
            }
            _ => Err(Undecodable::Corrupt(self)),
        }
    }

    /// As [`decode`](Self::decode), for bytes that the checksum of an enclosing value has covered.
    pub(crate) fn decode_intact<T>(self, bytes: Bytes, take: Take<T>) -> Result<T, Undecodable> {
        self.take_all(bytes, &[take])
    }

    fn take_all<T>(self, mut bytes: Bytes, takes: &[Take<T>]) -> Result<T, Undecodable> {
        let version = self.take_header(&mut bytes, self.oldest_version() + takes.len() as u8 - 1)?;
        let take = takes[usize::from(version - self.oldest_version())];
        let value = take(&mut bytes).map_err(|error| Undecodable::Unsupported(self, error.0))?;
        match bytes.len() {
            rest if rest == 0 || self.is_sent() => Ok(value),
            rest => Err(Undecodable::Unsupported(self, format!("{rest} bytes are left over"))),
        }
    }

    /// Returns the version, which is at most `newest`.
    fn take_header(self, bytes: &mut Bytes, newest: u8) -> Result<u8, Undecodable> {
        if bytes.len() < HEADER_BYTES {
            return Err(Undecodable::Corrupt(self));
        }
        bytes.advance(CHECKSUM_BYTES);
        let (version, kind) = (bytes.get_u8(), bytes.get_u8());
        if kind == self as u8 && (VERSION..self.oldest_version()).contains(&version) {
            return Err(Undecodable::OldPeer);
        }
        let reason = if kind != self as u8 && version <= REQUEST_VERSION {
            format!("the bytes hold another type (tag {kind}, not {})", self as u8)
        } else if !(VERSION..=newest).contains(&version) {
            format!("the byte form has version {version}, and this program reads {newest}")
        } else {
            return Ok(version);
        };
        Err(Undecodable::Unsupported(self, reason))
    }
}

/// Decodes the fields of a value.
type Take<T> = fn(&mut Bytes) -> Result<T, CodecError>;

/// Why bytes do not decode.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Undecodable {
    #[error(
        "cannot decode {0:?}: checksum mismatch; the bytes are corrupt, truncated, or not in the byte form"
    )]
    Corrupt(Kind),
    #[error("cannot decode {0:?}: {1}")]
    Unsupported(Kind, String),
    #[error("{OLD_PEER}")]
    OldPeer,
}

impl From<Undecodable> for io::Error {
    fn from(error: Undecodable) -> Self {
        match error {
            Undecodable::Corrupt(_) => Self::new(io::ErrorKind::InvalidData, error),
            Undecodable::Unsupported(..) => CodecError::new(error).into_unsupported(),
            Undecodable::OldPeer => Self::new(io::ErrorKind::Unsupported, error),
        }
    }
}

/// A part of a value, under the codec `K`. Its encoding has at least one byte, so the input's size bounds the
/// length of every collection.
///
/// `M` only keeps the impls apart, since `C::NodeId` and `C::Node` may be any type. The compiler infers it. A
/// container's `M` is a tuple of those of its elements.
pub(crate) trait Field<C, K: ?Sized, M = ()>: Sized {
    /// Appends the encoding to `out`.
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Consumes an encoding from the front of `bytes`.
    fn take(bytes: &mut Bytes) -> Result<Self, CodecError>;
}

/// Implements [`Field`] for structs. The order of the fields is the format, and a missing field does not
/// compile.
macro_rules! structs {
    ($($type:ty { $($field:ident),+ })*) => {$(
        impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                $(Field::<C, K, _>::put(&self.$field, out)?;)+
                Ok(())
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                Ok(Self { $($field: Field::<C, K, _>::take(bytes)?),+ })
            }
        }
    )*};
}

/// Implements [`Field`] for types that are encoded as another type, given the conversions to it and back.
macro_rules! converted {
    ($($type:ty as $as:ty: $to:expr, $back:expr;)*) => {$(
        impl<C: TypeConfig, K: EntryCodec<C> + ?Sized> Field<C, K> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                let to: fn(&Self) -> $as = $to;
                Field::<C, K, _>::put(&to(self), out)
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                <$as as Field<C, K, _>>::take(bytes).map($back)
            }
        }
    )*};
}

pub(crate) use {converted, structs};

// The default methods of `EntryCodec` pass `Self`, which may be unsized.
impl<C: TypeConfig, K: EntryCodec<C> + ?Sized> Field<C, K> for Membership<C> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let MembershipFields { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors } =
            MembershipFields::from(self);
        let marker = if ancestors.is_empty() { cluster } else { FORMAT_3 };
        [incoming, outgoing, retiring].iter().try_for_each(|ids| Field::<C, K>::put(ids, out))?;
        Field::<C, K, _>::put(&((nodes, goal), (marker, (stores, zones))), out)?;
        if marker == FORMAT_3 {
            Field::<C, K>::put(&cluster, out)?;
            put_u64(ancestors.len() as u64, out);
            ancestors.iter().try_for_each(|id| Field::<C, K>::put(id, out))?;
        }
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let take_ids = <BTreeSet<C::NodeId> as Field<C, K>>::take;
        let (incoming, outgoing, retiring) = (take_ids(bytes)?, take_ids(bytes)?, take_ids(bytes)?);
        let (nodes, goal) = (Field::<C, K, _>::take(bytes)?, take_ids(bytes)?);
        let mut cluster: ClusterId = Field::<C, K>::take(bytes)?;
        let (stores, zones) = (Field::<C, K, _>::take(bytes)?, Field::<C, K, _>::take(bytes)?);
        let (take_id, mut ancestors) = (<ClusterId as Field<C, K>>::take, Vec::new());
        if cluster == FORMAT_3 {
            cluster = take_id(bytes)?;
            ancestors = (0..take_u64(bytes)?).map(|_| take_id(bytes)).collect::<Result<_, _>>()?;
        }
        Ok(MembershipFields { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors }
            .into())
    }
}

converted! {
    ClusterId as u128: |id| id.bits(), Self::new;
    StoreId as u128: |id| id.bits(), Self::new;
}

macro_rules! application_types {
    ($($marker:ident: $type:ty, $encode:ident, $decode:ident;)*) => {$(
        pub(crate) enum $marker {}

        impl<C: TypeConfig, K: EntryCodec<C> + ?Sized> Field<C, K, $marker> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                // In place, since the length nearly always takes one byte.
                out.push(0);
                let start = out.len();
                K::$encode(self, out)?;
                match out.len() - start {
                    length @ ..0x80 => out[start - 1] = length as u8,
                    _ => {
                        let encoded = out.split_off(start);
                        out.pop();
                        put_bytes(&[encoded], out);
                    }
                }
                Ok(())
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                K::$decode(take_bytes(bytes)?)
            }
        }
    )*};
}

application_types! {
    AsNodeId: C::NodeId, encode_node_id, decode_node_id;
    AsNode: C::Node, encode_node, decode_node;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl<C: TypeConfig, K: EntryCodec<C> + ?Sized> Field<C, K> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                put_varint((*self).into(), out);
                Ok(())
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                take_varint(bytes)?.try_into().map_err(CodecError::new)
            }
        }
    )*};
}

integers!(u32, u128);

/// Most fields are of this type, so it avoids the arithmetic of `u128`.
impl<C, K: ?Sized> Field<C, K> for u64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_u64(*self, out);
        Ok(())
    }

    #[inline]
    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        take_u64(bytes)
    }
}

impl<C, K: ?Sized> Field<C, K> for bool {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.push((*self).into());
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        take_flag(bytes)
    }
}

impl<C, K: ?Sized> Field<C, K> for String {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_bytes(&[self], out);
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Self::from_utf8(take_bytes(bytes)?.to_vec()).map_err(CodecError::new)
    }
}

impl<C, K: ?Sized, M, T: Field<C, K, M>> Field<C, K, (M,)> for Box<T> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        T::put(self, out)
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        T::take(bytes).map(Self::new)
    }
}

impl<C, K: ?Sized, M, T: Field<C, K, M>> Field<C, K, (M,)> for Option<T> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.push(self.is_some().into());
        self.as_ref().map_or(Ok(()), |value| value.put(out))
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(if take_flag(bytes)? { Some(T::take(bytes)?) } else { None })
    }
}

impl<C, K: ?Sized, M, N, T: Field<C, K, M>, E: Field<C, K, N>> Field<C, K, (M, N)> for Result<T, E> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.push(self.is_err().into());
        match self {
            Ok(value) => value.put(out),
            Err(error) => error.put(out),
        }
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        if take_flag(bytes)? { E::take(bytes).map(Err) } else { T::take(bytes).map(Ok) }
    }
}

impl<C, K: ?Sized, M, N, A: Field<C, K, M>, B: Field<C, K, N>> Field<C, K, (M, N)> for (A, B) {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.0.put(out)?;
        self.1.put(out)
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok((A::take(bytes)?, B::take(bytes)?))
    }
}

impl<C, K: ?Sized> Field<C, K> for Vec<u8> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_bytes(&[self], out);
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(take_bytes(bytes)?.to_vec())
    }
}

impl<C: TypeConfig, K: EntryCodec<C> + ?Sized, T: Field<C, K> + Copy + Default, const N: usize> Field<C, K>
    for [T; N]
{
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.iter().try_for_each(|number| Field::<C, K>::put(number, out))
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let mut numbers = [T::default(); N];
        for number in &mut numbers {
            *number = Field::<C, K>::take(bytes)?;
        }
        Ok(numbers)
    }
}

impl<C: TypeConfig, K: EntryCodec<C> + ?Sized> Field<C, K> for BTreeSet<C::NodeId> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_varint(self.len() as u128, out);
        self.iter().try_for_each(|id| Field::<C, K, AsNodeId>::put(id, out))
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let mut ids = Self::new();
        for _ in 0..take_length(bytes)? {
            let id = Field::<C, K, AsNodeId>::take(bytes)?;
            if !ids.insert(id) {
                return Err(repeated::<C, K>(id));
            }
        }
        Ok(ids)
    }
}

impl<C: TypeConfig, K: EntryCodec<C> + ?Sized, M, T: Field<C, K, M>> Field<C, K, (M,)>
    for BTreeMap<C::NodeId, T>
{
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_varint(self.len() as u128, out);
        for (id, value) in self {
            Field::<C, K, AsNodeId>::put(id, out)?;
            value.put(out)?;
        }
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let mut values = Self::new();
        for _ in 0..take_length(bytes)? {
            let id = Field::<C, K, AsNodeId>::take(bytes)?;
            if values.insert(id, T::take(bytes)?).is_some() {
                return Err(repeated::<C, K>(id));
            }
        }
        Ok(values)
    }
}

/// Merging the two ids would shrink the quorum.
fn repeated<C: TypeConfig, K: EntryCodec<C> + ?Sized>(id: C::NodeId) -> CodecError {
    CodecError(format!("codec {} decodes two node ids as {id}", K::NAME))
}

/// Appends `parts` as one byte string.
pub(crate) fn put_bytes(parts: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    let length: usize = parts.iter().map(|part| part.as_ref().len()).sum();
    put_u64(length as u64, out);
    out.reserve(length);
    parts.iter().for_each(|part| out.extend_from_slice(part.as_ref()));
}

pub(crate) fn take_bytes(bytes: &mut Bytes) -> Result<Bytes, CodecError> {
    take_length(bytes).map(|length| bytes.split_to(length))
}

fn take_length(bytes: &mut Bytes) -> Result<usize, CodecError> {
    match take_u64(bytes)? {
        length if length <= bytes.len() as u64 => Ok(length as usize),
        length => {
            Err(CodecError(format!("a length of {length} exceeds the remaining {} bytes", bytes.len())))
        }
    }
}

pub(crate) fn take_flag(bytes: &mut Bytes) -> Result<bool, CodecError> {
    match take_u64(bytes)? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(CodecError(format!("a flag is {other}, not 0 or 1"))),
    }
}

pub(crate) fn put_varint(mut number: u128, out: &mut Vec<u8>) {
    while 0x80 <= number {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(crate) fn put_u64(mut number: u64, out: &mut Vec<u8>) {
    while 0x80 <= number {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(crate) fn take_u64(bytes: &mut Bytes) -> Result<u64, CodecError> {
    let mut number = 0;
    // Nine bytes cannot overflow.
    for (at, byte) in bytes.iter().take(9).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            bytes.advance(at + 1);
            return Ok(number);
        }
    }
    take_varint(bytes)?.try_into().map_err(CodecError::new)
}

pub(crate) fn take_varint(bytes: &mut Bytes) -> Result<u128, CodecError> {
    let mut number = 0;
    for shift in (0..u128::BITS).step_by(7) {
        let byte = bytes.try_get_u8().map_err(|_| CodecError::new("a field is missing"))?;
        let bits = u128::from(byte & 0x7f);
        if bits.leading_zeros() < shift {
            break;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(CodecError::new("a number has more than 128 bits"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Plain, U64};

    fn take<T: Field<U64, Plain>>(bytes: &[u8]) -> Option<T> {
        T::take(&mut Bytes::copy_from_slice(bytes)).ok()
    }

    #[test]
    fn a_number_decodes_only_as_a_type_that_holds_it() {
        for number in (0..128).flat_map(|shift| [1 << shift, u128::MAX >> shift]).chain([0]) {
            let mut bytes = Vec::new();
            put_varint(number, &mut bytes);
            #[cfg(feature = "postcard")]
            assert_eq!(bytes, postcard::to_vec(&number).unwrap());
            assert_eq!(take(&bytes), Some(number));
            assert_eq!(take(&bytes), u64::try_from(number).ok());
            assert_eq!(take(&bytes), u32::try_from(number).ok());
            assert_eq!(take(&bytes), (number <= 1).then_some(number == 1));
        }
        assert_eq!(take::<u128>(&[&[0x80; 18][..], &[4]].concat()), None);
    }
}
