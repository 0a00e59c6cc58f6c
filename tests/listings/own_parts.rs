//! A state machine and a network in memory, three nodes on them, and the conformance suites of both.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures::{SinkExt, StreamExt, stream};
use openconsensus::{
    AnyError, AppliedState, ApplyBatch, BoxFuture, CommandGuard, Config, InstallSnapshot,
    InstallSnapshotResponse, Message, NetworkError, Raft, RaftStateMachine, Receiver, RequestNetwork,
    RequestNetworkLimits, RequestTransport, Sessions, Snapshot, SnapshotMeta, SnapshotStream, TokioRuntime,
    TypeConfig, snapshot_stream,
};
use openconsensus_memstore::MemLog;

// 1. The types.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counter;

impl TypeConfig for Counter {
    /// A number to add.
    type Command = i64;
    /// The new sum.
    type Response = i64;
    type NodeId = u64;
    /// A node's address. Nodes in one process need none.
    type Node = ();

    fn command_bytes(_: &i64) -> u64 {
        8
    }
}

// 2. The state machine.

#[derive(Clone, Default)]
struct Sum(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    applied: AppliedState<Counter>,
    sum: i64,
    snapshot: Option<(SnapshotMeta<Counter>, i64)>,
}

impl RaftStateMachine<Counter> for Sum {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Counter>> {
        Ok(self.0.lock().unwrap().applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Counter>) -> io::Result<Vec<i64>> {
        let mut state = self.0.lock().unwrap();
        let mut sums = Vec::new();
        for (_, number) in batch.commands() {
            state.sum += number;
            sums.push(state.sum);
        }
        state.applied = batch.applied_state().clone();
        Ok(sums)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Counter>>> {
        let (this, state) = (self.clone(), self.0.lock().unwrap());
        let (meta, sum) = (SnapshotMeta::of(&state.applied, Some(8)), state.sum);
        Box::pin(async move {
            let current = &mut this.0.lock().unwrap().snapshot;
            // A later snapshot may have been installed meanwhile.
            if current.as_ref().is_none_or(|(current, _)| current.last <= meta.last) {
                *current = Some((meta.clone(), sum));
            }
            Ok(meta)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Counter>>> {
        Ok(self.0.lock().unwrap().snapshot.clone().map(|(meta, sum)| {
            let bytes = sum.to_be_bytes().to_vec();
            Snapshot { meta, data: snapshot_stream(stream::iter([Ok(bytes.into())])) }
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Counter>) -> io::Result<()> {
        let Snapshot { meta, mut data } = snapshot;
        let mut bytes = Vec::new();
        while let Some(chunk) = data.next().await {
            bytes.extend_from_slice(&chunk?);
        }
        let sum = i64::from_be_bytes(bytes.try_into().map_err(|_| io::ErrorKind::InvalidData)?);
        let applied = meta.applied_state();
        *self.0.lock().unwrap() = State { applied, sum, snapshot: Some((meta, sum)) };
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Counter>>> {
        Ok(None)
    }
}

// 3. The network.

/// The nodes of this process, by their ids.
type Nodes = Arc<Mutex<BTreeMap<u64, Arc<dyn Receiver<Counter>>>>>;

/// Delivers what node `me` sends.
struct InProcess {
    me: u64,
    nodes: Nodes,
}

impl InProcess {
    fn peer(&self, id: u64) -> Result<Arc<dyn Receiver<Counter>>, NetworkError> {
        let raft = self.nodes.lock().unwrap().get(&id).cloned();
        raft.ok_or_else(|| NetworkError::Unreachable(AnyError::error(format!("node {id} is not running"))))
    }
}

impl RequestTransport<Counter> for InProcess {
    async fn deliver(&self, peer: u64, _: &(), messages: Vec<Message<Counter>>) -> Result<(), NetworkError> {
        let delivered = self.peer(peer)?.receive(self.me, messages).await;
        delivered.map_err(|stopped| NetworkError::Unreachable(AnyError::new(&stopped)))
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        _: &(),
        request: InstallSnapshot<Counter>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        // `None` marks the end. If this call fails or is dropped before that, the peer's stream ends with an
        // error.
        let (mut sender, chunks) = futures::channel::mpsc::channel(1);
        let chunks = stream::try_unfold(chunks, async |mut chunks| {
            let chunk: Option<_> = chunks.next().await.ok_or(io::ErrorKind::ConnectionAborted)?;
            Ok(chunk.map(|chunk| (chunk, chunks)))
        });
        let upload = async {
            while let Some(chunk) = data.next().await {
                let _ = sender.send(Some(chunk?)).await;
            }
            let _ = sender.send(None).await;
            std::future::pending().await
        };
        let peer = self.peer(peer)?;
        let delivered = tokio::select! {
            response = peer.receive_snapshot(request, snapshot_stream(chunks)) => response.map_err(io::Error::other),
            error = upload => error,
        };
        delivered.map_err(|error| NetworkError::Aborted(AnyError::new(&error)))
    }

    fn command_guard(&self) -> Option<CommandGuard<Counter>> {
        None
    }
}

// 4. Three nodes.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let members: BTreeMap<u64, ()> = BTreeMap::from([(1, ()), (2, ()), (3, ())]);
    let nodes = Nodes::default();
    let mut running = BTreeMap::new();
    for &id in members.keys() {
        let transport = InProcess { me: id, nodes: nodes.clone() };
        let network = RequestNetwork::new(TokioRuntime, transport, RequestNetworkLimits::default());
        members.keys().for_each(|peer| network.remember(*peer, ()));
        let sum = Sum::default();
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, network.clone(), MemLog::new(), sum.clone())
                .await?;
        network.attach(&raft);
        nodes.lock().unwrap().insert(id, Arc::new(raft.downgrade()));
        running.insert(id, (raft, sum));
    }

    // Bootstrap the cluster: once, on one node.
    running[&1].0.initialize(members).await?;

    // Followers forward writes to the leader.
    println!("node 2 has counted to {}", running[&2].0.write(40).await?);
    assert_eq!(running[&3].0.write(2).await?, 42);

    for (id, (raft, sum)) in &running {
        // A linearizable read: waits until this node has applied every acknowledged write.
        raft.read().await?;
        let sum = sum.0.lock().unwrap().sum;
        println!("node {id} reads {sum}");
        assert_eq!(sum, 42);
    }
    conformance::check_state_machine(&Parts::default()).await.assert_passed();
    conformance::check_network(&Parts::default()).await.assert_passed();
    Ok(())
}

use futures::future::{FutureExt, Shared};
use openconsensus::Fatal;
use openconsensus_tests::conformance::{
    self, NetworkFactory, NetworkLimits, Samples, Started, StateMachineFactory,
};
#[derive(Default)]
struct Parts(Nodes);
impl Samples<Counter> for Parts {
    fn command(&self, number: u64, _: usize) -> i64 {
        (number % (1 << 40)) as i64
    }
    fn node_id(&self, number: u64) -> u64 {
        number
    }
    fn node(&self, _: u64) {}
}
impl StateMachineFactory<Counter> for Parts {
    type Disk = Sum;
    type Machine = Sum;
    fn disk(&self) -> Sum {
        Sum::default()
    }
    async fn open(&self, disk: &Sum) -> io::Result<Sum> {
        Ok(disk.clone())
    }
    async fn contents(&self, sum: &mut Sum) -> io::Result<Vec<u8>> {
        Ok(sum.0.lock().unwrap().sum.to_string().into())
    }
    fn detects_damage(&self) -> bool {
        false
    }
}
/// Fails a transfer in flight when it stops, as a node does.
struct Stoppable(Arc<dyn Receiver<Counter>>, Shared<futures::channel::oneshot::Receiver<()>>);
impl Receiver<Counter> for Stoppable {
    fn receive(&self, from: u64, messages: Vec<Message<Counter>>) -> BoxFuture<'_, Result<(), Fatal>> {
        self.0.receive(from, messages)
    }
    fn receive_snapshot(
        &self,
        request: InstallSnapshot<Counter>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(async {
            tokio::select! { result = self.0.receive_snapshot(request, data) => result, _ = self.1.clone() => Err(Fatal::Stopped) }
        })
    }
    fn report_unreachable(&self, peer: u64) {
        self.0.report_unreachable(peer)
    }
}
impl NetworkFactory<Counter> for Parts {
    type Runtime = TokioRuntime;
    type Network = RequestNetwork<Counter, TokioRuntime, InProcess>;
    type Endpoint = (u64, futures::channel::oneshot::Sender<()>);
    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }
    async fn start(
        &self,
        me: u64,
        _: Option<&()>,
        node: Arc<dyn Receiver<Counter>>,
    ) -> Started<Counter, Self::Network, Self::Endpoint> {
        let (running, stopped) = futures::channel::oneshot::channel();
        self.0.lock().unwrap().insert(me, Arc::new(Stoppable(node.clone(), stopped.shared())));
        let network =
            RequestNetwork::new(TokioRuntime, InProcess { me, nodes: self.0.clone() }, Default::default());
        network.report_to(move |peer| node.report_unreachable(peer));
        Started { network, node: (), endpoint: (me, running) }
    }
    async fn stop(&self, (id, _running): Self::Endpoint) {
        self.0.lock().unwrap().remove(&id);
    }
    fn limits(&self) -> NetworkLimits {
        NetworkLimits { has_addresses: false, ..Default::default() }
    }
}
