//! Compares two values by what they serialize, so that commands need no `PartialEq`.
//!
//! Comparing their encodings would not do. A format may write the same bytes for different values, such as
//! `None` and `Some(None)`, and different bytes for equal ones, such as two hash maps.

mod digest;
#[cfg(feature = "msgpack")]
mod record;
mod sinks;

use std::any::type_name;
use std::fmt::{Debug, Display};
use std::mem::discriminant;

use serde::ser::{self, Serialize, Serializer};

use crate::types::CodecError;

use digest::Digest;
use sinks::{Byte, Canonical, Sink};

/// How much of a value an error shows.
const SHOWN_CHARS_MAX: usize = 200;

/// Fails unless both values serialize the same variants, fields and scalars. The order within maps and
/// sequences is ignored, because hash sets serialize as sequences. Each command passes through here, so equal
/// [digests](Digest) count as proof.
pub(super) fn check<T: Serialize + Debug>(original: &T, decoded: &T) -> Result<(), CodecError> {
    if are_equivalent(original, decoded)? {
        return Ok(());
    }
    Err(CodecError(format!("`{}` is read back as `{}`", shown(original), shown(decoded))))
}

/// As [`check`]. The error shows no value, because it goes to the log and not to the caller.
#[cfg(any(feature = "msgpack", feature = "postcard"))]
pub(super) fn check_response<T: Serialize + Debug>(original: &T, decoded: &T) -> Result<(), CodecError> {
    if are_equivalent(original, decoded)? {
        return Ok(());
    }
    Err(CodecError(format!("a `{}` is read back as another value", type_name::<T>())))
}

#[inline]
fn are_equivalent<T: Serialize + Debug>(original: &T, decoded: &T) -> Result<bool, CodecError> {
    // Untagged variants of the same shape serialize alike. `Debug` tells them apart, and equates the variants
    // of a `Cow`.
    let is_same_variant =
        discriminant(original) == discriminant(decoded) || shown(original) == shown(decoded);
    Ok(is_same_variant && (have_one_digest(original, decoded)? || sort_alike(original, decoded)?))
}

/// The exact form of the comparison in [`check`].
#[cfg(feature = "msgpack")]
pub(super) fn serialize_alike<T: Serialize>(left: &T, right: &T) -> Result<bool, CodecError> {
    let record = trace(left, record::Record::new())?;
    // Most values serialize in the same order, which needs neither a second buffer nor sorting.
    Ok(trace(right, record::Comparison::with(&record))?.is_equal() || sort_alike(left, right)?)
}

fn have_one_digest<T: Serialize>(left: &T, right: &T) -> Result<bool, CodecError> {
    Ok(trace(left, Digest::default())? == trace(right, Digest::default())?)
}

#[cold]
fn sort_alike<T: Serialize>(left: &T, right: &T) -> Result<bool, CodecError> {
    Ok(trace(left, Canonical::default())? == trace(right, Canonical::default())?)
}

/// Whether these are the elements of a plain `Vec<u8>`, which serde visits one by one. Only the name reveals
/// that type.
#[inline(always)]
pub(super) fn is_byte<T>() -> bool {
    type_name::<T>() == type_name::<&u8>()
}

/// Gathers elements for which [`is_byte`] holds. This compiles to a copy.
#[inline]
pub(super) fn collect_bytes(elements: impl IntoIterator<Item: Serialize>) -> Vec<u8> {
    elements.into_iter().map(|element| trace(&element, Byte(0)).expect("a byte serializes").0).collect()
}

#[inline]
fn trace<T: Serialize, S: Sink>(value: &T, sink: S) -> Result<S, CodecError> {
    let mut trace = Trace(sink);
    value.serialize(&mut trace).map_err(|error| *error.0)?;
    Ok(trace.0)
}

fn shown(value: &dyn Debug) -> String {
    let mut text = format!("{value:?}");
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS_MAX) {
        text.replace_range(end.., "...");
    }
    text
}

impl ser::Error for CodecError {
    fn custom<T: Display>(message: T) -> Self {
        Self::new(message)
    }
}

/// Boxed, so that a result fits into a register.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Failed(Box<CodecError>);

impl ser::Error for Failed {
    fn custom<T: Display>(message: T) -> Self {
        Self(CodecError::new(message).into())
    }
}

/// A serializer that writes every call unambiguously: a tag, then the arguments.
struct Trace<S>(S);

type Done = Result<(), Failed>;
type Opened<T> = Result<T, Failed>;

impl<S: Sink> Trace<S> {
    #[inline(always)]
    fn fixed<const N: usize>(&mut self, tag: u8, bytes: [u8; N]) -> Done {
        self.0.write_scalar(tag, bytes);
        Ok(())
    }

    #[inline]
    fn sized(&mut self, tag: u8, bytes: &[u8]) -> Done {
        self.fixed(tag, bytes.len().to_le_bytes())?;
        self.0.write(b'"', bytes);
        Ok(())
    }

    #[inline(always)]
    fn name(&mut self, tag: u8, name: &'static str) -> Done {
        if S::IS_CANONICAL {
            return self.sized(tag, name.as_bytes());
        }
        self.0.write_name(tag, name);
        Ok(())
    }

    #[inline]
    fn variant(&mut self, index: u32) -> Done {
        self.fixed(b'V', index.to_le_bytes())
    }

    #[inline]
    fn open(&mut self, tag: u8) -> Opened<&mut Self> {
        self.fixed(tag, [])?;
        self.0.open();
        Ok(self)
    }

    #[inline]
    fn ordered<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        value.serialize(self)
    }

    #[inline]
    fn unordered<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.0.begin_unordered();
        value.serialize(self)
    }
}

macro_rules! numbers {
    ($($tag:literal $method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Done {
            self.fixed($tag, value.to_le_bytes())
        }
    )*};
}

impl<S: Sink> Serializer for &mut Trace<S> {
    type Ok = ();
    type Error = Failed;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers! {
        0 serialize_i8(i8) 1 serialize_i16(i16) 2 serialize_i32(i32) 3 serialize_i64(i64) 4 serialize_i128(i128)
        5 serialize_u8(u8) 6 serialize_u16(u16) 7 serialize_u32(u32) 8 serialize_u64(u64) 9 serialize_u128(u128)
        10 serialize_f32(f32) 11 serialize_f64(f64)
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Done {
        self.fixed(b'?', [value.into()])
    }

    #[inline]
    fn serialize_char(self, value: char) -> Done {
        self.fixed(b'c', u32::from(value).to_le_bytes())
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Done {
        self.sized(b's', value.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.sized(b'b', value)
    }

    #[inline]
    fn serialize_none(self) -> Done {
        self.fixed(b'N', [])
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.fixed(b'S', [])?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_unit(self) -> Done {
        self.fixed(b'u', [])
    }

    #[inline]
    fn serialize_unit_struct(self, name: &'static str) -> Done {
        self.name(b'U', name)
    }

    #[inline]
    fn serialize_unit_variant(self, _: &'static str, index: u32, _: &'static str) -> Done {
        self.variant(index)?;
        self.serialize_unit()
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Done {
        self.name(b'T', name)?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Done {
        self.variant(index)?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Opened<Self> {
        self.open(b'[')
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Opened<Self> {
        self.open(b'(')
    }

    #[inline]
    fn serialize_tuple_struct(self, name: &'static str, len: usize) -> Opened<Self> {
        self.serialize_struct(name, len)
    }

    #[inline]
    fn serialize_tuple_variant(self, _: &'static str, index: u32, _: &'static str, _: usize) -> Opened<Self> {
        self.variant(index)?;
        self.open(b'(')
    }

    #[inline]
    fn serialize_map(self, _: Option<usize>) -> Opened<Self> {
        self.open(b'{')
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, _: usize) -> Opened<Self> {
        self.name(b'T', name)?;
        self.open(b'(')
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Opened<Self> {
        self.variant(index)?;
        self.open(b'(')
    }

    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Done {
        if !S::IS_CANONICAL && is_byte::<I::Item>() {
            return self.sized(b'B', &collect_bytes(elements));
        }
        self.open(b'[')?;
        elements.into_iter().try_for_each(|element| self.unordered(&element))?;
        ser::SerializeSeq::end(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($key:ident)?) => $record:ident)* })*) => {$(
        impl<S: Sink> ser::$trait for &mut Trace<S> {
            type Ok = ();
            type Error = Failed;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Done {
                $(self.name(b':', $key)?;)?
                self.$record(value)
            })*

            #[inline]
            fn end(self) -> Done {
                self.0.close();
                self.fixed(b')', [])
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() => unordered }
    SerializeMap { serialize_key() => unordered serialize_value() => ordered }
    SerializeTuple { serialize_element() => ordered }
    SerializeTupleStruct { serialize_field() => ordered }
    SerializeTupleVariant { serialize_field() => ordered }
    SerializeStruct { serialize_field(key) => ordered }
    SerializeStructVariant { serialize_field(key) => ordered }
}

#[cfg(test)]
#[cfg(feature = "msgpack")]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Both comparisons must agree.
    fn alike<T: Serialize>(left: T, right: T) -> bool {
        let is_alike = serialize_alike(&left, &right).unwrap();
        assert_eq!(have_one_digest(&left, &right).unwrap() || sort_alike(&left, &right).unwrap(), is_alike);
        is_alike
    }

    /// A codec loses the same part of each element, and such regular differences cancel in a weak hash.
    #[test]
    fn repetitions_of_any_element_have_distinct_digests() {
        let mut digests = BTreeSet::new();
        for element in
            [None, Some(None), Some(Some(None)), Some(Some(Some(0_u64))), Some(Some(Some(u64::MAX)))]
        {
            for count in 1..600 {
                assert!(
                    digests.insert(trace(&vec![element; count], Digest::default()).unwrap()),
                    "{count} of {element:?}"
                );
            }
        }
    }

    #[test]
    fn any_flipped_bit_of_a_string_changes_the_digest() {
        for length in (1..20).chain(127..130).chain(255..258) {
            let zeroes = vec![0_u8; length];
            for bit in 0..8 * length {
                let mut changed = zeroes.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(!have_one_digest(&zeroes, &changed).unwrap(), "bit {bit} of {length} bytes");
            }
        }
    }

    #[test]
    fn swapped_words_of_a_long_string_change_the_digest() {
        let bytes: Vec<u8> = (0..=255).collect();
        for (one, other) in (0..32).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let mut swapped = bytes.clone();
            swapped.as_chunks_mut::<8>().0.swap(one, other);
            assert!(!have_one_digest(&bytes, &swapped).unwrap(), "words {one} and {other}");
        }
    }

    /// All such frames have one CRC-32.
    #[test]
    fn frames_that_end_in_their_checksum_have_distinct_digests() {
        for length in [20, 252, 1020] {
            let [one, other] = [1, 2].map(|byte| {
                let payload = vec![byte; length];
                [&payload[..], &crc32fast::hash(&payload).to_le_bytes()].concat()
            });
            assert!(!have_one_digest(&one, &other).unwrap(), "{length} bytes");
        }
    }

    #[test]
    fn one_different_element_is_found_wherever_the_record_grows() {
        for length in (250..260).chain(2300..2310) {
            let zeroes = vec![0_i8; length];
            let changed = [&zeroes[1..], &[1]].concat();
            assert!(alike(&zeroes, &zeroes));
            assert!(!alike(&changed, &zeroes) && !alike(&zeroes, &changed));
            assert!(!alike(&zeroes[1..], &zeroes[..]) && !alike(&zeroes[..], &zeroes[1..]));
            assert!(!alike("a".repeat(2 * length) + "a", "a".repeat(2 * length) + "b"));
            assert!(!alike([vec![0_u8; length], vec![1]].concat(), vec![0; length + 1]));
        }
    }

    #[test]
    fn names_are_compared_by_their_text() {
        struct Named(&'static str);
        impl Serialize for Named {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_unit_struct(self.0)
            }
        }
        let text = "abab";
        assert!(alike(Named(&text[..2]), Named(&text[2..])));
        assert!(!alike(Named(&text[..2]), Named(&text[1..3])));
        assert!(!alike(Named(&text[..2]), Named(text)));
    }

    #[test]
    fn order_matters_in_tuples_but_not_in_sequences() {
        assert!(alike(vec![(1, vec![2, 3]), (4, vec![])], vec![(4, vec![]), (1, vec![3, 2])]));
        assert!(alike(vec![1_u8, 2], vec![2, 1]));
        assert!(!alike(vec![(1, 2)], vec![(2, 1)]));
        assert!(!alike(vec![vec![1], vec![2]], vec![vec![1, 2], vec![]]));
    }
}
