//! The rules that differ for a witness: a node with a log and no state, whose store id [says so](crate::StoreId::is_witness).
//!
//! A witness votes and acknowledges like any node, so Raft's safety argument is unchanged. Its log may be the only surviving copy of a
//! committed entry, so it can also win an election. It then leads only until a full voter has its log. The rules here decide who leads,
//! and what a witness declines to do.

use std::time::{Duration, Instant};

use crate::types::TypeConfig;

use super::election::transfer::Origin;
use super::leader::{Context, Leader};
use super::progress::Progress;
use super::{Engine, millis};

impl<C: TypeConfig> Engine<C> {
    /// Whether this node is a [witness](crate::Witness). A driver must then apply no command and serve no read. Snapshots that it sends to a
    /// witness need only their metadata.
    #[inline]
    pub fn is_witness(&self) -> bool {
        self.store.is_witness()
    }

    /// Whether this node is a witness that leads. It appends nothing for clients, and does not quiesce.
    #[inline]
    pub(super) fn leads_as_witness(&self) -> bool {
        self.is_witness() && self.as_leader().is_some()
    }

    /// Whether writes should wait, because the leader that would get them is a witness.
    #[inline]
    pub(super) fn awaits_full_leader(&self) -> bool {
        self.leads_as_witness()
            || self.forwarding_target().is_some_and(|leader| self.log.membership().is_witness(leader))
    }

    /// What a witness, or a node [whose clock is ahead](Self::is_clock_ahead), adds to its election timeouts, so that those of the other
    /// voters expire first.
    #[inline]
    pub(super) fn election_handicap(&self) -> Duration {
        if !self.is_witness() && !self.is_clock_ahead() {
            return Duration::ZERO;
        }
        millis(self.config.election_timeout_ms_max() - self.config.election_timeout_ms)
    }

    /// How many entries to retain before the snapshot. A witness has no snapshot to fall back on, and a follower cannot see who lags, so it
    /// retains as many as a leader would for a lagging peer. `log_keep_bytes` still bounds them.
    #[inline]
    pub(super) fn kept_entries(&self) -> u64 {
        if self.is_witness() { self.config.tuning.log_hold_entries_max } else { self.config.log_keep_entries }
    }

    /// Whether this witness has led for the stall timeout, and no full voter is catching up from its log. Its heartbeats may keep a full
    /// voter that it cannot reach from being elected.
    pub(super) fn is_stuck_witness(&self, now: Instant) -> bool {
        let Some(leader) = self.as_leader().filter(|_| self.is_witness()) else { return false };
        let is_catching_up = |peer: &Progress| {
            leader.is_active(&self.config, now, peer) && self.log.log_id_at(peer.next() - 1).is_some()
        };
        // A witness that bootstraps a cluster is its only voter at first.
        let mut voters =
            self.log.membership().full_voters().filter_map(|id| leader.peers.get(&id)).peekable();
        leader.since + self.config.stall_timeout() <= now
            && voters.peek().is_some()
            && !voters.any(is_catching_up)
    }
}

impl<C: TypeConfig> Leader<C> {
    /// On a witness, transfers leadership to the best full voter that has the whole log.
    pub(super) fn hand_over_if_witness(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        if !cx.log.membership().is_witness(cx.id) || !self.may_hand_over(now) {
            return;
        }
        let mut ready = self.ranked_voters(cx, now);
        let is_ready =
            |peer: &Progress| peer.matched() == cx.log.last().index && self.is_active(cx.config, now, peer);
        ready.retain(|id| self.peers.get(id).is_some_and(is_ready));
        if let Some(&target) = ready.first() {
            self.begin_transfer(cx, now, Origin::Health, target, ready.into_iter().collect());
        }
    }
}
