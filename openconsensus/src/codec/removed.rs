//! `RemovedField`: declares that a type drops a stored field on purpose.

use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};

use super::fields::PROBE_TEXT;

/// The type of a field that the program no longer has, and whose stored values it discards. It takes no
/// memory.
///
/// [`MessagePackCodec`](crate::MessagePackCodec) rejects data with an unknown field. To remove a field from a
/// command, response, node or state, keep its name and give it this type:
///
/// ```
/// use openconsensus::{MessagePackCodec, MessagePackOptions, RemovedField};
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Account {
///     balance: u64,
///     #[serde(skip_serializing)]
///     nickname: RemovedField,
/// }
///
/// let mut stored = Vec::new();
/// MessagePackCodec::encode(&serde_json::json!({ "balance": 7, "nickname": "ann" }), &mut stored)?;
/// assert_eq!(MessagePackOptions::default().decode(&stored), Ok(Account { balance: 7, nickname: RemovedField }));
/// # Ok::<(), openconsensus::CodecError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemovedField;

impl<'de> Deserialize<'de> for RemovedField {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Stored {
            Probe(String, IgnoredAny, IgnoredAny),
            Other(IgnoredAny),
        }
        // As an option it may be absent. Rejecting the probe shows the codec that the field is known.
        match Option::deserialize(deserializer)? {
            Some(Stored::Probe(text, ..)) if text == PROBE_TEXT => {
                Err(D::Error::custom("the value is reserved"))
            }
            Some(Stored::Probe(..) | Stored::Other(_)) | None => Ok(Self),
        }
    }
}
