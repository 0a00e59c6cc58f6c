//! Detects a stored membership whose ids a codec has dropped. A node that its membership does not identify
//! never campaigns.

use crate::engine::Recovered;
use crate::error::StartError;
use crate::types::{MembershipAt, TypeConfig};

/// Fails if the effective membership has certainly lost this node's store id, and warns if it may have lost
/// an id.
pub(super) fn check<C: TypeConfig>(recovered: &Recovered<C>) -> Result<(), StartError> {
    let Recovered { id, hard_state, last, .. } = recovered;
    let (part, MembershipAt { log_id, membership }) = match recovered.memberships.last() {
        Some(latest) => ("log", latest),
        None => ("state machine", &recovered.applied.membership),
    };
    // Stores that the application or a custom driver has filled may never have had ids.
    if hard_state.store.is_none() || !membership.is_member(*id) {
        return Ok(());
    }
    let has_store = |id: &C::NodeId| membership.store(*id).is_some();
    // A node that is joining a recovered cluster may have only entries from before the recovery, which are of
    // earlier terms.
    if !has_store(id) && last.term == hard_state.term {
        return Err(StartError::Incompatible(format!(
            "the {part} returns the membership {log_id} without its store ids, so node {id} could never lead. The disk is not at \
             fault: the codec of the {part} or of the network drops fields, as `Membership::new` does. Keep the data, and encode \
             memberships with `ByteForm` or serde. If no node has stored the ids, then call `recover_cluster`"
        )));
    }
    let lost = if !has_store(id) {
        "the store ids"
    } else if membership.cluster().is_none() && membership.nodes().keys().all(has_store) {
        "the cluster id"
    } else {
        return Ok(());
    };
    tracing::warn!(
        name: "raft.membership.unidentified", node = %id, lost,
        "the {part} returns a membership without its ids: unless that precedes a recovery, a codec drops fields. The disk is not at fault"
    );
    Ok(())
}
