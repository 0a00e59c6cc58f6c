//! What a host knows about one other host.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::engine::Silent;
use crate::monitoring::health::HealthFault;
use crate::types::{DeploymentId, GroupId, HostIdentity, StoreId, TypeConfig};

use super::digests::Digests;

/// Replicas that still rely on a dead host after this many timeouts are notified again.
const RENOTIFY_TIMEOUTS: u32 = 4;

/// A host's view of another host, from [`Host::peers`](crate::Host::peers).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerHost {
    /// The identity in its latest accepted heartbeat.
    pub identity: Option<HostIdentity>,
    /// Whether that heartbeat arrived within the election timeout. Hosts that share no group exchange none.
    pub is_alive: bool,
    /// The fault in that heartbeat: [`DiskStalled`](HealthFault::DiskStalled) or
    /// [`ApplyStalled`](HealthFault::ApplyStalled) while such a call of one of its groups is stalled, unless
    /// a call of another has returned since.
    pub fault: Option<HealthFault>,
    /// Set if it was wiped: the store id that it should have. Replace its replicas, then call
    /// [`Host::expect_store`](crate::Host::expect_store).
    pub lost_store: Option<StoreId>,
    /// Set if a host of this other deployment has sent heartbeats under its id.
    pub rejected: Option<DeploymentId>,
}

/// The time of a host's latest heartbeat, which replicas read without a lock.
pub(in crate::driver) struct HeardAt {
    origin: Instant,
    nanos: AtomicU64,
}

impl HeardAt {
    fn new(origin: Instant) -> Arc<Self> {
        Arc::new(Self { origin, nanos: AtomicU64::new(0) })
    }

    /// The time, if it has changed since the call that set `seen`.
    pub(in crate::driver) fn changed(&self, seen: &mut u64) -> Option<Instant> {
        let nanos = self.nanos.load(Ordering::Relaxed);
        (std::mem::replace(seen, nanos) != nanos).then(|| self.get())
    }

    pub(super) fn get(&self) -> Instant {
        self.origin + Duration::from_nanos(self.nanos.load(Ordering::Relaxed))
    }
}

/// A process of another deployment that uses the peer's id.
pub(super) struct Foreign {
    pub(super) deployment: DeploymentId,
    pub(super) heard_at: Instant,
}

pub(super) struct Peer<C: TypeConfig> {
    pub(super) address: Option<C::Node>,
    /// The time until which that address counts as unreachable.
    pub(super) unreachable_until: Instant,
    /// How many links local replicas have to it.
    pub(super) links: usize,
    /// Its latest accepted heartbeat.
    pub(super) heartbeat: Option<(HostIdentity, Instant)>,
    pub(super) fault: Option<HealthFault>,
    pub(super) has_backlog: bool,
    pub(super) expected_store: StoreId,
    pub(super) foreign: Option<Foreign>,
    /// The next tick sends a heartbeat along the inbound route.
    pub(super) owes_response: bool,
    /// Group traffic was rejected since the last tick, so the next heartbeat requests a response.
    pub(super) has_rejected: bool,
    pub(super) has_reported_invitation: bool,
    pub(super) quiesced: Digests,
    pub(super) heard_at: Arc<HeardAt>,
    /// When to notify the replicas in `quiesced` that the peer is dead.
    pub(super) deadline: Instant,
    pub(super) is_suspected: bool,
    /// Whether missing heartbeats prove that it is down. They do not once its group traffic has arrived
    /// without them.
    pub(super) sends_heartbeats: bool,
    /// The groups whose quiesced local leader probes an absent member there.
    pub(super) probing: BTreeSet<GroupId>,
    /// The groups that were told to stop probing. Each is woken when the host returns, even if its links have
    /// changed.
    parked: BTreeSet<GroupId>,
}

impl<C: TypeConfig> Peer<C> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            address: None,
            unreachable_until: now,
            links: 0,
            heartbeat: None,
            fault: None,
            has_backlog: false,
            expected_store: StoreId::NONE,
            foreign: None,
            owes_response: false,
            has_rejected: false,
            has_reported_invitation: false,
            quiesced: Digests::new(),
            heard_at: HeardAt::new(now),
            deadline: now,
            is_suspected: false,
            sends_heartbeats: false,
            probing: BTreeSet::new(),
            parked: BTreeSet::new(),
        }
    }

    pub(super) fn identity(&self) -> Option<HostIdentity> {
        self.heartbeat.map(|(identity, _)| identity)
    }

    pub(super) fn is_alive(&self, now: Instant, timeout: Duration) -> bool {
        self.heartbeat.is_some_and(|(_, at)| now < at + timeout)
    }

    pub(super) fn lost_store(&self) -> Option<StoreId> {
        let (found, expected) = (self.identity()?.store, self.expected_store);
        (!found.is_none() && !expected.is_none() && found != expected).then_some(expected)
    }

    /// Records evidence that it is alive.
    pub(super) fn mark_alive(&mut self, now: Instant, timeout: Duration) {
        let nanos = now.saturating_duration_since(self.heard_at.origin).as_nanos();
        self.heard_at.nanos.fetch_max(nanos as u64, Ordering::Relaxed);
        (self.deadline, self.is_suspected) = (now + timeout, false);
    }

    /// Marks the peer as suspected, and returns the replicas that rely on it. They keep the old `heard_at`,
    /// which later heartbeats do not advance: a host that returns may have restarted, so its heartbeats no
    /// longer vouch for their peers.
    pub(super) fn suspect(&mut self, now: Instant, timeout: Duration, host: C::NodeId) -> Vec<Silent<C>> {
        let heard_at = self.heard_at.get();
        self.heard_at = HeardAt::new(heard_at);
        (self.deadline, self.is_suspected) = (now + timeout * RENOTIFY_TIMEOUTS, true);
        self.quiesced.forget_mismatches();
        self.quiesced.groups().map(|group| Silent { group, host, heard_at }).collect()
    }

    /// Takes the groups that should stop probing. One continues, in case the host returns with protocol
    /// version 0.
    pub(super) fn park(&mut self) -> Vec<GroupId> {
        let groups: Vec<_> = (1..self.probing.len()).filter_map(|_| self.probing.pop_last()).collect();
        self.parked.extend(&groups);
        groups
    }

    /// Takes up to `limit` of the groups that stopped probing.
    pub(super) fn unpark(&mut self, limit: usize) -> impl Iterator<Item = GroupId> {
        std::iter::from_fn(|| self.parked.pop_first()).take(limit)
    }
}
