//! `Wire`: simulated calls between nodes, as a `RequestTransport` and as a `ByteTransport`.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use openconsensus::{
    AnyError, AsyncRuntime, ByteForm, ByteNetwork, ByteTransport, CommandGuard, InstallSnapshot,
    InstallSnapshotResponse, Message, NetworkError, PostcardCodec, RaftNetwork, Receiver, RequestNetwork,
    RequestNetworkLimits, RequestTransport, SnapshotStream, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, NetworkFactory, Samples, Started};
use openconsensus_tests::sim_runtime::{Sim, SimRuntime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::memstore::kv_samples;

/// A call is large if it exceeds one packet.
const LARGE_BYTES: u64 = 1500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Requests,
    /// A `RequestNetwork` that does not know the election timeout.
    FixedTimeouts,
    Bytes,
}

/// Clones share the data.
#[derive(Clone)]
pub(super) struct Wire {
    pub(super) api: Api,
    pub(super) world: SimRuntime,
    link: Arc<Mutex<Link>>,
    /// The listening nodes, by address.
    listening: Arc<Mutex<BTreeMap<String, Listening>>>,
}

/// The faults and counters of all calls.
#[derive(Default)]
pub(super) struct Link {
    /// The least latency in each direction, and the most that is added to it.
    pub(super) delay: Duration,
    pub(super) jitter: Duration,
    /// The large calls share it equally.
    pub(super) bytes_per_second: Option<u64>,
    uploading: Arc<()>,
    pub(super) bytes_max: Option<u64>,
    /// Whether the transport declares `bytes_max`.
    pub(super) is_declared: bool,
    /// Whether new calls go unanswered.
    pub(super) is_down: bool,
    /// This share of the calls fails after its upload, whatever its size, as when a proxy sheds load.
    pub(super) errors_percent: u64,
    /// This many of the next calls that are not large fail likewise.
    pub(super) small_errors: u64,
    /// Whether calls beyond `bytes_max` go unanswered, instead of failing.
    pub(super) drops_oversized: bool,
    /// The value of `calls` at which one goes unanswered.
    pub(super) lost_call: Option<u64>,
    /// Requests and responses are held until this time.
    pub(super) stalled_until: Duration,
    /// How long a call takes to connect if it finds no idle connection. A cancelled call closes its
    /// connection.
    pub(super) connect: Duration,
    /// Whether each idle connection still works.
    pub(super) idle_connections: BTreeMap<Route, Vec<bool>>,
    /// The size of each pool, for which further calls wait. A `RequestTransport` then has a second one for
    /// bulk data.
    pub(super) connections_max: Option<usize>,
    pools: BTreeMap<Route, Arc<Semaphore>>,
    /// A node whose callers get no response.
    pub(super) unreachable: Option<u64>,
    /// If present, each caller keeps the handler that it first finds at an address, until a call fails or it
    /// forgets the address.
    pub(super) kept: Option<BTreeMap<(u64, String), ByteNetwork<Kv, PostcardCodec>>>,
    /// Whether a server handles the calls of each caller one at a time.
    pub(super) is_serial: bool,
    handlers: BTreeMap<(u64, u64), Arc<tokio::sync::Mutex<()>>>,
    /// Whether a `RequestNetwork`'s messages travel in an [`Envelope`].
    pub(super) is_json: bool,
    /// The caller and the peer of each `forget`.
    pub(super) forgotten: Vec<(u64, u64)>,
    pub(super) calls: u64,
    /// The size of the requests and responses of a `ByteNetwork`.
    pub(super) bytes: u64,
    /// Without the lost ones.
    pub(super) large_calls: u64,
    pub(super) lost: u64,
    pub(super) oversized: u64,
}

/// The caller, the peer, and whether the connections are only for bulk data.
type Route = (u64, u64, bool);

/// A connection in use, and its place in a bounded pool.
type Connection = (Route, Option<OwnedSemaphorePermit>);

#[derive(Clone)]
struct Listening {
    id: u64,
    network: Network,
    receiver: Arc<dyn Receiver<Kv>>,
    /// Closed when the node stops.
    alive: watch::Receiver<()>,
}

/// The address, and a sender that is dropped when the node stops.
pub(super) type Endpoint = (String, watch::Sender<()>);

impl Wire {
    pub(super) fn new(sim: &Sim, api: Api) -> Self {
        let link = Link { delay: Duration::from_millis(1), ..Link::default() };
        Self { api, world: sim.world(), link: Arc::new(Mutex::new(link)), listening: Arc::default() }
    }

    pub(super) fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().unwrap()
    }

    pub(super) fn set(&self, change: impl FnOnce(&mut Link)) {
        change(&mut self.link());
    }

    pub(super) fn network(&self, id: u64, node: &str) -> Network {
        let (runtime, calls) =
            (self.world.clone(), Calls { from: id, node: node.into(), wire: self.clone() });
        match self.api {
            Api::Requests | Api::FixedTimeouts => {
                Network::Requests(RequestNetwork::new(runtime, calls, RequestNetworkLimits::default()))
            }
            Api::Bytes => Network::Bytes(ByteNetwork::new(runtime, calls, "test", id, node.into())),
        }
    }

    pub(super) fn listen(
        &self,
        id: u64,
        node: String,
        network: Network,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Endpoint {
        match (&network, receiver.clone()) {
            (Network::Requests(network), receiver) if self.api == Api::FixedTimeouts => {
                network.report_to(move |peer| receiver.report_unreachable(peer));
            }
            (Network::Requests(network), receiver) => network.attach_receiver(receiver),
            (Network::Bytes(network), receiver) => network.attach_receiver(receiver),
        }
        let (stop, alive) = watch::channel(());
        self.listening.lock().unwrap().insert(node.clone(), Listening { id, network, receiver, alive });
        (node, stop)
    }

    /// Lets each address resolve to the node at the other.
    pub(super) fn swap(&self, one: &str, other: &str) {
        let mut listening = self.listening.lock().unwrap();
        let swapped = [(one, other), (other, one)].map(|(to, from)| (to.to_owned(), listening[from].clone()));
        listening.extend(swapped);
    }

    async fn connect(&self, (from, to): (u64, u64), is_bulk: bool) -> Connection {
        let Link { connections_max, connect, .. } = *self.link();
        let route = (from, to, is_bulk && connections_max.is_some());
        let mut slot = None;
        if let Some(size) = connections_max {
            let pool = self.link().pools.entry(route).or_insert_with(|| Semaphore::new(size).into()).clone();
            slot = pool.acquire_owned().await.ok();
        }
        let works = self.link().idle_connections.entry(route).or_default().pop();
        if works == Some(false) || self.link().unreachable == Some(to) {
            std::future::pending::<()>().await;
        }
        if works.is_none() {
            self.world.let_pass(connect).await;
        }
        (route, slot)
    }

    /// Carries a response back, which frees the connection.
    async fn download(&self, (route, _slot): Connection) {
        self.travel().await;
        self.link().idle_connections.entry(route).or_default().push(true);
    }

    /// Carries a request to its peer.
    async fn upload(&self, bytes: u64) -> io::Result<()> {
        let (is_lost, is_oversized, rate) = {
            let mut link = self.link();
            link.calls += 1;
            let is_oversized = link.bytes_max.is_some_and(|max| max < bytes);
            let is_lost =
                link.is_down || link.lost_call == Some(link.calls) || is_oversized && link.drops_oversized;
            let is_large = LARGE_BYTES < bytes;
            link.lost += u64::from(is_lost);
            link.oversized += u64::from(is_oversized);
            link.large_calls += u64::from(is_large && !is_lost);
            (is_lost, is_oversized, link.bytes_per_second.filter(|_| is_large))
        };
        if is_lost {
            std::future::pending::<()>().await;
        }
        if let Some(rate) = rate {
            let (uploading, mut sent) = (self.link().uploading.clone(), 0);
            while sent < bytes {
                self.world.let_pass(Duration::from_millis(10)).await;
                sent += rate / 100 / (Arc::strong_count(&uploading) as u64 - 1);
            }
        }
        self.travel().await;
        let mut link = self.link();
        let is_chosen = bytes <= LARGE_BYTES && 0 < link.small_errors;
        link.small_errors -= u64::from(is_chosen);
        if is_chosen || 0 < link.errors_percent && self.world.random() % 100 < link.errors_percent {
            return Err(io::Error::other("503 Service Unavailable"));
        }
        if is_oversized { Err(io::Error::other("413 Payload Too Large")) } else { Ok(()) }
    }

    async fn travel(&self) {
        let Link { delay, jitter, .. } = *self.link();
        self.world.let_pass(delay + jitter.mul_f64(self.world.generator().f64())).await;
        let stall = self.link().stalled_until.saturating_sub(self.world.elapsed());
        self.world.let_pass(stall).await;
    }
}

/// The transport of node `from`, which listens at `node`.
pub(super) struct Calls {
    from: u64,
    node: String,
    wire: Wire,
}

impl Calls {
    fn find(&self, peer: u64, node: &str) -> Result<Listening, NetworkError> {
        let found = self.wire.listening.lock().unwrap().get(node).filter(|found| found.id == peer).cloned();
        found.ok_or_else(|| NetworkError::Unreachable(AnyError::error(format!("no node {peer} at {node}"))))
    }
}

fn aborted(why: &str) -> NetworkError {
    NetworkError::Aborted(AnyError::error(why))
}

impl ByteTransport<Kv> for Calls {
    async fn call(&self, peer: u64, node: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let (pair, bytes) = ((self.from, peer), request.len() as u64);
        let connection = self.wire.connect(pair, false).await;
        self.wire.upload(bytes).await?;
        let found = self.wire.listening.lock().unwrap().get(node).map(|found| found.network.clone());
        let Some(Network::Bytes(mut network)) = found else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        if let Some(kept) = &mut self.wire.link().kept {
            network = kept.entry((self.from, node.clone())).or_insert(network).clone();
        }
        let is_serial = self.wire.link().is_serial;
        let handler = self.wire.link().handlers.entry(pair).or_default().clone();
        let turn = if is_serial { Some(handler.lock().await) } else { None };
        let response = network.handle(request).await;
        drop(turn);
        if let (Some(kept), Err(_)) = (&mut self.wire.link().kept, &response) {
            kept.remove(&(self.from, node.clone()));
        }
        self.wire.link().bytes += bytes + response.as_ref().map_or(0, Vec::len) as u64;
        self.wire.download(connection).await;
        response
    }

    fn forget(&self, peer: u64, node: &String) {
        if let Some(kept) = &mut self.wire.link().kept {
            kept.remove(&(self.from, node.clone()));
        }
        RequestTransport::forget(self, peer, node);
    }

    fn call_bytes_max(&self) -> u64 {
        self.message_bytes_max().unwrap_or(1 << 20)
    }
}

impl RequestTransport<Kv> for Calls {
    async fn deliver(
        &self,
        peer: u64,
        node: &String,
        messages: Vec<Message<Kv>>,
    ) -> Result<(), NetworkError> {
        let messages = if self.wire.link().is_json { through_json(messages) } else { messages };
        let bytes = messages.iter().map(Message::size_bytes).sum();
        let connection = self.wire.connect((self.from, peer), messages.iter().any(Message::is_bulk)).await;
        self.wire.upload(bytes).await.map_err(|error| aborted(&error.to_string()))?;
        let Listening { receiver, network, .. } = self.find(peer, node)?;
        if let Network::Requests(network) = network {
            network.remember(self.from, self.node.clone());
        }
        let response = receiver.receive(self.from, messages).await;
        self.wire.download(connection).await;
        response.map_err(|fatal| NetworkError::Unreachable(AnyError::new(&fatal)))
    }

    fn forget(&self, peer: u64, _: &String) {
        self.wire.link().forgotten.push((self.from, peer));
    }

    fn message_bytes_max(&self) -> Option<u64> {
        let link = self.wire.link();
        link.bytes_max.filter(|_| link.is_declared)
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        node: &String,
        request: InstallSnapshot<Kv>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        let Listening { receiver, mut alive, .. } = self.find(peer, node)?;
        // `None` marks the end of the data. A channel that closes without it simulates a broken connection.
        let (chunks, arriving) = mpsc::channel::<Option<Bytes>>(1);
        let (response_sender, mut response) = oneshot::channel();
        let mut stopped = alive.clone();
        self.wire.world.spawn(async move {
            tokio::select! {
                biased;
                response = receiver.receive_snapshot(request, stream_of(arriving)) => drop(response_sender.send(response)),
                _ = stopped.changed() => {}
            }
        });
        let sending = async {
            while let Some(chunk) = data.next().await {
                let chunk = chunk.map_err(|error| aborted(&error.to_string()))?;
                if chunks.send(Some(chunk)).await.is_err() {
                    break;
                }
            }
            // The receiver may have responded without reading to the end. Its response is the result.
            let _ = chunks.send(None).await;
            std::future::pending::<()>().await;
            Ok(())
        };
        tokio::select! {
            biased;
            result = &mut response => match result {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(fatal)) => Err(aborted(&fatal.to_string())),
                Err(_) => Err(aborted("the receiver was dropped")),
            },
            _ = alive.changed() => Err(aborted("the receiver has stopped")),
            Err(error) = sending => Err(error),
        }
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
#[serde(tag = "type")]
enum Envelope {
    Raft { messages: Vec<u8> },
}

fn through_json(messages: Vec<Message<Kv>>) -> Vec<Message<Kv>> {
    let envelope = Envelope::Raft { messages: messages.to_bytes::<PostcardCodec>().unwrap() };
    let Envelope::Raft { messages } =
        serde_json::from_str(&serde_json::to_string(&envelope).unwrap()).unwrap();
    ByteForm::from_bytes::<PostcardCodec>(messages).unwrap()
}

fn stream_of(arriving: mpsc::Receiver<Option<Bytes>>) -> SnapshotStream {
    let step = |arriving: Option<mpsc::Receiver<Option<Bytes>>>| async {
        let mut arriving = arriving?;
        match arriving.recv().await {
            Some(Some(chunk)) => Some((Ok(chunk), Some(arriving))),
            Some(None) => None,
            None => Some((Err(io::ErrorKind::ConnectionReset.into()), None)),
        }
    };
    snapshot_stream(stream::unfold(Some(arriving), step))
}

/// One type for both networks, so that the suite and the driver are compiled once.
#[derive(Clone)]
pub(super) enum Network {
    Requests(RequestNetwork<Kv, SimRuntime, Calls>),
    Bytes(ByteNetwork<Kv, PostcardCodec>),
}

macro_rules! either {
    ($self:ident.$($call:tt)+) => {
        match $self {
            Self::Requests(network) => network.$($call)+,
            Self::Bytes(network) => network.$($call)+,
        }
    };
}

impl RaftNetwork<Kv> for Network {
    fn send(&self, peer: u64, node: Option<&String>, messages: Vec<Message<Kv>>) {
        either!(self.send(peer, node, messages));
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &String,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        either!(self.send_snapshot(peer, node, request, data).boxed())
    }

    fn failure(&self, peer: u64) -> Option<NetworkError> {
        either!(self.failure(peer))
    }

    fn message_bytes_max(&self) -> Option<u64> {
        either!(self.message_bytes_max())
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

kv_samples!(Wire);

impl NetworkFactory<Kv> for Wire {
    type Runtime = SimRuntime;
    type Network = Network;
    type Endpoint = Endpoint;

    fn runtime(&self) -> SimRuntime {
        self.world.clone()
    }

    async fn start(
        &self,
        id: u64,
        place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Network, Endpoint> {
        let node = place.cloned().unwrap_or_else(|| format!("place-{}", self.world.random()));
        let network = self.network(id, &node);
        Started { endpoint: self.listen(id, node.clone(), network.clone(), receiver), network, node }
    }

    async fn stop(&self, (node, _stop): Endpoint) {
        self.listening.lock().unwrap().remove(&node);
    }

    fn abandons_calls(&self) -> bool {
        true
    }
}
