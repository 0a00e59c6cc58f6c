//! Encodes and decodes the payloads of the data protocol.

use std::panic::{AssertUnwindSafe, catch_unwind};

use openconsensus::{MessagePackCodec, MessagePackOptions, UnknownFields};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;

use crate::proto::data::{Encoding, Payload};

impl Payload {
    /// Encodes `value`. A failure becomes the payload's `error`.
    pub(crate) fn of<T: Serialize>(value: &T, encoding: Encoding) -> Self {
        let mut data = Vec::new();
        let supplement = catch_panic(|| match encoding {
            Encoding::Json => serde_json::to_writer(&mut data, value)
                .map(|()| Vec::new())
                .map_err(|error| error.to_string()),
            Encoding::MessagePack => {
                MessagePackOptions::default().encode_exact(value, &mut data).map_err(|error| error.0)
            }
        });
        match supplement {
            Ok(supplement) => Self { data: data.into(), supplement: supplement.into(), error: None },
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }

    /// The encoded value, or why there is none.
    pub(crate) fn bytes(&self) -> Result<&[u8], String> {
        self.error.clone().map_or(Ok(&self.data), Err)
    }

    /// Decodes a command or query. It fails if the type would drop a field.
    pub(crate) fn parse<T: Serialize + DeserializeOwned>(&self, encoding: Encoding) -> Result<T, String> {
        let bytes = self.bytes()?;
        let strict = MessagePackOptions::default();
        let parsed = catch_panic(|| match encoding {
            Encoding::Json => {
                strict.decode(&transcode(bytes)?).map(|ViaJson(value)| value).map_err(|error| error.0)
            }
            Encoding::MessagePack => strict.decode_exact(bytes, &self.supplement).map_err(|error| error.0),
        });
        // The codec's advice is for the author of the type, not for a caller.
        parsed.map_err(|text| text.split("; a renamed field needs").next().unwrap_or_default().to_owned())
    }

    /// Decodes a MessagePack response or output. It ignores unknown fields, so that a client works with newer nodes.
    pub(crate) fn parse_result<T: Serialize + DeserializeOwned>(&self) -> Result<T, String> {
        let mut options = MessagePackOptions::default();
        options.unknown_fields = UnknownFields::Ignore;

        options.decode_exact(self.bytes()?, &self.supplement).map_err(|error| error.0)
    }
}

/// Runs application code, and returns its panic as an error.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text =
            panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Err(format!("the application panicked: {}", text.unwrap_or("no message")))
    })
}

/// Converts JSON to MessagePack, whose decoder detects dropped fields.
fn transcode(json: &[u8]) -> Result<Vec<u8>, String> {
    let value: Value = serde_json::from_slice(json).map_err(|error| {
        error.to_string().replace("recursion limit exceeded", "values are nested too deep")
    })?;
    if count_keys(&value) != count_colons(json) {
        return Err("an object has a duplicate key".into());
    }
    let mut bytes = Vec::with_capacity(json.len());
    MessagePackCodec::encode(&value, &mut bytes).map_err(|error| error.0)?;
    Ok(bytes)
}

fn count_keys(value: &Value) -> usize {
    match value {
        Value::Array(elements) => elements.iter().map(count_keys).sum(),
        Value::Object(fields) => fields.len() + fields.values().map(count_keys).sum::<usize>(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Valid JSON has one colon outside strings for each key.
fn count_colons(json: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut colons) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => colons += 1,
            _ => {}
        }
    }
    colons
}

/// Gives `T` its JSON representation in any format: integer keys are strings, for example.
struct ViaJson<T>(T);

impl<T: Serialize> Serialize for ViaJson<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::to_value(&self.0).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for ViaJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(Value::deserialize(deserializer)?).map(Self).map_err(de::Error::custom)
    }
}
