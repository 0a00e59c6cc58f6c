//! `config show` and `config set`.

use std::collections::BTreeMap;

use openconsensus::{Config, Tuning};

use crate::common::Cluster;

fn set(name: &str, value: u64) -> BTreeMap<String, String> {
    [(name.to_owned(), value.to_string())].into()
}

#[tokio::test]
async fn showing_changes_nothing_and_setting_only_what_is_named() {
    let tuning = Tuning { log_keep_bytes: 12_345, transfer_timeout_ms: 777, ..Tuning::default() };
    let config = Config { election_timeout_ms: 100, tuning, ..Config::default() };
    let cluster = Cluster::start(1, |builder| builder.config(config.clone())).await;
    let (admin, address, raft) = (cluster.admin(), &cluster.addresses[0], cluster.nodes[0].raft());
    // The application reconfigures its node too.
    let mut expected = Config { log_keep_entries: 77, ..raft.config() };
    raft.reconfigure(expected.clone()).unwrap();

    assert_eq!(admin.configure(address, BTreeMap::new()).await.unwrap()["log-keep-entries"], "77");
    assert_eq!(raft.config(), expected);
    admin.configure(address, set("snapshot-after-bytes", 1 << 20)).await.unwrap();
    admin.configure(address, set("election-timeout-ms", 4000)).await.unwrap();
    (expected.snapshot_after_bytes, expected.election_timeout_ms) = (Some(1 << 20), 4000);
    assert_eq!(raft.config(), expected);
    cluster.shutdown().await;
}

#[tokio::test]
async fn setting_of_a_node_with_flags_means_what_its_flag_does() {
    let cluster = Cluster::start(1, |builder| builder).await;
    cluster.admin().configure(&cluster.addresses[0], set("snapshot-after-bytes", 1 << 20)).await.unwrap();
    assert_eq!(cluster.nodes[0].raft().config().tuning.log_keep_bytes, 1 << 20);
    cluster.shutdown().await;
}
