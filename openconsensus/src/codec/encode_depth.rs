//! Encoding with a limit on how deep values may be nested, so that a recursive value fails instead of
//! overflowing the stack.

use serde::ser::{self, Error, Serialize, Serializer};

use super::depth::TOO_DEEP;
use super::equivalence::{collect_bytes, is_byte};
use super::notes::Notes;

/// The least limit of the supplied codecs. It is above the decoder's, which does not count `Some` and
/// newtypes in buffered content.
pub(super) const LEVELS_MAX: u32 = 512;

/// Wraps a value so that it serializes only if its parts are nested at most `levels` deep.
pub(super) fn limited<'a, T>(value: &'a T, levels: u32, notes: Option<&'a Notes>) -> impl Serialize
where
    T: Serialize + ?Sized,
{
    Limited { inner: value, levels, somes: 0, notes }
}

/// Most writes are a marker or a small number. Without LTO, `extend_from_slice` calls `memcpy` even for
/// those.
#[inline(always)]
pub(super) fn extend(out: &mut Vec<u8>, bytes: &[u8]) {
    match *bytes {
        [only] => out.push(only),
        _ => out.extend_from_slice(bytes),
    }
}

/// A value, serializer or open compound, and how many levels it may still descend.
struct Limited<'a, T> {
    inner: T,
    levels: u32,
    /// How many `Some` enclose it with nothing but newtypes between them.
    somes: u8,
    notes: Option<&'a Notes>,
}

impl<'a, T> Limited<'a, T> {
    #[inline]
    fn below<U, E: Error>(&self, inner: U, somes: u8) -> Result<Limited<'a, U>, E> {
        let levels = self.levels.checked_sub(1).ok_or_else(|| E::custom(TOO_DEEP))?;
        Ok(Limited { inner, levels, somes, notes: self.notes })
    }

    #[inline]
    fn note_nil(&self) {
        if let Some(notes) = self.notes {
            notes.write_nil(self.somes);
        }
    }
}

impl<T: Serialize + ?Sized> Serialize for Limited<'_, &T> {
    #[inline]
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Limited { inner, levels: self.levels, somes: self.somes, notes: self.notes })
    }
}

macro_rules! forward_scalars {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )*};
}

macro_rules! forward_compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident $(, $length:ident)?;)*) => {$(
        type $compound = Limited<'a, S::$compound>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            $(self.notes.inspect(|notes| notes.note_length($length));)?
            Ok(Limited { inner: self.inner.$method($($argument),*)?, levels: self.levels, somes: 0, notes: self.notes })
        }
    )*};
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Limited<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    forward_scalars! {
        serialize_bool(value: bool) serialize_char(value: char) serialize_f32(value: f32) serialize_f64(value: f64)
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32) serialize_i64(value: i64)
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32) serialize_u64(value: u64)
        serialize_i128(value: i128) serialize_u128(value: u128) serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_unit_struct(name: Name) serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    forward_compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq, len;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap, len;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }

    #[inline]
    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.note_nil();
        self.inner.serialize_none()
    }

    #[inline]
    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.note_nil();
        self.inner.serialize_unit()
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let value = self.below(value, self.somes.saturating_add(1))?;
        self.inner.serialize_some(&value)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = self.below(value, self.somes)?;
        self.inner.serialize_newtype_struct(name, &value)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = self.below(value, 0)?;
        self.inner.serialize_newtype_variant(name, index, variant, &value)
    }

    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<S::Ok, S::Error> {
        let mut elements = elements.into_iter();
        let (least, most) = elements.size_hint();
        let length = most.filter(|most| *most == least);
        // Of the two formats, only postcard is not human-readable. It writes a sequence of bytes exactly as a
        // byte string.
        if is_byte::<I::Item>() && !self.is_human_readable() && length.is_some() && 0 < self.levels {
            return self.inner.serialize_bytes(&collect_bytes(elements));
        }
        let mut sequence = self.serialize_seq(length)?;
        elements.try_for_each(|element| ser::SerializeSeq::serialize_element(&mut sequence, &element))?;
        ser::SerializeSeq::end(sequence)
    }

    #[inline]
    fn collect_str<T: std::fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.collect_str(value)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($key:ident)?))* })*) => {$(
        impl<S: ser::$trait> ser::$trait for Limited<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                let value = self.below(value, 0)?;
                self.inner.$method($($key,)? &value)
            })*

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeStruct { serialize_field(key) }
    SerializeStructVariant { serialize_field(key) }
}
