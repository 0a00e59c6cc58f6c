//! `MessagePackCodec`: the self-describing codec.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{CodecError, EntryCodec, depth, equivalence, fields};
use crate::membership::Membership;
use crate::type_config::TypeConfig;

/// The codec for new applications: [MessagePack](https://msgpack.org) with named fields and variants.
///
/// It supports `serde_json::Value`, `untagged`, `tag`, `flatten`, `skip` and `skip_serializing_if`. Variants and fields may be
/// reordered, and optional fields added. It cannot tell `Some(None)` or `Some(())` from `None`, so a command that holds one is
/// rejected, as is one nested more than 128 levels deep.
///
/// A command is three consecutive values: its [version](TypeConfig::command_version), the newest version of the writer's
/// [schema](TypeConfig::SCHEMA), and the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessagePackCodec;

impl MessagePackCodec {
    /// Appends the encoding of any value to `out`.
    ///
    /// # Errors
    ///
    /// The value's `Serialize` implementation failed. `out` is unchanged.
    pub fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        // serde buffers tagged, untagged and flattened content and then always asks for the human-readable form, of an `IpAddr` say.
        let mut serializer = rmp_serde::Serializer::new(&mut *out).with_struct_map().with_human_readable();
        value.serialize(&mut serializer).map_err(|error| {
            out.truncate(start);
            CodecError::new(error)
        })
    }

    /// Decodes the value that fills `bytes`. Unknown fields are ignored.
    ///
    /// # Errors
    ///
    /// The bytes do not encode such a value, or it is nested too deep.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
        let value = depth::deserialize(&mut deserializer, depth::LEVELS_MAX).map_err(CodecError::new)?;
        match bool::deserialize(&mut deserializer) {
            Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(value),
            Ok(_) | Err(_) => Err(CodecError("bytes are left over after the value".into())),
        }
    }
}

fn take_version(bytes: &mut &[u8]) -> Result<u32, CodecError> {
    rmp_serde::from_read(bytes).map_err(CodecError::new)
}

impl<C> EntryCodec<C> for MessagePackCodec
where
    C: TypeConfig,
    C::Command: Serialize + DeserializeOwned,
    C::Response: Serialize + DeserializeOwned,
    C::NodeId: Serialize + DeserializeOwned,
    C::Node: Serialize + DeserializeOwned,
{
    const NAME: &'static str = "msgpack/1";

    fn encode_command(command: &C::Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        Self::encode(&C::command_version(command), out)?;
        Self::encode(&C::SCHEMA.newest(), out)?;
        Self::encode(command, out).inspect_err(|_| out.truncate(start))
    }

    fn decode_command(bytes: Bytes) -> Result<C::Command, CodecError> {
        let mut bytes = &bytes[..];
        let (version, writer) = (take_version(&mut bytes)?, take_version(&mut bytes)?);
        C::SCHEMA.check_reads(version)?;
        let command = Self::decode(bytes)?;
        // A field of an older writer is one that this program has removed on purpose.
        if C::SCHEMA.newest() <= writer {
            let mut encoded_again = Vec::with_capacity(bytes.len());
            Self::encode(&command, &mut encoded_again)?;
            if let Some(field) = fields::find_dropped(bytes, &encoded_again)? {
                return Err(CodecError(format!(
                    "this program would ignore the field `{field}` of a command; a new field needs a new schema version, in \
                     both `SCHEMA` and `command_version`"
                )));
            }
        }
        Ok(command)
    }

    fn read_back_command(original: &C::Command, bytes: Bytes) -> Result<C::Command, CodecError> {
        let decoded = <Self as EntryCodec<C>>::decode_command(bytes)?;
        equivalence::check(original, &decoded).map(|()| decoded)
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
        equivalence::check(original, &Self::decode(bytes)?)
    }

    fn encode_node_id(id: &C::NodeId, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<C::NodeId, CodecError> {
        Self::decode(&bytes)
    }
}
