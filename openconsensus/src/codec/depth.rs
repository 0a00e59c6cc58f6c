//! Decoding with a nesting limit.
//!
//! A recursive type, such as a batch of commands that may contain batches, is decoded recursively, so crafted
//! input could overflow the stack and abort the process. This module wraps a serde deserializer and every
//! visitor, seed and accessor that it uses, and counts the levels.

use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, Expected, MapAccess, SeqAccess,
    Unexpected, VariantAccess, Visitor,
};

use super::notes::{Nil, Notes};

pub(super) const TOO_DEEP: &str = "values are nested too deep";

/// The nesting limit of the supplied codecs.
pub(super) const LEVELS_MAX: u32 = 128;

/// Decodes a value whose parts are nested at most `levels` deep.
pub(super) fn deserialize<'de, T, D>(
    deserializer: D,
    levels: u32,
    notes: Option<&Notes>,
) -> Result<T, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    T::deserialize(Limited { inner: deserializer, levels, notes }).map_err(Aligned::into_inner)
}

/// A serde deserializer, visitor, seed or accessor, and how many levels it may still descend.
struct Limited<'a, T> {
    inner: T,
    levels: u32,
    notes: Option<&'a Notes>,
}

impl<'a, T> Limited<'a, T> {
    /// Wraps `inner` at the same level.
    #[inline]
    fn same_level<U>(&self, inner: U) -> Limited<'a, U> {
        Limited { inner, levels: self.levels, notes: self.notes }
    }

    /// Wraps `inner` one level deeper.
    #[inline]
    fn below<U, E: Error>(&self, inner: U) -> Result<Limited<'a, U>, E> {
        match self.levels.checked_sub(1) {
            Some(levels) => Ok(Limited { inner, levels, notes: self.notes }),
            None => Err(E::custom(TOO_DEEP)),
        }
    }
}

/// The error that the decoded type sees. Postcard's own error is one byte, so in a `Result` it shares a word
/// with the value, and each `?` copies the value in unaligned pieces. Aligning the error saves a seventh of
/// the time to decode a list of small structs.
#[derive(Debug)]
#[repr(align(8))]
struct Aligned<E>(E);

impl<E> Aligned<E> {
    #[inline]
    fn into_inner(self) -> E {
        self.0
    }
}

impl<E: fmt::Display> fmt::Display for Aligned<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E: Error> std::error::Error for Aligned<E> {}

impl<E: Error> Error for Aligned<E> {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(E::custom(message))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(E::invalid_type(without_value(found), expected))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(E::invalid_value(without_value(found), expected))
    }
}

/// serde quotes an unexpected value, as in `invalid type: string "a", expected u64`. That is the user's data,
/// and nodes log the error.
fn without_value(found: Unexpected<'_>) -> Unexpected<'_> {
    Unexpected::Other(match found {
        Unexpected::Bool(_) => "boolean",
        Unexpected::Unsigned(_) | Unexpected::Signed(_) => "integer",
        Unexpected::Float(_) => "floating point",
        Unexpected::Char(_) => "character",
        Unexpected::Str(_) => "string",
        // serde puts a 128-bit integer into this text.
        Unexpected::Other(_) => "value",
        _ => return found,
    })
}

macro_rules! forward_deserialize {
    ($($method:ident($($argument:ident: $type:ty),*) $(=> $note:ident)?)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            $(self.notes.inspect(|notes| notes.$note());)?
            let visitor = self.same_level(visitor);
            self.inner.$method($($argument,)* visitor).map_err(Aligned)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Limited<'_, D> {
    type Error = Aligned<D::Error>;

    forward_deserialize! {
        deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_f32() deserialize_f64() deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_newtype_struct(name: &'static str)
        deserialize_seq() => expect_items
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_map() => expect_items
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
        deserialize_identifier()
        deserialize_any() => buffer_value
        deserialize_ignored_any() => ignore_value
    }

    #[inline]
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        // MessagePack has an empty array here, which must not count as a nil.
        self.inner
            .deserialize_unit_struct(name, Limited { inner: visitor, levels: self.levels, notes: None })
            .map_err(Aligned)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! forward_visit {
    ($($method:ident($type:ty))*) => {$(
        #[inline]
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.$method(value).map_err(Aligned::into_inner)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Limited<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_visit! {
        visit_bool(bool)
        visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128)
        visit_f32(f32) visit_f64(f64) visit_char(char)
        visit_str(&str) visit_string(String)
        visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8]) visit_byte_buf(Vec<u8>)
    }

    #[inline]
    fn visit_borrowed_str<E: Error>(self, value: &'de str) -> Result<V::Value, E> {
        self.notes.inspect(|notes| notes.read_text(value));
        self.inner.visit_borrowed_str(value).map_err(Aligned::into_inner)
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        Nil::inside(self.notes.map_or(0, Notes::read_nil)).deserialize_option(self.inner)
    }

    #[inline]
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        Nil::inside(self.notes.map_or(0, Notes::read_nil)).deserialize_any(self.inner)
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        let deserializer = self.below(deserializer)?;
        self.inner.visit_some(deserializer).map_err(Aligned::into_inner)
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        let deserializer = self.below(deserializer)?;
        self.inner.visit_newtype_struct(deserializer).map_err(Aligned::into_inner)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.notes.inspect(|notes| notes.read_items(elements.size_hint()));
        let elements = self.same_level(elements);
        self.inner.visit_seq(elements).map_err(Aligned::into_inner)
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, pairs: A) -> Result<V::Value, A::Error> {
        self.notes.inspect(|notes| notes.read_items(pairs.size_hint()));
        let pairs = self.same_level(pairs);
        self.inner.visit_map(pairs).map_err(Aligned::into_inner)
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        let variant = self.same_level(variant);
        self.inner.visit_enum(variant).map_err(Aligned::into_inner)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Limited<'_, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        let deserializer = self.below(deserializer)?;
        self.inner.deserialize(deserializer).map_err(Aligned::into_inner)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Limited<'_, A> {
    type Error = Aligned<A::Error>;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Self::Error> {
        let seed = self.same_level(seed);
        self.inner.next_element_seed(seed).map_err(Aligned)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Limited<'_, A> {
    type Error = Aligned<A::Error>;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Self::Error> {
        let seed = self.same_level(seed);
        self.inner.next_key_seed(seed).map_err(Aligned)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Self::Error> {
        let seed = self.same_level(seed);
        self.inner.next_value_seed(seed).map_err(Aligned)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Limited<'a, A> {
    type Error = Aligned<A::Error>;
    type Variant = Limited<'a, A::Variant>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Self::Error> {
        let (value, variant) = self.inner.variant_seed(seed).map_err(Aligned)?;
        Ok((value, Limited { inner: variant, levels: self.levels, notes: self.notes }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Limited<'_, A> {
    type Error = Aligned<A::Error>;

    #[inline]
    fn unit_variant(self) -> Result<(), Self::Error> {
        self.inner.unit_variant().map_err(Aligned)
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Self::Error> {
        let seed = self.same_level(seed);
        self.inner.newtype_variant_seed(seed).map_err(Aligned)
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Self::Error> {
        let visitor = self.same_level(visitor);
        self.inner.tuple_variant(len, visitor).map_err(Aligned)
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let visitor = self.same_level(visitor);
        self.inner.struct_variant(fields, visitor).map_err(Aligned)
    }
}

#[cfg(test)]
#[cfg(feature = "postcard")]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Tree {
        Leaf,
        Many(Vec<Self>),
        One { inner: Option<Box<Self>> },
        Pair(Box<Self>, BTreeMap<String, Self>),
    }

    fn decoded(bytes: &[u8], levels: u32) -> Option<Tree> {
        deserialize(&mut postcard::Deserializer::from_bytes(bytes), levels, None).ok()
    }

    #[test]
    fn values_within_the_limit_round_trip() {
        let leaves = |key: &str| BTreeMap::from([(key.to_owned(), Tree::Leaf)]);
        let tree = Tree::Many(vec![
            Tree::One { inner: None },
            Tree::One { inner: Some(Box::new(Tree::Leaf)) },
            Tree::Pair(Box::new(Tree::Many(Vec::new())), leaves("x")),
        ]);
        let bytes = postcard::to_vec(&tree).unwrap();
        assert_eq!(decoded(&bytes, 10), Some(tree));
        assert!(decoded(&bytes, 2).is_none());
    }

    #[test]
    fn input_that_would_overflow_the_stack_is_rejected() {
        // Endlessly nested batches.
        for step in [&[1, 1][..], &[2, 1], &[3]] {
            assert!(decoded(&step.repeat(5_000_000), LEVELS_MAX).is_none());
        }
    }
}
