//! Limits the *retained log*: the entries that stay on disk only because a peer lags or the local state
//! machine is slow.
//!
//! Suppose that a follower is down for a day, or that the local `apply` hangs. Retaining every entry would
//! fill the disk and stop the node. So at the limit, a node purges what its peers lack, and they need a
//! snapshot. It cannot purge entries that it has not applied, so for those it stops accepting more.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::{Engine, millis};
use crate::types::{Index, TypeConfig};

use super::Threshold;
use super::schedule::PAUSE_FACTOR;

/// The two parts of the retained log in bytes, or their limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retained {
    /// For the node's own state machine, and for the peers that it is catching up.
    pub(crate) required: u64,
    /// For absent members, and in case this node leads next. That only saves a snapshot, so it uses spare
    /// space. Its limit covers both parts.
    pub(crate) spare: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retention {
    /// Replace the configured limits, if the driver knows the disk or shares it among groups.
    limits: Option<Retained>,
    /// The entries that only lagging peers kept from the latest purge.
    pub(super) for_peers: Retained,
    /// The log is long enough that the limit may decide on a snapshot or a purge.
    pub(super) is_limit_in_use: bool,
    /// A pause has been logged, and the state machine has not caught up since.
    has_logged_pause: bool,
}

impl Retained {
    /// The limits if the free space is unknown. Any disk must fit `log_keep_bytes`, so as much again counts
    /// as spare.
    pub(crate) fn configured(config: &ValidConfig) -> Self {
        let required = config.log_hold_bytes_max();
        let spare = config.tuning.log_hold_bytes_max.unwrap_or(config.tuning.log_keep_bytes.min(required));
        Self { required, spare }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The size of the retained log, as of the latest collection of effects.
    #[inline]
    pub(crate) fn retained_bytes(&self, now: Instant) -> Retained {
        let for_peers = self.compaction.retention.for_peers;
        Retained { required: for_peers.required + self.overdue_bytes(now), ..for_peers }
    }

    /// Replaces the configured limits of the retained log, from the next purge or append on.
    pub(crate) fn limit_retained_bytes(&mut self, limits: Retained) {
        // A lower limit makes a proportional snapshot due earlier.
        if self.compaction.retention.limits.replace(limits) != Some(limits)
            && limits.required.min(limits.spare / u64::from(PAUSE_FACTOR)) < self.snapshots().size_bytes
        {
            self.compaction.next_work = Threshold::REACHED;
        }
    }

    /// Whether the driver must keep the limit current even while nothing is retained.
    #[inline]
    pub(crate) fn uses_retention_limit(&self) -> bool {
        self.compaction.retention.is_limit_in_use
    }

    pub(super) fn retention_limits(&self) -> Retained {
        self.compaction.retention.limits.unwrap_or_else(|| Retained::configured(self.config()))
    }

    /// The index up to which the log is purged even if peers need it, given the limit `bytes_max`. Without
    /// them it would be purged up to `wanted`.
    pub(super) fn retention_bound(&self, now: Instant, wanted: Index, bytes_max: u64) -> Index {
        let last = self.snapshots().last.index;
        let mut by_entries = last.saturating_sub(self.config().tuning.log_hold_entries_max);
        if self.snapshots().is_on_demand() {
            // Flushes continue during a transfer. So the limit on entries applies only once they are larger
            // than the latest snapshot: until then they are cheaper to send.
            by_entries = by_entries.min(self.log().sizes().start_of(self.snapshots().size_bytes, last));
        }
        // Unapplied entries cannot be purged, so peers get what those leave of the limit.
        let bytes_max = bytes_max.saturating_sub(self.overdue_bytes(now));
        by_entries.max(self.log().sizes().start_of(bytes_max, wanted))
    }

    /// The size of the committed, unapplied entries, if they have waited for an election timeout. A state
    /// machine that keeps up thus retains nothing, and its node accepts entries however little of the limit
    /// other groups have left.
    ///
    /// A follower that catches up can receive any amount in that time, so more than the configured limits
    /// counts at once.
    #[inline(always)]
    fn overdue_bytes(&self, now: Instant) -> u64 {
        let Some(backlog) = self.policy.apply_delay().backlog() else { return 0 };
        let is_late = backlog.has_waited(now, millis(self.config().election_timeout_ms));
        if !is_late
            && self.log().sizes().at_most_after(self.log().applied().index)
                <= self.config().uncommitted_bytes_max
        {
            return 0;
        }
        self.unapplied_bytes_over_limits(is_late)
    }

    /// The size of the committed, unapplied entries, if they are late or exceed the configured limits.
    #[inline(never)]
    fn unapplied_bytes_over_limits(&self, is_late: bool) -> u64 {
        let prompt_bytes_max = self.config().log_hold_bytes_max().max(self.config().uncommitted_bytes_max);
        let bytes = self.log().sizes().between(self.log().applied().index, self.log().committed());
        if prompt_bytes_max < bytes || is_late { bytes } else { 0 }
    }

    /// The size of this leader's unapplied log and the limit on writes in flight, if it must reject forwarded
    /// writes. Other state machines respond to those, so nothing else stops them while its own hangs.
    pub(in crate::engine) fn unapplied_excess(&mut self, now: Instant) -> Option<(u64, u64)> {
        self.as_leader()?;
        let (bytes, limit) = (self.overdue_bytes(now), self.config().uncommitted_bytes_max);
        self.compaction.retention.has_logged_pause &= 0 < bytes;
        (limit < bytes && self.pauses_appends(now)).then_some((bytes, limit))
    }

    /// Whether this follower must drop new entries, because it can neither apply nor purge those that it has.
    ///
    /// To the leader that looks like message loss, so it backs off and retries. The pause ends without it:
    /// the state machine needs no further entry to work off those that are committed.
    #[inline]
    pub(in crate::engine) fn pauses_appends(&mut self, now: Instant) -> bool {
        let (node, bytes, limit) = (self.id(), self.overdue_bytes(now), self.retention_limits().required);
        self.compaction.retention.has_logged_pause &= 0 < bytes;
        if limit < bytes && !std::mem::replace(&mut self.compaction.retention.has_logged_pause, true) {
            tracing::warn!(
                name: "raft.log.paused", %node, bytes, limit,
                "the unapplied log exceeds log_hold_bytes_max; accepting no entries until the state machine catches up"
            );
        }
        limit < bytes
    }
}
