//! The engine's view of the log: the terms of all entries, the recent entries themselves, and the cursors.

pub(in crate::engine) mod recovered;
mod sizes;
pub(in crate::engine) mod tail;
pub(in crate::engine) mod writes;

use std::cmp::Ordering;
use std::ops::Range;

use crate::engine::fingerprint;
use crate::entries::{Entries, check_order};
use crate::storage::AppliedState;
use crate::types::prefetch::{Depth, prefetch};
use crate::types::{Entry, Index, LogId, Membership, MembershipAt, Payload, StoreId, Term, TypeConfig};

use sizes::Sizes;
use tail::Tail;

/// A membership does not record a node without a store id, or one whose addition was truncated, and so never
/// forgets it.
const FORMER_ADDRESSES_MAX: usize = 1024;

/// The log and its cursors.
///
/// ```text
/// purged ≤ applied ≤ dispatched ≤ min(committed, stable)
/// stable ≤ written ≤ last,   committed ≤ last
/// ```
///
/// `committed` may exceed `stable`, because a quorum of other nodes can have an entry first (thesis 10.2.1).
/// But an entry is applied only once it is locally durable. Otherwise a crash could leave the state machine
/// ahead of the log.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Log<C: TypeConfig> {
    last: LogId,
    /// The last index submitted to the log storage.
    written: Index,
    /// The last index that is locally durable.
    stable: Index,
    committed: Index,
    /// The last index submitted to the state machine.
    dispatched: Index,
    applied: LogId,
    /// The purged entry, then the first entry of each later term, in order. Never empty.
    terms: Vec<LogId>,
    tail: Tail<C>,
    sizes: Sizes,
    /// The latest membership at or before `applied`, then all later ones, in order. Never empty.
    memberships: Vec<MembershipAt<C>>,
    /// The nodes that have left the effective membership while this node ran. They must still learn of their
    /// removal.
    former_addresses: Vec<(C::NodeId, C::Node)>,
}

fingerprint! { Log<C> {
    value: last, written, stable, committed, dispatched, applied, terms;
    part: tail;
    parts: memberships;
    // `Fingerprint::engine` hashes the part of `sizes` that matters. Addresses affect no decision.
    nothing: sizes, former_addresses
} }

impl<C: TypeConfig> Log<C> {
    /// The last purged entry, which precedes the first entry.
    pub(in crate::engine) fn purged(&self) -> LogId {
        self.terms[0]
    }

    /// The first known entry of the log's last term.
    pub(in crate::engine::protocol) fn last_start(&self) -> LogId {
        *self.terms.last().expect("`terms` is never empty")
    }

    pub(in crate::engine) fn last(&self) -> LogId {
        self.last
    }

    pub(super) fn written(&self) -> Index {
        self.written
    }

    pub(in crate::engine) fn stable(&self) -> Index {
        self.stable
    }

    pub(in crate::engine) fn committed(&self) -> Index {
        self.committed
    }

    pub(in crate::engine) fn dispatched(&self) -> Index {
        self.dispatched
    }

    pub(in crate::engine) fn applied(&self) -> LogId {
        self.applied
    }

    pub(in crate::engine) fn tail_bytes(&self) -> u64 {
        self.tail.bytes()
    }

    /// The sizes of index ranges.
    pub(in crate::engine) fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    /// The size of all entries after `after`, or `None` if some of them are not in memory.
    pub(in crate::engine) fn recent_bytes_after(&self, after: Index) -> Option<u64> {
        (self.tail.start() <= after + 1).then(|| self.sizes.between(after, self.last.index))
    }

    /// The size of the entries that are uncommitted or not locally durable, including those of earlier
    /// leaders.
    pub(in crate::engine) fn uncommitted_bytes(&self) -> u64 {
        self.sizes.between(self.committed.min(self.stable), self.last.index)
    }

    /// The size of the entries that the state machine has been given but has not applied.
    pub(in crate::engine) fn unapplied_bytes(&self) -> u64 {
        self.sizes.between(self.applied.index, self.dispatched)
    }

    /// The effective membership: the latest in the log, committed or not (Raft paper, section 6).
    #[inline]
    pub(in crate::engine) fn membership(&self) -> &Membership<C> {
        &self.membership_at().membership
    }

    #[inline]
    pub(in crate::engine) fn membership_at(&self) -> &MembershipAt<C> {
        self.memberships.last().expect("`memberships` is never empty")
    }

    /// The latest membership that is known to be committed.
    ///
    /// The commit index may be stale after a restart. But a change starts only once the previous one is
    /// committed, so every membership in the log except the last is committed.
    pub(super) fn committed_membership(&self) -> &MembershipAt<C> {
        let after = self.memberships.partition_point(|at| at.log_id.index <= self.committed);
        // The first one is applied, so there is always one at or before the commit index.
        &self.memberships[after.max(self.memberships.len() - 1).max(1) - 1]
    }

    /// The applied membership, and all later ones.
    pub(super) fn memberships(&self) -> &[MembershipAt<C>] {
        &self.memberships
    }

    /// Whether any membership that the log still tracks names this node id with this store.
    pub(super) fn has_named(&self, id: C::NodeId, store: StoreId) -> bool {
        self.memberships.iter().any(|at| at.membership.names(id, store))
    }

    /// The term of the entry at `index`. It is known from the purged entry to the last.
    #[inline]
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if self.last.index < index {
            return None;
        }
        // Most lookups are near the end of the log.
        let last = self.last_start();
        if last.index <= index {
            return Some(last.term);
        }
        let after = self.terms.partition_point(|start| start.index <= index);
        after.checked_sub(1).map(|position| self.terms[position].term)
    }

    #[inline]
    pub(in crate::engine) fn log_id_at(&self, index: Index) -> Option<LogId> {
        self.term_at(index).map(|term| LogId { term, index })
    }

    /// Whether `id` is in the log, or is the last purged entry.
    #[inline]
    pub(super) fn contains(&self, id: LogId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Whether `id` is missing from the log, although its index is not purged.
    pub(super) fn lacks(&self, id: LogId) -> bool {
        self.purged().index < id.index && !self.contains(id)
    }

    /// Whether no valid log can contain both `id` and this node's committed prefix. Either another entry is
    /// committed at that index, or terms would decrease along the log. Of the purged entries, only the last
    /// is known.
    pub(super) fn contradicts_committed(&self, id: LogId) -> bool {
        let known = id.index.clamp(self.purged().index, self.committed);
        let term = self.term_at(known).expect("a committed, unpurged entry is in the log");
        match id.index.cmp(&known) {
            Ordering::Less => term < id.term,
            Ordering::Equal => term != id.term,
            Ordering::Greater => id.term < term,
        }
    }

    /// The last entry at or before `index` whose term is at most `term`, or `None` if it precedes the purged
    /// entry. No later entry can match a log that has `term` at `index`.
    ///
    /// After a conflict, both leader and follower use this to skip whole terms. Finding the match therefore
    /// takes at most one round trip per term (Raft paper, 5.3).
    pub(super) fn last_not_above(&self, index: Index, term: Term) -> Option<LogId> {
        let mut end = index.min(self.last.index);
        for start in self.terms.iter().rev() {
            if end < start.index {
                continue;
            }
            if start.term <= term {
                return Some(LogId { term: start.term, index: end });
            }
            end = start.index.checked_sub(1)?;
        }
        None
    }

    /// Appends entries, which must directly follow the last one.
    pub(super) fn append(&mut self, entries: Entries<C>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        check_order(self.last, first);
        for entry in entries.notable() {
            self.note_entry(entry);
        }
        self.last = last;
        let bytes = entries.size_bytes();
        self.tail.push(entries, bytes);
        // The apply queue was filled up to its limit by these two sums.
        self.sizes.append(last.index, bytes, [self.applied.index, self.dispatched]);
    }

    fn note_entry(&mut self, entry: &Entry<C>) {
        if self.last_start().term != entry.log_id.term {
            self.terms.push(entry.log_id);
        }
        if let Payload::Membership(membership) = &entry.payload {
            self.change_memberships(|all| {
                all.push(MembershipAt { log_id: entry.log_id, membership: membership.clone() })
            });
        }
    }

    /// Keeps the addresses of the nodes that `change` removes from the effective membership, until that
    /// forgets them.
    #[cold]
    fn change_memberships(&mut self, change: impl FnOnce(&mut Vec<MembershipAt<C>>)) {
        let before = self.membership().clone();
        change(&mut self.memberships);
        let after = self.membership().clone();
        let is_forgotten = |id| before.store(id).is_some() && after.store(id).is_none();
        self.former_addresses.retain(|(id, _)| !after.is_member(*id) && !is_forgotten(*id));
        self.former_addresses.drain(..self.former_addresses.len().saturating_sub(FORMER_ADDRESSES_MAX));
        let removed = before.nodes().iter().filter(|(id, _)| !after.is_member(**id));
        self.former_addresses.extend(removed.map(|(id, node)| (*id, node.clone())));
    }

    pub(super) fn former_address(&self, id: C::NodeId) -> Option<&C::Node> {
        self.former_addresses.iter().find(|(former, _)| *former == id).map(|(_, node)| node)
    }

    /// Removes the entries at and after `from`. They conflict with the leader's, so none of them is
    /// committed. Returns whether any of them had been submitted to the log storage.
    pub(super) fn truncate(&mut self, from: Index) -> bool {
        assert!(
            self.committed < from,
            "entries from {from} on cannot be removed: {} is committed",
            self.committed
        );
        self.tail.truncate(from);
        let kept = from - 1;
        self.sizes.truncate_after(kept);
        self.last = self.log_id_at(kept).expect("the entry before an uncommitted one is in the log");
        self.terms.retain(|start| start.index < from);
        // Truncating a membership makes the previous one effective again.
        while from <= self.membership_at().log_id.index {
            self.change_memberships(|all| drop(all.pop()));
        }
        let was_written = kept < self.written;
        self.written = self.written.min(kept);
        self.stable = self.stable.min(kept);
        was_written
    }

    /// Purges the entries up to and including `upto`. If that is beyond the last entry, the log becomes empty
    /// and continues after it.
    pub(super) fn purge(&mut self, upto: LogId) {
        if upto.index <= self.purged().index {
            return;
        }
        if self.contains(upto) {
            self.tail.evict_to(upto.index);
        } else {
            let last = self.last;
            assert!(
                last.index < upto.index,
                "the log ends at {last} and has another entry where {upto} should be"
            );
            self.tail = Tail::new(upto.index + 1);
            self.last = upto;
        }
        self.sizes.purge(upto.index);
        self.terms.retain(|start| upto.index < start.index);
        self.terms.insert(0, upto);
        self.written = self.written.max(upto.index);
    }

    /// Updates the cursors after the state machine has installed a snapshot.
    pub(super) fn install(&mut self, state: AppliedState<C>) {
        let AppliedState { last_applied: last, time: _, membership } = state;
        self.purge(last);
        self.committed = self.committed.max(last.index);
        self.dispatched = last.index;
        self.applied = last;
        // The snapshot's entries are durable, even if this log never held them.
        self.stable = self.stable.max(last.index);
        self.change_memberships(|all| {
            all.retain(|at| last.index < at.log_id.index);
            all.insert(0, membership);
        });
    }

    #[inline]
    pub(super) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last.index, "commit {index} is beyond the last entry {}", self.last);
        self.committed = self.committed.max(index);
    }

    /// Returns the entries not yet submitted to the log storage, and marks them as submitted.
    #[inline]
    pub(super) fn take_unwritten(&mut self) -> Entries<C> {
        if !self.has_unwritten() {
            return Entries::empty();
        }
        let entries = self.tail.range(self.written + 1..self.last.index + 1);
        assert_eq!(
            entries.len() as u64,
            self.last.index - self.written,
            "entries that are not written yet must be in memory"
        );
        self.written = self.last.index;
        entries
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.written < self.last.index
    }

    #[inline]
    pub(super) fn stable_to(&mut self, index: Index) {
        assert!(index <= self.written, "{index} cannot be stable: only {} was written", self.written);
        self.stable = self.stable.max(index);
    }

    #[inline]
    pub(super) fn dispatched_to(&mut self, index: Index) {
        assert!(
            index <= self.committed.min(self.stable),
            "{index} cannot be applied: committed {}, stable {}",
            self.committed,
            self.stable
        );
        self.dispatched = index;
    }

    #[inline]
    pub(super) fn applied_to(&mut self, last: LogId) {
        assert!(
            self.applied.index <= last.index && last.index <= self.dispatched,
            "applied {last} is out of order: dispatched up to {}",
            self.dispatched
        );
        self.applied = last;
        if self.memberships.len() == 1 {
            return;
        }
        let older = self.memberships.partition_point(|at| at.log_id.index <= last.index);
        self.memberships.drain(..older.saturating_sub(1));
    }

    /// The entries starting at `from` that fit into `bytes_max`, but at least one. `None` if they are not in
    /// memory.
    #[inline]
    pub(in crate::engine) fn recent(&self, from: Index, bytes_max: u64) -> Option<Entries<C>> {
        self.tail.from(from, bytes_max)
    }

    /// The suffix of `range` that is in memory, possibly empty.
    pub(super) fn recent_range(&self, range: Range<Index>) -> Entries<C> {
        self.tail.range(range)
    }

    /// Evicts the stable entries up to `upto`, and eventually their individual sizes. The size since
    /// `snapshot` stays exact.
    #[inline]
    pub(super) fn release_to(&mut self, upto: Index, snapshot: Index) {
        if self.tail.start() <= upto {
            self.tail.shrink(0, upto.min(self.stable));
            self.sizes.merge_if_many(upto.min(self.applied.index), snapshot);
        }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, depth: Depth) {
        if depth == Depth::One {
            self.terms.last().into_iter().for_each(prefetch);
            prefetch(self.membership_at());
            self.tail.prefetch();
            self.sizes.prefetch();
        } else {
            self.membership().prefetch(depth);
        }
    }

    pub(super) fn shrink_to_fit(&mut self, snapshot: Index) {
        self.tail.shrink_to_fit();
        self.sizes.merge(self.applied.index, snapshot);
        self.sizes.shrink_to_fit();
        self.terms.shrink_to_fit();
        self.memberships.shrink_to_fit();
    }

    pub(super) fn restore_sizes(&mut self, runs: &[(Index, u64)]) {
        if 0 < self.sizes.all() {
            return;
        }
        let mut end = self.purged().index;
        self.sizes = Sizes::new(end);
        for &(last, bytes) in runs.iter().chain(&[(self.last.index, 0)]) {
            if end < last && last <= self.last.index {
                self.sizes.append(last, bytes, [0; 2]);
                end = last;
            }
        }
    }

    /// Evicts the oldest entries, up to `upto`, from memory until `bytes_max` is met. Entries that are not
    /// durable stay, because the log storage could not return them.
    pub(super) fn shrink_tail(&mut self, bytes_max: u64, upto: Index) {
        if bytes_max < self.tail.bytes() {
            self.tail.shrink(bytes_max, upto.min(self.stable));
        }
    }
}

#[cfg(test)]
mod tests;
