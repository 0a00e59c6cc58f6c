//! Ties a joining node to the first cluster that contacts it.
//!
//! Its log cannot do that: it is empty until a snapshot is installed, and may then have the memberships of a cluster from before a
//! recovery. If two clusters replicated to the node, it would keep the entries of one under the log ids of the other.

use std::time::Instant;

use crate::engine::{Engine, fingerprint, millis};
use crate::message::{Body, Message};
use crate::types::{ClusterId, LogId, TypeConfig};

use super::identity::CALLING_TIMEOUTS;

/// The cluster that a node is joining. It ends once a committed membership records the node's store.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Claim {
    /// [`ClusterId::NONE`] after its expiry, or if a restart has lost it.
    cluster: ClusterId,
    /// When it expires, unless it is certain and the node has data.
    until: Instant,
    /// False if it was inferred from a log that may end before a recovery.
    is_certain: bool,
}

fingerprint!(Claim { value: cluster, is_certain; deadline: until });

impl<C: TypeConfig> Engine<C> {
    /// Infers the claim after a restart in the middle of a join. It is not stored, so unless the log proves it, the node can only
    /// give its leader time to renew it.
    pub(in crate::engine::protocol) fn recover_claim(&mut self, now: Instant) {
        if self.term == 0 || !self.has_never_joined() {
            return;
        }
        let membership = self.log.membership();
        let cluster = membership.cluster();
        // The entries from before a recovery are of earlier terms than any leader after it.
        let is_certain = self.log.last().term == self.term || membership.names(self.id, self.store);
        // A node that does not know its cluster ignores all handshakes meanwhile, and those last for two timeouts.
        let timeouts = if cluster.is_none() { 1 } else { CALLING_TIMEOUTS };
        let until = now + millis(timeouts * self.config.election_timeout_ms_max());
        self.claim = Some(Box::new(Claim { cluster, until, is_certain }));
    }

    /// Whether this node may follow a leader or candidate of `cluster` that addresses its store. If so, that cluster claims it.
    #[inline]
    pub(in crate::engine::protocol) fn try_claim(&mut self, now: Instant, cluster: ClusterId) -> bool {
        self.claim.is_none() && cluster == self.log.membership().cluster() || self.renew_claim(now, cluster)
    }

    /// Replaces an inferred claim if a rejected `message` proves it wrong. A leader that names an entry as acknowledged is the one
    /// whose data this node has: its responses name the cluster that has claimed it, so no other has counted them.
    pub(super) fn corrects_claim(&mut self, now: Instant, message: &Message<C>) -> bool {
        let is_proof = matches!(message.body, Body::Heartbeat { matched, .. } if matched != LogId::ZERO);
        is_proof
            && self.is_recipient(message.recipient, true)
            && self.claim.take_if(|claim| !claim.is_certain).is_some()
            && self.renew_claim(now, message.recipient.cluster)
    }

    #[cold]
    fn renew_claim(&mut self, now: Instant, cluster: ClusterId) -> bool {
        self.expire_claim(now);
        if self.claimant().is_some_and(|claimant| claimant != cluster) {
            return false;
        }
        let until = now + millis(CALLING_TIMEOUTS * self.config.election_timeout_ms_max());
        let is_joining = !cluster.is_none() && self.has_never_joined();
        self.claim = is_joining.then(|| Box::new(Claim { cluster, until, is_certain: true }));
        true
    }

    /// Frees a node whose join was abandoned before it received any data.
    pub(super) fn expire_claim(&mut self, now: Instant) {
        let has_data = self.has_data();
        let Some(claim) = &mut self.claim else { return };
        if claim.until <= now && !(claim.is_certain && has_data) {
            claim.cluster = ClusterId::NONE;
        }
    }

    /// The cluster that has claimed this node.
    pub(super) fn claimant(&self) -> Option<ClusterId> {
        self.claim.as_ref().map(|claim| claim.cluster).filter(|cluster| !cluster.is_none())
    }

    /// Like [`claimant`](Self::claimant), unless that is only inferred.
    pub(super) fn certain_claimant(&self) -> Option<ClusterId> {
        self.claimant().filter(|_| self.claim.as_ref().is_some_and(|claim| claim.is_certain))
    }

    /// Whether this node leaves an identity request from the cluster `inviter` unanswered for now. The sender repeats it.
    pub(super) fn defers_introduction(&self, now: Instant, inviter: ClusterId) -> bool {
        let Some(claim) = self.claim.as_ref().filter(|claim| now < claim.until) else { return false };
        // Of concurrent bootstraps, the loser must learn that the winner lists it. Only the first entry shows that.
        claim.cluster.is_none() || inviter.is_none() && !self.has_data()
    }

    fn has_data(&self) -> bool {
        self.log.last() != LogId::ZERO || self.snapshots.installing.is_some()
    }
}
