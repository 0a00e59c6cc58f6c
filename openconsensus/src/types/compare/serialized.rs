//! Hashes a value through its `Serialize` implementation, ignoring the order of maps and sets.

use std::any::type_name;
use std::hash::Hasher;
use std::io;

use serde::ser::{self, Serialize, Serializer};
use siphasher::sip128::{Hasher128, SipHasher13};

use super::super::codec_error::CodecError;

use super::digest::{Layouts, StateDigest, write_field};

/// How many values are hashed between two checks for cancellation.
const VALUES_PER_CHECK: u64 = 4096;

/// The modules of types that serialize as their first parameter does.
const WRAPPERS: [&str; 4] = ["alloc::boxed::", "alloc::rc::", "alloc::sync::", "core::iter::adapters::"];

impl StateDigest {
    /// The digest of what `state` serializes. It allocates nothing.
    ///
    /// The order within a map is ignored, as is that within a set or heap. Serde presents those two as
    /// sequences, so they are recognised by the name of their type: it ends in `Set` or `Heap`, or is generic
    /// and contains `Hash`. Any other sequence keeps its order.
    ///
    /// A hash map that is first copied into a `Vec`, as with `serde(into)`, looks like any `Vec`. Sort it, or
    /// equal states get different digests.
    ///
    /// It also notes the names of each struct's fields, so a comparison gives no verdict on a build that has
    /// added or removed one.
    ///
    /// # Errors
    ///
    /// Serialization fails.
    pub fn of<T: Serialize + ?Sized>(state: &T) -> io::Result<Self> {
        Self::of_while(state, &|| true)
    }

    /// Like [`of`](Self::of), but fails soon after `is_wanted` returns false.
    ///
    /// # Errors
    ///
    /// Serialization fails or is cancelled.
    pub fn of_while<T: Serialize + ?Sized>(state: &T, is_wanted: &dyn Fn() -> bool) -> io::Result<Self> {
        let (hasher, layouts) = (SipHasher13::new(), Layouts::default());
        let mut digester = Digester { hasher, type_name: "", layout: 0, layouts, values: 0, is_wanted };
        // Tells a value without structs from bytes.
        digester.note_layout();
        digester.value(state).map_err(|error| io::Error::other(error.0))?;
        let mut digest = Self::from_bits(digester.hasher.finish128().as_u128());
        digest.layouts = digester.layouts;
        Ok(digest)
    }
}

/// Whether the type named `name`, or the collection that it points to or iterates, has no meaningful order.
/// The name of a type without parameters counts only if it `lists_several` elements one by one.
fn is_unordered(name: &str, lists_several: bool) -> bool {
    let (outer, parameters) = name.split_once('<').unwrap_or((name.trim_end_matches('>'), ""));
    let outer = outer.trim_start_matches('&');
    if WRAPPERS.iter().any(|wrapper| outer.starts_with(wrapper)) {
        return is_unordered(parameters, lists_several);
    }
    let last = outer.rsplit("::").next().unwrap_or(outer);
    let is_set = last.ends_with("Set") || last.ends_with("Heap");
    let is_hashed = last.contains("Hash") || outer.contains("::collections::hash::");
    // The name of a slice ends with that of its element type.
    !outer.starts_with('[')
        && if parameters.is_empty() { is_set && lists_several } else { is_set || is_hashed }
}

/// A serializer that hashes every call unambiguously: a tag, then the arguments.
struct Digester<'a> {
    hasher: SipHasher13,
    /// The type of the value being serialized.
    type_name: &'static str,
    /// A hash of the names in the innermost open value, or 0 if it has none.
    layout: u64,
    layouts: Layouts,
    values: u64,
    is_wanted: &'a dyn Fn() -> bool,
}

/// An open sequence, map, tuple or struct.
struct Compound<'a, 'b> {
    digester: &'a mut Digester<'b>,
    /// If it is unordered: the hasher of the enclosing value, and the sum of the elements so far.
    unordered: Option<(SipHasher13, u128)>,
    enclosing_layout: u64,
}

type Done = Result<(), CodecError>;

impl<'b> Digester<'b> {
    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        if self.values.is_multiple_of(VALUES_PER_CHECK) && !(self.is_wanted)() {
            return Err(CodecError::new("the digest was cancelled"));
        }
        self.values += 1;
        self.type_name = type_name::<T>();
        value.serialize(self)
    }

    fn put(&mut self, tag: u8, bytes: &[u8]) -> Done {
        self.hasher.write(&[tag]);
        write_field(&mut self.hasher, bytes);
        Ok(())
    }

    /// Adds a name to the layout, by FNV-1a.
    fn name(&mut self, name: &str) {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.layout = name.bytes().chain([0xff]).fold(self.layout, mix);
    }

    /// Sets eight bits. With 100 kinds of structs in a state, the filter then overlooks one change in 4,000.
    fn note_layout(&mut self) {
        let mut hash = self.layout;
        for _ in 0..8 {
            hash = (hash ^ hash >> 32).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.layouts.0[(hash >> 59) as usize] |= 1 << (hash >> 53 & 63);
        }
    }

    fn open(&mut self, tag: u8, variant: &str, is_unordered: bool) -> Result<Compound<'_, 'b>, CodecError> {
        self.put(tag, variant.as_bytes())?;
        let unordered = is_unordered.then(|| (std::mem::take(&mut self.hasher), 0));
        Ok(Compound { enclosing_layout: std::mem::take(&mut self.layout), digester: self, unordered })
    }

    fn open_struct(&mut self, name: &str, variant: &str, len: usize) -> Result<Compound<'_, 'b>, CodecError> {
        let fields = self.open(b'(', variant, false)?;
        fields.digester.layout = len as u64;
        [name, variant].into_iter().for_each(|name| fields.digester.name(name));
        Ok(fields)
    }
}

impl Compound<'_, '_> {
    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done {
        self.digester.value(key)
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.digester.value(value)?;
        if let Some((_, sum)) = &mut self.unordered {
            *sum = sum.wrapping_add(std::mem::take(&mut self.digester.hasher).finish128().as_u128());
        }
        Ok(())
    }

    fn close(self) -> Done {
        if self.digester.layout != 0 {
            self.digester.note_layout();
        }
        self.digester.layout = self.enclosing_layout;
        let Some((enclosing, sum)) = self.unordered else { return self.digester.put(b')', &[]) };
        self.digester.hasher = enclosing;
        self.digester.put(b'}', &sum.to_le_bytes())
    }
}

/// The width of a number does not matter, so that `usize` hashes alike on all platforms.
macro_rules! integers {
    ($tag:literal $wide:ty: $($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Done {
            self.put($tag, &<$wide>::from(value).to_le_bytes())
        }
    )*};
}

impl<'a, 'b> Serializer for &'a mut Digester<'b> {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Compound<'a, 'b>;
    type SerializeTuple = Compound<'a, 'b>;
    type SerializeTupleStruct = Compound<'a, 'b>;
    type SerializeTupleVariant = Compound<'a, 'b>;
    type SerializeMap = Compound<'a, 'b>;
    type SerializeStruct = Compound<'a, 'b>;
    type SerializeStructVariant = Compound<'a, 'b>;

    integers!(b'i' i128: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128));
    integers!(b'u' u128: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128));

    fn serialize_f32(self, value: f32) -> Done {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Done {
        // The sign and payload of a computed NaN depend on the CPU.
        let bits = if value.is_nan() { u64::MAX } else { value.to_bits() };
        self.put(b'f', &bits.to_le_bytes())
    }

    fn serialize_bool(self, value: bool) -> Done {
        self.put(b'?', &[value.into()])
    }

    fn serialize_char(self, value: char) -> Done {
        self.put(b'c', &u32::from(value).to_le_bytes())
    }

    fn serialize_str(self, value: &str) -> Done {
        // Data has a sized type. Serde passes a bare `str` for the tag of a variant, and for a field's name
        // under `flatten`.
        if self.type_name == "str" {
            self.name(value);
        }
        self.put(b's', value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.put(b'b', value)
    }

    fn serialize_none(self) -> Done {
        self.put(b'N', &[])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.put(b'S', &[])?;
        self.value(value)
    }

    fn serialize_unit(self) -> Done {
        self.put(b'U', &[])
    }

    fn serialize_unit_struct(self, _: &'static str) -> Done {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Done {
        self.put(b'U', variant.as_bytes())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Done {
        self.value(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Done {
        self.put(b'V', variant.as_bytes())?;
        self.value(value)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'[', "", is_unordered(self.type_name, len.is_none_or(|len| 1 < len)))
    }

    /// The standard collections come here, also from within a transparent wrapper or a `serialize_with`
    /// function.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Done {
        let mut sequence = self.open(b'[', "", is_unordered(type_name::<I>(), false))?;
        elements.into_iter().try_for_each(|element| sequence.element(&element))?;
        sequence.close()
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', "", false)
    }

    fn serialize_tuple_struct(self, name: &'static str, len: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open_struct(name, "", len)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'a, 'b>, CodecError> {
        self.open_struct(name, variant, len)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'a, 'b>, CodecError> {
        let map = self.open(b'{', "", true)?;
        // A struct with `flatten` has no length, and a layout even if it skips all fields.
        map.digester.layout = len.is_none().into();
        Ok(map)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open_struct(name, "", 0)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'b>, CodecError> {
        self.open_struct(name, variant, 0)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compounds {
    ($($trait:ident { $($method:ident($($field:ident)?) => $hash:ident)* })*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = ();
            type Error = CodecError;

            $($(fn skip_field(&mut self, $field: &'static str) -> Done {
                self.digester.name($field);
                Ok(())
            })?

            fn $method<T: Serialize + ?Sized>(&mut self, $($field: &'static str,)? value: &T) -> Done {
                $(self.digester.name($field);
                self.digester.put(b':', $field.as_bytes())?;)?
                self.$hash(value)
            })*

            fn end(self) -> Done {
                self.close()
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() => element }
    SerializeMap { serialize_key() => key serialize_value() => element }
    SerializeTuple { serialize_element() => element }
    SerializeTupleStruct { serialize_field() => element }
    SerializeTupleVariant { serialize_field() => element }
    SerializeStruct { serialize_field(field) => element }
    SerializeStructVariant { serialize_field(field) => element }
}

#[cfg(test)]
mod tests;
