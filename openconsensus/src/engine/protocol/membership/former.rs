//! Bounds the former members that a membership records. [The guide](crate::guide::membership#former-members)
//! lists what depends on them.
//!
//! A membership does not say in which order its former members left, so each node notes that in memory. Those
//! that it finds at its start or in a snapshot count as removed at that moment. That can only prolong their
//! records.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::Engine;
use crate::types::{Index, Membership, StoreId, TypeConfig};

/// A record beyond the limit stays for this long, unless the limit's number of members are known to have left
/// later.
const UNORDERED_KEPT_FOR: Duration = Duration::from_mins(10);

/// The former members of the committed membership, in the order in which this node has seen them leave.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct FormerMembers<C: TypeConfig> {
    /// The index of that membership.
    index: Index,
    records: Box<[Record<C>]>,
}

#[derive(Clone, Copy, Debug)]
struct Record<C: TypeConfig> {
    id: C::NodeId,
    store: StoreId,
    /// The first membership in which this node saw it as a former member, and when.
    seen_in: Index,
    seen_at: Instant,
}

impl<C: TypeConfig> Engine<C> {
    /// Notes the removals that have committed since the last call.
    pub(in crate::engine::protocol) fn note_former_members(&mut self, now: Instant) {
        let (at, former) = (self.log.committed_membership(), &mut self.former_members);
        let index = at.log_id.index;
        if std::mem::replace(&mut former.index, index) == index {
            return;
        }
        let mut new: BTreeSet<_> = at.membership.former_members().collect();
        let mut records = std::mem::take(&mut former.records).into_vec();
        records.retain(|record| new.remove(&(record.id, record.store)));
        let known = records.len();
        records.extend(new.into_iter().map(|(id, store)| Record { id, store, seen_in: index, seen_at: now }));
        // Shuffles them. With a fixed order, the same old records would survive every restart, at the expense
        // of recent ones.
        records[known..].sort_by_key(|record| record.store.split_off(at.log_id));
        former.records = records.into();
    }

    /// The former members that the next membership change forgets.
    pub(super) fn expired_members(&mut self, now: Instant) -> Vec<C::NodeId> {
        self.note_former_members(now);
        let records = &self.former_members.records;
        let (excess, kept) =
            records.split_at(records.len().saturating_sub(self.config.unstable.former_members_max));
        let is_expired = |record: &&Record<C>| {
            kept.first().is_none_or(|kept| record.seen_in < kept.seen_in)
                || record.seen_at + UNORDERED_KEPT_FOR <= now
        };
        excess.iter().filter(is_expired).map(|record| record.id).collect()
    }
}

/// Whether `id` may be a former member that `membership` no longer records. A membership that has ever
/// forgotten one still has the limit's number of stores, and one of a member.
pub(in crate::engine) fn may_have_forgotten<C: TypeConfig>(
    config: &ValidConfig,
    membership: &Membership<C>,
    id: C::NodeId,
) -> bool {
    config.unstable.former_members_max < membership.stores().len()
        && !membership.is_member(id)
        && membership.store(id).is_none()
}
