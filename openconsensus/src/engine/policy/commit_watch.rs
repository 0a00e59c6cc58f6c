//! Measures how long a leader's entries wait for a quorum. They wait if heartbeats arrive but appends are lost, if no follower can accept
//! the next entry, or if the links are too thin for the load.

use std::time::{Duration, Instant};

use crate::engine::progress::Progress;
use crate::engine::{fingerprint, millis};
use crate::types::{Index, TypeConfig};

use super::decision::{Trouble, after_witness};
use super::{NodeView, Policy};

/// The slowest assumed transfer rate, about 1 MiB/s. The time that entries take at this rate does not count as a delay.
const SLOWEST_BYTES_PER_MS: u64 = 1 << 10;

/// If no follower's links have twice that rate, the watch only looks for broken links. It then assumes a rate that
/// is this many times lower.
const THIN_CREDIT_FACTOR: u32 = 8;

/// How many entries are timed at once, at equal intervals across the timeout.
const SAMPLES_MAX: u32 = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct CommitWatch {
    /// The index that replication had reached at the previous tick.
    reached: Index,
    /// The entries that are being timed, oldest first.
    samples: Vec<Sample>,
    /// The index that was durable on a quorum at the previous tick, and since when.
    matched: Index,
    since: Option<Instant>,
    is_late: bool,
    is_stalled: bool,
}

/// The entry at `index` has waited since `at`.
#[derive(Clone, Copy, Debug)]
struct Sample {
    index: Index,
    at: Instant,
}

// `reached` and `matched` only decide when the leader gives up leadership, which is safe at any time.
fingerprint!(CommitWatch { value: is_late, is_stalled; past: since; parts: samples; nothing: reached, matched });
fingerprint!(Sample { value: index; past: at });

impl CommitWatch {
    /// The index that is durable on a quorum and in the required zones, if pending entries have not advanced it for the stall timeout.
    #[inline]
    pub(super) fn stalled_at(&self) -> Option<Index> {
        self.is_stalled.then_some(self.matched)
    }

    pub(super) fn trouble(&self) -> Option<Trouble> {
        self.is_late.then_some(Trouble::CommitLate { is_stalled: self.is_stalled })
    }

    /// Records that replication has `reached` an index, with entries that deserve the time `credit`. Returns how long the oldest other
    /// entry has waited.
    fn observe(
        &mut self,
        now: Instant,
        reached: Index,
        credit: Duration,
        last: Index,
        timeout: Duration,
    ) -> Duration {
        self.reached = reached;
        if last <= reached {
            self.samples = Vec::new();
            return Duration::ZERO;
        }
        self.samples.retain(|sample| reached < sample.index);
        self.samples.iter_mut().for_each(|sample| sample.at = now.min(sample.at + credit));
        let is_due = |latest: &Sample| latest.index < last && latest.at + timeout / SAMPLES_MAX <= now;
        if self.samples.len() < SAMPLES_MAX as usize && self.samples.last().is_none_or(is_due) {
            self.samples.push(Sample { index: last, at: now });
        }
        now.saturating_duration_since(self.samples[0].at)
    }
}

impl<C: TypeConfig> Policy<C> {
    /// Runs at each tick of a leader. `matched` is durable on a quorum and in the required zones.
    pub(in crate::engine) fn watch_commits(&mut self, node: &NodeView<'_, C>, matched: Index) {
        let Some(tenure) = &mut self.tenure else { return };
        let last = node.log.last().index;
        if last <= node.log.committed() && !node.log.membership().is_witness(node.id) {
            tenure.commit_watch = CommitWatch { reached: last, matched: last, ..CommitWatch::default() };
            self.is_commit_blocked = false;
            // The state machine may still be late.
            return self.note_delay(node, Duration::ZERO);
        }
        let reached = self.reached(node, matched);
        let trial = self.trial_timeout(node);
        let time_of = |bytes| millis(bytes / SLOWEST_BYTES_PER_MS);
        let all_are_thin = self.fastest_links(node).is_some_and(|best| time_of(best.bytes / 2) <= best.time);
        let link_factor = if all_are_thin { THIN_CREDIT_FACTOR } else { 1 };
        // A trial may end before the comparison.
        let credit_factor = trial.map_or(link_factor, |_| THIN_CREDIT_FACTOR);
        let timeout = trial.unwrap_or_else(|| self.tolerance(node));
        let allowance = if node.is_witness { Duration::ZERO } else { self.disk_allowance(node) };
        // A pause of all disks has ended no period yet, and may be longer than a trial.
        let busy_since = node.writes.busy_since().filter(|_| trial.is_some());
        let allowance =
            allowance.max(busy_since.map_or(Duration::ZERO, |at| node.now.saturating_duration_since(at)));
        let Some(tenure) = &mut self.tenure else { return };
        let (watch, append_bytes_max) = (&mut tenure.commit_watch, node.config.tuning.append_bytes_max);
        // A large entry is acknowledged only once all of it has arrived.
        let next_append = |after: Index| {
            let unread = || append_bytes_max.min(node.log.sizes().between(after, last));
            time_of(
                node.log.recent(after + 1, append_bytes_max).map_or_else(unread, |next| next.size_bytes()),
            )
        };
        let credit = credit_factor * time_of(node.log.sizes().between(watch.reached, reached));
        let waited = watch.observe(node.now, reached, credit, last, timeout);
        let since = watch.since.filter(|_| watch.matched == matched && matched < last).unwrap_or(node.now);
        (watch.matched, watch.since) = (matched, Some(since));
        let stall_timeout = node.config.stall_timeout();
        watch.is_stalled =
            since + stall_timeout <= node.now && since + stall_timeout + next_append(matched) <= node.now;
        let blamed = if watch.is_stalled { waited } else { waited.saturating_sub(allowance) };
        watch.is_late = timeout <= blamed && timeout + link_factor * next_append(reached) <= blamed;
        self.is_commit_blocked = watch.is_stalled;
        self.note_delay(node, waited);
    }

    /// The index that counts as replicated, given the one that is durable on a quorum.
    fn reached(&self, node: &NodeView<'_, C>, matched: Index) -> Index {
        let Some(view) = node.peers() else { return matched };
        let membership = node.log.membership();
        let is_awaited = |id| view.leader.peers.get(&id).is_some_and(Progress::awaits_snapshot);
        let is_advanced = |id| view.leader.peers.get(&id).is_none_or(|peer| matched < peer.matched());
        // Another leader would wait too: for zones that are down or sick, or for a snapshot that every quorum needs.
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
