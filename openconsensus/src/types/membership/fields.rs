//! A membership taken apart, for the byte form and the conformance suites.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterId, Membership, Parts, StoreId, TypeConfig, Zones};

/// Stands in place of the cluster id in a stored membership that has ancestors. The real id and theirs follow
/// the zones.
pub(crate) const FORMAT_3: ClusterId = ClusterId::new(u128::from_be_bytes(*b"membership/3\0\0\0\0"));

/// Every field of a [`Membership`]. The conversions do not validate.
///
/// It gains fields with `Membership`, so that code which must see them all stops compiling. Applications use
/// [`ByteForm`](crate::ByteForm).
#[allow(missing_docs, reason = "they are those of `Membership`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipFields<C: TypeConfig> {
    pub incoming: BTreeSet<C::NodeId>,
    pub outgoing: BTreeSet<C::NodeId>,
    pub retiring: BTreeSet<C::NodeId>,
    pub nodes: BTreeMap<C::NodeId, C::Node>,
    pub goal: BTreeSet<C::NodeId>,
    pub cluster: ClusterId,
    pub stores: BTreeMap<C::NodeId, StoreId>,
    /// The zones of the members, and [`Membership::commit_zones`].
    pub zones: Option<(BTreeMap<C::NodeId, String>, u32)>,
    pub ancestors: Vec<ClusterId>,
}

impl<C: TypeConfig> From<&Membership<C>> for MembershipFields<C> {
    fn from(membership: &Membership<C>) -> Self {
        let Parts {
            incoming,
            outgoing,
            retiring,
            nodes,
            goal,
            cluster,
            stores,
            zones,
            ancestors,
            voters: _,
            members: _,
        } = (*membership.parts).clone();
        let zones = zones.map(|zones| *zones).map(|Zones { members, commit }| (members, commit));
        Self { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors }
    }
}

impl<C: TypeConfig> From<MembershipFields<C>> for Membership<C> {
    fn from(fields: MembershipFields<C>) -> Self {
        let MembershipFields { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors } =
            fields;
        let zones = zones.map(|(members, commit)| Box::new(Zones { members, commit }));
        Parts {
            incoming,
            outgoing,
            retiring,
            nodes,
            goal,
            cluster,
            stores,
            zones,
            ancestors,
            ..Parts::default()
        }
        .into()
    }
}
