//! The client: finds and follows the leader, and retries only what is safe to retry.
//!
//! Writes are retried in a session, so they are applied exactly once. A write ends as [`ClientError::Unknown`] only if no
//! response arrives before the deadline. Reads are retried until the deadline. A membership change is retried only if it
//! definitely had no effect.

mod admin;
mod backup;
mod call;
mod connection;
mod connections;
mod control;
mod data;
mod feed;
mod identity;
mod parts;
mod rpc;
mod session;
pub mod status;
mod subscription;
mod timeouts;

use std::time::Duration;

use crate::process::outcome::{Exit, Failure};
use crate::tls::Tls;

pub use admin::Admin;
pub use call::{Plan, Safety, Target};
pub(crate) use call::{describe, is_not_sent};
pub use connection::Connection;
pub(crate) use connections::Connections;
pub use connections::{Metadata, Stub};
pub use data::Client;
pub use feed::{Feed, Page};
pub use parts::{BackupParts, Part, Parts};
pub(crate) use rpc::send_unary;
#[cfg(feature = "cli")]
pub(crate) use subscription::EncodedSubscription;
pub use subscription::{Applied, Gap, SubscribeError, Subscription};

/// Timeouts of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// How long one call may take, all its retries included. Default 10 s.
    pub timeout: Duration,
    /// How long a connection may take to be made before another node is tried. Default 1 s. If all nodes time out, a call
    /// doubles this and `attempt_timeout`, up to three times.
    pub connect_timeout: Duration,
    /// How long to wait for a read or a session write before trying another node. Default 2 s.
    pub attempt_timeout: Duration,
    /// The shortest wait before a retry; it doubles with each. The wait is drawn at random between half of it and all
    /// of it. Default 10 ms.
    pub back_off_min: Duration,
    /// The longest wait before a retry. Default 100 ms.
    pub back_off_max: Duration,
    /// How to speak TLS. Default `None`: connections are plain.
    pub tls: Option<Tls>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(1),
            attempt_timeout: Duration::from_secs(2),
            back_off_min: Duration::from_millis(10),
            back_off_max: Duration::from_millis(100),
            tls: None,
        }
    }
}

/// Why a call did not return what was asked for: a variant per different reaction of the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No node has answered before the deadline, and the write may have happened, or may happen still. Read before writing
    /// again; only what may happen twice without harm may be retried blindly. Reads never end so.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// What was seen of it.
        reason: String,
    },
    /// Nothing has happened, and the same request will be refused again. The text says what would be right.
    #[error("refused: {0}")]
    Refused(String),
    /// It was tried and did not succeed; nothing is lost.
    #[error("failed: {0}")]
    Failed(String),
    /// Nothing has happened: the request would have had to wait for its turn, and asked not to. Slow down and try again.
    /// Only those are told so that have asked.
    #[error("{0}")]
    Busy(String),
    /// No node could serve the request before the deadline. Nothing has happened: safe to retry.
    #[error("no node could serve the request within {waited_ms} ms; last: {last}")]
    Unavailable {
        /// How long it was tried.
        waited_ms: u64,
        /// What the last attempt ended with.
        last: String,
    },
}

/// What became of a change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The entry of the membership that is now committed.
    pub index: u64,
    /// What remains to be done, if anything: a learner that is still catching up, say.
    pub note: Option<String>,
}

/// A snapshot that was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotTaken {
    /// The index of the entry that it ends with.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// How many bytes it has, where that is known.
    pub size_bytes: Option<u64>,
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = match &error {
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Refused { .. } => Exit::Refused,
            ClientError::Unavailable { .. } | ClientError::Busy(_) => Exit::Unavailable,
            ClientError::Failed { .. } => Exit::Negative,
        };
        Self { exit, text: error.to_string() }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
