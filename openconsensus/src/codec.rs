//! `EntryCodec`: how an application's types become bytes, on disk and on the wire.

pub(crate) mod byte_form;
#[cfg(any(feature = "msgpack", feature = "postcard"))]
mod depth;
#[cfg(any(feature = "msgpack", feature = "postcard"))]
mod encode_depth;
#[cfg(feature = "serde")]
mod equivalence;
#[cfg(feature = "msgpack")]
mod fields;
pub(crate) mod form;
mod guard;
#[cfg(feature = "msgpack")]
mod items;
#[cfg(feature = "msgpack")]
mod msgpack;
#[cfg(any(feature = "msgpack", feature = "postcard"))]
mod notes;
#[cfg(feature = "msgpack")]
mod options;
#[cfg(feature = "postcard")]
pub(crate) mod postcard;
#[cfg(feature = "msgpack")]
mod raw;
#[cfg(feature = "msgpack")]
mod removed;
#[cfg(test)]
#[cfg(all(feature = "msgpack", feature = "postcard"))]
mod tests;

use crate::types::{CodecError, Membership, TypeConfig};
use bytes::Bytes;

use crate::runtime::{MaybeSend, MaybeSync};
use form::{Field, Kind};

#[cfg(feature = "postcard")]
pub use self::postcard::PostcardCodec;
pub use guard::CommandGuard;
pub(crate) use guard::MembershipGuard;
#[cfg(feature = "msgpack")]
pub use msgpack::MessagePackCodec;
#[cfg(feature = "msgpack")]
pub use options::{MessagePackOptions, UnknownFields};
#[cfg(feature = "msgpack")]
pub use removed::RemovedField;

/// Encodes and decodes an application's types, for log stores, state machines and networks alike.
///
/// Each `encode_*` method appends to `out`, and each `decode_*` method consumes all of `bytes`. Decoders see
/// untrusted input: they return an error for invalid bytes, never panic, and allocate little more than the
/// input's size.
///
/// [The guide](crate::guide::serialization#choosing-a-codec) compares the supplied codecs.
///
/// # A codec of your own
///
/// Implement [`NAME`](Self::NAME), and a pair of methods for each of commands, responses, node ids and nodes.
/// The library encodes its own types around them, in their [`ByteForm`](crate::ByteForm), and needs no Cargo
/// feature for that. Test the codec with `check_codec` of the [conformance
/// suites](crate::guide::testing#conformance-suites).
///
/// * **Limit the size that the decoder allocates**, as with bincode. Otherwise a corrupt length can abort the
///   process, and `check_codec` then ends without a report.
/// * **Override [`read_back_command`](Self::read_back_command)**, and compare the decoded command with the
///   original. The library cannot compare commands without serde, so by default a codec that drops a field of
///   a command makes every node apply the altered command.
/// * **Keep the defaults of [`encode_membership`](Self::encode_membership) and
///   [`decode_membership`](Self::decode_membership).** A membership also holds the cluster id, store ids,
///   outgoing voters and zones, which `Membership::new` cannot restore. But if your codec overrides these two
///   methods and has stored data, keep the overrides: the defaults do not read that data.
pub trait EntryCodec<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// The name and version of the encoding. Codecs with the same name must be interchangeable: bytes that
    /// one has encoded are reused for the other.
    const NAME: &'static str;

    /// Encodes a command.
    fn encode_command(command: &C::Command, out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Decodes a command. It may keep slices of `bytes`, which then keep the whole batch in memory.
    fn decode_command(bytes: Bytes) -> Result<C::Command, CodecError>;

    /// Decodes `bytes`, which were just encoded from `original`, and fails if the result is a different
    /// command. [`CommandGuard`] calls it before a command is appended. The default only decodes.
    fn read_back_command(original: &C::Command, bytes: Bytes) -> Result<C::Command, CodecError> {
        let _ = original;
        Self::decode_command(bytes)
    }

    /// Encodes a membership. The default writes its [`ByteForm`](crate::ByteForm), and needs
    /// [`encode_node`](Self::encode_node). Override both membership methods or neither. An override must keep
    /// every field, which only the membership's serde form can.
    fn encode_membership(membership: &Membership<C>, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend(Kind::Membership.encode(|out| Field::<C, Self>::put(membership, out))?);
        Ok(())
    }

    /// Decodes a membership. The default reads its [`ByteForm`](crate::ByteForm).
    fn decode_membership(bytes: Bytes) -> Result<Membership<C>, CodecError> {
        Kind::Membership.decode(bytes, Field::<C, Self>::take).map_err(CodecError::new)
    }

    /// Encodes a response, which [sessions](crate::Sessions) store. The default fails, so a retry after a
    /// restart gets [`SessionOver`](crate::WriteError::SessionOver) instead of the first response.
    fn encode_response(response: &C::Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let _ = (response, out);
        Err(CodecError(format!("codec {} does not implement encode_response", Self::NAME)))
    }

    /// Decodes a response. The default fails.
    fn decode_response(bytes: Bytes) -> Result<C::Response, CodecError> {
        let _ = bytes;
        Err(CodecError(format!("codec {} does not implement decode_response", Self::NAME)))
    }

    /// Fails if `bytes`, which were just encoded from `original`, would decode to a different response. Such
    /// a response is not stored. The default checks nothing.
    fn verify_response(original: &C::Response, bytes: &[u8]) -> Result<(), CodecError> {
        let _ = (original, bytes);
        Ok(())
    }

    /// Encodes a node id.
    fn encode_node_id(id: &C::NodeId, out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Decodes a node id.
    fn decode_node_id(bytes: Bytes) -> Result<C::NodeId, CodecError>;

    /// Encodes a node, for [`ByteForm`](crate::ByteForm) and the default
    /// [`encode_membership`](Self::encode_membership). The default fails.
    fn encode_node(node: &C::Node, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let _ = (node, out);
        Err(CodecError(format!("codec {} does not implement encode_node", Self::NAME)))
    }

    /// Decodes a node. The default fails.
    fn decode_node(bytes: Bytes) -> Result<C::Node, CodecError> {
        let _ = bytes;
        Err(CodecError(format!("codec {} does not implement decode_node", Self::NAME)))
    }
}
