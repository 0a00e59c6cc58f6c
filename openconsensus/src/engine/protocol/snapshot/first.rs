//! The snapshot from which an empty peer starts, if the state machine avoids a replay.
//!
//! The peer may run a build whose `apply` or initial state differs, and would then get another state from the
//! same log.

use std::time::Instant;

use crate::engine::protocol::leader::Context;
use crate::engine::{Engine, Role};
use crate::types::{Index, TypeConfig};

/// Whether a peer gets a snapshot although the log may have all entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) enum FirstSnapshot {
    /// It has not shown an empty log.
    #[default]
    Undecided,
    /// It gets no entries before a snapshot that reaches this index, which is at least 1.
    Due(Index),
    /// It has entries, or gets the log.
    Settled,
}

impl<C: TypeConfig> Context<'_, C> {
    /// What `peer` needs, whose log has turned out to be empty.
    pub(in crate::engine::protocol) fn first_snapshot(&self, peer: C::NodeId) -> FirstSnapshot {
        let (at, applied) = (self.log.membership_at(), self.log.applied().index);
        // A bootstrap has no history to keep, and holds writes until its nodes have the first entry.
        let has_history = 1 < at.log_id.index && 0 < applied;
        if self.snapshots.starts_empty_peers && has_history && !at.membership.is_witness(peer) {
            FirstSnapshot::Due(applied)
        } else {
            FirstSnapshot::Settled
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Tells the engine that the state machine avoids a replay.
    pub(crate) fn start_empty_peers_from_snapshots(&mut self) {
        self.snapshots.starts_empty_peers = true;
    }

    /// Whether an empty peer waits for a snapshot that has yet to be built.
    pub(in crate::engine) fn lacks_first_snapshot(&self, now: Instant) -> bool {
        let (Role::Leader(leader), true) = (&self.role, self.snapshots.starts_empty_peers) else {
            return false;
        };
        let stored = self.snapshots.stored().index;
        // A state that is stored once removes an unused snapshot, and would build one after another for a
        // peer that is down.
        let patience_ms = 2 * self.config.election_timeout_ms_max();
        leader
            .peers
            .values()
            .any(|it| it.first_snapshot.is_after(stored) && it.is_alive_within(patience_ms, now))
    }

    /// Builds the snapshot for which an empty peer waits, unless builds hang.
    pub(in crate::engine::protocol) fn prepare_first_snapshots(&mut self, now: Instant) {
        if !self.lacks_first_snapshot(now) {
            return;
        }
        if self.snapshots.is_stalled(now, &self.config) {
            self.settle_first_snapshots(Index::MAX);
        } else if self.snapshots.building.is_none()
            && self.snapshots.installing.is_none()
            && self.has_build_turn()
        {
            self.begin_build(now, Vec::new(), false, false);
        }
    }

    /// Ends the wait of the peers that need no more than the entries up to `tried`, after a build of those
    /// has ended or stalled. They get the stored snapshot, or else the log.
    pub(in crate::engine::protocol) fn settle_first_snapshots(&mut self, tried: Index) {
        let Role::Leader(leader) = &mut self.role else { return };
        let stored = self.snapshots.stored().index;
        for first in leader.peers.values_mut().map(|peer| &mut peer.first_snapshot) {
            if first.is_after(stored) && !first.is_after(tried) {
                *first = if stored == 0 { FirstSnapshot::Settled } else { FirstSnapshot::Due(stored) };
            }
        }
    }
}

impl FirstSnapshot {
    /// Whether the peer waits for a snapshot of more than the entries up to `index`.
    pub(in crate::engine::protocol) fn is_after(self, index: Index) -> bool {
        matches!(self, Self::Due(needed) if index < needed)
    }
}
