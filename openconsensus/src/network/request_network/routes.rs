//! `Routes`: the lanes of a network, and which of them a message for an address takes.
//!
//! The groups of a host may name a peer host by different addresses, for example while it moves. Each address
//! has its own lanes, so that a wrong or dead one does not disturb the others, and its messages take a route
//! that works. A single node has one route to each peer, which follows its latest address.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::types::TypeConfig;

use super::lane::{Key, Kind, Lane};

/// Further addresses share a route. An application's `Node` may name its group, and thousands of lanes would
/// batch nothing.
const HOST_ROUTES_MAX: u8 = 4;

/// A route counts as working for this long after a successful call.
const WORKS_FOR: Duration = Duration::from_secs(2);

pub(super) struct Routes<C: TypeConfig> {
    pub(super) lanes: BTreeMap<Key<C::NodeId>, Lane<C>>,
    pub(super) serves_host: bool,
}

impl<C: TypeConfig> Default for Routes<C> {
    fn default() -> Self {
        Self { lanes: BTreeMap::new(), serves_host: false }
    }
}

impl<C: TypeConfig> Routes<C> {
    /// All lanes to `peer`.
    pub(super) fn to(&self, peer: C::NodeId) -> impl Iterator<Item = (Key<C::NodeId>, &Lane<C>)> {
        let (first, last) =
            (Key { peer, route: 0, kind: Kind::Small }, Key { peer, route: u8::MAX, kind: Kind::Response });
        self.lanes.range(first..=last).map(|(key, lane)| (*key, lane))
    }

    /// The lanes of `kind` to `peer`.
    pub(super) fn of_kind(&self, peer: C::NodeId, kind: Kind) -> impl Iterator<Item = &Lane<C>> {
        self.to(peer).filter(move |(key, _)| key.kind == kind).map(|(_, lane)| lane)
    }

    /// The route for messages to the member `peer` at `node`. If that shares a working route, also the
    /// address to call instead.
    pub(super) fn choose(&self, peer: C::NodeId, node: &C::Node) -> (u8, Option<C::Node>) {
        if !self.serves_host {
            return (0, None);
        }
        let members = || self.to(peer).filter(|(key, _)| key.kind != Kind::Response);
        let own = members().find(|(_, lane)| lane.node == *node).map(|(key, _)| key.route);
        let free = || (0..HOST_ROUTES_MAX).find(|route| members().all(|(key, _)| key.route != *route));
        if let Some(route) = own.or_else(free) {
            return (route, None);
        }
        let working = members().find(|(_, lane)| lane.works_since(None));
        working.map_or((0, None), |(key, lane)| (key.route, Some(lane.node.clone())))
    }

    /// The address of another route on which `peer` responds, if calls on `route` fail.
    pub(super) fn detour(&self, peer: C::NodeId, route: u8, now: Instant) -> Option<&C::Node> {
        let recently = now.checked_sub(WORKS_FOR);
        let members = || self.to(peer).filter(|(key, _)| key.kind != Kind::Response);
        members().find(|(key, lane)| key.route == route && lane.failure.is_some())?;
        members()
            .find(|(key, lane)| key.route != route && lane.works_since(recently))
            .map(|(_, lane)| &lane.node)
    }
}
