//! `OwnAddress`: the return address in this node's calls.
//!
//! A new node has no membership, so it responds to its leader at that address. The application gives one to
//! the network, and the membership has another. Either may be wrong: the first if the application could not
//! know it, and the second after a move. So a leader sends the first, and changes to the other one whenever a
//! peer accepts its requests but does not call back.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::message::{Body, Message};
use crate::network::receiver::Receiver;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

pub(super) struct OwnAddress<C: TypeConfig> {
    /// From the application.
    given: C::Node,
    peers: Mutex<BTreeMap<C::NodeId, Peer<C>>>,
}

struct Peer<C: TypeConfig> {
    /// The membership's address of this node, if it differed from the given one when the peer was last
    /// silent.
    listed: Option<C::Node>,
    is_told_listed: bool,
    /// When the first and the latest request arrived that the peer has not responded to, with the current
    /// address.
    unanswered: Option<(Instant, Instant)>,
    /// Whether it has left requests unanswered for an election timeout, and has not called since.
    is_silent: bool,
}

impl<C: TypeConfig> OwnAddress<C> {
    pub(super) fn new(given: C::Node) -> Self {
        Self { given, peers: Mutex::default() }
    }

    /// Passes the return address for `peer` to `encode`.
    pub(super) fn with<T>(&self, peer: C::NodeId, encode: impl FnOnce(&C::Node) -> T) -> T {
        let listed =
            lock(&self.peers).get(&peer).filter(|it| it.is_told_listed).and_then(|it| it.listed.clone());
        encode(listed.as_ref().unwrap_or(&self.given))
    }

    /// `peer` has accepted a request for `group`, and its response had no replies.
    pub(super) fn on_delivered(
        &self,
        now: Instant,
        peer: C::NodeId,
        group: GroupId,
        local: &dyn Receiver<C>,
    ) {
        let Some(patience) = local.election_timeout() else { return };
        if !lock(&self.peers).entry(peer).or_insert_with(Peer::new).has_waited(now, patience) {
            return;
        }
        let nodes = local.local_nodes();
        let node = nodes.iter().find(|(id, _)| *id == group).or(nodes.first());
        let listed = node.and_then(|(_, node)| node.own_address()).filter(|listed| *listed != self.given);
        let mut peers = lock(&self.peers);
        let Some(state) = peers.get_mut(&peer) else { return };
        if let Some(listed) = listed.as_ref().filter(|_| state.listed.is_none()) {
            tracing::warn!(
                name: "raft.network.own_address", %peer, given = ?self.given, ?listed,
                "a peer does not call back at the address that this node's network was given; trying the membership's address"
            );
        }
        (state.is_told_listed, state.is_silent) = (listed.is_some() && !state.is_told_listed, true);
        state.listed = listed;
    }

    /// `peer` has sent messages.
    pub(super) fn on_heard(&self, peer: C::NodeId) {
        if let Some(state) = lock(&self.peers).get_mut(&peer) {
            (state.unanswered, state.is_silent) = (None, false);
        }
    }

    /// What to check, if `peer` does not call back.
    pub(super) fn diagnosis(&self, peer: C::NodeId) -> Option<String> {
        let peers = lock(&self.peers);
        let listed = &peers.get(&peer).filter(|state| state.is_silent)?.listed;
        let other = listed
            .as_ref()
            .map_or_else(String::new, |listed| format!(", or at {listed:?} from the membership"));
        Some(format!(
            "it accepts calls but does not call back, so this node's own address may be wrong: check that this node serves at \
             {:?}, which `ByteNetwork::new` was given{other}; if it does, the peer's log says why it does not respond",
            self.given
        ))
    }

    pub(super) fn forget(&self, peer: C::NodeId) {
        lock(&self.peers).remove(&peer);
    }
}

impl<C: TypeConfig> Peer<C> {
    fn new() -> Self {
        Self { listed: None, is_told_listed: false, unanswered: None, is_silent: false }
    }

    /// Notes a request. Returns `true` once for each `patience` of unanswered ones. An outage starts the wait
    /// again.
    fn has_waited(&mut self, now: Instant, patience: Duration) -> bool {
        let first =
            self.unanswered.filter(|(_, latest)| now < *latest + patience).map_or(now, |(first, _)| first);
        let has_waited = first + patience <= now;
        self.unanswered = Some((if has_waited { now } else { first }, now));
        has_waited
    }
}

/// The group of a request that a new node may get, and must respond to. A candidate's peers have a
/// membership.
pub(super) fn request_in<C: TypeConfig>(messages: &[Message<C>]) -> Option<GroupId> {
    let is_request = |message: &&Message<C>| {
        matches!(message.body, Body::IdentityRequest { .. } | Body::Append { .. } | Body::Heartbeat { .. })
    };
    messages.iter().find(is_request).map(|message| message.recipient.group)
}
