//! Ties a joining node to the first cluster that contacts it.
//!
//! Its log cannot do that: it is empty until a snapshot is installed, and may then have the memberships of a
//! cluster from before a recovery. If two clusters replicated to the node, it would keep the entries of one
//! under the log ids of the other. So the hard state records the claim before the node stores any data.

use std::time::Instant;

use crate::engine::{Engine, fingerprint, millis};
use crate::types::{ClusterId, LogId, TypeConfig};

use super::identity::CALLING_TIMEOUTS;

/// The cluster that a node is joining. It ends once a committed membership records the node's store.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Claim {
    /// [`ClusterId::NONE`] after its expiry, or after a restart without data.
    cluster: ClusterId,
    /// When it expires, unless the node has data.
    until: Instant,
}

fingerprint!(Claim { value: cluster; deadline: until });

impl<C: TypeConfig> Engine<C> {
    /// Restores the claim after a restart in the middle of a join.
    pub(in crate::engine::protocol) fn recover_claim(&mut self, now: Instant) {
        if self.term == 0 || !self.has_never_joined() {
            return;
        }
        // A node that has created its cluster stores no claim, and the hard state of 0.1.9 has none.
        if self.claimed_by.is_none() {
            self.claimed_by = self.log.membership().cluster();
        }
        // A node without data is free. It ignores handshakes for half of their duration, so that its leader
        // can claim it again.
        let cluster = if self.has_data() { self.claimed_by } else { ClusterId::NONE };
        let until = now + millis(self.config.election_timeout_ms_max());
        self.claim = Some(Box::new(Claim { cluster, until }));
    }

    /// Whether this node may follow a leader or candidate of `cluster` that addresses its store. If so, that
    /// cluster claims it.
    #[inline]
    pub(in crate::engine::protocol) fn try_claim(&mut self, now: Instant, cluster: ClusterId) -> bool {
        self.claim.is_none() && cluster == self.log.membership().cluster() || self.store_claim(now, cluster)
    }

    /// Renews the claim, and stages it if it is new. The hard state is saved before any later entry or
    /// snapshot.
    #[cold]
    fn store_claim(&mut self, now: Instant, cluster: ClusterId) -> bool {
        let is_claimed = self.renew_claim(now, cluster);
        if is_claimed && self.claim.is_some() && self.claimed_by != cluster {
            self.claimed_by = cluster;
            self.writes.stage_hard_state();
        }
        is_claimed
    }

    /// Lets `cluster` claim this node, unless another has. That suffices for a handshake, which brings no
    /// data.
    pub(super) fn renew_claim(&mut self, now: Instant, cluster: ClusterId) -> bool {
        self.expire_claim(now);
        if self.claimant().is_some_and(|claimant| claimant != cluster) {
            return false;
        }
        let until = now + millis(CALLING_TIMEOUTS * self.config.election_timeout_ms_max());
        let is_joining = !cluster.is_none() && self.has_never_joined();
        self.claim = is_joining.then(|| Box::new(Claim { cluster, until }));
        true
    }

    /// Frees a node whose join was abandoned before it received any data.
    pub(super) fn expire_claim(&mut self, now: Instant) {
        let has_data = self.has_data();
        let Some(claim) = &mut self.claim else { return };
        if claim.until <= now && !has_data {
            claim.cluster = ClusterId::NONE;
        }
    }

    /// Forgets an expired claim, before this node creates a cluster.
    pub(super) fn clear_claim(&mut self) {
        self.claim = None;
        if !std::mem::take(&mut self.claimed_by).is_none() {
            self.writes.stage_hard_state();
        }
    }

    /// The cluster that has claimed this node.
    pub(super) fn claimant(&self) -> Option<ClusterId> {
        self.claim.as_ref().map(|claim| claim.cluster).filter(|cluster| !cluster.is_none())
    }

    /// Whether this node leaves an identity request from the cluster `inviter` unanswered for now. The sender
    /// repeats it.
    pub(super) fn defers_introduction(&self, now: Instant, inviter: ClusterId) -> bool {
        let Some(claim) = self.claim.as_ref().filter(|claim| now < claim.until) else { return false };
        // Of concurrent bootstraps, the loser must learn that the winner lists it. Only the first entry shows
        // that.
        claim.cluster.is_none() || inviter.is_none() && !self.has_data()
    }

    fn has_data(&self) -> bool {
        self.log.last() != LogId::ZERO || self.snapshots.installing.is_some()
    }
}
