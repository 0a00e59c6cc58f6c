//! Derives alerts from a node's metrics and health.

use openconsensus::{MetricsWatch, TypeConfig};

/// Conditions that should page an operator if they last.
fn alerts<C: TypeConfig>(watch: &MetricsWatch<C>) -> Vec<String> {
    let (metrics, health) = (watch.latest(), watch.health());
    let mut alerts = Vec::new();
    if let Some(fatal) = &metrics.fatal {
        alerts.push(format!("node {} has stopped: {fatal}", metrics.id));
    }
    if metrics.leader.is_none() {
        alerts.push(format!("node {} knows no leader in term {}", metrics.id, metrics.term));
    }
    for (id, node) in health.peers().chain([(metrics.id, health.own())]) {
        if let Some(fault) = node.fault {
            alerts.push(format!("node {id} is unhealthy: {fault}; {}", fault.remedy()));
        }
    }
    alerts
}

#[tokio::main]
async fn main() {
    use openconsensus_tests::{Cluster, ClusterOptions};
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.raft(cluster.leader().await);
    let watch = leader.metrics();
    // A moment after the election not all peers may have responded yet.
    let patience = std::time::Duration::from_secs(20);
    leader.wait(patience).until("no alert", |_| alerts(&watch).is_empty()).await.unwrap();
    leader.shutdown().await;
    assert!(alerts(&watch)[0].contains("has been shut down"));
}
