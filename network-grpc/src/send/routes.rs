//! The routes to one peer, one for each address in use.
//!
//! The groups of a host may name a peer host by different addresses, for example while it moves. Each address
//! has its own connections, so that a wrong or dead one does not disturb the others.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::TypeConfig;
use tokio::time::Instant;

use crate::config::GrpcConfig;
use crate::receive::undecodable::Undecodable;
use crate::send::peer::{Lane, Peer, PeerStatus};

/// A route is closed when only other routes have been used for this long.
const UNUSED_MAX: Duration = Duration::from_mins(1);

pub(crate) struct Routes<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) undecodable: Undecodable,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    /// Ordered from least to most recently used.
    routes: Vec<Route<C>>,
    /// The number of messages that closed routes dropped.
    dropped: u64,
}

struct Route<C: TypeConfig> {
    address: String,
    peer: Arc<Peer<C>>,
    /// Not updated while this is the only route.
    used: Instant,
}

impl<C: TypeConfig> Routes<C> {
    pub(crate) fn new(id: C::NodeId) -> Self {
        let state = Mutex::new(State { routes: Vec::new(), dropped: 0 });
        Self { id, undecodable: Undecodable::default(), state }
    }

    /// The lanes to `address`.
    pub(crate) fn at(
        &self,
        address: &str,
        config: &GrpcConfig,
        now: impl FnOnce() -> Instant,
    ) -> Arc<Peer<C>> {
        let State { routes, dropped } = &mut *self.state();
        if let [only] = routes.as_slice()
            && only.address == address
        {
            return only.peer.clone();
        }
        let now = now();
        if let Some(previous) = routes.last_mut() {
            previous.used = now;
        }
        let route = match routes.iter().position(|route| route.address == address) {
            Some(at) => routes.remove(at),
            None => Route { address: address.into(), peer: Arc::new(Peer::new(self.id, config)), used: now },
        };
        for unused in routes.extract_if(.., |route| route.used + UNUSED_MAX <= now) {
            let status = unused.peer.status();
            *dropped += status.dropped_messages + status.queued_messages;
            unused.peer.retired.send_replace(true);
        }
        let peer = route.peer.clone();
        routes.push(route);
        peer
    }

    /// Closes all routes, unless one is connected or needed, or an inbound call or a sender holds them.
    /// Returns whether it did.
    pub(crate) fn close_if_unused(self: &Arc<Self>) -> bool {
        let (holders, state) = (Arc::strong_count(self), self.state());
        let links = || {
            state.routes.iter().flat_map(|route| [Lane::Urgent, Lane::Bulk].map(|lane| route.peer.link(lane)))
        };
        // The network's table has one reference, and so has the task of each lane.
        let is_unused = holders <= 1 + links().filter(|link| link.has_started()).count()
            && links().all(|link| !link.is_needed() && link.wire_version().is_none());
        if is_unused {
            state.routes.iter().for_each(|route| _ = route.peer.retired.send_replace(true));
        }
        is_unused
    }

    /// Whether a route other than that of `peer` is connected.
    pub(crate) fn is_connected_elsewhere(&self, peer: &Arc<Peer<C>>) -> bool {
        let is_connected = |route: &Route<C>| route.peer.link(Lane::Urgent).wire_version().is_some();
        self.state().routes.iter().any(|route| !Arc::ptr_eq(&route.peer, peer) && is_connected(route))
    }

    /// Ends the backoff after a message from the peer. Does nothing if one of several routes is connected,
    /// because then the other addresses are at fault.
    pub(crate) fn on_message_received(&self) {
        let state = self.state();
        let several = 1 < state.routes.len();
        if !(several
            && state.routes.iter().any(|route| route.peer.link(Lane::Urgent).wire_version().is_some()))
        {
            state.routes.iter().for_each(|route| route.peer.on_message_received());
        }
    }

    /// The status of the most recently used route, with the counters of all.
    pub(crate) fn status(&self) -> PeerStatus {
        let state = self.state();
        let unknown = PeerStatus {
            address: None,
            urgent_connected: false,
            bulk_connected: false,
            queued_messages: 0,
            queued_bytes: 0,
            dropped_messages: state.dropped,
            last_error: None,
            wire_version: None,
        };
        state.routes.iter().fold(unknown, |sum, route| {
            let status = route.peer.status();
            PeerStatus {
                address: Some(route.address.clone()),
                queued_messages: sum.queued_messages + status.queued_messages,
                queued_bytes: sum.queued_bytes + status.queued_bytes,
                dropped_messages: sum.dropped_messages + status.dropped_messages,
                ..status
            }
        })
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Text;

    #[test]
    fn superseded_route_closes_after_a_minute_and_keeps_its_counter() {
        let (routes, config, start) = (Routes::<Text>::new(2), GrpcConfig::new("c"), Instant::now());
        let at = |address, seconds| routes.at(address, &config, || start + Duration::from_secs(seconds));
        let old = at("old:1", 0);
        old.link(Lane::Bulk).queue.count_dropped(3);
        let new = at("new:1", 1000);
        assert!(Arc::ptr_eq(&new, &at("new:1", 1059)) && !*old.retired.borrow());
        assert!(Arc::ptr_eq(&new, &at("new:1", 1060)) && *old.retired.borrow());
        let status = routes.status();
        assert_eq!((status.address.as_deref(), status.dropped_messages), (Some("new:1"), 3));
    }
}
