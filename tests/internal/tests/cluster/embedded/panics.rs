//! A panic in a transport fails one call, and is reported. A network that only panics stops its node.

use std::future::pending;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use openconsensus::{
    ByteTransport, CommandGuard, Config, Fatal, InstallSnapshot, InstallSnapshotResponse, Message,
    NetworkError, Raft, RaftNetwork, SnapshotStream, TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_tests::{eventually, put};

use super::{Network, Response, Servers, TIMEOUT, Transport, addresses, compact, wait_for_install};
use crate::names::count_events;
use crate::run_for_ms;

/// Panics without printing.
fn fail() -> ! {
    resume_unwind(Box::new("a bug in the transport"))
}

struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        fail();
    }
}

/// Calls that panic when they begin, are polled, or are cancelled.
const FAULTY_CALLS: [fn() -> Response; 3] = [
    || fail(),
    || Box::pin(async { fail() }),
    || {
        let guard = PanicsWhenDropped;
        Box::pin(async move {
            let _guard = guard;
            pending().await
        })
    },
];

#[tokio::test(start_paused = true)]
async fn node_joins_by_snapshot_whichever_call_panics() {
    for (kind, faulty_call) in FAULTY_CALLS.into_iter().enumerate() {
        for faulty in 0.. {
            let calls = Arc::new(AtomicUsize::new(0));
            let (counter, config) =
                (calls.clone(), Config { election_timeout_ms: 3000, ..Config::default() });
            let servers = Servers::new(config, move |network, request| {
                if counter.fetch_add(1, Ordering::Relaxed) == faulty {
                    faulty_call()
                } else {
                    network.handle(request)
                }
            });
            let mut calls_to_join = 0;
            let scenario = async {
                let (leader, learner) = (servers.start(1).await, servers.start(2).await);
                leader.initialize(addresses([1])).await.unwrap();
                compact(&leader).await;
                if leader.add_learner(2, 2.to_string(), None).await.is_err() {
                    leader.add_learner(2, 2.to_string(), None).await.unwrap();
                }
                wait_for_install(&learner).await;
                calls_to_join = calls.load(Ordering::Relaxed);
                learner.session().write(&put("key", "value")).await.unwrap();
                run_for_ms(6000).await;
            };
            assert_eq!(
                count_events("raft.network.panicked", scenario).await,
                1,
                "call {faulty} of kind {kind}"
            );
            if calls_to_join <= faulty {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_names_the_panic_as_the_failure_of_its_peer() {
    let servers = Servers::new(Config::default(), |network, request| {
        Box::pin(async move { network.handle(request).await.or_else(|_| fail()) })
    });
    let (leader, learner) = (servers.start(1).await, servers.start(2).await);
    leader.initialize(addresses([1])).await.unwrap();
    leader.add_learner(2, 2.to_string(), Some(TIMEOUT)).await.unwrap();
    learner.shutdown().await;
    let schema = leader.member_schemas().await.unwrap().remove(&2).unwrap();
    let failure = eventually("a failure", || leader.metrics().network_failure(2).ok_or("none")).await;
    for error in [schema.unwrap_err(), failure] {
        assert!(error.to_string().contains("panicked: a bug in the transport"), "{error}");
    }
}

/// A transport or network that panics whenever the function says so.
struct Panicking<T>(T, Arc<dyn Fn() -> bool + Send + Sync>);

impl ByteTransport<Kv> for Panicking<Transport> {
    async fn call(&self, peer: u64, node: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.1() { fail() } else { self.0.call(peer, node, request).await }
    }
}

impl RaftNetwork<Kv> for Panicking<Network> {
    fn send(&self, peer: u64, node: Option<&String>, messages: Vec<Message<Kv>>) {
        if self.1() { fail() } else { self.0.send(peer, node, messages) }
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &String,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + 'static {
        self.0.send_snapshot(peer, node, request, data)
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Layer {
    Transport,
    Network,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Case {
    CalledByPeer,
    NeverCalled,
    SoleVoter,
    WorkedBefore,
}

/// Runs node 1 for 15 s, in which `layer` panics in every call. Returns why that node has stopped.
async fn run_with_panics(layer: Layer, case: Case) -> Option<Fatal> {
    let (servers, is_broken) = (Servers::plain(), Arc::new(AtomicBool::new(false)));
    let switch = is_broken.clone();
    let panics: Arc<dyn Fn() -> bool + Send + Sync> = Arc::new(move || switch.load(Ordering::Relaxed));
    let panics_in = |place| if place == layer { panics.clone() } else { Arc::new(|| false) };
    let transport = Panicking(Transport(servers.clone()), panics_in(Layer::Transport));
    let network = Network::new(TokioRuntime, transport, "test", 1, "1".into());
    servers.networks.lock().unwrap().insert(1, network.clone());
    let (wrapper, machine) =
        (Panicking(network.clone(), panics_in(Layer::Network)), MemStateMachine::volatile(&KvDisk::new()));
    let node =
        Raft::start(1, Config::default(), TokioRuntime, wrapper, MemLog::new(), machine).await.unwrap();
    network.attach(&node);
    let others = [servers.start(2).await, servers.start(3).await];
    match case {
        Case::CalledByPeer | Case::NeverCalled => {}
        Case::SoleVoter => node.initialize(addresses(1..=1)).await.unwrap(),
        Case::WorkedBefore => node.initialize(addresses(1..=3)).await.unwrap(),
    }
    is_broken.store(true, Ordering::Relaxed);
    // Each attempt to bootstrap asks the other nodes for their identities.
    let caller = if case == Case::NeverCalled { &node } else { &others[0] };
    let calls = async {
        loop {
            let _ = caller.initialize(addresses(1..=3)).await;
            run_for_ms(10).await;
        }
    };
    let _: Result<(), _> = tokio::time::timeout(Duration::from_secs(15), calls).await;
    node.metrics().latest().fatal.clone()
}

#[tokio::test(start_paused = true)]
async fn node_stops_if_every_call_panics() {
    for layer in [Layer::Transport, Layer::Network] {
        let fatal = run_with_panics(layer, Case::CalledByPeer).await.map(|fatal| fatal.to_string());
        let expected =
            "the node panicked: every call of its network has panicked for 10 s: a bug in the transport";
        assert_eq!(fatal.as_deref(), Some(expected), "{layer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_keeps_running_if_its_network_may_work_or_it_is_the_sole_voter() {
    for layer in [Layer::Transport, Layer::Network] {
        for case in [Case::NeverCalled, Case::SoleVoter, Case::WorkedBefore] {
            assert_eq!(run_with_panics(layer, case).await, None, "{layer:?}, {case:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_survives_a_partition_in_which_every_call_panics() {
    let is_cut = Arc::new(AtomicBool::new(false));
    let switch = is_cut.clone();
    let servers = Servers::new(Config::default(), move |network, request| {
        if switch.load(Ordering::Relaxed) { fail() } else { network.handle(request) }
    });
    let nodes = [servers.start(1).await, servers.start(2).await, servers.start(3).await];
    nodes[0].initialize(addresses(1..=3)).await.unwrap();
    is_cut.store(true, Ordering::Relaxed);
    run_for_ms(15_000).await;
    is_cut.store(false, Ordering::Relaxed);
    for node in &nodes {
        node.session().write(&put("key", "value")).await.unwrap();
    }
}
