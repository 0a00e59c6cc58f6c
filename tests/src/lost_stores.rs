//! Decides whether a cluster can survive the loss of another store. Shared by the engine and driver
//! simulators.

use openconsensus::{Membership, StoreId, TypeConfig};

/// Whether the store of node `id` differs from the one that `membership` records. `present` returns a node's
/// current store.
pub(crate) fn has_lost_store<C: TypeConfig<NodeId = u64>>(
    membership: &Membership<C>,
    id: u64,
    present: impl Fn(u64) -> StoreId,
) -> bool {
    membership.store(id).is_some_and(|store| store != present(id))
}

/// Whether each of `memberships`, and its target voter set, keeps a quorum if node `id` loses its store.
/// Callers pass every membership that is or may become effective. Raft cannot survive the loss of a quorum,
/// so the simulators skip such faults.
pub(crate) fn can_do_without<'a, C: TypeConfig<NodeId = u64>>(
    id: u64,
    memberships: impl IntoIterator<Item = &'a Membership<C>>,
    present: impl Fn(u64) -> StoreId,
) -> bool {
    memberships.into_iter().all(|membership| {
        let stays = |voter: u64| voter != id && !has_lost_store(membership, voter, &present);
        let goal = membership.goal();
        let staying = goal.iter().filter(|voter| stays(**voter)).count();
        membership.is_quorum(stays) && (goal.is_empty() || goal.len() / 2 < staying)
    })
}
