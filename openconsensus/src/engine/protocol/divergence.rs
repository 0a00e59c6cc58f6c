//! What a node does once a replica comparison has shown that its state differs.
//!
//! It still votes and acknowledges entries, so Raft's safety argument is unchanged. Its state reaches no client and no peer, and no
//! snapshot replaces it: it may be the only good one. The [policy](crate::engine::features::policy) moves leadership away from it.

use std::time::Instant;

use crate::engine::protocol::progress::ProgressState;
use crate::engine::{Dirty, Engine, Role, SnapshotEffect};
use crate::types::{Index, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Whether a majority has found this node's state to differ. That is part of the hard state.
    #[inline]
    pub(crate) fn has_diverged(&self) -> bool {
        self.diverged_at.is_some()
    }

    /// Whether it has diverged, or follows a leader whose comparison has found no majority. The driver must then serve no read.
    #[inline]
    pub(crate) fn is_state_suspect(&self) -> bool {
        self.has_diverged() || self.disputed_in == Some(self.term)
    }

    /// Whether a crash could still lose the verdict that this node has diverged.
    pub(crate) fn is_saving_verdict(&self) -> bool {
        self.has_diverged() && self.is_saving_vote()
    }

    /// Records the index at which a majority has another state, or with `None` that this state may be trusted.
    pub(crate) fn set_diverged_at(&mut self, now: Instant, index: Option<Index>) {
        let was_disputed = self.disputed_in.take().is_some();
        if self.failed || index.is_some() == self.has_diverged() && !was_disputed {
            return;
        }
        self.diverged_at = index;
        self.writes.stage_hard_state();
        self.on_trust_changed(now);
    }

    /// Records that replicas differ, and no state has a majority. The digest itself may be at fault, so the leader serves on.
    pub(crate) fn dispute_state(&mut self, now: Instant) {
        if !self.failed && self.as_leader().is_none() {
            self.disputed_in = Some(self.term);
            self.on_trust_changed(now);
        }
    }

    fn on_trust_changed(&mut self, now: Instant) {
        (self.dirty, self.effects.state_changed) = (Dirty::All, true);
        if self.is_state_suspect() {
            self.cancel_install();
        }
        if let Role::Leader(leader) = &self.role
            && self.has_diverged()
        {
            for (_, peer) in leader.peers.iter().filter(|(id, _)| !self.log.membership().is_witness(**id)) {
                if let ProgressState::Snapshot { id, .. } = *peer.state() {
                    self.effects.snapshots.push(SnapshotEffect::Discard { id });
                }
            }
            self.wake(now, true);
        } else if let Some(leader) = self.followed() {
            self.report_health(now, leader);
        }
    }
}
