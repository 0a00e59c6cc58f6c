//! The application's command, which has only a size.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::world::surroundings;
use crate::surroundings::MIB;

/// The encoding of a command of this size only claims its bytes, which saves the CPU time to copy them.
const CLAIMED_BYTES_MIN: u64 = MIB / 2;
/// Stands before the size in such an encoding.
const CLAIM: &[u8] = b"claimed:";

/// A command of this many bytes, which exist at most in its encoding.
#[derive(Clone, Debug)]
pub(super) struct Put(pub u64);

impl Serialize for Put {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 < CLAIMED_BYTES_MIN {
            serializer.serialize_bytes(&vec![0; self.0 as usize])
        } else {
            serializer.serialize_bytes(&[CLAIM, &self.0.to_le_bytes()].concat())
        }
    }
}

impl<'de> Deserialize<'de> for Put {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(claim(bytes).unwrap_or(bytes.len() as u64)))
    }
}

/// What a request or response takes of a link, with the bytes that its commands claim.
pub(super) fn wire_bytes(encoded: &[u8]) -> u64 {
    // Only neighbours have such commands, and the search would slow the other cells down.
    let may_claim = CLAIMED_BYTES_MIN <= surroundings().neighbours.command_bytes;
    let starts = 0..if may_claim { encoded.len() } else { 0 };
    encoded.len() as u64 + starts.filter_map(|start| claim(&encoded[start..])).sum::<u64>()
}

/// The size that `bytes` claim at their start.
fn claim(bytes: &[u8]) -> Option<u64> {
    bytes.strip_prefix(CLAIM)?.first_chunk().copied().map(u64::from_le_bytes)
}
