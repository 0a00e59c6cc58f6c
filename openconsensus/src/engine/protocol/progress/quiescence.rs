//! The leader's record of whether a peer has quiesced. It decides what the leader sends, and is no evidence
//! for a commit, read or lease.

use std::time::Instant;

use crate::engine::fingerprint;
use crate::types::Index;

/// One peer's part in the quiescence of its group. It changes only through `PeerPresence`, and only on a
/// host.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct PeerQuiescence {
    pub(in crate::engine) presence: Presence,
    /// The commit index that the peer has acknowledged by quiescing. It never decreases.
    pub(in crate::engine) commit_acked: Index,
    /// The last time at which host heartbeats showed the peer alive. Set when the leader stops relying on
    /// them.
    pub(in crate::engine::protocol) host_alive_until: Option<Instant>,
}

fingerprint!(PeerQuiescence { value: presence, commit_acked; past: host_alive_until });

impl PeerQuiescence {
    pub(in crate::engine) fn is_quiesced(&self) -> bool {
        self.presence == Presence::Quiesced
    }

    pub(in crate::engine) fn is_absent(&self) -> bool {
        self.presence.is_absent()
    }
}

/// A peer's quiescence state. The peers of an awake leader are in the first two states, those of a quiesced
/// leader in the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::engine) enum Presence {
    #[default]
    Awake,
    /// The peer has accepted a quiesce request, and the leader awaits other peers.
    Accepted,
    /// The peer is quiesced. Its host's heartbeats count as evidence that it is alive.
    Quiesced,
    /// The peer is unresponsive. It gets probes instead of entries.
    Absent,
    /// Absent, and not probed: the driver will report the return of its host.
    HostDown,
}

impl Presence {
    pub(in crate::engine) fn is_absent(self) -> bool {
        matches!(self, Self::Absent | Self::HostDown)
    }
}
