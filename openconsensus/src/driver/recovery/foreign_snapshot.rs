//! Detects a snapshot of another cluster among a node's files.

use crate::error::StartError;
use crate::message::SnapshotMeta;
use crate::storage::AppliedState;
use crate::types::{Membership, StoreId, TypeConfig};

/// Fails if the snapshot beside the state `applied` was copied from another cluster. The node would install or send it.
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
