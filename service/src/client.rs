//! The client: finds and follows the leader, and retries only what is safe to retry.
//!
//! Writes are retried in a session, so they are applied exactly once. A write ends as
//! [`ClientError::Unknown`] only if no response arrives before the deadline. Reads are retried until the
//! deadline. A membership change is retried only if it definitely had no effect.
//!
//! # Failover
//!
//! While a call waits, the client asks the node for its status every 250 ms. It leaves a node only for one
//! that responds better, and then retries the reads and session writes in flight. All its calls share this
//! judgement, which outlives a cancelled call.
//!
//! * If the node rejects the call, or its connection breaks, the client follows its leader hint, or tries the
//!   next address after a backoff.
//! * If the node responds to nothing, the client leaves after about [`ClientOptions::attempt_timeout`], or
//!   after [`ClientOptions::connect_timeout`] on a new connection.
//! * If the node has no leader, the client leaves as soon as another node has one.
//! * If the node names a new leader, the client retries the writes in flight there.
//! * If the node reports a stalled disk or state machine, the client sends new calls elsewhere.
//! * If the node is reached through a load balancer, or a name that it does not advertise, the client also
//!   opens a new connection in each of the cases above, because the same address may then lead to another
//!   node.
//! * If the node is silent on its connection, but responds on a new one, the client moves its calls to the
//!   new one after about `attempt_timeout`. It waits longer while a large request is being sent, or a
//!   response is still arriving.
//! * If the node is busy, the client stays, and backs off. At the deadline, the call fails as
//!   [`ClientError::Busy`].
//!
//! A transfer or a membership change cannot be sent twice, so it goes only to a node that has just responded,
//! and waits there.
//!
//! # Connections
//!
//! In steady state a client has one connection. It opens others to find the leader or to check on a node, and
//! closes them after at most 10 s without use. A subscription that is not read buffers up to 1 MiB, and
//! delays no other call.
//!
//! Callers on several tokio runtimes may share a client. If one of them is a current-thread runtime, the
//! client's connections then run on one thread that the crate starts for the process.

mod admin;
mod backoff;
mod backup;
pub(crate) mod call;
mod connection;
mod connections;
mod control;
mod data;
mod errors;
pub(crate) mod feed;
mod identity;
pub(crate) mod lease;
mod link;
pub(crate) mod merge;
mod parts;
mod program;
mod routing;
mod rpc;
mod runtime;
mod session;
pub mod status;
mod subscription;
mod zones;

use std::time::Duration;

use crate::process::outcome::{Exit, Failure};
use crate::tls::Tls;

pub use admin::Admin;
pub(crate) use call::{Safety, Target};
pub use connection::Connection;
pub(crate) use connections::Connections;
pub use data::Client;
pub(crate) use errors::{describe, is_not_sent, is_untrusted};
pub(crate) use feed::{Feed, Page};
pub(crate) use lease::Stub;
pub(crate) use merge::{Merger, Responses, WriteProtocol};
pub use parts::{BackupParts, Part, Parts};
pub use program::Program;
pub(crate) use rpc::send_unary;
#[cfg(feature = "cli")]
pub(crate) use subscription::EncodedSubscription;
pub use subscription::{Applied, Gap, SubscribeError, Subscription};

/// The timeouts, backoff and TLS settings of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The timeout of one call, including its retries. Default 10 s.
    pub timeout: Duration,
    /// How long a new connection may be silent before the client turns to a node that responds. Default 1 s.
    pub connect_timeout: Duration,
    /// How long a call waits at a node that responds to nothing, before the client turns to one that does. It
    /// does not limit a slow call on a healthy node. Default 2 s.
    pub attempt_timeout: Duration,
    /// The initial backoff, which doubles with each retry. Jitter shortens each wait by up to half. Default
    /// 10 ms.
    pub back_off_min: Duration,
    /// The maximum backoff, or a tenth of that after a busy response. Default 100 ms.
    pub back_off_max: Duration,
    /// The TLS settings. Default `None`, for plaintext.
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

/// Why a call failed. Each variant needs a different reaction from the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The outcome is unknown: the write may have taken effect, or may still. Read the state before writing
    /// again, unless the write is idempotent. A read never fails with this.
    #[error("outcome unknown: {}", reason.trim_start_matches("outcome unknown: "))]
    Unknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The request had no effect, and a retry is rejected too. The text has the remedy.
    #[error("refused: {0}")]
    Refused(String),
    /// The operation was attempted and failed. No data is lost.
    #[error("failed: {0}")]
    Failed(String),
    /// The request had no effect: the node is overloaded, and the request asked not to wait or has waited
    /// until its deadline. Or the client has so many writes that this one would time out in its queue. Back
    /// off and retry.
    #[error("{0}")]
    Busy(String),
    /// No node could serve the request before the deadline. It had no effect, so a retry is safe.
    #[error("no node could serve the request within {waited_ms} ms; last: {last}")]
    Unavailable {
        /// How long the client tried.
        waited_ms: u64,
        /// The error of the last attempt.
        last: String,
    },
}

/// The result of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The log index of the committed membership.
    pub index: u64,
    /// What is still pending, such as a learner that is catching up.
    pub note: Option<String>,
}

/// A snapshot that was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotTaken {
    /// The index of its last entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Its size, if known.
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
