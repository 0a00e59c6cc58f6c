//! Read-only access to format 1.

pub(crate) mod database;
pub(crate) mod redb_log;
mod segment;
pub(crate) mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openconsensus::{
    AppliedState, ClusterId, CodecError, LogId, LogTime, Membership, MembershipAt, PostcardCodec, TypeConfig,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ids::store_id;

/// A `Membership` as format 1 serialized it.
#[derive(Clone, Debug, Deserialize)]
#[serde(bound = "C::NodeId: DeserializeOwned, C::Node: DeserializeOwned")]
pub struct MembershipV1<C: TypeConfig> {
    /// The voters, or the new voters of a joint membership.
    pub incoming: BTreeSet<C::NodeId>,
    /// The old voters of a joint membership.
    pub outgoing: BTreeSet<C::NodeId>,
    /// The members that leave when joint consensus ends.
    pub retiring: BTreeSet<C::NodeId>,
    /// All members.
    pub nodes: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig<NodeId: Serialize + DeserializeOwned, Node: Serialize + DeserializeOwned>>
    MembershipV1<C>
{
    /// Adds the cluster id and the [store id](store_id) of each member.
    ///
    /// # Errors
    ///
    /// Postcard cannot round-trip the node id or node type.
    pub fn upgrade(self, cluster: ClusterId) -> Result<Membership<C>, CodecError> {
        let Self { incoming, outgoing, retiring, nodes } = self;
        if nodes.is_empty() {
            return Ok(Membership::default());
        }
        // Former members are left out: replicas have purged different prefixes, and must convert an entry
        // identically.
        let stores: BTreeMap<_, _> = nodes.keys().map(|id| (*id, store_id(cluster, id))).collect();
        let goal = BTreeSet::<C::NodeId>::new();
        // The serialized form is the only public constructor of a joint membership.
        let mut bytes = Vec::new();
        PostcardCodec::encode(&(incoming, outgoing, retiring, nodes, goal, cluster, stores), &mut bytes)?;
        PostcardCodec::decode(&bytes)
    }
}

/// An `AppliedState` as format 1 serialized it, for state machines that stored one.
#[derive(Clone, Debug, Deserialize)]
#[serde(bound = "C::NodeId: DeserializeOwned, C::Node: DeserializeOwned")]
pub struct AppliedStateV1<C: TypeConfig> {
    pub(crate) last_applied: LogId,
    membership: MembershipAtV1<C>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(bound = "C::NodeId: DeserializeOwned, C::Node: DeserializeOwned")]
struct MembershipAtV1<C: TypeConfig> {
    log_id: LogId,
    membership: MembershipV1<C>,
}

impl<C: TypeConfig<NodeId: Serialize + DeserializeOwned, Node: Serialize + DeserializeOwned>>
    AppliedStateV1<C>
{
    /// Upgrades the membership and sets the log time to zero, as in all migrated entries.
    ///
    /// # Errors
    ///
    /// See [`MembershipV1::upgrade`].
    pub fn upgrade(self, cluster: ClusterId) -> Result<AppliedState<C>, CodecError> {
        let MembershipAtV1 { log_id, membership } = self.membership;
        let membership = MembershipAt { log_id, membership: membership.upgrade(cluster)? };
        Ok(AppliedState { last_applied: self.last_applied, time: LogTime::ZERO, membership })
    }

    pub(crate) fn membership(&self) -> &MembershipV1<C> {
        &self.membership.membership
    }
}

/// An entry whose checksum is valid.
pub(crate) struct Record<'a> {
    pub(crate) log_id: LogId,
    pub(crate) kind: u8,
    pub(crate) payload: &'a [u8],
}

pub(crate) const BLANK: u8 = 0;
pub(crate) const COMMAND: u8 = 1;
pub(crate) const MEMBERSHIP: u8 = 2;

/// Receives the live entries of a log, in order.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(Record<'_>) -> io::Result<()>;

/// Decodes postcard whose checksum is valid.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    PostcardCodec::decode(bytes).map_err(CodecError::into_unsupported)
}

/// Reads little-endian fields from the front of a slice.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, count: usize) -> io::Result<&'a [u8]> {
        self.0
            .split_off(..count)
            .ok_or_else(|| openconsensus_store_common::invalid_data("a record is too short"))
    }

    fn u32(&mut self) -> io::Result<u32> {
        Ok(bytes::Buf::get_u32_le(&mut self.bytes(4)?))
    }

    fn u64(&mut self) -> io::Result<u64> {
        Ok(bytes::Buf::get_u64_le(&mut self.bytes(8)?))
    }

    fn log_id(&mut self) -> io::Result<LogId> {
        Ok(LogId::new(self.u64()?, self.u64()?))
    }
}

/// The CRC-32 of `first` followed by `second`.
pub(crate) fn checksum(first: &[u8], second: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(first);
    hasher.update(second);
    hasher.finalize()
}
