//! Memberships with store ids, witnesses and zones, for clusters that start with them.

use std::collections::BTreeMap;

use openconsensus::unstable::MembershipFields;
use openconsensus::{ClusterId, Entry, HardState, LogId, Membership, Payload, StoreId};

use super::{Disk, Test};

/// The store id with this number, of a witness or a full node.
pub(crate) fn store_id(number: u64, is_witness: bool) -> StoreId {
    if is_witness { StoreId::of_witness(number.into()) } else { StoreId::new(number.into()) }
}

/// Adds a cluster id to `membership`, and gives each member the store id with its own number.
pub(crate) fn with_stores(
    membership: &Membership<Test>,
    is_witness: impl Fn(u64) -> bool,
) -> Membership<Test> {
    let stores = membership.nodes().keys().map(|id| (*id, store_id(*id, is_witness(*id)))).collect();
    MembershipFields { cluster: ClusterId::new(7), stores, ..membership.into() }.into()
}

/// Assigns the members to `zones`, and requires `commit_zones` of them.
pub(crate) fn with_zones(
    membership: &Membership<Test>,
    zones: BTreeMap<u64, String>,
    commit_zones: u32,
) -> Membership<Test> {
    MembershipFields { zones: Some((zones, commit_zones)), ..membership.into() }.into()
}

/// The disk of member `id`, on which `membership` is the only entry and is committed.
pub(crate) fn preloaded(membership: &Membership<Test>, id: u64) -> Disk {
    let store = membership.store(id).unwrap_or_default();
    let first = Entry::new(LogId::new(1, 1), Payload::Membership(membership.clone()));
    Disk::new(HardState { term: 1, commit: 1, store, ..HardState::default() }, vec![first])
}

/// The number of zones with a member that satisfies `counts`. Witnesses never count.
pub(crate) fn zones_of(membership: &Membership<Test>, counts: impl Fn(u64) -> bool) -> u32 {
    let members = membership.nodes().keys().filter(|id| !membership.is_witness(**id) && counts(**id));
    members.filter_map(|id| membership.zone(*id)).collect::<std::collections::BTreeSet<_>>().len() as u32
}

/// Whether the members that satisfy `counts` are in enough zones to commit.
pub(crate) fn has_enough_zones(membership: &Membership<Test>, counts: impl Fn(u64) -> bool) -> bool {
    membership.commit_zones() <= zones_of(membership, counts).max(1)
}
