//! The serde form of a 128-bit id: a `u128`, except in the formats that cannot hold one.
//!
//! A serializer or deserializer cannot be asked what it supports, nor be used again after an error. So the
//! two that lack `u128` are recognized by their type names. Every other format, JSON text included, sees a
//! plain `u128`.

use std::any::type_name;
use std::fmt;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serializer};

const JSON_VALUE: &str = "serde_json::value::Value";

/// A `serde_json::Value` gets a string of the same digits, if they do not fit its numbers.
pub(super) fn serialize<S: Serializer>(bits: u128, serializer: S) -> Result<S::Ok, S::Error> {
    if type_name::<S::Ok>() == JSON_VALUE && u128::from(u64::MAX) < bits {
        return serializer.collect_str(&bits);
    }
    serializer.serialize_u128(bits)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
    if deserializer.is_human_readable() && is_buffer(type_name::<D>()) {
        return deserializer.deserialize_any(Buffered);
    }
    u128::deserialize(deserializer)
}

/// A JSON value, or what serde buffers for `tag`, `untagged` and `flatten`.
fn is_buffer(name: &str) -> bool {
    name.trim_start_matches('&') == JSON_VALUE
        || (name.starts_with("serde::") && name.contains("::content::Content"))
}

struct Buffered;

impl Visitor<'_> for Buffered {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a 128-bit id, as an integer or a string of decimal digits")
    }

    fn visit_u64<E: Error>(self, bits: u64) -> Result<u128, E> {
        Ok(bits.into())
    }

    fn visit_u128<E: Error>(self, bits: u128) -> Result<u128, E> {
        Ok(bits)
    }

    /// `serde_json` buffers a number beyond 64 bits as a float, which loses digits.
    fn visit_f64<E: Error>(self, _: f64) -> Result<u128, E> {
        Err(E::custom(
            "a 128-bit id was rounded to a float, as happens to JSON text under serde's `tag`, `untagged` and \
             `flatten`; encode it with `serde_json::to_value` and print that value, which has ids as strings",
        ))
    }

    fn visit_str<E: Error>(self, digits: &str) -> Result<u128, E> {
        digits.parse().map_err(|_| E::invalid_value(Unexpected::Str(digits), &self))
    }

    /// As MessagePack encodes a `u128`.
    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<u128, E> {
        bytes.try_into().map(u128::from_be_bytes).map_err(|_| E::invalid_length(bytes.len(), &self))
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde_json::json;

    use super::*;
    use crate::types::{ClusterId, Recipient, StoreId};

    const RECIPIENT: Recipient =
        Recipient { cluster: ClusterId::new(1 << 100), store: StoreId::new(7), group: 0 };

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Flat {
            #[serde(flatten)]
            recipient: Recipient,
        },
    }

    #[test]
    fn json_text_has_ids_as_numbers() {
        let text = r#"{"cluster":1267650600228229401496703205376,"store":7,"group":0}"#;
        assert_eq!(serde_json::to_string(&RECIPIENT).unwrap(), text);
        assert_eq!(serde_json::from_str::<Recipient>(text).unwrap(), RECIPIENT);
    }

    #[test]
    fn a_json_value_has_large_ids_as_strings() {
        let value = json!({ "cluster": "1267650600228229401496703205376", "store": 7, "group": 0 });
        assert_eq!(json!(RECIPIENT), value);
        assert_eq!(Recipient::deserialize(&value).unwrap(), RECIPIENT);
        assert_eq!(serde_json::from_value::<Recipient>(value).unwrap(), RECIPIENT);
        let tagged = Tagged::Flat { recipient: RECIPIENT };
        assert_eq!(serde_json::from_value::<Tagged>(json!(tagged)).unwrap(), tagged);
        for invalid in [json!(1.2e30), json!(-1), json!("x")] {
            assert!(serde_json::from_value::<StoreId>(invalid).is_err());
        }
    }

    #[test]
    fn json_text_under_tag_needs_a_value_and_says_so() {
        let tagged = Tagged::Flat { recipient: RECIPIENT };
        let error = serde_json::from_str::<Tagged>(&serde_json::to_string(&tagged).unwrap()).unwrap_err();
        assert!(error.to_string().contains("`serde_json::to_value`"), "{error}");
        let text = serde_json::to_value(&tagged).unwrap().to_string();
        assert_eq!(serde_json::from_str::<Tagged>(&text).unwrap(), tagged);
    }

    #[test]
    #[cfg(feature = "msgpack")]
    fn messagepack_has_ids_under_tag_and_flatten() {
        let (tagged, mut bytes) = (Tagged::Flat { recipient: RECIPIENT }, Vec::new());
        crate::MessagePackCodec::encode(&tagged, &mut bytes).unwrap();
        assert_eq!(crate::MessagePackCodec::decode(&bytes), Ok(tagged));
    }
}
