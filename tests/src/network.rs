//! `MemNetwork`: an in-process network with fault injection.

mod call;
mod link;
mod summary;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openconsensus::{
    AsyncRuntime, BoxFuture, CommandGuard, InstallSnapshot, InstallSnapshotResponse, MaybeSend, Message,
    NetworkError, Raft, RaftNetwork, Receiver, Schema, SnapshotStream, TypeConfig,
};
use tokio::sync::{mpsc, watch};

pub(crate) use link::BACKLOG_MAX;
use summary::Summaries;

use crate::any_runtime::AnyRuntime;

/// An in-memory network. Clones share the network.
///
/// Without faults, each link is ordered and lossless. A partition drops the messages in flight. A
/// disconnected node is reported to its peers as unreachable.
pub struct MemNetwork<C: TypeConfig> {
    hub: Arc<Hub<C>>,
}

/// The faults of a link. They are random, but reproducible from the seed and the messages sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinkFaults {
    /// The latency of a message. Latency alone never reorders messages.
    pub delay: Range<Duration>,
    /// The probability that a message is dropped, from 0 to 1.
    pub drop: f64,
    /// The probability that a message is delivered again later, from 0 to 1.
    pub duplicate: f64,
    /// The probability that a message is held back so that later ones overtake it, from 0 to 1.
    pub reorder: f64,
    /// The maximum extra delay of a duplicated or reordered message.
    pub hold: Duration,
}

impl LinkFaults {
    /// Up to 5 ms of latency, and a 10% probability each of a drop, a duplicate and a reordering.
    pub fn rough() -> Self {
        Self {
            delay: Duration::ZERO..Duration::from_millis(5),
            drop: 0.1,
            duplicate: 0.1,
            reorder: 0.1,
            hold: Duration::from_millis(20),
        }
    }
}

/// The faults of snapshot transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotFaults {
    /// Breaks the connection after this many bytes.
    pub break_after_bytes: Option<u64>,
    /// Silently stalls the transfer after this many bytes.
    pub stall_after_bytes: Option<u64>,
    /// Silently flips a bit of the byte at this offset.
    pub flip_bit_at: Option<u64>,
    /// Splits the data into chunks of at most this size.
    pub chunk_bytes: Option<usize>,
    /// The latency of each chunk.
    pub chunk_delay: Duration,
}

/// Traffic counters since the network was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages sent by nodes.
    pub sent: u64,
    /// Messages delivered, including duplicates.
    pub delivered: u64,
    /// Messages lost to partitions, faults and disconnected receivers.
    pub dropped: u64,
    /// Snapshot transfers started.
    pub snapshots_started: u64,
    /// The peak number of concurrent snapshot transfers.
    pub snapshots_at_once: u64,
    /// Snapshot transfers that were interrupted.
    pub snapshots_broken: u64,
    /// Snapshot transfers to which the receiver responded.
    pub snapshots_answered: u64,
    /// Snapshot bytes transferred.
    pub snapshot_bytes: u64,
}

struct Hub<C: TypeConfig> {
    runtime: AnyRuntime,
    seed: u64,
    state: Mutex<HubState<C>>,
    /// Bumped by every change of the topology or the faults, so that transfers recheck their connection.
    changes: watch::Sender<u64>,
}

/// A directed link: sender and receiver.
type LinkId<C> = (<C as TypeConfig>::NodeId, <C as TypeConfig>::NodeId);

struct HubState<C: TypeConfig> {
    nodes: BTreeMap<C::NodeId, Connected<C>>,
    connections: u64,
    cuts: BTreeSet<LinkId<C>>,
    isolated: BTreeSet<C::NodeId>,
    faults: LinkFaults,
    link_faults: BTreeMap<LinkId<C>, LinkFaults>,
    /// In bytes per second.
    bandwidths: BTreeMap<LinkId<C>, u64>,
    /// When the last link has sent its queue.
    busy_until: Instant,
    /// When each thin link has sent the current packets of its calls.
    packets_until: BTreeMap<LinkId<C>, Instant>,
    snapshot_faults: SnapshotFaults,
    links: BTreeMap<LinkId<C>, mpsc::UnboundedSender<Vec<Message<C>>>>,
    traffic: Traffic,
}

struct Connected<C: TypeConfig> {
    receiver: Arc<dyn Receiver<C>>,
    /// Unique to each `connect`, so that a transfer notices a restart.
    connection: u64,
}

impl<C: TypeConfig> MemNetwork<C> {
    /// Creates a network on tokio, without nodes or faults. `seed` determines which messages later faults
    /// hit.
    pub fn new(seed: u64) -> Self {
        Self::on(AnyRuntime::tokio(), seed)
    }

    /// Like [`new`](Self::new), but uses the tasks and the clock of `runtime`.
    pub fn on(runtime: AnyRuntime, seed: u64) -> Self {
        let state = HubState {
            nodes: BTreeMap::new(),
            connections: 0,
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
            faults: LinkFaults::default(),
            link_faults: BTreeMap::new(),
            bandwidths: BTreeMap::new(),
            busy_until: runtime.now(),
            packets_until: BTreeMap::new(),
            snapshot_faults: SnapshotFaults::default(),
            links: BTreeMap::new(),
            traffic: Traffic::default(),
        };
        let changes = watch::Sender::new(0);
        Self { hub: Arc::new(Hub { runtime, seed, state: Mutex::new(state), changes }) }
    }

    /// The endpoint of node `id`, to pass to [`Raft::start`].
    pub fn node(&self, id: C::NodeId) -> MemNetworkNode<C> {
        MemNetworkNode { id, hub: self.hub.clone() }
    }

    /// Delivers messages for `raft.id()` to `raft` from now on.
    pub fn connect(&self, raft: Raft<C>) {
        self.connect_receiver(raft.id(), Arc::new(raft));
    }

    /// Like [`connect`](Self::connect), for any [`Receiver`], such as a host or a test double.
    pub fn connect_receiver(&self, id: C::NodeId, receiver: Arc<dyn Receiver<C>>) {
        let _before = self.change(|state| {
            state.connections += 1;
            let connection = state.connections;
            state.nodes.insert(id, Connected { receiver, connection })
        });
    }

    /// Makes node `id` unreachable, and drops the network's handle to it.
    pub fn disconnect(&self, id: C::NodeId) {
        let _gone = self.change(|state| state.nodes.remove(&id));
    }

    /// Drops all traffic between `a` and `b`.
    pub fn cut(&self, a: C::NodeId, b: C::NodeId) {
        self.change(|state| state.cuts.extend([(a, b), (b, a)]));
    }

    /// Drops traffic from `from` to `to` only. A snapshot transfer needs both directions.
    pub fn cut_one_way(&self, from: C::NodeId, to: C::NodeId) {
        self.change(|state| state.cuts.insert((from, to)));
    }

    /// Drops all traffic from and to `id`.
    pub fn isolate(&self, id: C::NodeId) {
        self.change(|state| state.isolated.insert(id));
    }

    /// Drops all traffic between nodes in different `groups`. Existing cuts remain.
    pub fn partition(&self, groups: &[&[C::NodeId]]) {
        for (position, group) in groups.iter().enumerate() {
            for other in &groups[position + 1..] {
                group.iter().for_each(|a| other.iter().for_each(|b| self.cut(*a, *b)));
            }
        }
    }

    /// Removes every cut, isolation and partition.
    pub fn heal(&self) {
        self.change(|state| {
            state.cuts.clear();
            state.isolated.clear();
        });
    }

    /// Sets the default faults, for links without their own.
    pub fn set_faults(&self, faults: LinkFaults) {
        self.change(|state| state.faults = faults);
    }

    /// Sets the faults of the link from `from` to `to`.
    pub fn set_link_faults(&self, from: C::NodeId, to: C::NodeId, faults: LinkFaults) {
        self.change(|state| state.link_faults.insert((from, to), faults));
    }

    /// Limits the bandwidth of the link from `from` to `to`. Messages wait behind earlier ones, and are
    /// dropped while the queue is ten seconds long. Each snapshot transfer has the same limit, separately.
    ///
    /// # Panics
    ///
    /// If `bytes_per_second` is 0. Use [`cut_one_way`](Self::cut_one_way) for that.
    pub fn set_link_bandwidth(&self, from: C::NodeId, to: C::NodeId, bytes_per_second: u64) {
        assert!(0 < bytes_per_second, "the bandwidth must be at least 1 byte per second");
        self.change(|state| state.bandwidths.insert((from, to), bytes_per_second));
    }

    /// How long the links need to send their queues. A queued message keeps the bandwidth at which it was
    /// sent.
    #[doc(hidden)]
    pub fn backlog(&self) -> Duration {
        self.hub.lock().busy_until.saturating_duration_since(self.hub.runtime.now())
    }

    /// Sets the faults of snapshot transfers, including those in flight.
    pub fn set_snapshot_faults(&self, faults: SnapshotFaults) {
        self.change(|state| state.snapshot_faults = faults);
    }

    /// Clears all link and snapshot faults, and bandwidth limits. Partitions remain.
    #[doc(alias = "clear_faults")]
    pub fn calm(&self) {
        self.change(|state| {
            state.faults = LinkFaults::default();
            state.link_faults.clear();
            state.bandwidths.clear();
            state.snapshot_faults = SnapshotFaults::default();
        });
    }

    /// The traffic counters.
    pub fn traffic(&self) -> Traffic {
        self.hub.lock().traffic
    }

    fn change<R>(&self, change: impl FnOnce(&mut HubState<C>) -> R) -> R {
        let result = change(&mut self.hub.lock());
        self.hub.changes.send_modify(|version| *version += 1);
        result
    }
}

impl<C: TypeConfig> Clone for MemNetwork<C> {
    fn clone(&self) -> Self {
        Self { hub: self.hub.clone() }
    }
}

impl<C: TypeConfig> fmt::Debug for MemNetwork<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.hub.lock();
        f.debug_struct("MemNetwork")
            .field("seed", &self.hub.seed)
            .field("nodes", &state.nodes.keys())
            .field("cuts", &state.cuts)
            .field("isolated", &state.isolated)
            .field("traffic", &state.traffic)
            .finish_non_exhaustive()
    }
}

/// One node's endpoint of a [`MemNetwork`].
pub struct MemNetworkNode<C: TypeConfig> {
    id: C::NodeId,
    hub: Arc<Hub<C>>,
}

impl<C: TypeConfig> fmt::Debug for MemNetworkNode<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemNetworkNode").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<C: TypeConfig> RaftNetwork<C> for MemNetworkNode<C> {
    fn reconnect_delay(&self) -> Duration {
        Duration::ZERO
    }

    fn send(&self, peer: C::NodeId, _node: Option<&C::Node>, messages: Vec<Message<C>>) {
        let link = (self.id, peer);
        self.hub.runtime.note(format_args!("{} -> {peer}: {}", self.id, Summaries(&messages)));
        let mut state = self.hub.lock();
        state.traffic.sent += messages.len() as u64;
        if state.is_cut(link) {
            state.traffic.dropped += messages.len() as u64;
            return;
        }
        let queue = state.links.entry(link).or_insert_with(|| link::spawn(self.hub.clone(), link));
        // This fails only while the runtime shuts down.
        let _ = queue.send(messages);
    }

    fn send_snapshot(
        &self,
        peer: C::NodeId,
        _node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        transfer::run(self.hub.clone(), (self.id, peer), request, data)
    }

    /// All nodes of the network have the same `C`.
    fn peer_schema(
        &self,
        _peer: C::NodeId,
        _node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        Box::pin(std::future::ready(Ok(C::SCHEMA)))
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }
}

impl<C: TypeConfig> Hub<C> {
    /// Ignores poisoning: every update leaves the state consistent before it unlocks.
    fn lock(&self) -> MutexGuard<'_, HubState<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Derives an independent seed for `link`.
    fn link_seed(&self, link: LinkId<C>) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.seed, link).hash(&mut hasher);
        hasher.finish()
    }
}

impl<C: TypeConfig> HubState<C> {
    fn is_cut(&self, link: LinkId<C>) -> bool {
        self.cuts.contains(&link) || self.isolated.contains(&link.0) || self.isolated.contains(&link.1)
    }

    fn faults_of(&self, link: LinkId<C>) -> LinkFaults {
        self.link_faults.get(&link).unwrap_or(&self.faults).clone()
    }

    /// How long one byte occupies `link`. Zero without a bandwidth limit.
    fn byte_time(&self, link: LinkId<C>) -> Duration {
        self.bandwidths
            .get(&link)
            .map_or(Duration::ZERO, |bytes| Duration::from_secs(1).div_f64(*bytes as f64))
    }
}
