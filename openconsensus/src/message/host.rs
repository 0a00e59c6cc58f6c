//! Host heartbeats and their encoding.
//!
//! They travel in fields of a [`Rest::Beat`] message that version 0 leaves empty and ignores. Every network therefore carries
//! them unchanged, and a host of version 0 sees an ordinary heartbeat. `process` is always the incarnation.
//!
//! | message | `term` | `recipient.cluster`, `.store` | `recipient.group` |
//! | --- | --- | --- | --- |
//! | heartbeat, version 0 | 0 | | |
//! | heartbeat, version 1 | 1, or 2 to request a response | deployment id, store id | digest of all buckets |
//! | bucket digests | 3 | eight digests, lowest bits first | first bucket |

use std::fmt::{self, Write};

use crate::types::{
    ClusterId, DeploymentId, GroupId, HostIdentity, Recipient, StoreId, Term, TypeConfig, mixed,
};

use super::{Body, Message, Rest};

pub(crate) const BUCKETS: usize = 256;
pub(crate) const BUCKETS_PER_MESSAGE: usize = 8;

/// The upper half of a deployment tag.
const TAG_MARKER: u128 = u64::from_be_bytes(*b"deploymt") as u128;

/// A message between hosts that belongs to no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostMessage {
    /// `digest` is `None` in version 0.
    Heartbeat { identity: HostIdentity, digest: Option<u64>, wants_response: bool },
    /// Sent only to hosts whose heartbeat has a digest.
    Buckets { incarnation: u64, first: usize, digests: [u32; BUCKETS_PER_MESSAGE] },
}

impl HostMessage {
    pub(crate) fn encode<C: TypeConfig>(self) -> Message<C> {
        let (term, process, low, high, group) = match self {
            Self::Heartbeat { identity, digest: None, .. } => (0, identity.incarnation, 0, 0, 0),
            Self::Heartbeat { identity, digest: Some(digest), wants_response } => {
                let HostIdentity { deployment, store, incarnation } = identity;
                (1 + u64::from(wants_response), incarnation, deployment.bits(), store.bits(), digest)
            }
            Self::Buckets { incarnation, first, digests } => {
                let pack = |four: &[u32]| four.iter().rfold(0, |all, one| all << 32 | u128::from(*one));
                (3, incarnation, pack(&digests[..4]), pack(&digests[4..]), first as u64)
            }
        };
        let recipient = Recipient { cluster: ClusterId::new(low), store: StoreId::new(high), group };
        Message { recipient, between: None, term, body: Body::Rest(Rest::Beat { process }) }
    }

    /// Returns `None` for a message that is invalid or of a later version.
    pub(crate) fn decode<C: TypeConfig>(message: &Message<C>) -> Option<Self> {
        let Body::Rest(Rest::Beat { process: incarnation }) = message.body else { return None };
        let Recipient { cluster, store, group } = message.recipient;
        match message.term {
            kind @ 0..=2 => Some(Self::Heartbeat {
                identity: HostIdentity { deployment: DeploymentId::new(cluster.bits()), store, incarnation },
                digest: (kind != 0).then_some(group),
                wants_response: kind == 2,
            }),
            3 if group <= (BUCKETS - BUCKETS_PER_MESSAGE) as u64 => {
                let halves = [cluster.bits(), store.bits()];
                let digests = std::array::from_fn(|n| (halves[n / 4] >> (n % 4 * 32)) as u32);
                Some(Self::Buckets { incarnation, first: group as usize, digests })
            }
            _ => None,
        }
    }
}

/// The bucket of a group. Part of the protocol.
pub(crate) fn bucket(group: GroupId) -> usize {
    (mixed(group) % BUCKETS as u64) as usize
}

/// What a quiesced follower adds to the digests of its own host and its leader's. Never 0. Part of the protocol, so node ids are
/// hashed as text: `Hash` differs between platforms and compiler versions.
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

fn tag(deployment: DeploymentId) -> StoreId {
    let bits = deployment.bits();
    StoreId::new(TAG_MARKER << 64 | u128::from(mixed((bits >> 64) as u64) ^ bits as u64))
}

impl<C: TypeConfig> Message<C> {
    /// Whether this is an invitation (an identity request) or its response, the only messages that a node accepts from
    /// any cluster. Nodes ignore the `recipient` of these messages, so hosts put a deployment tag there.
    pub(crate) fn is_handshake(&self) -> bool {
        matches!(self.body, Body::IdentityRequest { .. } | Body::IdentityResponse { .. })
    }

    pub(crate) fn tag_deployment(&mut self, deployment: DeploymentId) {
        if !deployment.is_none() {
            self.recipient.store = tag(deployment);
        }
    }

    pub(crate) fn has_deployment_tag(&self, deployment: DeploymentId) -> bool {
        self.is_handshake() && self.recipient.store == tag(deployment)
    }

    pub(crate) fn is_of_other_deployment(&self, local: DeploymentId) -> bool {
        let found = self.recipient.store;
        self.is_handshake() && !local.is_none() && found.bits() >> 64 == TAG_MARKER && found != tag(local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    #[test]
    fn the_encoding_is_stable() {
        let identity =
            HostIdentity { deployment: DeploymentId::new(4), store: StoreId::new(5), incarnation: 6 };
        let heartbeat = |wants_response| HostMessage::Heartbeat { identity, digest: Some(7), wants_response };
        let buckets = HostMessage::Buckets { incarnation: 6, first: 248, digests: [1, 2, 0, 0, 3, 0, 0, 4] };
        let golden = [
            (heartbeat(false), (1, 4, 5, 7)),
            (heartbeat(true), (2, 4, 5, 7)),
            (buckets, (3, 2 << 32 | 1, 4 << 96 | 3, 248)),
        ];
        for (message, fields) in golden {
            let encoded = message.encode::<U64>();
            let Recipient { cluster, store, group } = encoded.recipient;
            assert_eq!((encoded.term, cluster.bits(), store.bits(), group), fields);
            assert!(matches!(encoded.body, Body::Rest(Rest::Beat { process: 6 })));
            assert_eq!(HostMessage::decode(&encoded), Some(message));
        }
        assert_eq!((bucket(7), replica_hash(7, 2, 13)), (240, 0xa9f_9d0f_4144_cf77));
        assert_eq!(tag(identity.deployment).bits(), 0x6465_706c_6f79_6d74_c1b2_082c_8c71_44b3);
    }

    #[test]
    fn unknown_kinds_and_buckets_are_ignored() {
        for (kind, group) in [(4, 0), (3, 249), (3, u64::MAX)] {
            let mut message = Message::<U64>::new(kind, Body::Rest(Rest::Beat { process: 1 }));
            message.recipient.group = group;
            assert_eq!(HostMessage::decode(&message), None);
        }
    }
}
