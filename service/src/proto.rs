//! The administration protocol, generated from `proto/admin.proto`, and its conversions.

pub mod data;

use std::time::Duration;

use openconsensus::{Commands, Freshness, SessionId, SessionWrite, TypeConfig};

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod generated {
    include!("../proto/openconsensus.admin.v1.rs");
}

pub use generated::*;

/// The schema as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("../proto/openconsensus.admin.v1.binpb");

/// The name of the gRPC service.
pub const ADMIN_SERVICE: &str = "openconsensus.admin.v1.Admin";

/// The metadata key that asks a node to proxy a call.
pub const FORWARD_KEY: &str = "openconsensus-forward";

/// A response that may have a [`Failure`] in place of a result.
pub trait Fallible {
    /// Removes and returns the failure.
    fn take_failure(&mut self) -> Option<Failure>;

    /// The failure, if there is one.
    fn failure(&self) -> Option<&Failure>;
}

/// Implements [`crate::proto::Fallible`] for messages that have the field `failure`.
#[macro_export]
macro_rules! fallible {
    ($($response:ty),+ $(,)?) => {
        $(impl $crate::proto::Fallible for $response {
            fn take_failure(&mut self) -> Option<$crate::proto::Failure> {
                self.failure.take()
            }

            fn failure(&self) -> Option<&$crate::proto::Failure> {
                self.failure.as_ref()
            }
        })+
    };
}

fallible!(
    BackupPart,
    CampaignResponse,
    CompareResponse,
    ConfigResponse,
    DoneResponse,
    MemberResponse,
    PurgeResponse,
    SnapshotResponse,
    TransferResponse,
);

macro_rules! infallible {
    ($($response:ty),+) => {
        $(impl Fallible for $response {
            fn take_failure(&mut self) -> Option<Failure> {
                None
            }

            fn failure(&self) -> Option<&Failure> {
                None
            }
        })+
    };
}

infallible!(Session, StatusResponse, ZonesResponse);

impl Fault {
    /// The name of the fault of a node that serves no clients because it sees another cluster.
    pub(crate) const OTHER_CLUSTER: &str = "other_cluster";
}

impl From<SessionId> for Session {
    fn from(SessionId { after, random }: SessionId) -> Self {
        Self { after, random, oldest_open: 0 }
    }
}

impl From<SessionWrite> for Session {
    fn from(SessionWrite { session: SessionId { after, random }, oldest_open, .. }: SessionWrite) -> Self {
        Self { after, random, oldest_open }
    }
}

impl From<Session> for SessionId {
    fn from(Session { after, random, .. }: Session) -> Self {
        Self { after, random }
    }
}

impl From<Consistency> for Freshness {
    fn from(consistency: Consistency) -> Self {
        match consistency {
            Consistency::Linearizable => Self::Latest,
            Consistency::Lease => Self::LatestByLease,
            Consistency::Local => Self::Local,
        }
    }
}

/// Pairs commands with their sequence numbers in `session`.
///
/// # Errors
///
/// The counts differ.
pub fn in_session<C: TypeConfig>(
    session: Session,
    numbers: &[u64],
    commands: Vec<C::Command>,
) -> Result<Commands<C>, String> {
    if numbers.len() != commands.len() {
        return Err(format!("a session has {} numbers for {} commands", numbers.len(), commands.len()));
    }
    let mut in_session = Commands::default();
    for (number, command) in numbers.iter().zip(commands) {
        let Session { oldest_open, .. } = session;
        in_session
            .push(command, Some(SessionWrite { session: session.into(), number: *number, oldest_open }));
    }
    Ok(in_session)
}

/// A duration as the protocols carry it.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
