//! Nodes of another cluster that share ids with members, over a `RequestNetwork`. The members reject them,
//! tell them which cluster they reached, and are not disrupted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::wire::{Body, Recipient};
use openconsensus::{
    AnyError, ChangeMembershipError, ClusterId, CommandGuard, InstallSnapshot, InstallSnapshotResponse,
    JoinError, LogId, Message, NetworkError, Raft, RaftMetrics, RaftNetwork, RequestNetwork,
    RequestNetworkLimits, RequestTransport, SnapshotStream, StoreId, TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{MemLog, MemStateMachine};
use openconsensus_tests::{ClusterOptions, put};
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_mins(1);

/// The sender's id, its reply address and its messages.
type Request = (u64, String, Vec<Message<Kv>>);

/// The inbox at each address.
#[derive(Clone, Default)]
struct Router(Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<Request>>>>);

/// One node's transport.
struct Transport {
    id: u64,
    address: String,
    router: Router,
}

impl Transport {
    fn unreachable(node: &str) -> NetworkError {
        NetworkError::Unreachable(AnyError::error(format!("no listener at {node}")))
    }
}

impl RequestTransport<Kv> for Transport {
    async fn deliver(
        &self,
        _peer: u64,
        node: &String,
        messages: Vec<Message<Kv>>,
    ) -> Result<(), NetworkError> {
        let inbox = self.router.0.lock().unwrap().get(node).cloned();
        let inbox = inbox.ok_or_else(|| Self::unreachable(node))?;
        inbox.send((self.id, self.address.clone(), messages)).map_err(|_| Self::unreachable(node))
    }

    async fn deliver_snapshot(
        &self,
        _peer: u64,
        node: &String,
        _request: InstallSnapshot<Kv>,
        _data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        Err(Self::unreachable(node))
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

impl Router {
    /// Creates an endpoint that listens at `address` and sends as `id`.
    fn connect(
        &self,
        id: u64,
        address: &str,
    ) -> (RequestNetwork<Kv, TokioRuntime, Transport>, mpsc::UnboundedReceiver<Request>) {
        let (inbox, requests) = mpsc::unbounded_channel();
        self.0.lock().unwrap().insert(address.to_owned(), inbox);
        let transport = Transport { id, address: address.to_owned(), router: self.clone() };
        (RequestNetwork::new(TokioRuntime, transport, RequestNetworkLimits::default()), requests)
    }

    async fn start(&self, id: u64, address: &str) -> Raft<Kv> {
        let (network, mut requests) = self.connect(id, address);
        let (log, machine) = (MemLog::new(), MemStateMachine::default());
        let config = ClusterOptions::config();
        let raft = Raft::start(id, config, TokioRuntime, network.clone(), log, machine).await.unwrap();
        network.attach(&raft);
        let receiver = raft.clone();
        tokio::spawn(async move {
            while let Some((from, address, messages)) = requests.recv().await {
                network.remember(from, address);
                if receiver.receive(from, messages).await.is_err() {
                    return;
                }
            }
        });
        raft
    }

    /// Bootstraps a cluster of nodes `1..=count`, led by node 1.
    async fn start_cluster(&self, name: &str, count: u64) -> Vec<Raft<Kv>> {
        let addresses: BTreeMap<u64, String> = (1..=count).map(|id| (id, format!("{name}{id}"))).collect();
        let mut nodes = Vec::new();
        for (id, address) in &addresses {
            nodes.push(self.start(*id, address).await);
        }
        nodes[0].initialize(addresses).await.unwrap();
        nodes
    }
}

fn cluster_of(node: &Raft<Kv>) -> ClusterId {
    node.metrics().latest().membership.membership.cluster()
}

/// The response must go to the sender's address. Routed by id, it would reach the responder's own peer with
/// that id, and the operator would see only that node 2 is unreachable.
#[tokio::test(start_paused = true)]
async fn foreign_node_reports_its_cluster() {
    let router = Router::default();
    let (ours, other) = (router.start_cluster("a", 1).await, router.start_cluster("b", 3).await);
    let error = ours[0].add_learner(2, "b2".into(), None).await.unwrap_err();
    let (theirs, ours) = (cluster_of(&other[1]), cluster_of(&ours[0]));
    let expected = JoinError::NotEmpty { id: 2, cluster: theirs, ours };
    assert_eq!(error, ChangeMembershipError::Join(expected));
}

#[tokio::test(start_paused = true)]
async fn foreign_sender_gets_only_identity_responses() {
    let router = Router::default();
    let nodes = router.start_cluster("b", 3).await;
    let before = nodes[1].metrics().latest();
    // The foreign sender claims id 1, like the leader.
    let (network, mut inbox) = router.connect(1, "a1");
    let recipient = Recipient { cluster: ClusterId::new(7), store: StoreId::new(8), group: 0 };
    let heartbeat = Message::new(
        before.term + 5,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
    );
    let mut responses = Vec::new();
    while responses.len() < 20 {
        network.send(2, Some(&"b2".to_owned()), vec![Message { recipient, ..heartbeat.clone() }]);
        // Each write proves that the members' responses still reach the real leader.
        nodes[0].write(put("k", format!("{}", responses.len()))).await.unwrap();
        // A message from the leader can restore its address before node 2 responds, so some responses never
        // arrive here. The loop sends again.
        while let Ok((from, _, messages)) = inbox.try_recv() {
            assert_eq!(from, 2);
            responses.extend(messages);
        }
    }
    for message in responses {
        let Body::IdentityResponse { who, .. } = message.body else {
            panic!("received a message meant for the leader: {message:?}")
        };
        assert_eq!((who.cluster, who.store), (cluster_of(&nodes[1]), before.store));
    }
    let are_counted = |metrics: &RaftMetrics<Kv>| 20 <= metrics.counters.messages_refused;
    let after = nodes[1].wait(TIMEOUT).until("all rejections to be counted", are_counted).await.unwrap();
    assert_eq!((after.term, after.leader), (before.term, Some(1)));
    assert_eq!(after.stranger.expect("the metrics name the rejected sender").recipient, recipient);
}
