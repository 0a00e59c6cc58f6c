//! The ids that let a state machine recognize a retried write.

use std::fmt;

use super::ids::Index;
use super::type_config::TypeConfig;

/// A session id. Creating one needs no coordination, and nothing is stored until the first write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SessionId {
    /// An index that was applied when the session started; later is better. An unknown session that is older
    /// than an evicted one counts as expired.
    pub after: Index,
    /// A random number that distinguishes sessions with the same `after`.
    pub random: u64,
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.after, self.random)
    }
}

/// Identifies a write in a session. Retries with the same id, on any node, are applied once and get the same
/// response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SessionWrite {
    /// The session.
    pub session: SessionId,
    /// The sequence number, from 1. Writes may arrive out of order.
    pub number: u64,
    /// The lowest number that the client may still retry; at most `number`. Earlier responses are discarded.
    pub oldest_open: u64,
}

impl SessionWrite {
    pub(crate) const BYTES: usize = 32;

    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let Self { session: SessionId { after, random }, number, oldest_open } = self;
        let mut bytes = [0; Self::BYTES];
        for (position, number) in bytes.as_chunks_mut().0.iter_mut().zip([after, random, number, oldest_open])
        {
            *position = number.to_le_bytes();
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let number = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("eight bytes"));
        let session = SessionId { after: number(0), random: number(8) };
        Self { session, number: number(16), oldest_open: number(24) }
    }
}

/// A command that belongs to a session.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::Command: serde::Serialize",
        deserialize = "C::Command: serde::Deserialize<'de>"
    ))
)]
pub struct SessionCommand<C: TypeConfig> {
    /// Its session and sequence number.
    pub write: SessionWrite,
    /// The command.
    pub command: C::Command,
}
