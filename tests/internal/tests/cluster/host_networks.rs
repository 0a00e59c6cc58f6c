//! Hosts on the provided networks: their heartbeats, and their addresses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    AnyError, CommandGuard, Config, DeploymentId, HealthFault, Host, HostOptions, InstallSnapshot,
    InstallSnapshotResponse, MembershipChange, Message, NetworkError, PostcardCodec, RaftNetwork,
    RequestNetwork, RequestNetworkLimits, RequestTransport, SnapshotStream, StoreId, TokioRuntime,
};
use openconsensus_memstore::MemGroups;
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_tests::{eventually, put};

type Hosts = BTreeMap<u64, Host<Kv>>;

/// Starts a host. Host 3 is in a different deployment from hosts 1 and 2.
async fn start(id: u64, network: impl RaftNetwork<Kv>) -> Host<Kv> {
    let deployment = DeploymentId::new(if id == 3 { 8 << 100 } else { 7 << 100 });
    let options = HostOptions::default().deployment(deployment).store(StoreId::new(id.into()));
    let config = Config { election_timeout_ms: 1000, ..Config::default() };
    Host::start_with(id, config, TokioRuntime, network, MemGroups::new(), options).await.unwrap()
}

async fn check(hosts: &Hosts, addresses: &BTreeMap<u64, String>) {
    for group in 1..=2 {
        let raft = hosts[&1].open(group, 1).await.unwrap();
        raft.skip_start_wait();
        raft.initialize([(1, addresses[&1].clone())].into()).await.unwrap();
        raft.add_learner(2, addresses[&2].clone(), None).await.unwrap();
        eventually("quiescence", || raft.metrics().latest().is_resting.ok_or("awake")).await;
    }
    // Group 2 keeps the digests nonzero, so only their buckets reveal the failure.
    hosts[&2].get(1).unwrap().shutdown().await;
    eventually("the stopped learner to be inactive", || {
        let peer = hosts[&1].get(1).unwrap().metrics().latest().peers[&2].clone();
        if peer.active { Err(peer) } else { Ok(()) }
    })
    .await;
    assert_eq!(hosts[&1].peers()[&2].identity, Some(hosts[&2].identity()));

    hosts[&1].get(2).unwrap().add_learner(3, addresses[&3].clone(), None).await.unwrap_err();
    assert!(hosts[&3].nodes().is_empty());
    assert_eq!(hosts[&1].peers()[&3].rejected, Some(hosts[&3].identity().deployment));

    let raft = hosts[&1].open(3, 1).await.unwrap();
    raft.initialize([1, 2].map(|id| (id, addresses[&id].clone())).into()).await.unwrap();
    raft.write(put("k", "v")).await.unwrap();
    hosts[&2].remove(3, 2).await.unwrap();
    eventually("the deleted peer to be reported", || {
        let fault = raft.metrics().health().own().fault;
        if fault == Some(HealthFault::PeersDeleted) { Ok(()) } else { Err(fault) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn grpc_carries_identities_and_digests() {
    let (mut hosts, mut addresses, mut serving) = (Hosts::new(), BTreeMap::new(), Vec::new());
    for id in 1..=3 {
        let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
        let network = GrpcNetwork::<Kv, PostcardCodec>::new(GrpcConfig::new("hosts"), id).unwrap();
        addresses.insert(id, server.local_addr().to_string());
        hosts.insert(id, start(id, network.clone()).await);
        serving.push(server.serve(network.service(hosts[&id].clone()), None));
    }
    check(&hosts, &addresses).await;
}

/// Calls the receiving host with messages that have passed through JSON. The address `silent` never responds.
struct Json {
    from: u64,
    hosts: Arc<Mutex<Hosts>>,
}

impl RequestTransport<Kv> for Json {
    async fn deliver(
        &self,
        peer: u64,
        address: &String,
        messages: Vec<Message<Kv>>,
    ) -> Result<(), NetworkError> {
        if address == "silent" {
            return std::future::pending().await;
        }
        let host = self.hosts.lock().unwrap()[&peer].clone();
        let messages = serde_json::from_slice(&serde_json::to_vec(&messages).unwrap()).unwrap();
        host.receive(self.from, messages).await;
        Ok(())
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        _: &String,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        let host = self.hosts.lock().unwrap()[&peer].clone();
        host.receive_snapshot(request, data)
            .await
            .map_err(|fatal| NetworkError::Aborted(AnyError::new(&fatal)))
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn request_network_carries_identities_and_digests() {
    let table = Arc::<Mutex<Hosts>>::default();
    let addresses: BTreeMap<_, _> = (1..=3).map(|id: u64| (id, id.to_string())).collect();
    for from in 1..=3 {
        let transport = Json { from, hosts: table.clone() };
        let network = RequestNetwork::new(TokioRuntime, transport, RequestNetworkLimits::default());
        addresses.iter().for_each(|(id, address)| network.remember(*id, address.clone()));
        let host = start(from, network).await;
        table.lock().unwrap().insert(from, host);
    }
    let hosts = table.lock().unwrap().clone();
    check(&hosts, &addresses).await;
}

#[tokio::test(start_paused = true)]
async fn wrong_address_of_one_group_stops_no_group_and_adds_no_node() {
    let table = Arc::<Mutex<Hosts>>::default();
    for from in 1..=2 {
        let transport = Json { from, hosts: table.clone() };
        let network = RequestNetwork::new(TokioRuntime, transport, RequestNetworkLimits::default());
        network.remember(3 - from, "right".into());
        let host = start(from, network.clone()).await;
        network.attach_host(&host);
        table.lock().unwrap().insert(from, host);
    }
    let (host, mut groups) = (table.lock().unwrap()[&1].clone(), Vec::new());
    for (group, voters) in [(1, &[1, 2][..]), (2, &[1, 2]), (3, &[1])] {
        let raft = host.open(group, 1).await.unwrap();
        raft.initialize(voters.iter().map(|id| (*id, "right".into())).collect()).await.unwrap();
        groups.push(raft);
    }
    let moved = MembershipChange::UpdateNodes([(2, "silent".into())].into());
    let (_, ()) = tokio::join!(groups[0].change_membership(moved, None), async {
        for _ in 0..100 {
            tokio::time::timeout(Duration::from_millis(50), groups[1].write(put("k", "v")))
                .await
                .unwrap()
                .unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await; // paces
        }
    });
    tokio::time::timeout(Duration::from_secs(5), groups[0].session().write(&put("k", "v")))
        .await
        .unwrap()
        .unwrap();
    groups[2].add_learner(2, "silent".into(), None).await.unwrap_err();
}
