//! Compares two values by what they serialize, so that commands need no `PartialEq`.
//!
//! Comparing their encodings would not do. A format may write the same bytes for different values, such as `None` and `Some(None)`,
//! and different bytes for equal ones, such as two hash maps.

use std::fmt::{Debug, Display};
use std::mem::discriminant;

use serde::ser::{self, Serialize, Serializer};

use crate::types::CodecError;

/// How much of a value an error shows.
const SHOWN_CHARS_MAX: usize = 200;

/// Fails unless both values serialize the same variants, fields and scalars. The order within maps and sequences is ignored, because
/// hash sets serialize as sequences.
pub(super) fn check<T: Serialize + Debug>(original: &T, decoded: &T) -> Result<(), CodecError> {
    // Untagged variants of the same shape serialize alike. `Debug` tells them apart, and equates the variants of a `Cow`.
    let is_same_variant =
        discriminant(original) == discriminant(decoded) || shown(original) == shown(decoded);
    if is_same_variant && serialize_alike(original, decoded)? {
        return Ok(());
    }
    Err(CodecError(format!("`{}` is read back as `{}`", shown(original), shown(decoded))))
}

pub(super) fn serialize_alike<T: Serialize>(left: &T, right: &T) -> Result<bool, CodecError> {
    Ok(traces_match(left, right, false)? || traces_match(left, right, true)?)
}

fn traces_match<T: Serialize>(original: &T, decoded: &T, sorts: bool) -> Result<bool, CodecError> {
    let mut trace = Trace { out: Vec::with_capacity(1000), sorts };
    original.serialize(&mut trace)?;
    let middle = trace.out.len();
    decoded.serialize(&mut trace)?;
    Ok(trace.out[..middle] == trace.out[middle..])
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

/// A serializer that records every call unambiguously: a tag, then the arguments.
struct Trace {
    out: Vec<u8>,
    /// Whether the elements of maps and sequences are put into a canonical order.
    sorts: bool,
}

/// An open sequence, map, tuple or struct.
struct Compound<'a> {
    trace: &'a mut Trace,
    /// Where each element that is to be sorted starts.
    starts: Vec<usize>,
}

type Done = Result<(), CodecError>;
type Opened<'a> = Result<Compound<'a>, CodecError>;

impl Trace {
    #[inline]
    fn fixed(&mut self, tag: u8, bytes: &[u8]) -> Done {
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn sized(&mut self, tag: u8, bytes: &[u8]) -> Done {
        self.fixed(tag, &bytes.len().to_le_bytes())?;
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn variant(&mut self, index: u32) -> Done {
        self.fixed(b'V', &index.to_le_bytes())
    }

    #[inline]
    fn open(&mut self, tag: u8) -> Opened<'_> {
        self.out.push(tag);
        Ok(Compound { trace: self, starts: Vec::new() })
    }
}

impl Compound<'_> {
    fn ordered<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        value.serialize(&mut *self.trace)
    }

    fn unordered<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        if self.trace.sorts {
            self.starts.push(self.trace.out.len());
        }
        self.ordered(value)
    }

    fn close(mut self) -> Done {
        let out = &mut self.trace.out;
        if let Some(&first) = self.starts.first() {
            self.starts.push(out.len());
            let mut elements: Vec<_> = self.starts.windows(2).map(|pair| &out[pair[0]..pair[1]]).collect();
            elements.sort_unstable();
            let sorted = elements.concat();
            out[first..].copy_from_slice(&sorted);
        }
        out.push(b')');
        Ok(())
    }
}

macro_rules! numbers {
    ($($tag:literal $method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Done {
            self.fixed($tag, &value.to_le_bytes())
        }
    )*};
}

impl<'a> Serializer for &'a mut Trace {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    numbers! {
        0 serialize_i8(i8) 1 serialize_i16(i16) 2 serialize_i32(i32) 3 serialize_i64(i64) 4 serialize_i128(i128)
        5 serialize_u8(u8) 6 serialize_u16(u16) 7 serialize_u32(u32) 8 serialize_u64(u64) 9 serialize_u128(u128)
        10 serialize_f32(f32) 11 serialize_f64(f64)
    }

    fn serialize_bool(self, value: bool) -> Done {
        self.fixed(b'?', &[value.into()])
    }

    fn serialize_char(self, value: char) -> Done {
        self.fixed(b'c', &u32::from(value).to_le_bytes())
    }

    fn serialize_str(self, value: &str) -> Done {
        self.sized(b's', value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.sized(b'b', value)
    }

    fn serialize_none(self) -> Done {
        self.fixed(b'N', &[])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.out.push(b'S');
        value.serialize(self)
    }

    fn serialize_unit(self) -> Done {
        self.fixed(b'u', &[])
    }

    fn serialize_unit_struct(self, name: &'static str) -> Done {
        self.sized(b'U', name.as_bytes())
    }

    fn serialize_unit_variant(self, _: &'static str, index: u32, _: &'static str) -> Done {
        self.variant(index)?;
        self.serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Done {
        self.sized(b'T', name.as_bytes())?;
        value.serialize(self)
    }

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

    fn serialize_seq(self, _: Option<usize>) -> Opened<'a> {
        self.open(b'[')
    }

    fn serialize_tuple(self, _: usize) -> Opened<'a> {
        self.open(b'(')
    }

    fn serialize_tuple_struct(self, name: &'static str, len: usize) -> Opened<'a> {
        self.serialize_struct(name, len)
    }

    fn serialize_tuple_variant(self, _: &'static str, index: u32, _: &'static str, _: usize) -> Opened<'a> {
        self.variant(index)?;
        self.open(b'(')
    }

    fn serialize_map(self, _: Option<usize>) -> Opened<'a> {
        self.open(b'{')
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Opened<'a> {
        self.sized(b'T', name.as_bytes())?;
        self.open(b'(')
    }

    fn serialize_struct_variant(self, _: &'static str, index: u32, _: &'static str, _: usize) -> Opened<'a> {
        self.variant(index)?;
        self.open(b'(')
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($key:ident)?) => $record:ident)* })*) => {$(
        impl ser::$trait for Compound<'_> {
            type Ok = ();
            type Error = CodecError;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Done {
                $(self.trace.sized(b':', $key.as_bytes())?;)?
                self.$record(value)
            })*

            fn end(self) -> Done {
                self.close()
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
