//! The messages of quiescence, and host heartbeats.

use crate::types::LogId;

/// The quiescence protocol of a [`Host`](crate::Host). A quiesced group sends nothing until it has work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "Quiesce", alias = "quiescence")]
pub enum Rest {
    /// An idle leader's request to quiesce. A follower with the same, fully committed log may accept; others treat it
    /// as a heartbeat.
    #[doc(alias = "QuiesceRequest")]
    Offered {
        /// The heartbeat round, echoed in the response.
        round: u64,
        /// The leader's last committed entry or, for a quiesced follower that lags, the last entry that it has
        /// acknowledged.
        last: LogId,
    },
    /// The sender has quiesced.
    #[doc(alias = "QuiesceAck")]
    Begun {
        /// As in the request.
        round: u64,
        /// As in the request.
        last: LogId,
    },
    /// The sender has woken, and the receiver should too. A node that never campaigns also sends it, with or without a host, to ask
    /// whether it was removed. If so, the receiver responds with [`Removed`](crate::Body::Removed).
    #[doc(alias = "Wake")]
    Over,
    /// A host heartbeat, sent at the heartbeat interval on behalf of all groups. The [`Message`](crate::Message)'s
    /// `term` and `recipient` carry the host's identity and digests, so a network must preserve them.
    #[doc(alias = "HostHeartbeat")]
    Beat {
        /// A random id for this run of the host. A new one means that none of its nodes still leads or is quiesced.
        process: u64,
    },
}

impl Rest {
    /// Asks whether the sender was removed. On the wire, it is the same as a wake-up.
    pub(crate) const REMOVAL_QUERY: Self = Self::Over;
}
