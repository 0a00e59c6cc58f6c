//! `MessagePackCodec`: the self-describing codec.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::options::{MessagePackOptions, UnknownFields, read};
use super::{EntryCodec, depth, equivalence};
use crate::types::{CodecError, Membership, TypeConfig};

/// The codec for new applications: [MessagePack](https://msgpack.org) with named fields and variants.
///
/// It supports `serde_json::Value`, `untagged`, `tag`, `flatten`, `skip` and `skip_serializing_if`. Variants
/// and fields may be reordered, and optional fields added. A command is rejected if it holds `Some(None)` or
/// `Some(())`, which look like `None`; a `u128` or `i128` under `untagged`, `tag` or `flatten`, which serde
/// cannot read; or more than 128 levels of nesting.
///
/// Decoding fails if a command, response or node has a field that its type does not know: see
/// [`UnknownFields`] and [`RemovedField`](crate::RemovedField). It also fails if the type would drop items,
/// as a set does with the duplicates of a stored list.
///
/// A command is three consecutive values: its [version](TypeConfig::command_version), the newest version of
/// the writer's [schema](TypeConfig::SCHEMA), and the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessagePackCodec;

impl MessagePackCodec {
    /// Appends the encoding of any value to `out`.
    ///
    /// # Errors
    ///
    /// The value's `Serialize` implementation failed, or it is nested too deep. `out` is unchanged.
    pub fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
        STRICT.encode(value, out)
    }

    /// Decodes the value that fills `bytes`, and **drops unknown fields and duplicates**. For stored or
    /// replicated data, use [`MessagePackOptions::decode`].
    ///
    /// # Errors
    ///
    /// The bytes do not encode such a value, or it is nested too deep.
    pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        read(bytes, MessagePackOptions::default().levels_max, None)
    }
}

const STRICT: MessagePackOptions = MessagePackOptions {
    levels_max: depth::LEVELS_MAX,
    unknown_fields: UnknownFields::Reject,
    drops_duplicates: false,
};

/// A new build writes the new fields of `Node`, still unset, into every membership of a rolling upgrade.
const NODES: MessagePackOptions =
    MessagePackOptions { unknown_fields: UnknownFields::RejectUnlessEmpty, ..STRICT };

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
        let (version, _writer) = (take_version(&mut bytes)?, take_version(&mut bytes)?);
        C::SCHEMA.check_reads(version)?;
        let advice = "a new field needs a new schema version, in both `SCHEMA` and `command_version`, and `skip_serializing_if`; ";
        STRICT.decode_with_advice(bytes, advice)
    }

    fn read_back_command(original: &C::Command, bytes: Bytes) -> Result<C::Command, CodecError> {
        let decoded = <Self as EntryCodec<C>>::decode_command(bytes)?;
        equivalence::check(original, &decoded).map(|()| decoded)
    }

    fn encode_membership(membership: &Membership<C>, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(membership, out)
    }

    fn decode_membership(bytes: Bytes) -> Result<Membership<C>, CodecError> {
        NODES.decode(&bytes)
    }

    fn encode_response(response: &C::Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(response, out)
    }

    fn decode_response(bytes: Bytes) -> Result<C::Response, CodecError> {
        STRICT.decode(&bytes)
    }

    fn verify_response(original: &C::Response, bytes: &[u8]) -> Result<(), CodecError> {
        equivalence::check_response(original, &STRICT.decode(bytes)?)
    }

    fn encode_node_id(id: &C::NodeId, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<C::NodeId, CodecError> {
        STRICT.decode(&bytes)
    }

    fn encode_node(node: &C::Node, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode(node, out)
    }

    fn decode_node(bytes: Bytes) -> Result<C::Node, CodecError> {
        NODES.decode(&bytes)
    }
}
