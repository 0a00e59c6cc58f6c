//! Converts JSON to another serde format and back. Numbers pass as their text, in byte strings, and so lose
//! no digit.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::{fmt, io};

use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeMap, SerializeSeq};
use serde::{Deserializer, Serialize, Serializer, de, ser};

/// A shorter integer fits 64 bits.
pub(super) const LONG_NUMBER_BYTES: usize = 20;

/// JSON that can be serialized once, unless an object has a duplicate key: a map would silently keep only its
/// last value.
///
/// `serde_json` gives a visitor no number's text. But it does not buffer a reader, so that text ends where it
/// has stopped reading.
pub(super) struct Text<'a> {
    json: &'a [u8],
    bytes_read: Cell<usize>,
    long_numbers: RefCell<Vec<&'a [u8]>>,
}

impl<'a> Text<'a> {
    pub(super) fn new(json: &'a [u8]) -> Self {
        Self { json, bytes_read: Cell::new(0), long_numbers: RefCell::default() }
    }

    /// The serialized numbers that have at least [`LONG_NUMBER_BYTES`].
    pub(super) fn into_long_numbers(self) -> Vec<&'a [u8]> {
        self.long_numbers.into_inner()
    }

    /// The number that `serde_json` has just read.
    fn number(&self) -> &'a [u8] {
        let is_outside = |byte: &u8| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let mut parts = self.json[..self.bytes_read.get()].rsplit(is_outside);
        let number = parts.find(|part| !part.is_empty()).unwrap_or_default();
        if LONG_NUMBER_BYTES <= number.len() {
            self.long_numbers.borrow_mut().push(number);
        }
        number
    }

    /// The key that `serde_json` has just read. It is borrowed if possible, because an object may have a
    /// million.
    fn key(&self, key: String) -> Cow<'a, [u8]> {
        let before_quote = &self.json[..self.bytes_read.get() - 1];
        match before_quote.strip_suffix(key.as_bytes()) {
            Some(before) => Cow::Borrowed(&before_quote[before.len()..]),
            None => Cow::Owned(key.into_bytes()),
        }
    }
}

impl io::Read for &Text<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (Some(byte), Some(first)) = (self.json.get(self.bytes_read.get()), out.first_mut()) else {
            return Ok(0);
        };
        *first = *byte;
        self.bytes_read.set(self.bytes_read.get() + 1);
        Ok(1)
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut json = serde_json::Deserializer::from_reader(self);
        json.deserialize_any(Forward(self, serializer)).map_err(ser::Error::custom)
    }
}

/// The next value of a deserializer.
struct Next<'t, 'a, D>(&'t Text<'a>, Cell<Option<D>>);

impl<'de, D: Deserializer<'de>> Serialize for Next<'_, '_, D> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = self.1.take().ok_or_else(|| ser::Error::custom("a value was serialized twice"))?;
        json.deserialize_any(Forward(self.0, serializer)).map_err(ser::Error::custom)
    }
}

/// Passes a value to a serializer.
struct Forward<'t, 'a, S>(&'t Text<'a>, S);

impl<S: Serializer> Forward<'_, '_, S> {
    fn number<E: de::Error>(self) -> Result<S::Ok, E> {
        self.1.serialize_bytes(self.0.number()).map_err(E::custom)
    }
}

impl<'de, S: Serializer> Visitor<'de> for Forward<'_, '_, S> {
    type Value = S::Ok;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<S::Ok, E> {
        self.1.serialize_unit().map_err(E::custom)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<S::Ok, E> {
        self.1.serialize_bool(value).map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<S::Ok, E> {
        self.number()
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<S::Ok, E> {
        self.number()
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<S::Ok, E> {
        self.number()
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<S::Ok, E> {
        self.1.serialize_str(text).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<S::Ok, A::Error> {
        let mut out = self.1.serialize_seq(None).map_err(de::Error::custom)?;
        while elements.next_element_seed(Element(self.0, &mut out))?.is_some() {}
        out.end().map_err(de::Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<S::Ok, A::Error> {
        let mut out = self.1.serialize_map(None).map_err(de::Error::custom)?;
        let mut keys = BTreeSet::new();
        while let Some(key) = entries.next_key::<String>()? {
            out.serialize_key(&key).map_err(de::Error::custom)?;
            if !keys.insert(self.0.key(key)) {
                return Err(de::Error::custom("an object has a duplicate key"));
            }
            entries.next_value_seed(MapValue(self.0, &mut out))?;
        }
        out.end().map_err(de::Error::custom)
    }
}

/// Passes an element to a sequence that is being serialized.
struct Element<'t, 'a, S>(&'t Text<'a>, &'t mut S);

impl<'de, S: SerializeSeq> DeserializeSeed<'de> for Element<'_, '_, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        self.1.serialize_element(&Next(self.0, Cell::new(Some(json)))).map_err(de::Error::custom)
    }
}

/// Passes a value to a map that is being serialized.
struct MapValue<'t, 'a, S>(&'t Text<'a>, &'t mut S);

impl<'de, S: SerializeMap> DeserializeSeed<'de> for MapValue<'_, '_, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        self.1.serialize_value(&Next(self.0, Cell::new(Some(json)))).map_err(de::Error::custom)
    }
}

/// The inverse of [`Text`]: appends a value as JSON.
pub(super) struct Print<'a>(pub(super) &'a mut Vec<u8>);

impl Print<'_> {
    fn append<E>(self, text: &[u8]) -> Result<(), E> {
        self.0.extend_from_slice(text);
        Ok(())
    }

    fn close<E>(self, bracket: &[u8]) -> Result<(), E> {
        self.0.pop_if(|last| *last == b',');
        self.append(bracket)
    }
}

impl<'de> DeserializeSeed<'de> for Print<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Print<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("converted JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.append(b"null")
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.append(if value { b"true" } else { b"false" })
    }

    fn visit_bytes<E: de::Error>(self, number: &[u8]) -> Result<(), E> {
        self.append(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        serde_json::to_writer(self.0, text).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while elements.next_element_seed(Print(self.0))?.is_some() {
            self.0.push(b',');
        }
        self.close(b"]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while entries.next_key_seed(Print(self.0))?.is_some() {
            self.0.push(b':');
            entries.next_value_seed(Print(self.0))?;
            self.0.push(b',');
        }
        self.close(b"}")
    }
}
