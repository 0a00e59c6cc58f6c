//! Why a voter with a higher priority does not lead.

use std::fmt;

/// What a voter with a higher [priority](crate::guide::membership#election-priority) than its leader waits
/// for. `Display` states the reason. See [`PeerStatus::priority_wait`](super::PeerStatus::priority_wait).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PriorityWait {
    /// It has not caught up, or has a [fault](super::PeerStatus::fault) that would delay clients.
    Unhealthy,
    /// Its elections are paused.
    Paused,
    /// It has recently lost leadership, or failed to take it.
    Backoff,
    /// Never reported: a transfer between other voters does not delay it.
    RecentTransfer,
    /// A membership change, a snapshot for a peer or a zone outage must end first.
    LeaderBusy,
    /// It has yet to pass its probation and ask for leadership, or its latest apply was late.
    Probation,
}

impl PriorityWait {
    /// A stable name for JSON, such as `leader_busy`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unhealthy => "unhealthy",
            Self::Paused => "paused",
            Self::Backoff => "backoff",
            Self::RecentTransfer => "recent_transfer",
            Self::LeaderBusy => "leader_busy",
            Self::Probation => "probation",
        }
    }
}

impl fmt::Display for PriorityWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unhealthy => "it is unreachable, lagging or unhealthy",
            Self::Paused => "its elections are paused",
            Self::Backoff => "it has recently lost leadership or failed to take it, and is backing off",
            Self::RecentTransfer => "leadership was transferred recently",
            Self::LeaderBusy => "a membership change, a snapshot for a peer or a zone outage must end first",
            Self::Probation => {
                "it has yet to show that it applies about as fast as the leader, and can fsync and reach a quorum \
                 within the election timeout"
            }
        })
    }
}
