//! A node that is started on the network of another node id.

use std::assert_matches;
use std::collections::BTreeMap;

use openconsensus::{
    Config, Entry, Host, LogId, Membership, Payload, PostcardCodec, Raft, RaftLogStorage, StartError,
    TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemGroups, MemLog, MemStateMachine};
use openconsensus_network_grpc::{GrpcNetwork, GrpcServer};

use crate::common::config;

#[tokio::test(start_paused = true)]
async fn mismatched_network_id_is_rejected_if_node_has_peers() {
    let network = |id| GrpcNetwork::<Kv, PostcardCodec>::new(config(), id).unwrap();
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
    Host::start(1, Config::default(), TokioRuntime, network(2), MemGroups::default()).await.unwrap();
    let raft = start(2).await.unwrap();
    raft.skip_start_wait();
    raft.initialize([(1, "127.0.0.1:1".into())].into()).await.unwrap();
    raft.wait(crate::common::DEADLINE).leader().await.unwrap();
    raft.shutdown().await;
    start(2).await.unwrap().shutdown().await;

    let mut writer = log.clone();
    let last = writer.load().await.unwrap().last;
    let pair = Membership::of_voters([1, 2].map(|id| (id, "127.0.0.1:1".to_owned())).into());
    let entry = Entry::new(LogId::new(last.term, last.index + 1), Payload::Membership(pair));
    writer.append(vec![entry].into(), 0).await.unwrap();
    let error = start(2).await.unwrap_err();
    assert_matches!(error, StartError::WrongId(_), "{error}");
    assert!(error.to_string().contains("node 1 was given the network of node 2"), "{error}");
}

#[tokio::test]
async fn bootstrap_names_the_network_that_was_given_the_wrong_id() {
    let (mut nodes, mut addresses) = (Vec::new(), BTreeMap::new());
    for id in 1..=2 {
        let network = GrpcNetwork::<Kv, PostcardCodec>::new(config(), 1).unwrap();
        let (log, machine) = (MemLog::new(), MemStateMachine::volatile(&KvDisk::new()));
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, machine).await.unwrap();
        let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
        addresses.insert(id, server.local_addr().to_string());
        nodes.push((raft.clone(), server.serve(network.service(raft), None)));
    }
    nodes[0].0.skip_start_wait();
    let error = nodes[0].0.initialize(addresses).await.unwrap_err().to_string();
    assert!(error.contains("node 2 is at this address, but was given the network of node 1"), "{error}");
    assert!(!error.contains("correct the address"), "{error}");
}

#[tokio::test]
async fn call_for_another_id_prevents_a_bootstrap() {
    let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
    for id in [1, 7] {
        let network = GrpcNetwork::<Kv, PostcardCodec>::new(config(), id).unwrap();
        let (log, machine) = (MemLog::new(), MemStateMachine::volatile(&KvDisk::new()));
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, machine).await.unwrap();
        let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
        raft.skip_start_wait();
        addresses.push(server.local_addr().to_string());
        nodes.push((raft.clone(), server.serve(network.service(raft), None)));
    }
    nodes[0].0.initialize([(1, addresses[0].clone())].into()).await.unwrap();
    nodes[0].0.add_learner(2, addresses[1].clone(), None).await.unwrap_err();
    let error = nodes[1].0.initialize([(7, addresses[1].clone())].into()).await.unwrap_err().to_string();
    assert!(error.contains("has a member at this address"), "{error}");
}

#[tokio::test]
async fn owner_names_the_codec() {
    use openconsensus::{EntryCodec, RaftNetwork};
    let owner = crate::common::Node::start(1).await.network.owner().unwrap();
    assert_eq!(owner.codec(), Some(<PostcardCodec as EntryCodec<crate::common::Blob>>::NAME));
}
