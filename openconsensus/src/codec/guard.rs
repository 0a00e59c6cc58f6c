//! `CommandGuard`: round-trips a command through an encoding before it is appended.

mod membership;

use bytes::Bytes;

use super::EntryCodec;
use crate::types::{CodecError, TypeConfig};

pub(crate) use membership::MembershipGuard;

/// Space for variant and field names, so that the encoding buffer rarely grows.
const SLACK_BYTES: u64 = 64;

type Encode<T> = fn(&T, &mut Vec<u8>) -> Result<(), CodecError>;
type Decode<T> = fn(Bytes) -> Result<T, CodecError>;
type ReadBack<T> = fn(&T, Bytes, Decode<T>) -> Result<T, CodecError>;

/// Tells a node how its log store or network encodes commands, so that it rejects those that would not
/// survive.
///
/// The node encodes and decodes each command before it queues it, and continues with the decoded value. The
/// leader therefore applies exactly what its followers decode. Return one from
/// [`RaftLogStorage::command_guard`](crate::RaftLogStorage::command_guard) or
/// [`RaftNetwork::command_guard`](crate::RaftNetwork::command_guard).
///
/// The supplied stores and networks return one, and a wrapper must forward it.
/// `const VERIFY_COMMANDS: bool = false` in a `TypeConfig` turns the guard off.
///
/// # Limits
///
/// With a serde codec, the guard compares what the original and the decoded command serialize:
///
/// * The comparison ignores the order within maps and sequences. `apply` must not depend on the order of a
///   `HashMap`.
/// * The guard compares hashes, so it can miss a difference: by chance, which is negligible with 64 bits. The
///   hash is not cryptographic, so a client could also construct such a command. All nodes then apply the
///   decoded command, so they do not diverge.
/// * Inside a command, the guard cannot tell apart `untagged` variants that serialize identically. Every node
///   applies the first of them.
/// * The default of a skipped field must be the same on every node: no clock, no randomness.
///
/// # Memberships
///
/// The leader checks each new membership likewise. What a `Node` value must survive depends on the codec:
///
/// | codec | after encoding and decoding, a `Node` must |
/// | --- | --- |
/// | keeps the default `encode_membership` | equal the original |
/// | is supplied, or overrides `encode_membership` | encode to the same bytes again, so it may have skipped fields |
#[derive(Clone, Copy, Debug)]
pub struct CommandGuard<C: TypeConfig> {
    name: &'static str,
    encode: Encode<C::Command>,
    decode: Decode<C::Command>,
    read_back: ReadBack<C::Command>,
    membership: membership::RoundTrip<C>,
}

impl<C: TypeConfig> CommandGuard<C> {
    /// The guard for the codec `K`. It also rejects a membership of which `K` would lose a field.
    pub fn of<K: EntryCodec<C>>() -> Self {
        Self {
            name: K::NAME,
            encode: K::encode_command,
            decode: K::decode_command,
            read_back: |original, bytes, _| K::read_back_command(original, bytes),
            membership: membership::round_trip::<C, K>,
        }
    }

    /// The guard for a store or network that uses a serde format directly, without an [`EntryCodec`]. It
    /// checks only commands.
    #[cfg(feature = "serde")]
    pub fn of_serde_format(name: &'static str, encode: Encode<C::Command>, decode: Decode<C::Command>) -> Self
    where
        C::Command: serde::Serialize,
    {
        let read_back: ReadBack<C::Command> = |original, bytes, decode| {
            let decoded = decode(bytes)?;
            super::equivalence::check(original, &decoded).map(|()| decoded)
        };
        Self { name, encode, decode, read_back, membership: |original| Ok((Vec::new(), original.clone())) }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Replaces `command` by its decoded encoding, and returns the encoded size. `estimate` is its
    /// `command_bytes`.
    pub(crate) fn round_trip(&self, command: &mut C::Command, estimate: u64) -> Result<u64, CodecError> {
        let capacity = estimate.saturating_add(SLACK_BYTES);
        let mut bytes = Vec::with_capacity(usize::try_from(capacity).unwrap_or(0));
        (self.encode)(command, &mut bytes)?;
        let size = bytes.len() as u64;
        *command = (self.read_back)(command, bytes.into(), self.decode)?;
        Ok(size)
    }

    /// Fails if a membership that lists this node could not be read back.
    pub(crate) fn check_node(&self, id: C::NodeId, node: &C::Node) -> Result<(), CodecError> {
        membership::read_back_node(self.membership, id, node).map(drop)
    }
}
