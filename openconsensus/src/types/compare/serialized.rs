//! Hashes a value through its `Serialize` implementation, ignoring the order of maps and sets.

use std::any::type_name;
use std::hash::Hasher;
use std::io;

use serde::ser::{self, Serialize, Serializer};
use siphasher::sip128::SipHasher13;

use super::super::codec_error::CodecError;

use super::digest::{StateDigest, write_field};

/// How many values are hashed between two checks for cancellation.
const VALUES_PER_CHECK: u64 = 4096;

/// The modules of types that serialize as their first parameter does.
const WRAPPERS: [&str; 4] = ["alloc::boxed::", "alloc::rc::", "alloc::sync::", "core::iter::adapters::"];

impl StateDigest {
    /// The digest of what `state` serializes. It allocates nothing.
    ///
    /// The order within a map is ignored, as is that within a set or heap. Serde presents those two as sequences, so they are
    /// recognised by the name of a generic type: it contains `Hash` or ends in `Set` or `Heap`. Any other sequence keeps its order.
    ///
    /// A hash map that is first copied into a `Vec`, as with `serde(into)`, looks like any `Vec`. Sort it, or equal states get
    /// different digests.
    ///
    /// # Errors
    ///
    /// Serialization fails. Or a type without parameters is named like a set or heap, and serializes several elements one by one, so
    /// that it is unknown whether their order counts. Let it pass its collection to `collect_seq`.
    pub fn of<T: Serialize + ?Sized>(state: &T) -> io::Result<Self> {
        Self::of_while(state, &|| true)
    }

    /// Like [`of`](Self::of), but fails soon after `is_wanted` returns false.
    ///
    /// # Errors
    ///
    /// Serialization fails or is cancelled.
    pub fn of_while<T: Serialize + ?Sized>(state: &T, is_wanted: &dyn Fn() -> bool) -> io::Result<Self> {
        let mut digester = Digester { hasher: SipHasher13::new(), type_name: "", values: 0, is_wanted };
        digester.value(state).map_err(|error| io::Error::other(error.0))?;
        let mut digest = Self::default();
        digest.add(&digester.hasher);
        Ok(digest)
    }
}

/// Whether the type named `name`, or the collection that it points to or iterates, has no meaningful order.
fn is_unordered(name: &str) -> bool {
    let (outer, parameters) = name.split_once('<').unwrap_or((name, ""));
    let outer = outer.trim_start_matches('&');
    if WRAPPERS.iter().any(|wrapper| outer.starts_with(wrapper)) {
        return is_unordered(parameters);
    }
    let last = outer.rsplit("::").next().unwrap_or(outer);
    let is_collection = last.contains("Hash") || last.ends_with("Set") || last.ends_with("Heap");
    // The name of a slice ends with that of its element type.
    !outer.starts_with('[')
        && !parameters.is_empty()
        && (is_collection || outer.contains("::collections::hash::"))
}

/// Whether the type named `name` may be a set that [`is_unordered`] misses. To ignore its order would change the digests of sorted sets,
/// which nodes of different releases compare.
fn may_be_unordered(name: &str) -> bool {
    let name = name.trim_end_matches('>');
    let is_set = name.ends_with("Set") || name.ends_with("Heap");
    let is_wrapper =
        |outer: &str| WRAPPERS.iter().any(|wrapper| outer.trim_start_matches('&').starts_with(wrapper));
    is_set && name.rsplit('<').skip(1).all(is_wrapper)
}

/// A serializer that hashes every call unambiguously: a tag, then the arguments.
struct Digester<'a> {
    hasher: SipHasher13,
    /// The type of the value being serialized.
    type_name: &'static str,
    values: u64,
    is_wanted: &'a dyn Fn() -> bool,
}

/// An open sequence, map, tuple or struct.
struct Compound<'a, 'b> {
    digester: &'a mut Digester<'b>,
    /// If it is unordered: the hasher of the enclosing value, and the sum of the elements so far.
    unordered: Option<(SipHasher13, StateDigest)>,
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

    fn open(&mut self, tag: u8, variant: &str, is_unordered: bool) -> Result<Compound<'_, 'b>, CodecError> {
        self.put(tag, variant.as_bytes())?;
        let unordered = is_unordered.then(|| (std::mem::take(&mut self.hasher), StateDigest::default()));
        Ok(Compound { digester: self, unordered })
    }
}

impl Compound<'_, '_> {
    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done {
        self.digester.value(key)
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.digester.value(value)?;
        if let Some((_, sum)) = &mut self.unordered {
            sum.add(&std::mem::take(&mut self.digester.hasher));
        }
        Ok(())
    }

    fn close(self) -> Done {
        let Some((enclosing, sum)) = self.unordered else { return self.digester.put(b')', &[]) };
        self.digester.hasher = enclosing;
        self.digester.put(b'}', &sum.bits().to_le_bytes())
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
        if len.is_none_or(|len| 1 < len) && may_be_unordered(self.type_name) {
            return Err(CodecError(format!(
                "cannot tell whether the order of `{}` counts; serialize it with `collect_seq`",
                self.type_name
            )));
        }
        self.open(b'[', "", is_unordered(self.type_name))
    }

    /// The standard collections come here, also from within a transparent wrapper or a `serialize_with` function.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Done {
        let mut sequence = self.open(b'[', "", is_unordered(type_name::<I>()))?;
        elements.into_iter().try_for_each(|element| sequence.element(&element))?;
        sequence.close()
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', "", false)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', "", false)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', variant, false)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'{', "", true)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', "", false)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'b>, CodecError> {
        self.open(b'(', variant, false)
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

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: &'static str,)? value: &T) -> Done {
                $(self.digester.put(b':', $field.as_bytes())?;)?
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
