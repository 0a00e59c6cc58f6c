//! `PostcardCodec`: the compact positional codec.

use bytes::Bytes;
use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{EntryCodec, depth, encode_depth, equivalence};
use crate::types::{CodecError, Membership, TypeConfig};

/// A codec based on [postcard](https://postcard.jamesmunns.com/wire-format), which is compact and fast but
/// not self-describing.
///
/// Fields and variants are identified by position, so the only compatible change to a type is a new variant
/// at the end of an enum. Commands that use `serde_json::Value`, `untagged`, `tag`, `flatten`,
/// `skip_serializing_if` or a skipped variant before others are rejected, as are those nested more than 128
/// levels deep. New applications should use `MessagePackCodec`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PostcardCodec;

impl PostcardCodec {
    /// Appends the encoding of any value to `out`.
    ///
    /// # Errors
    ///
    /// The value cannot be encoded, such as a sequence of unknown length. `out` is unchanged.
    pub fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        let value = encode_depth::limited(value, encode_depth::LEVELS_MAX, None);
        postcard::serialize_with_flavor(&value, Appended(out)).map_err(|error| {
            // Partial output must not become part of the next value.
            out.truncate(start);
            CodecError::new(match error {
                SerializerError::SeqLengthUnknown => {
                    "a map or sequence has no known length, as with `flatten`; MessagePackCodec supports that"
                }
                _ => "the value's `Serialize` failed, as it does for a skipped variant, or it is nested too deep",
            })
        })
    }

    /// Decodes the value that fills `bytes`.
    ///
    /// # Errors
    ///
    /// The bytes do not encode such a value, or it is nested too deep.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        let mut deserializer = postcard::Deserializer::from_bytes(bytes);
        let value = depth::deserialize(&mut deserializer, depth::LEVELS_MAX, None).map_err(explain)?;
        let rest = deserializer.finalize().map_err(explain)?;
        if !rest.is_empty() {
            return Err(CodecError(format!("{} bytes are left over after the value", rest.len())));
        }
        Ok(value)
    }
}

/// Says why postcard cannot decode a value. Its own text is only the name of the variant.
pub fn explain(error: DeserializerError<UnexpectedEnd, !>) -> CodecError {
    CodecError::new(match error {
        DeserializerError::UnsupportedDeserAny
        | DeserializerError::UnsupportedDeserIdent
        | DeserializerError::UnsupportedDeserIgnoredAny => {
            "the type needs a self-describing format, as `serde_json::Value`, `untagged` and `tag` do"
        }
        DeserializerError::Custom(_) => "a variant is unknown, or a value is invalid or nested too deep",
        DeserializerError::Decode(DecodeError::Pop(UnexpectedEnd { .. })) => {
            "the bytes end before the value does"
        }
        DeserializerError::Decode(DecodeError::BadVarint) => "a number is too large for its type",
        DeserializerError::Decode(DecodeError::BadBool) => "a `bool` is neither 0 nor 1",
        DeserializerError::Decode(DecodeError::BadOption) => "the tag of an `Option` is neither 0 nor 1",
        DeserializerError::Decode(DecodeError::BadUtf8 | DecodeError::BadChar) => {
            "a string or `char` is invalid"
        }
        error => return CodecError::new(error),
    })
}

/// Decodes the encoding of `original`, and checks that the value is the same.
fn read_back<T: DeserializeOwned>(
    original: &T,
    bytes: &[u8],
    check: impl FnOnce(&T, &T) -> Result<(), CodecError>,
) -> Result<T, CodecError> {
    PostcardCodec::decode(bytes)
        .and_then(|decoded| check(original, &decoded).map(|()| decoded))
        .map_err(|error| {
            CodecError(format!(
                "{error}; postcard stores no names, so `skip_serializing_if` and skipped variants also shift what follows them: \
                 change the type, or use MessagePackCodec for both the stores and the network"
            ))
        })
}

impl<C> EntryCodec<C> for PostcardCodec
where
    C: TypeConfig,
    C::Command: Serialize + DeserializeOwned,
    C::Response: Serialize + DeserializeOwned,
    C::NodeId: Serialize + DeserializeOwned,
    C::Node: Serialize + DeserializeOwned,
{
    const NAME: &'static str = "postcard/2";

    fn encode_command(command: &C::Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(command, out)
    }

    fn decode_command(bytes: Bytes) -> Result<C::Command, CodecError> {
        Self::decode(&bytes)
    }

    fn read_back_command(original: &C::Command, bytes: Bytes) -> Result<C::Command, CodecError> {
        read_back(original, &bytes, equivalence::check)
    }

    fn encode_membership(membership: &Membership<C>, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(membership, out)
    }

    fn decode_membership(bytes: Bytes) -> Result<Membership<C>, CodecError> {
        Self::decode(&bytes)
    }

    fn encode_response(response: &C::Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(response, out)
    }

    fn decode_response(bytes: Bytes) -> Result<C::Response, CodecError> {
        Self::decode(&bytes)
    }

    fn verify_response(original: &C::Response, bytes: &[u8]) -> Result<(), CodecError> {
        read_back(original, bytes, equivalence::check_response).map(drop)
    }

    fn encode_node_id(id: &C::NodeId, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<C::NodeId, CodecError> {
        Self::decode(&bytes)
    }

    fn encode_node(node: &C::Node, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(node, out)
    }

    fn decode_node(bytes: Bytes) -> Result<C::Node, CodecError> {
        Self::decode(&bytes)
    }
}

/// Appends to a vector. A command is often one long byte string, which this copies in a single call.
struct Appended<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appended<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> Result<(), !> {
        encode_depth::extend(self.0, data);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, data: u8) -> Result<(), !> {
        self.0.push(data);
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::Entries;
    use crate::testing::U64;
    use crate::types::{Entry, LogId, Payload};

    #[test]
    fn entries_round_trip() {
        let payloads = [Payload::Blank, Payload::Command(300), Payload::Membership(Membership::default())];
        let entry = |(index, payload)| Entry::new(LogId::new(2, index), payload);
        let entries: Entries<U64> = (7..).zip(payloads).map(entry).collect::<Vec<_>>().into();
        let encoded = entries.encoded::<PostcardCodec>().unwrap().parts().concat();
        // A record has 21 bytes before its payload: 300 takes two more.
        assert_eq!(encoded[21..26], [19, 0, 0, 0, 1]);
        assert_eq!(encoded[42..44], [0xac, 2]);
        assert_eq!(Entries::decode::<PostcardCodec>(7, encoded.into()).unwrap(), entries);
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let error = PostcardCodec::decode::<u64>(&[1, 0]).unwrap_err();
        assert_eq!(error.to_string(), "1 bytes are left over after the value");
    }

    #[test]
    fn bogus_length_is_rejected_before_allocating() {
        let huge = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
        assert!(PostcardCodec::decode::<Vec<u64>>(&huge).is_err());
        assert!(PostcardCodec::decode::<String>(&huge).is_err());
    }

    #[test]
    fn failed_encode_leaves_output_unchanged() {
        struct Unsized;
        impl Serialize for Unsized {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeTuple;
                let mut pair = serializer.serialize_tuple(2)?;
                pair.serialize_element(&7u8)?;
                pair.serialize_element(&())?;
                Err(serde::ser::Error::custom("no"))
            }
        }
        let mut out = vec![1, 2];
        assert!(PostcardCodec::encode(&Unsized, &mut out).is_err());
        assert_eq!(out, [1, 2]);
    }
}
