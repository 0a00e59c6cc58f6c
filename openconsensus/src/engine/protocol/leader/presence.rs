//! The part of a leader's state that [quiescence](crate::engine::features::quiesce) may change.
//!
//! A peer's presence decides what the leader sends it, and whether it counts as alive for check-quorum.
//! Commits, reads and leases count only the peer's own responses.

use std::ops::Deref;
use std::time::Instant;

use crate::engine::features::quiesce::Checkpoint;
use crate::engine::protocol::progress::Progress;
use crate::engine::protocol::progress::quiescence::Presence;
use crate::types::{Index, TypeConfig};

use super::Leader;

/// A leader that is read-only, except for the presence of its peers.
pub(in crate::engine) struct Presences<'a, C: TypeConfig>(&'a mut Leader<C>);

/// A peer's progress that is read-only, except for its presence.
pub(in crate::engine) struct PeerPresence<'a>(&'a mut Progress);

impl<C: TypeConfig> Leader<C> {
    pub(in crate::engine::protocol) fn presences(&mut self) -> Presences<'_, C> {
        Presences(self)
    }
}

impl<C: TypeConfig> Presences<'_, C> {
    pub(in crate::engine) fn peers_mut(&mut self) -> impl Iterator<Item = (C::NodeId, PeerPresence<'_>)> {
        self.0.peers.iter_mut().map(|(id, progress)| (*id, PeerPresence(progress)))
    }

    pub(in crate::engine) fn set_checkpoint(&mut self, checkpoint: Option<Checkpoint>) {
        self.0.checkpoint = checkpoint;
    }

    pub(in crate::engine) fn void_quiesce_requests(&mut self) {
        self.0.woken_in = self.0.round;
    }
}

impl PeerPresence<'_> {
    #[inline]
    pub(in crate::engine) fn set_presence(&mut self, presence: Presence) {
        self.0.quiescence.presence = presence;
    }

    #[inline]
    pub(in crate::engine) fn set_host_alive_until(&mut self, at: Instant) {
        self.0.quiescence.host_alive_until = Some(at);
    }

    #[inline]
    pub(in crate::engine) fn note_commit_acked(&mut self, index: Index) {
        self.0.quiescence.commit_acked = self.0.quiescence.commit_acked.max(index);
    }
}

impl<C: TypeConfig> Deref for Presences<'_, C> {
    type Target = Leader<C>;

    fn deref(&self) -> &Leader<C> {
        self.0
    }
}

impl Deref for PeerPresence<'_> {
    type Target = Progress;

    #[inline]
    fn deref(&self) -> &Progress {
        self.0
    }
}
