//! A membership taken apart, for the byte form and the conformance suites.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterId, Membership, Parts, StoreId, TypeConfig, Zones};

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
            voters: _,
            members: _,
        } = (*membership.parts).clone();
        let zones = zones.map(|zones| *zones).map(|Zones { members, commit }| (members, commit));
        Self { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones }
    }
}

impl<C: TypeConfig> From<MembershipFields<C>> for Membership<C> {
    fn from(fields: MembershipFields<C>) -> Self {
        let MembershipFields { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones } = fields;
        let zones = zones.map(|(members, commit)| Box::new(Zones { members, commit }));
        Parts { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ..Parts::default() }.into()
    }
}
