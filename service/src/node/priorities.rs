//! The election priorities that a node reports in its status.

use std::collections::BTreeMap;

use openconsensus::Raft;

use crate::NodeTypes;

/// The priority of each member, by id. A list `by_address` takes the place of the application's priorities.
pub(super) fn of_members<C: NodeTypes>(raft: &Raft<C>, by_address: &[(String, u32)]) -> BTreeMap<u64, u32> {
    let metrics = raft.metrics().latest();
    let membership = &metrics.membership.membership;
    let priority = |id: u64, address: &String| {
        if membership.is_witness(id) {
            0
        } else if by_address.is_empty() {
            C::election_priority(id, address)
        } else {
            by_address.iter().find(|(listed, _)| listed == address).map_or(0, |(_, priority)| *priority)
        }
    };
    membership.nodes().iter().map(|(id, address)| (*id, priority(*id, address))).collect()
}
