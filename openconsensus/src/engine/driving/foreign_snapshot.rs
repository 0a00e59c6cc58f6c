//! Detects a snapshot of another cluster among a node's files.

use crate::error::StartError;
use crate::message::SnapshotMeta;
use crate::storage::AppliedState;
use crate::types::{Membership, MembershipAt, StoreId, TypeConfig};

/// Fails if the snapshot beside the state `applied` was copied from another cluster. The node would install
/// or send it.
///
/// Two cluster ids alone prove nothing, because a recovery changes the id within one log.
pub(super) fn check<C: TypeConfig>(
    meta: &SnapshotMeta<C>,
    applied: &AppliedState<C>,
    store: StoreId,
) -> Result<(), StartError> {
    let (ours, theirs) = (&applied.membership.membership, &meta.membership.membership);
    let has_store = |it: &Membership<C>| it.nodes().keys().any(|id| it.store(*id) == Some(store));
    let may_span_recovery = if applied.last_applied.index < meta.last.index {
        // Of the members before a recovery, only the survivor sees what follows it.
        !has_store(ours) || has_store(theirs)
    } else {
        meta.last.index < applied.membership.log_id.index
    };
    let (ours, theirs) = (ours.cluster(), theirs.cluster());
    if ours == theirs || ours.is_none() || theirs.is_none() || may_span_recovery {
        return Ok(());
    }
    Err(StartError::Incompatible(format!(
        "the current snapshot belongs to cluster {theirs}, but the state to cluster {ours}; move the snapshot's files aside"
    )))
}

/// Fails unless `next`, the first membership in the log after a snapshot or state with the membership
/// `stored`, continues that cluster. Only a recovery begins another one, and with a single node.
pub(crate) fn check_next<C: TypeConfig>(
    stored: &Membership<C>,
    next: Option<&MembershipAt<C>>,
) -> Result<(), StartError> {
    let Some(next) = next.filter(|next| 1 < next.membership.nodes().len()) else { return Ok(()) };
    let (ours, theirs) = (next.membership.cluster(), stored.cluster());
    if ours == theirs || ours.is_none() || theirs.is_none() {
        return Ok(());
    }
    Err(StartError::Incompatible(format!(
        "the state or the current snapshot belongs to cluster {theirs}, but the log to cluster {ours}; put this node's own \
         files back, or replace the node"
    )))
}
