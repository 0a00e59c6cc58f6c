//! The smallest type configurations, for unit tests.

use std::time::Instant;

use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::types::{CodecError, Membership, StoreId, TypeConfig};

/// Commands and responses are numbers, and nodes have no address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct U64;

impl TypeConfig for U64 {
    type Command = u64;
    type Response = u64;
    type NodeId = u64;
    type Node = ();

    fn command_bytes(_command: &u64) -> u64 {
        8
    }
}

/// Nodes have an address, and commands no content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Addressed;

impl TypeConfig for Addressed {
    type Command = ();
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes((): &()) -> u64 {
        0
    }
}

/// The start time of a test.
pub(crate) fn start() -> Instant {
    Instant::now()
}

/// One voter for each letter, which is its zone. A capital letter is a witness.
pub(crate) fn placed(letters: &str, commit: u32) -> Membership<U64> {
    let members = || (1..).zip(letters.chars());
    let witnesses =
        members().filter(|(_, zone)| zone.is_uppercase()).map(|(id, _)| (id, StoreId::of_witness(id.into())));
    Membership::of_voters(members().map(|(id, _)| (id, Default::default())).collect())
        .with_stores(&witnesses.collect())
        .with_zones(&members().map(|(id, zone)| (id, zone.to_lowercase().collect())).collect())
        .with_commit_zones(commit)
}

/// Encodes numbers in eight bytes. It does not support memberships.
pub(crate) struct Plain;

impl EntryCodec<U64> for Plain {
    const NAME: &'static str = "plain/1";

    fn encode_command(command: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend(command.to_le_bytes());
        Ok(())
    }

    fn decode_command(bytes: Bytes) -> Result<u64, CodecError> {
        let bytes = bytes[..].try_into().map_err(|_| CodecError::new("not eight bytes"))?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn encode_response(response: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode_command(response, out)
    }

    fn decode_response(bytes: Bytes) -> Result<u64, CodecError> {
        Self::decode_command(bytes)
    }

    fn encode_membership(_: &Membership<U64>, _: &mut Vec<u8>) -> Result<(), CodecError> {
        Err(CodecError::new("memberships are not supported"))
    }

    fn decode_membership(_: Bytes) -> Result<Membership<U64>, CodecError> {
        Err(CodecError::new("memberships are not supported"))
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Self::encode_command(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        Self::decode_command(bytes)
    }
}
