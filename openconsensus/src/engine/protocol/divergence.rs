//! What a node does once a replica comparison has shown that its state differs.
//!
//! It still votes and acknowledges entries, so Raft's safety argument is unchanged. No snapshot replaces its
//! state, which may be the only good one.
//!
//! A node has *diverged* if it differs from the majority. Its state reaches no client and no peer, and the
//! [policy](crate::engine::features::policy) moves leadership away from it.
//!
//! Without a majority the states are *disputed*. The digest itself may be at fault, so each of them serves
//! while its node leads. All but the leader of that comparison also count as diverged, so they lead only if
//! it cannot.

use std::time::Instant;

use crate::engine::protocol::progress::ProgressState;
use crate::engine::{Dirty, Engine, Role, SnapshotEffect};
use crate::types::{Index, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    #[inline]
    pub(crate) fn has_diverged(&self) -> bool {
        self.diverged_at.is_some()
    }

    /// Whether this node has diverged, or its state is disputed.
    #[inline]
    pub(crate) fn has_verdict(&self) -> bool {
        self.has_diverged() || self.disputed_at.is_some()
    }

    /// Whether the driver must serve no read and no write.
    #[inline]
    pub(crate) fn is_state_suspect(&self) -> bool {
        if self.disputed_at.is_some() { self.as_leader().is_none() } else { self.has_diverged() }
    }

    /// If this node leads with a disputed state: how many peers respond and have no verdict, so that they
    /// serve too.
    #[inline]
    pub(crate) fn peers_outside_dispute(&self, now: Instant) -> usize {
        let Some(view) = self.disputed_at.and_then(|_| self.view(now)) else { return 0 };
        let outside = view.leader.peers.iter().filter(|(id, peer)| {
            !self.log.membership().is_witness(**id)
                && peer.is_alive_within(self.config.election_timeout_ms, now)
                && view.condition(**id).is_some_and(|it| !it.has_diverged())
        });
        outside.count()
    }

    /// Whether a crash could still lose the verdict.
    pub(crate) fn is_saving_verdict(&self) -> bool {
        self.has_verdict() && self.is_saving_vote()
    }

    /// Records that no state has a majority at `index`. That tells nothing new about a node that has
    /// diverged.
    pub(crate) fn dispute_state(&mut self, now: Instant, index: Index) {
        if !self.has_diverged() {
            self.set_verdict(now, self.as_leader().is_none().then_some(index), Some(index));
        }
    }

    pub(crate) fn set_verdict(
        &mut self,
        now: Instant,
        diverged_at: Option<Index>,
        disputed_at: Option<Index>,
    ) {
        let kind = (diverged_at.is_some(), disputed_at.is_some());
        if self.failed || kind == (self.has_diverged(), self.disputed_at.is_some()) {
            return;
        }
        (self.diverged_at, self.disputed_at) = (diverged_at, disputed_at);
        self.writes.stage_hard_state();
        (self.dirty, self.effects.state_changed) = (Dirty::All, true);
        if self.has_verdict() {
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
