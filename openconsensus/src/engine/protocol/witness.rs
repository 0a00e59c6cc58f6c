//! The rules that differ for a witness: a node with a log and no state, whose store id [says
//! so](crate::StoreId::is_witness).
//!
//! A witness votes and acknowledges like any node, so Raft's safety argument is unchanged. Its log may be the
//! only surviving copy of a committed entry, so it can also win an election. It then leads only until a full
//! voter has its log. The [policy](crate::engine::features::policy) decides which one. The rules here say
//! what a witness declines to do.

use std::time::Duration;

use crate::engine::{Engine, millis};
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    /// Whether this node is a [witness](crate::Witness). A driver must then apply no command and serve no
    /// read. Snapshots that it sends to a witness need only their metadata.
    #[inline]
    pub fn is_witness(&self) -> bool {
        self.store.is_witness()
    }

    /// Whether writes should wait, because the leader that would get them is a witness.
    #[inline]
    pub(super) fn awaits_full_leader(&self) -> bool {
        self.is_witness() && self.as_leader().is_some()
            || self.forwarding_target().is_some_and(|leader| self.log.membership().is_witness(leader))
    }

    /// What a witness or a diverged node adds to its election timeouts, so that those of the other
    /// voters expire first.
    #[inline]
    pub(super) fn election_handicap(&self) -> Duration {
        if !self.is_witness() && !self.has_diverged() {
            return Duration::ZERO;
        }
        millis(self.config.election_timeout_ms_max() - self.config.election_timeout_ms)
    }

    /// Whether this witness is still the only voter of the cluster that it bootstraps. It must not compact
    /// its log then, because it could send the first full voter no snapshot.
    pub(in crate::engine) fn has_only_log(&self) -> bool {
        self.is_witness() && self.log.committed_membership().membership.full_voters().next().is_none()
    }

    /// How many entries to retain before the snapshot. A witness has no snapshot to fall back on, and a
    /// follower cannot see who lags, so it retains as many as a leader would for a lagging peer.
    /// `log_keep_bytes` still bounds them.
    #[inline]
    pub(in crate::engine) fn kept_entries(&self) -> u64 {
        if self.is_witness() { self.config.tuning.log_hold_entries_max } else { self.config.log_keep_entries }
    }
}
