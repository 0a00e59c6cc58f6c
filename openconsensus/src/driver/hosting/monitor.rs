//! The host heartbeat protocol, without I/O: failure detection, identity, and agreement on quiesced replicas.

mod digests;
mod peer;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::engine::Silent;
use crate::message::Message;
use crate::message::host::HostMessage;
use crate::monitoring::health::HealthFault;
use crate::types::{DeploymentId, GroupId, HostIdentity, StoreId, TypeConfig};

pub(super) use peer::HeardAt;
pub use peer::PeerHost;
use peer::{Foreign, Peer};

/// The most groups that one tick wakes because of one host. More could delay messages and cause further
/// mismatches.
const GROUPS_PER_TICK: usize = 512;
/// Beyond this many peers, the host forgets those that share no group with it, starting with the one that has
/// been silent longest.
const PEERS_MAX: usize = 4096;
/// For this long after it was reported unreachable, a peer also gets copies on its inbound route. The network
/// repeats the report while the failure lasts.
pub(in crate::driver) const UNREACHABLE_FOR: Duration = Duration::from_secs(2);

/// The fault that a host's heartbeats report while one of its nodes works off a backlog. The writes of its
/// other groups would wait for that backlog, and idle leaders cannot see it. It only makes the host a worse
/// target for a hand-over.
pub(crate) const BACKLOG: HealthFault = HealthFault::ApplySlow;

/// The relation of a local replica to another host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// The replica's group has a member on that host.
    Member,
    /// The replica is quiesced and relies on that host's heartbeats. Holds the hash of the quiesced follower.
    Quiesced(u64),
    /// The replica is a leader that has quiesced without the member on that host.
    Absent,
}

/// Messages for a host. Without an address, they take its inbound route: the connection that it has opened to
/// this one.
pub(crate) struct Outgoing<C: TypeConfig> {
    pub(crate) host: C::NodeId,
    pub(crate) address: Option<C::Node>,
    pub(crate) messages: Vec<Message<C>>,
}

/// The work that results from a tick.
pub(crate) struct Actions<C: TypeConfig> {
    pub(crate) send: Vec<Outgoing<C>>,
    pub(crate) silent: Vec<Silent<C>>,
    /// The groups in buckets with a lasting mismatch.
    pub(crate) wake: Vec<GroupId>,
    /// Leaders whose absent member is on a dead host.
    pub(crate) down: Vec<(GroupId, C::NodeId)>,
    /// Leaders whose absent member's host has returned.
    pub(crate) up: Vec<(GroupId, C::NodeId)>,
}

/// One host's side of the protocol.
pub(crate) struct Monitor<C: TypeConfig> {
    id: C::NodeId,
    pub(crate) identity: HostIdentity,
    /// What its heartbeats report.
    pub(crate) fault: Option<HealthFault>,
    /// The minimum election timeout.
    timeout: Duration,
    ticked_at: Instant,
    peers: BTreeMap<C::NodeId, Peer<C>>,
}

impl<C: TypeConfig> Monitor<C> {
    pub(crate) fn new(id: C::NodeId, identity: HostIdentity, timeout: Duration, now: Instant) -> Self {
        Self { id, identity, fault: None, timeout, ticked_at: now, peers: BTreeMap::new() }
    }

    fn peer(&mut self, host: C::NodeId) -> &mut Peer<C> {
        if PEERS_MAX <= self.peers.len() && !self.peers.contains_key(&host) {
            let unlinked = self.peers.iter().filter(|(_, peer)| peer.links == 0);
            if let Some((&oldest, _)) = unlinked.min_by_key(|(_, peer)| peer.heard_at.get()) {
                self.peers.remove(&oldest);
            }
        }
        self.peers.entry(host).or_insert_with(|| Peer::new(self.ticked_at))
    }

    /// Adds a link. For a quiesced link, returns the shared time at which the peer host was last known to be
    /// alive.
    pub(super) fn link(
        &mut self,
        now: Instant,
        group: GroupId,
        host: C::NodeId,
        address: Option<&C::Node>,
        link: Link,
    ) -> Option<Arc<HeardAt>> {
        let timeout = self.timeout;
        let peer = self.peer(host);
        peer.links += 1;
        // A membership may be outdated, so its address does not override one that quiesced replicas use.
        let is_current = matches!(link, Link::Quiesced(_)) || peer.quiesced.is_empty();
        if address.is_some() && is_current && peer.address.as_ref() != address {
            peer.address = address.cloned();
        }
        match link {
            Link::Member => {}
            Link::Absent => _ = peer.probing.insert(group),
            Link::Quiesced(hash) => {
                // The replica has just heard from its peer, whose host may not have sent a heartbeat yet.
                if peer.is_suspected || peer.quiesced.is_empty() {
                    peer.mark_alive(now, timeout);
                }
                peer.quiesced.insert(group, hash);
                return Some(peer.heard_at.clone());
            }
        }
        None
    }

    pub(super) fn unlink(&mut self, group: GroupId, host: C::NodeId, link: Link) {
        let peer = self.peer(host);
        peer.links -= 1;
        match link {
            Link::Member => {}
            Link::Absent => _ = peer.probing.remove(&group),
            Link::Quiesced(hash) => peer.quiesced.remove(group, hash),
        }
    }

    /// Handles a message from host `from`. If that host has restarted, returns the replicas that relied on
    /// it.
    pub(crate) fn receive(&mut self, now: Instant, from: C::NodeId, message: HostMessage) -> Vec<Silent<C>> {
        let local = self.identity.deployment;
        let peer = self.peer(from);
        match message {
            HostMessage::Buckets { incarnation, first, digests } => {
                if peer.identity().is_some_and(|identity| identity.incarnation == incarnation) {
                    peer.quiesced.compare_buckets(now, first as usize, &digests);
                }
            }
            HostMessage::Heartbeat { identity, digest, wants_response, fault } => {
                let is_foreign = local.conflicts_with(identity.deployment);
                peer.owes_response |= wants_response && (is_foreign || peer.links == 0);
                if !is_foreign {
                    (peer.fault, peer.has_backlog) =
                        (fault.filter(|it| *it != BACKLOG), fault == Some(BACKLOG));
                    return self.accept(now, from, identity, digest);
                }
                self.reject(now, from, identity);
            }
        }
        Vec::new()
    }

    fn accept(
        &mut self,
        now: Instant,
        from: C::NodeId,
        identity: HostIdentity,
        digest: u64,
    ) -> Vec<Silent<C>> {
        let (host, timeout) = (self.id, self.timeout);
        let peer = self.peer(from);
        let previous = peer.identity();
        let has_restarted = previous.is_some_and(|previous| previous.incarnation != identity.incarnation);
        let silent = if has_restarted { peer.suspect(now, timeout, from) } else { Vec::new() };
        peer.sends_heartbeats = true;
        peer.heartbeat = Some((identity, now));
        peer.mark_alive(now, timeout);
        peer.foreign.take_if(|foreign| foreign.heard_at + timeout <= now);
        if peer.expected_store.is_none() {
            peer.expected_store = identity.store;
        }
        if previous.is_none_or(|previous| previous.store != identity.store) {
            report_wipe(host, from, peer);
        }
        peer.quiesced.compare_total(now, digest);
        silent
    }

    fn reject(&mut self, now: Instant, from: C::NodeId, identity: HostIdentity) {
        let (host, local, deployment) = (self.id, self.identity.deployment, identity.deployment);
        let peer = self.peer(from);
        // This process may have been accepted earlier, while one of the hosts had no deployment id.
        peer.heartbeat.take_if(|(accepted, _)| accepted.incarnation == identity.incarnation);
        if peer.foreign.replace(Foreign { deployment, heard_at: now }).is_none() {
            tracing::error!(
                name: "raft.host.rejected", %host, %from, %local, other = %deployment,
                "rejected a host of another deployment: check its addresses and data directory"
            );
        }
    }

    /// Whether to deliver the group traffic of host `from`. A foreign host cannot lock out a live peer with
    /// the same id; cluster ids and the deployment in invitations then separate their messages.
    pub(crate) fn admits(&mut self, from: C::NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else { return true };
        if peer.is_alive(self.ticked_at, self.timeout) {
            return true;
        }
        let is_admitted = peer.foreign.is_none();
        // The peer sends group traffic but no heartbeats, so their absence does not show that it is down.
        peer.sends_heartbeats &= !is_admitted;
        peer.has_rejected |= !is_admitted;
        is_admitted
    }

    /// Logs an invitation from another deployment, and responds with a heartbeat so that its sender logs the
    /// conflict too.
    pub(crate) fn reject_invitation(&mut self, from: C::NodeId, other: DeploymentId) {
        let (host, local) = (self.id, self.identity.deployment);
        let peer = self.peer(from);
        peer.has_rejected = true;
        // The sender may have no route for a heartbeat of its own.
        if !std::mem::replace(&mut peer.has_reported_invitation, true) {
            tracing::error!(
                name: "raft.host.rejected", %host, %from, %local, %other,
                "rejected an invitation of another deployment: check the sender's addresses"
            );
        }
    }

    /// The deployment of `host`, if only a foreign process currently responds under that id.
    pub(crate) fn foreign_deployment(&self, now: Instant, host: C::NodeId) -> Option<DeploymentId> {
        let peer = self.peers.get(&host).filter(|peer| !peer.is_alive(now, self.timeout))?;
        let foreign = peer.foreign.as_ref()?;
        (now < foreign.heard_at + self.timeout).then_some(foreign.deployment)
    }

    /// Whether the latest heartbeat of `host` has reported a stall.
    pub(crate) fn has_fault(&self, host: C::NodeId) -> bool {
        self.peers.get(&host).is_some_and(|peer| peer.fault.is_some())
    }

    /// Whether the latest heartbeat of `host` has reported a [`BACKLOG`].
    pub(crate) fn has_backlog(&self, host: C::NodeId) -> bool {
        self.peers.get(&host).is_some_and(|peer| peer.has_backlog)
    }

    /// The network cannot reach the address of `host`, which may have moved.
    pub(crate) fn report_unreachable(&mut self, host: C::NodeId) {
        if let Some(peer) = self.peers.get_mut(&host) {
            peer.unreachable_until = self.ticked_at + self.timeout + UNREACHABLE_FOR;
        }
    }

    /// Call once per heartbeat interval.
    pub(crate) fn tick(&mut self, now: Instant) -> Actions<C> {
        let (identity, timeout, fault) = (self.identity, self.timeout, self.fault);
        // After a pause of this process, heartbeats that waited in its sockets appear fresh, although its
        // groups may have elected new leaders.
        let was_paused = std::mem::replace(&mut self.ticked_at, now) + timeout <= now;
        let mut actions = Actions { send: vec![], silent: vec![], wake: vec![], down: vec![], up: vec![] };
        for (&host, peer) in &mut self.peers {
            if was_paused || peer.deadline <= now {
                actions.silent.extend(peer.suspect(now, timeout, host));
            }
            actions.wake.extend(peer.quiesced.take_mismatched(timeout, GROUPS_PER_TICK));
            if peer.sends_heartbeats && !peer.is_alive(now, timeout) {
                actions.down.extend(peer.park().into_iter().map(|group| (group, host)));
            } else {
                actions.up.extend(peer.unpark(GROUPS_PER_TICK).map(|group| (group, host)));
            }

            let digest = peer.quiesced.total();
            let heartbeat = |wants_response| {
                HostMessage::Heartbeat { identity, digest, wants_response, fault }.into_message()
            };
            if 0 < peer.links {
                let mut messages = vec![heartbeat(true)];
                messages.extend(peer.quiesced.messages(identity.incarnation).map(HostMessage::into_message));
                // A host that has moved is still reachable over the connection that it has opened.
                if now < peer.unreachable_until && peer.is_alive(now, timeout) {
                    actions.send.push(Outgoing { host, address: None, messages: messages.clone() });
                }
                actions.send.push(Outgoing { host, address: peer.address.clone(), messages });
            }
            let has_rejected = std::mem::take(&mut peer.has_rejected);
            if std::mem::take(&mut peer.owes_response) || has_rejected {
                actions.send.push(Outgoing { host, address: None, messages: vec![heartbeat(has_rejected)] });
            }
        }
        actions
    }

    pub(crate) fn expect_store(&mut self, host: C::NodeId, store: StoreId) {
        let local = self.id;
        let peer = self.peer(host);
        if std::mem::replace(&mut peer.expected_store, store) != store {
            report_wipe(local, host, peer);
        }
    }

    pub(crate) fn peers(&self, now: Instant) -> BTreeMap<C::NodeId, PeerHost> {
        let view = |peer: &Peer<C>| PeerHost {
            identity: peer.identity(),
            is_alive: peer.is_alive(now, self.timeout),
            fault: peer.fault,
            lost_store: peer.lost_store(),
            rejected: peer.foreign.as_ref().map(|foreign| foreign.deployment),
        };
        self.peers.iter().map(|(host, peer)| (*host, view(peer))).collect()
    }
}

fn report_wipe<C: TypeConfig>(host: C::NodeId, from: C::NodeId, peer: &Peer<C>) {
    if let (Some(expected), Some(identity)) = (peer.lost_store(), peer.identity()) {
        tracing::error!(
            name: "raft.host.wiped", %host, %from, %expected, found = %identity.store,
            "a host has lost its data: replace its replicas under new node ids"
        );
    }
}
