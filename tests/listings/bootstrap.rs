//! Bootstraps a cluster whose nodes start in any order, each in its own process.

use std::collections::BTreeMap;

use openconsensus::{InitializeError, JoinError, Raft, TypeConfig};

/// Called on one node or on all, with the same list, at every start.
async fn bootstrap<C: TypeConfig>(
    raft: &Raft<C>,
    nodes: BTreeMap<C::NodeId, C::Node>,
) -> Result<(), InitializeError<C>> {
    loop {
        match raft.initialize(nodes.clone()).await {
            // Some nodes are not up yet. The call has already waited, so retry at once.
            Err(InitializeError::Join(JoinError::Silent { .. } | JoinError::Founding { .. })) => {}
            // The cluster exists.
            Err(InitializeError::AlreadyInitialized { .. } | InitializeError::Incomplete { .. }) => return Ok(()),
            outcome => return outcome,
        }
    }
}

#[tokio::main]
async fn main() {
    use openconsensus_tests::{Cluster, ClusterOptions};
    let cluster = Cluster::new(ClusterOptions::default());
    let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, Cluster::address(id))).collect();
    let first = cluster.start(1).await;
    let beginning = tokio::spawn({
        let (first, nodes) = (first.clone(), nodes.clone());
        async move { bootstrap(&first, nodes).await }
    });
    cluster.start(2).await;
    cluster.start(3).await;
    beginning.await.unwrap().unwrap();
    cluster.leader().await;
    bootstrap(&first, nodes).await.unwrap();
}
