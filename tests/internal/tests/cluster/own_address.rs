//! Nodes whose `ByteNetwork` was given another address or id than their membership has.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    ByteNetwork, ByteTransport, Config, Host, MembershipChange, PostcardCodec, Raft, RaftMetrics,
    TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::put;

use crate::names::count_events;
use crate::run_for_ms;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

/// A call to the first is refused, one to the second hangs, and one to the third reaches another node.
const PLACEHOLDERS: [&str; 3] = ["", HANGS, "at-2"];
const HANGS: &str = "hangs";

pub(crate) type Network = ByteNetwork<Kv, PostcardCodec>;

#[derive(Clone, Default)]
pub(crate) struct Wire {
    servers: Arc<Mutex<BTreeMap<String, Network>>>,
    /// The address of each call.
    calls: Arc<Mutex<Vec<String>>>,
}

impl ByteTransport<Kv> for Wire {
    async fn call(&self, _: u64, address: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.calls.lock().unwrap().push(address.clone());
        if address == HANGS {
            std::future::pending::<()>().await;
        }
        let server = self.servers.lock().unwrap().get(address).cloned();
        server.ok_or(io::ErrorKind::ConnectionRefused)?.handle(request).await
    }
}

impl Wire {
    /// The network of `id`, which serves at `address` and was given the address `given`.
    pub(crate) fn network(&self, id: u64, address: &str, given: &str) -> Network {
        let network = Network::new(TokioRuntime, self.clone(), "test", id, given.into());
        let _previous = self.servers.lock().unwrap().insert(address.into(), network.clone());
        network
    }

    async fn start(&self, id: u64, given: &str) -> Raft<Kv> {
        start(id, self.network(id, &at(id), given), MemLog::new()).await
    }

    async fn cluster(&self, given: impl Fn(u64) -> String) -> Vec<Raft<Kv>> {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(self.start(id, &given(id)).await);
        }
        nodes[0].initialize((1..=3).map(|id| (id, at(id))).collect()).await.unwrap();
        nodes
    }

    fn close(&self, address: &str) -> Network {
        self.servers.lock().unwrap().remove(address).unwrap()
    }

    /// The addresses of the calls that some writes on `leader` take, once the cluster has settled.
    async fn calls_of_writes(&self, leader: &Raft<Kv>) -> Vec<String> {
        run_for_ms(5000).await;
        self.calls.lock().unwrap().clear();
        for _ in 0..100 {
            leader.write(put("key", "value")).await.unwrap();
            run_for_ms(10).await;
        }
        self.calls.lock().unwrap().clone()
    }
}

async fn start(id: u64, network: Network, log: MemLog<Kv>) -> Raft<Kv> {
    let machine = MemStateMachine::volatile(&KvDisk::new());
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, machine).await.unwrap();
    network.attach(&raft);
    raft
}

fn at(id: u64) -> String {
    format!("at-{id}")
}

#[tokio::test(start_paused = true)]
async fn cluster_forms_and_grows_although_no_network_knows_its_address() {
    for placeholder in PLACEHOLDERS {
        let wire = Wire::default();
        let nodes = wire.cluster(|_| placeholder.into()).await;
        nodes[0].transfer_leadership(Some(3)).await.unwrap();
        let learner = wire.start(4, placeholder).await;
        let addition = async { nodes[2].add_learner(4, at(4), TIMEOUT).await.unwrap() };
        assert_eq!(count_events("raft.network.own_address", addition).await, 1, "{placeholder:?}");
        learner.session().write(&put("key", "value")).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn placeholders_cost_no_calls_also_after_an_outage() {
    let mut counts = Vec::new();
    for given in [at, |_| String::new()] {
        let wire = Wire::default();
        let nodes = wire.cluster(given).await;
        let server = wire.close(&at(3));
        run_for_ms(100).await;
        wire.servers.lock().unwrap().insert(at(3), server);
        let calls = wire.calls_of_writes(&nodes[0]).await;
        assert!(!calls.contains(&String::new()), "the leader still looks for node 3 at its placeholder");
        counts.push(calls.len());
    }
    assert!(counts[1] <= counts[0] + counts[0] / 10, "{counts:?}");
}

/// The second group's new node is on a host that already calls the leader's.
#[tokio::test(start_paused = true)]
async fn hosts_add_replicas_although_no_network_knows_its_address() {
    for placeholder in PLACEHOLDERS {
        let (wire, mut hosts) = (Wire::default(), Vec::new());
        for id in 1..=2 {
            let network = wire.network(id, &at(id), placeholder);
            let host = Host::start(id, Config::default(), TokioRuntime, network.clone(), MemGroups::new());
            hosts.push(host.await.unwrap());
            network.attach_host(hosts.last().unwrap());
        }
        // Host 2 leads the first group, so host 1 has never had to change its return address.
        for (group, leader, learner) in [(1, 2, 1), (2, 1, 2)] {
            let raft = hosts[leader as usize - 1].open(group, leader).await.unwrap();
            raft.initialize([(leader, at(leader))].into()).await.unwrap();
            raft.add_learner(learner, at(learner), TIMEOUT).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn error_names_the_own_address_if_no_peer_can_call_it() {
    for given in ["listed", "given"] {
        let wire = Wire::default();
        let (first, _second) = (wire.start(1, given).await, wire.start(2, &at(2)).await);
        let error =
            first.initialize([(1, "listed".into()), (2, at(2))].into()).await.unwrap_err().to_string();
        for words in ["own address", "\"listed\"", &format!("{given:?}")] {
            assert!(error.contains(words), "{error}");
        }
        first.initialize([(1, at(1)), (2, at(2))].into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn moved_node_leads_and_adds_a_node_while_a_voter_is_down() {
    for old in ["old", HANGS] {
        let (wire, log) = (Wire::default(), MemLog::new());
        let first = start(1, wire.network(1, "first", "first"), log.clone()).await;
        let (second, third) = (wire.start(2, &at(2)).await, wire.start(3, &at(3)).await);
        first.initialize([(1, "first".into()), (2, at(2)), (3, at(3))].into()).await.unwrap();
        let moved = MembershipChange::UpdateNodes([(1, old.into())].into());
        first.change_membership(moved, None).await.unwrap();
        second.pause_elections(true).unwrap();
        for node in [&first, &third] {
            node.shutdown().await;
        }
        wire.close("first");
        let first = start(1, wire.network(1, &at(1), &at(1)), log).await;
        first.wait(TIMEOUT.unwrap()).leader_is(1).await.unwrap();
        first.session().write(&put("key", "value")).await.unwrap();
        let (_learner, term) = (wire.start(4, &at(4)).await, first.metrics().latest().term);
        first.add_learner(4, at(4), TIMEOUT).await.unwrap();
        wire.calls_of_writes(&first).await;
        assert_eq!(first.metrics().latest().term, term);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_placeholder_steps_down_if_nobody_can_call_it() {
    let wire = Wire::default();
    let nodes = wire.cluster(|_| String::new()).await;
    wire.close(&at(1));
    let is_replaced = |metrics: &RaftMetrics<Kv>| metrics.leader.is_some_and(|id| id != 1);
    nodes[1].wait(TIMEOUT.unwrap()).until("another leader", is_replaced).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn error_names_the_network_that_was_given_the_wrong_id() {
    let wire = Wire::default();
    let first = wire.start(1, &at(1)).await;
    let _second = start(2, wire.network(1, &at(2), &at(2)), MemLog::new()).await;
    let error = first.initialize([(1, at(1)), (2, at(2))].into()).await.unwrap_err().to_string();
    assert!(error.contains("node 2 is at this address, but was given the network of node 1"), "{error}");
    let error = first.initialize([(1, at(1)), (3, at(2))].into()).await.unwrap_err().to_string();
    assert!(error.contains("is at this address, not node 3"), "{error}");
}
