//! Nodes that run on smol and communicate over gRPC. No test thread enters a tokio runtime.

use openconsensus::{Config, PostcardCodec, Raft, SmolRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_network_grpc::{GrpcNetwork, GrpcServer, with_tokio};

use crate::common::{DEADLINE, config};

#[test]
fn a_learner_on_smol_gets_a_snapshot_and_entries() {
    smol::block_on(async {
        let mut nodes = Vec::new();
        for id in [1, 2] {
            let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
            let network = with_tokio(|| GrpcNetwork::<Kv, PostcardCodec>::new(config(), id)).unwrap();
            let machine = MemStateMachine::volatile(&KvDisk::new());
            let reader = machine.reader();
            let raft =
                Raft::start(id, Config::default(), SmolRuntime, network.clone(), MemLog::new(), machine)
                    .await
                    .unwrap();
            nodes.push((raft.clone(), reader, server.serve(network.service(raft), None)));
        }
        let [(leader, _, first), (learner, state, second)] = &nodes[..] else { unreachable!() };
        let put = |key: &str| Command::Put { key: key.into(), value: b"v".to_vec() };
        leader.skip_start_wait();
        leader.initialize([(1, first.local_addr().to_string())].into()).await.unwrap();
        leader.write(put("before")).await.unwrap();
        leader.purge_log(leader.snapshot().await.unwrap().last.index).await.unwrap();

        leader.add_learner(2, second.local_addr().to_string(), Some(DEADLINE)).await.unwrap();
        leader.write(put("after")).await.unwrap();
        learner.wait(DEADLINE).applied(leader.read().await.unwrap()).await.unwrap();
        assert!(state.get("before").is_some() && state.get("after").is_some());

        for (raft, _, serving) in nodes {
            serving.shutdown().await;
            raft.shutdown().await;
        }
    });
}
