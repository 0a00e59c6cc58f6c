//! Finds a field that a MessagePack value lost when it was decoded and encoded again.
//!
//! serde ignores unknown fields, and inside `tag`, `untagged` and `flatten` it does not even tell the deserializer. A replica that
//! ignored a field of a command would diverge.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::CodecError;

/// A field of `original` that `encoded_again` lacks, unless its value is null, zero, false or empty: a newer writer emits those for
/// fields that it does not use. Both values must have passed the depth limit.
pub(super) fn find_dropped<'a>(
    original: &'a [u8],
    encoded_again: &[u8],
) -> Result<Option<&'a str>, CodecError> {
    if original == encoded_again {
        return Ok(None);
    }
    let (before, after) = (count(original)?, count(encoded_again)?);
    // A field that is read by an alias changes its name, but not the total.
    if before.values().sum::<usize>() <= after.values().sum() {
        return Ok(None);
    }
    Ok(before.into_iter().find(|(name, count)| after.get(name) < Some(count)).map(|(name, _)| name))
}

fn count(bytes: &[u8]) -> Result<BTreeMap<&str, usize>, CodecError> {
    let mut counts = Counts::default();
    counts.deserialize(&mut rmp_serde::Deserializer::from_read_ref(bytes)).map_err(CodecError::new)?;
    Ok(counts.0)
}

/// How often each string key has a value that is set.
#[derive(Default)]
struct Counts<'de>(BTreeMap<&'de str, usize>);

/// What the walk keeps of a value.
struct Seen<'de> {
    is_set: bool,
    text: Option<&'de str>,
}

fn seen<E>(is_set: bool) -> Result<Seen<'static>, E> {
    Ok(Seen { is_set, text: None })
}

impl<'de> DeserializeSeed<'de> for &mut Counts<'de> {
    type Value = Seen<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Seen<'de>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Counts<'de> {
    type Value = Seen<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: Error>(self) -> Result<Seen<'de>, E> {
        seen(false)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Seen<'de>, E> {
        seen(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Seen<'de>, E> {
        seen(value != 0)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Seen<'de>, E> {
        seen(value != 0)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Seen<'de>, E> {
        seen(value != 0.0)
    }

    fn visit_bytes<E: Error>(self, value: &[u8]) -> Result<Seen<'de>, E> {
        // 128-bit integers are encoded as bytes.
        seen(!value.is_empty() && value != [0; 16])
    }

    fn visit_borrowed_str<E: Error>(self, value: &'de str) -> Result<Seen<'de>, E> {
        Ok(Seen { is_set: !value.is_empty(), text: Some(value) })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, extension: D) -> Result<Seen<'de>, D::Error> {
        self.deserialize(extension)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Seen<'de>, A::Error> {
        let mut is_set = false;
        while elements.next_element_seed(&mut *self)?.is_some() {
            is_set = true;
        }
        seen(is_set)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Seen<'de>, A::Error> {
        let mut is_set = false;
        while let Some(key) = pairs.next_key_seed(&mut *self)? {
            if pairs.next_value_seed(&mut *self)?.is_set {
                is_set = true;
                key.text.into_iter().for_each(|name| *self.0.entry(name).or_default() += 1);
            }
        }
        seen(is_set)
    }
}
