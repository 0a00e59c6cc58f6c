//! A new node joins through any member. `tests/internal/tests/cluster/joining.rs` runs this under faults.

use std::io;
use std::time::Duration;

use openconsensus::{MembershipAt, MembershipChange, Raft, StoreId, TypeConfig};

/// The request of the application's own RPC. The feature `serde` makes `StoreId` serializable.
#[derive(Clone)]
pub(crate) struct JoinRequest<C: TypeConfig> {
    id: C::NodeId,
    node: C::Node,
    store: StoreId,
}

/// Runs on the new node, once its network serves. `ask` sends the request to any member, which
/// passes it to `admit`. It needs a timeout, and should try another member after an error.
pub(crate) async fn join<C: TypeConfig, F: Future<Output = io::Result<bool>>>(
    raft: &Raft<C>,
    node: C::Node,
    mut ask: impl FnMut(JoinRequest<C>) -> F,
) {
    let request = JoinRequest { id: raft.id(), node, store: raft.metrics().latest().store };
    loop {
        match ask(request.clone()).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::warn!("not a voter yet: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await; // paces the requests
    }
}

/// Runs on any member. Takes the next step, and returns whether the node was a voter already.
pub(crate) async fn admit<C: TypeConfig>(raft: &Raft<C>, request: JoinRequest<C>) -> io::Result<bool> {
    let JoinRequest { id, node, store } = request;
    // Without the read, a partitioned member could respond from an old membership.
    let committed = raft.catch_up().await.map_err(io::Error::other)?;
    let MembershipAt { log_id, membership } = raft.metrics().latest().membership.clone();
    let change = if committed < log_id.index || membership.is_joint() {
        return Ok(false);
    } else if !membership.is_member(id) {
        MembershipChange::AddLearners([(id, node)].into())
    } else if membership.store(id) != Some(store) {
        return Err(io::Error::other(format!("member {id} has other stores; join empty, under a new id")));
    } else if membership.is_voter(id) {
        return Ok(true);
    } else if membership.goal().is_empty() {
        // This fails until the node has caught up.
        MembershipChange::Promote([id].into())
    } else {
        // A promotion would cancel the bootstrap or replacement that is in progress.
        return Ok(false);
    };
    raft.change_membership(change, Some(log_id)).await.map(|_| false).map_err(io::Error::other)
}
