//! A node that is restored under a new id at a member's address gets the old cluster's calls, on each
//! provided network.

use std::time::Duration;

use openconsensus::{Config, Fatal, PostcardCodec, Raft, RaftNetwork, TokioRuntime, restore_cluster};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_tests::{eventually, put};

use crate::own_address::Wire;

type Stores = (MemLog<Kv>, MemStateMachine);

async fn start(id: u64, network: impl RaftNetwork<Kv>, (log, machine): Stores) -> Raft<Kv> {
    let config = Config { election_timeout_ms: 300, ..Config::default() };
    let raft = Raft::start(id, config, TokioRuntime, network, log, machine).await.unwrap();
    raft.skip_start_wait();
    raft
}

/// `serve` starts a node with an id on the machine with an index.
async fn check(addresses: [String; 2], mut serve: impl AsyncFnMut(u64, usize, Stores) -> Raft<Kv>) {
    let old = serve(1, 0, Stores::default()).await;
    let learner = serve(2, 1, Stores::default()).await;
    old.initialize([(1, addresses[0].clone())].into()).await.unwrap();
    old.add_learner(2, addresses[1].clone(), Some(Duration::from_secs(10))).await.unwrap();
    old.write(put("key", "value")).await.unwrap();
    let backup = old.open_snapshot(old.read().await.unwrap()).await.unwrap();
    let (log, disk) = (MemLog::new(), KvDisk::default());
    let nodes = [(7, addresses[1].clone())].into();
    restore_cluster(7, nodes, TokioRuntime, log.clone(), MemStateMachine::persistent(&disk), backup)
        .await
        .unwrap();
    learner.shutdown().await;

    let new = serve(7, 1, (log, MemStateMachine::persistent(&disk))).await;
    eventually("a node to be fenced", || {
        let is_fenced = |raft: &Raft<Kv>| matches!(raft.metrics().latest().fatal, Some(Fatal::Fenced(_)));
        (is_fenced(&old) != is_fenced(&new)).ok_or("both serve")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn byte_network_delivers_an_ancestors_call_for_another_id() {
    let (wire, addresses) = (Wire::default(), ["a", "b"].map(String::from));
    check(addresses.clone(), async |id, machine, stores| {
        let network = wire.network(id, &addresses[machine], &addresses[machine]);
        let raft = start(id, network.clone(), stores).await;
        network.attach(&raft);
        raft
    })
    .await;
}

#[tokio::test]
async fn grpc_delivers_an_ancestors_call_for_another_id() {
    let bind = async |address: &str| GrpcServer::bind(address).await.unwrap();
    let mut servers = [Some(bind("127.0.0.1:0").await), Some(bind("127.0.0.1:0").await)];
    let addresses = servers.each_ref().map(|it| it.as_ref().unwrap().local_addr().to_string());
    let mut serving = [None, None];
    check(addresses.clone(), async |id, machine, stores| {
        if let Some(running) = serving[machine].take() {
            Serving::shutdown(running).await;
            servers[machine] = Some(bind(&addresses[machine]).await);
        }
        let network = GrpcNetwork::<Kv, PostcardCodec>::new(GrpcConfig::new("fencing"), id).unwrap();
        let raft = start(id, network.clone(), stores).await;
        serving[machine] = Some(servers[machine].take().unwrap().serve(network.service(raft.clone()), None));
        raft
    })
    .await;
}
