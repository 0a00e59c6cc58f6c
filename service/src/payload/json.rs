//! Decodes JSON without losing a field or a digit.
//!
//! The MessagePack decoder finds dropped fields, so the text is converted for it. No step builds a
//! `serde_json::Value`, which takes up to 70 times the size of its text and rounds wide integers.

use std::collections::BTreeSet;

use openconsensus::MessagePackCodec;
use serde::de::{DeserializeOwned, DeserializeSeed};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::size::LeastBytes;
use super::transcode::{LONG_NUMBER_BYTES, Print, Text};

/// Checks the syntax and the depth of `json`, and measures it.
pub(super) fn least_bytes(json: &[u8]) -> Result<u64, String> {
    serde_json::from_slice(json).map(|LeastBytes(bytes)| bytes).map_err(|error| error.to_string())
}

pub(super) fn decode<T: Serialize + DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    least_bytes(json)?;
    // This rejects a value of another type before it is copied, and with its position in the text.
    drop(serde_json::from_slice::<T>(json).map_err(|error| error.to_string())?);
    let (packed, long_numbers) = pack(json)?;
    let ViaJson(value) = super::request_options().decode(&packed).map_err(|error| error.0)?;
    check_wide_integers(&long_numbers, &|| serde_json::to_vec(&value))?;
    Ok(value)
}

/// The MessagePack for `json`, and the numbers in it that may exceed 64 bits.
fn pack(json: &[u8]) -> Result<(Vec<u8>, Vec<&[u8]>), String> {
    let (text, mut packed) = (Text::new(json), Vec::new());
    MessagePackCodec::encode(&text, &mut packed).map_err(|error| error.0)?;
    Ok((packed, text.into_long_numbers()))
}

/// Beyond 64 bits, an integer becomes a float unless its type is `u128` or `i128`.
fn check_wide_integers(
    numbers: &[&[u8]],
    encode_value: &dyn Fn() -> serde_json::Result<Vec<u8>>,
) -> Result<(), String> {
    let mut wide = numbers.iter().copied().filter_map(inexact_wide_integer).peekable();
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

/// `token`, if it is an integer beyond 64 bits that no float prints as. JavaScript prints 1e20 with all its
/// zeros.
fn inexact_wide_integer(token: &[u8]) -> Option<&str> {
    let is_integer =
        LONG_NUMBER_BYTES <= token.len() && token.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-');
    let text = str::from_utf8(is_integer.then_some(token)?).ok()?;
    let float = text.parse::<f64>().ok()?;
    let is_narrow = text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok();
    (!is_narrow && text != float.to_string() && text != format!("{float:.0}")).then_some(text)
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
