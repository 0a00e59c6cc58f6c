//! The messages between hosts, and the hashes of quiesced replicas that they compare.

use std::fmt::{self, Write};

use crate::monitoring::health::HealthFault;
use crate::types::{DeploymentId, GroupId, HostIdentity, Term, TypeConfig, mixed};

use super::rules::{Check, require};
use super::{Body, Message};

pub(crate) const BUCKETS: usize = 256;
pub(crate) const BUCKETS_PER_MESSAGE: usize = 8;

/// A message between two [hosts](crate::Host) that belongs to no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum HostMessage {
    /// Sent at the heartbeat interval, on behalf of all groups.
    Heartbeat {
        /// The sender. A new incarnation means that none of its nodes still leads or is quiesced.
        identity: HostIdentity,
        /// A digest of the quiesced replicas that the two hosts share.
        digest: u64,
        /// Whether the receiver must respond, even if it shares no group with the sender.
        wants_response: bool,
        /// The sender's fault, if it has one.
        fault: Option<HealthFault>,
    },
    /// The digests of eight of the 256 buckets of groups. Hosts exchange them while the digests in their
    /// heartbeats differ.
    Buckets {
        /// As in the sender's heartbeat.
        incarnation: u64,
        /// The number of the first bucket.
        first: u32,
        /// The digests.
        digests: [u32; BUCKETS_PER_MESSAGE],
    },
}

impl HostMessage {
    pub(crate) fn into_message<C: TypeConfig>(self) -> Message<C> {
        Message::new(0, Body::Host(Box::new(self)))
    }

    /// The valid host message in `message`, if it has one.
    pub(crate) fn of<C: TypeConfig>(message: &Message<C>) -> Option<Self> {
        let Body::Host(message) = &message.body else { return None };
        message.check().is_ok().then_some(**message)
    }

    pub(super) fn check(&self) -> Check {
        match *self {
            Self::Heartbeat { .. } => Ok(()),
            Self::Buckets { first, .. } => {
                require(first as usize <= BUCKETS - BUCKETS_PER_MESSAGE, "a bucket is out of range")
            }
        }
    }
}

/// The bucket of a group. Part of the protocol.
pub(crate) fn bucket(group: GroupId) -> usize {
    (mixed(group) % BUCKETS as u64) as usize
}

/// What a quiesced follower adds to the digests of its own host and its leader's. Never 0. Part of the
/// protocol, so node ids are hashed as text: `Hash` differs between platforms and compiler versions.
pub(crate) fn replica_hash(group: GroupId, term: Term, follower: impl fmt::Display) -> u64 {
    struct Hasher(u64);
    impl Write for Hasher {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0 = text.bytes().fold(self.0, |hash, byte| mixed(hash ^ u64::from(byte)));
            Ok(())
        }
    }
    let mut hasher = Hasher(mixed(mixed(group) ^ term));
    // The hasher accepts all text.
    let _ = write!(hasher, "{follower}");
    hasher.0 | 1
}

impl<C: TypeConfig> Body<C> {
    /// The sender's deployment, if this is an invitation (an identity request) or its response. Those are the
    /// only messages that a node accepts from any cluster.
    pub(crate) fn deployment(&self) -> Option<DeploymentId> {
        let (Self::IdentityRequest { deployment, .. } | Self::IdentityResponse { deployment, .. }) = self
        else {
            return None;
        };
        Some(*deployment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    #[test]
    fn the_hashes_are_stable() {
        assert_eq!((bucket(7), replica_hash(7, 2, 13)), (240, 0xa9f_9d0f_4144_cf77));
    }

    #[test]
    fn buckets_out_of_range_are_ignored() {
        for (first, is_valid) in [(248, true), (249, false), (u32::MAX, false)] {
            let message =
                HostMessage::Buckets { incarnation: 1, first, digests: [0; 8] }.into_message::<U64>();
            assert_eq!(HostMessage::of(&message).is_some(), is_valid);
        }
    }
}
