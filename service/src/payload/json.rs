//! Decodes JSON without losing a field or a digit.
//!
//! The MessagePack decoder finds dropped fields, so the text is converted for it. No step builds a `serde_json::Value`, which takes
//! up to 70 times the size of its text and rounds wide integers. Numbers pass through MessagePack as their text, in byte strings.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::iter::Peekable;

use openconsensus::MessagePackCodec;
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeMap, SerializeSeq};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::size::LeastBytes;

/// Checks the syntax and the depth of `json`, and measures it.
pub(super) fn least_bytes(json: &[u8]) -> Result<u64, String> {
    match serde_json::from_slice(json) {
        Ok(LeastBytes(bytes)) => Ok(bytes),
        Err(error) => {
            Err(error.to_string().replace("recursion limit exceeded", "values are nested too deep"))
        }
    }
}

pub(super) fn decode<T: Serialize + DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    least_bytes(json)?;
    // This rejects a value of another type before it is copied, and with its position in the text.
    drop(serde_json::from_slice::<T>(json).map_err(|error| error.to_string())?);
    check_keys(json)?;
    let ViaJson(value) = super::request_options().decode(&pack(json)?).map_err(|error| error.0)?;
    check_wide_integers(json, &|| serde_json::to_vec(&value))?;
    Ok(value)
}

fn pack(json: &[u8]) -> Result<Vec<u8>, String> {
    let mut packed = Vec::new();
    MessagePackCodec::encode(&Text::new(json), &mut packed).map_err(|error| error.0)?;
    Ok(packed)
}

/// A map would silently keep only the last value of a key.
fn check_keys(json: &[u8]) -> Result<(), String> {
    let (mut objects, mut tokens) = (Vec::new(), Tokens(json).peekable());
    while let Some(token) = tokens.next() {
        match token {
            b"{" => objects.push(BTreeSet::new()),
            b"}" => drop(objects.pop()),
            key if tokens.next_if(|next| *next == b":").is_some() => {
                let key = unquote(key).map_err(|error| error.to_string())?;
                if objects.last_mut().is_some_and(|keys| !keys.insert(key)) {
                    return Err("an object has a duplicate key".into());
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Beyond 64 bits, an integer becomes a float unless its type is `u128` or `i128`.
fn check_wide_integers(
    json: &[u8],
    encode_value: &dyn Fn() -> serde_json::Result<Vec<u8>>,
) -> Result<(), String> {
    let mut wide = Tokens(json).filter_map(inexact_wide_integer).peekable();
    if wide.peek().is_none() {
        return Ok(());
    }
    let kept = encode_value().map_err(|error| error.to_string())?;
    let kept = kept.split(|byte| !byte.is_ascii_digit() && *byte != b'-');
    let kept: BTreeSet<_> = kept.filter_map(inexact_wide_integer).collect();
    match wide.find(|integer| !kept.contains(integer)) {
        Some(integer) => {
            Err(format!("this program would round the integer {integer}: send a float or a string"))
        }
        None => Ok(()),
    }
}

/// `token`, if it is an integer beyond 64 bits that no float prints as. JavaScript prints 1e20 with all its zeros.
fn inexact_wide_integer(token: &[u8]) -> Option<&str> {
    let is_integer = 20 <= token.len() && token.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-');
    let text = str::from_utf8(is_integer.then_some(token)?).ok()?;
    let float = text.parse::<f64>().ok()?;
    let is_narrow = text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok();
    (!is_narrow && text != float.to_string() && text != format!("{float:.0}")).then_some(text)
}

fn unquote(token: &[u8]) -> serde_json::Result<Cow<'_, str>> {
    if token.contains(&b'\\') {
        serde_json::from_slice(token).map(Cow::Owned)
    } else {
        serde_json::from_slice(token).map(Cow::Borrowed)
    }
}

/// The strings, literals, brackets and colons of valid JSON.
struct Tokens<'a>(&'a [u8]);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let is_gap = |byte: &u8| byte.is_ascii_whitespace() || *byte == b',';
        let rest = &self.0[self.0.iter().position(|byte| !is_gap(byte))?..];
        let length = match rest[0] {
            b'[' | b']' | b'{' | b'}' | b':' => 1,
            b'"' => {
                let mut end = 1;
                while *rest.get(end)? != b'"' {
                    end += if rest[end] == b'\\' { 2 } else { 1 };
                }
                end + 1
            }
            _ => {
                rest.iter().position(|byte| is_gap(byte) || matches!(byte, b']' | b'}')).unwrap_or(rest.len())
            }
        };
        self.0 = &rest[length..];
        Some(&rest[..length])
    }
}

/// Valid JSON. Each call of `serialize` consumes one value.
struct Text<'a>(RefCell<Peekable<Tokens<'a>>>);

impl<'a> Text<'a> {
    fn new(json: &'a [u8]) -> Self {
        Self(Tokens(json).peekable().into())
    }

    fn skip(&self, token: &[u8]) -> bool {
        self.0.borrow_mut().next_if(|next| *next == token).is_some()
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.skip(b":");
        let token = self.0.borrow_mut().next().ok_or_else(|| ser::Error::custom("the JSON is truncated"))?;
        match token[0] {
            b'[' => {
                let mut elements = serializer.serialize_seq(None)?;
                while !self.skip(b"]") {
                    elements.serialize_element(self)?;
                }
                elements.end()
            }
            b'{' => {
                let mut entries = serializer.serialize_map(None)?;
                while !self.skip(b"}") {
                    entries.serialize_entry(self, self)?;
                }
                entries.end()
            }
            b'"' => serializer.serialize_str(&unquote(token).map_err(ser::Error::custom)?),
            b'n' => serializer.serialize_unit(),
            b't' | b'f' => serializer.serialize_bool(token == b"true"),
            _ => serializer.serialize_bytes(token),
        }
    }
}

/// The inverse of [`Text`]: appends a value as JSON.
struct Print<'a>(&'a mut Vec<u8>);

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

/// Gives `T` its JSON representation in any format: integer keys are strings, for example.
struct ViaJson<T>(T);

impl<T: Serialize> Serialize for ViaJson<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Text::new(&serde_json::to_vec(&self.0).map_err(ser::Error::custom)?).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for ViaJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut json = Vec::new();
        Print(&mut json).deserialize(deserializer)?;
        serde_json::from_slice(&json).map(Self).map_err(de::Error::custom)
    }
}
