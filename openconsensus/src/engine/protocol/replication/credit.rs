//! Credit for catch-up. On a host, a leader sends a peer committed entries only as far as the host allows, because the groups share
//! that peer's link and disk. New entries need no credit.

use std::time::Instant;

use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::engine::{Dirty, Engine, Role};
use crate::types::{Index, TypeConfig};

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::engine::protocol) struct Credit {
    bytes: u64,
    /// The last entry that was sent on credit.
    spent_upto: Index,
}

impl Credit {
    /// How much of `window_bytes` an append of committed entries may use.
    pub(super) fn limit(self, window_bytes: u64) -> Option<u64> {
        (0 < self.bytes).then(|| window_bytes.min(self.bytes))
    }

    #[inline]
    pub(super) fn spend(&mut self, bytes: u64, last: Index) {
        if 0 < self.bytes && 0 < bytes {
            *self = Self { bytes: self.bytes.saturating_sub(bytes), spent_upto: last };
        }
    }
}

/// The state of a peer's catch-up, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUpBytes {
    /// Granted, and not yet acknowledged.
    pub(crate) held: u64,
    /// The committed entries that are unsent, and have no credit.
    pub(crate) wanted: u64,
    pub(crate) matched: Index,
    pub(crate) next: Index,
}

fn lags(peer: &Progress, committed: Index) -> bool {
    peer.next() <= committed && *peer.state() == ProgressState::Replicate && !peer.quiescence.is_absent()
}

impl<C: TypeConfig> Engine<C> {
    /// Makes catch-up depend on [`grant_catch_up`](Self::grant_catch_up).
    pub(crate) fn ration_catch_up(&mut self) {
        self.rations_catch_up = true;
    }

    /// The peers that this leader could send committed entries.
    #[inline]
    pub(crate) fn lagging_peers(&self) -> impl Iterator<Item = C::NodeId> {
        let (peers, committed) =
            (self.as_leader().into_iter().flat_map(|it| it.peers.iter()), self.log.committed());
        peers.filter(move |(_, peer)| lags(peer, committed)).map(|(id, _)| *id)
    }

    /// Also takes back the credit that `peer` no longer needs.
    pub(crate) fn catch_up_bytes(&mut self, peer: C::NodeId) -> CatchUpBytes {
        let Role::Leader(leader) = &mut self.role else { return CatchUpBytes::default() };
        let Some(peer) = leader.peers.get_mut(&peer) else { return CatchUpBytes::default() };
        let committed = self.log.committed();
        // The sizes are estimates, so the last entry may count as nothing.
        let unsent = || self.log.sizes().between(peer.next() - 1, committed).max(1);
        let unsent = if lags(peer, committed) { unsent() } else { 0 };
        peer.credit.bytes = peer.credit.bytes.min(unsent);
        let held = peer.credit.bytes + peer.inflight_bytes_upto(peer.credit.spent_upto);
        CatchUpBytes { held, wanted: unsent - peer.credit.bytes, matched: peer.matched(), next: peer.next() }
    }

    pub(crate) fn grant_catch_up(&mut self, peer: C::NodeId, bytes: u64) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.credit.bytes += bytes;
            self.dirty = self.dirty.max(Dirty::Replication);
        }
    }

    /// Whether this leader lacks a quorum until `peer` has caught up.
    pub(crate) fn quorum_needs(&self, now: Instant, peer: C::NodeId) -> bool {
        let (Some(view), membership) = (self.view(now), self.log.membership()) else { return false };
        let helps = |id| id != peer && view.condition(id).is_none_or(|other| other.is_log_current());
        membership.is_voter(peer) && !membership.is_quorum(helps)
    }
}
