//! The network and its node are each given an id.

use openconsensus::{Config, Host, Raft, StartError, TokioRuntime};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemGroups, MemLog, MemStateMachine};
use openconsensus_network_grpc::GrpcNetwork;

use crate::common::config;

#[tokio::test]
async fn only_a_sole_member_starts_on_the_network_of_another_node() {
    let network = |id| GrpcNetwork::<Kv>::new(config(), id).unwrap();
    let log = MemLog::new();
    let start = |id| {
        Raft::start(
            1,
            Config::default(),
            TokioRuntime,
            network(id),
            log.clone(),
            MemStateMachine::volatile(&KvDisk::new()),
        )
    };
    let error = start(2).await.unwrap_err();
    assert!(error.to_string().contains("node 1 was given the network of node 2"), "{error}");
    let host = Host::start(1, Config::default(), TokioRuntime, network(2), MemGroups::default()).await;
    assert!(matches!(host, Err(StartError::WrongId(_))), "{host:?}");

    let raft = start(1).await.unwrap();
    raft.initialize([(1, "127.0.0.1:1".into())].into()).await.unwrap();
    raft.shutdown().await;
    start(2).await.unwrap().wait(crate::common::DEADLINE).leader().await.unwrap();
}
