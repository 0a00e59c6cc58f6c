//! Credit for catch-up. On a host, a leader sends a peer committed entries only as far as the host allows,
//! because the groups share that peer's link and disk. New entries need no credit.

use std::time::Instant;

use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::engine::{Dirty, Engine, Role};
use crate::types::{Index, TypeConfig};

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::engine::protocol) struct Credit {
    /// What the host has granted.
    granted: u64,
    /// The size of the entries that were committed while the peer lagged. A peer that keeps up would have got
    /// them without credit. So each grant shrinks the lag, however high the load is.
    earned: u64,
    /// The commit index that `earned` includes, while the peer lags.
    earned_upto: Option<Index>,
}

impl Credit {
    /// How much of `window_bytes` an append of committed entries may use.
    pub(super) fn limit(self, window_bytes: u64) -> Option<u64> {
        Some(window_bytes.min(self.granted + self.earned)).filter(|bytes| 0 < *bytes)
    }

    /// Returns the part of `bytes` that counts against the host's window.
    #[inline]
    pub(in crate::engine::protocol) fn spend(&mut self, bytes: u64) -> u64 {
        let earned = bytes.min(self.earned);
        let charged = if 0 < self.granted { bytes - earned } else { 0 };
        (self.earned, self.granted) = (self.earned - earned, self.granted.saturating_sub(charged));
        charged
    }
}

/// The state of a peer's catch-up, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUpBytes {
    /// Granted, and not yet acknowledged.
    pub(crate) held: u64,
    /// The committed entries that are unsent, and have no credit.
    pub(crate) wanted: u64,
    pub(crate) lags: bool,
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

    /// Also adds the credit that `peer` has earned, and takes back what it no longer needs.
    pub(crate) fn catch_up_bytes(&mut self, peer: C::NodeId) -> CatchUpBytes {
        let Role::Leader(leader) = &mut self.role else { return CatchUpBytes::default() };
        let Some(peer) = leader.peers.get_mut(&peer) else { return CatchUpBytes::default() };
        let (committed, sizes) = (self.log.committed(), self.log.sizes());
        let lags = lags(peer, committed);
        // The sizes are estimates, so the last entry may count as nothing.
        let unsent = if lags { sizes.between(peer.next() - 1, committed).max(1) } else { 0 };
        let new_bytes = peer.credit.earned_upto.map_or(0, |upto| sizes.between(upto, committed));
        let earned = (peer.credit.earned + new_bytes).min(unsent).min(self.config.tuning.inflight_bytes_max);
        let granted = peer.credit.granted.min(unsent - earned);
        if peer.credit.earned < earned {
            self.dirty = self.dirty.max(Dirty::Replication);
        }
        peer.credit = Credit { granted, earned, earned_upto: lags.then_some(committed) };
        let (held, wanted) = (granted + peer.charged_bytes(), unsent - earned - granted);
        CatchUpBytes { held, wanted, lags, matched: peer.matched(), next: peer.next() }
    }

    pub(crate) fn grant_catch_up(&mut self, peer: C::NodeId, bytes: u64) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.credit.granted += bytes;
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
