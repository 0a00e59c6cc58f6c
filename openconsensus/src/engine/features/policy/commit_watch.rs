//! Measures for how long a leader's replication has made no progress.
//!
//! Check-quorum counts a heartbeat response as contact. So if a link carries heartbeats but drops large
//! appends, or no follower can accept the next entry, the leader would stay for good and commit nothing. This
//! watch notices that the replicated index does not advance, and reports that as a [`Trouble`].

use std::time::{Duration, Instant};

use crate::engine::protocol::progress::Progress;
use crate::engine::{fingerprint, millis};
use crate::types::{Index, TypeConfig};

use super::decision::{Trouble, after_witness};
use super::{NodeView, Policy};

/// The slowest assumed transfer rate, about 1 MiB/s. The time that entries take at this rate does not count
/// as a delay.
const SLOWEST_BYTES_PER_MS: u64 = 1 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct CommitWatch {
    /// The index that is durable on a quorum and in the required zones. Clients wait for it.
    matched: Mark,
    /// The index that [counts as replicated](Policy::reached). This leader is to blame if it does not
    /// advance.
    reached: Mark,
    is_stalled: bool,
    /// The time of the latest tick. A quiesced leader may have made progress since.
    tick: Option<Instant>,
}

/// An index at the previous tick.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    index: Index,
    /// Since when later entries have waited, if there are any.
    since: Option<Instant>,
}

fingerprint!(CommitWatch { value: is_stalled; part: matched, reached; nothing: tick });
// The index only decides when the leader gives up leadership, which is safe at any time.
fingerprint!(Mark { past: since; nothing: index });

impl Mark {
    /// Progress restarts the wait.
    fn advance<C: TypeConfig>(&mut self, node: &NodeView<'_, C>, index: Index) {
        let since = self.since.filter(|_| index <= self.index).unwrap_or(node.now);
        *self = Self { index, since: (index < node.log.last().index).then_some(since) };
    }

    /// Progress only extends the wait, by the time to transfer those entries.
    fn advance_by_size<C: TypeConfig>(&mut self, node: &NodeView<'_, C>, index: Index) {
        let earned = transfer_time(node.log.sizes().between(self.index, index));
        let since = self.since.map_or(node.now, |since| node.now.min(since + earned));
        *self = Self { index, since: (index < node.log.last().index).then_some(since) };
    }

    /// Whether entries have waited for `timeout`, and for the transfer of the next append. A large entry is
    /// acknowledged only once all of it has arrived.
    fn is_overdue<C: TypeConfig>(self, node: &NodeView<'_, C>, timeout: Duration) -> bool {
        let Some(due) = self.since.map(|since| since + timeout).filter(|due| *due <= node.now) else {
            return false;
        };
        let bytes_max = node.config.tuning.append_bytes_max;
        let unread = || bytes_max.min(node.log.sizes().between(self.index, node.log.last().index));
        let bytes = node.log.recent(self.index + 1, bytes_max).map_or_else(unread, |next| next.size_bytes());
        due + transfer_time(bytes) <= node.now
    }
}

fn transfer_time(bytes: u64) -> Duration {
    millis(bytes / SLOWEST_BYTES_PER_MS)
}

impl CommitWatch {
    /// The index that is durable on a quorum and in the required zones, if pending entries have not advanced
    /// it for the stall timeout.
    #[inline]
    pub(super) fn stalled_at(&self) -> Option<Index> {
        self.is_stalled.then_some(self.matched.index)
    }

    pub(super) fn trouble<C: TypeConfig>(&self, node: &NodeView<'_, C>) -> Option<Trouble> {
        let is_late = self.reached.since? + node.config.stall_timeout() <= self.tick?;
        is_late.then_some(Trouble::CommitLate { is_stalled: self.is_stalled })
    }

    pub(super) fn exceeds<C: TypeConfig>(&self, node: &NodeView<'_, C>, tolerance: Duration) -> bool {
        self.reached.is_overdue(node, tolerance)
    }
}

impl<C: TypeConfig> Policy<C> {
    /// Runs at each tick of a leader. `matched` is durable on a quorum and in the required zones.
    pub(in crate::engine) fn watch_commits(&mut self, node: &NodeView<'_, C>, matched: Index) {
        let last = node.log.last().index;
        let is_idle = last <= node.log.committed() && !node.is_witness;
        let (matched, reached) = if is_idle { (last, last) } else { (matched, self.reached(node, matched)) };
        let Some(watch) = self.tenure.as_mut().map(|tenure| &mut tenure.commit_watch) else { return };
        watch.tick = Some(node.now);
        watch.matched.advance(node, matched);
        if node.is_witness {
            // It serves no client until a full voter has caught up, so slow progress is not enough.
            watch.reached.advance_by_size(node, reached);
        } else {
            watch.reached.advance(node, reached);
        }
        watch.is_stalled = watch.matched.is_overdue(node, node.config.stall_timeout());
        self.is_commit_blocked = watch.is_stalled;
    }

    /// The index by which this leader's progress is judged, given the one that is durable on a quorum. It is
    /// the end of the log while any other leader would be stuck too.
    fn reached(&self, node: &NodeView<'_, C>, matched: Index) -> Index {
        let Some(view) = node.peers() else { return matched };
        let membership = node.log.membership();
        let is_awaited = |id| view.leader.peers.get(&id).is_some_and(Progress::awaits_snapshot);
        let is_advanced = |id| view.leader.peers.get(&id).is_none_or(|peer| matched < peer.matched());
        // Another leader would wait too: for zones that are down or sick, or for a snapshot that every quorum
        // needs.
        let is_excused = !membership.spans_commit_zones(|id| view.serves_zone(id, matched))
            || membership.all_voters().any(is_awaited)
                && membership.is_quorum(|id| is_awaited(id) || is_advanced(id))
                && !view.has_quorum_without_snapshot();
        let reached = if is_excused { node.log.last().index } else { matched.max(node.log.committed()) };
        // A witness that bootstraps a cluster is its only voter at first.
        if !node.is_witness || membership.full_voters().next().is_none() {
            return reached;
        }
        let successors = after_witness(&view.successors(), self.predecessor());
        reached.min(
            successors
                .into_iter()
                .filter_map(|id| view.leader.peers.get(&id).map(Progress::proven))
                .max()
                .unwrap_or(0),
        )
    }
}
