//! The messages of quiescence.

use crate::types::LogId;

/// The quiescence protocol of a [`Host`](crate::Host). A quiesced group sends nothing until it has work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Quiesce {
    /// An idle leader's request to quiesce. A follower with the same, fully committed log may accept; others
    /// treat it as a heartbeat.
    Request {
        /// The heartbeat round, echoed in the response.
        round: u64,
        /// The leader's last committed entry or, for a quiesced follower that lags, the last entry that it
        /// has acknowledged.
        last: LogId,
    },
    /// The sender has quiesced.
    Ack {
        /// As in the request.
        round: u64,
        /// As in the request.
        last: LogId,
    },
    /// The sender has woken, and the receiver should too.
    Wake,
}
