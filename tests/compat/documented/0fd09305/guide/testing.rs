use std::time::Duration;

use openconsensus::RoleName;
use openconsensus_tests::{Cluster, ClusterOptions, put};

#[tokio::main]
async fn main() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let old = cluster.leader().await;
    cluster.raft(old).write(put("before", "1")).await.unwrap();
    cluster.crash(old).await;

    let new = cluster.elect_instead_of(old).await;
    cluster.raft(new).write(put("after", "2")).await.unwrap();

    cluster.start(old).await;
    cluster.raft(old).wait(Duration::from_secs(20)).role(RoleName::Follower).await.unwrap();
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(old).get("after"), Some(b"2".to_vec()));
}
