//! An application that embeds the library, with its own threads and transport.

mod omissions;
mod panics;
mod short_wrapper;
mod threads;
mod turnover;
mod watching;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    BoxFuture, ByteNetwork, ByteTransport, Config, Observed, PostcardCodec, Raft, StateChange, TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_tests::put;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Servers reject larger requests.
const REQUEST_BYTES_MAX: u64 = 4 << 10;

type Network = ByteNetwork<Kv, PostcardCodec>;
type Response = BoxFuture<'static, io::Result<Vec<u8>>>;
type OnChange = Box<dyn FnMut(StateChange<'_, Kv>) + Send>;

/// The servers of all nodes. They stop when their runtime does.
struct Servers {
    config: Config,
    networks: Mutex<BTreeMap<u64, Network>>,
    /// Passes a request to a network.
    serve: Box<dyn Fn(Network, Vec<u8>) -> Response + Send + Sync>,
}

struct Transport(Arc<Servers>);

impl ByteTransport<Kv> for Transport {
    fn call(&self, peer: u64, _: &String, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        let network = self.0.networks.lock().unwrap().get(&peer).cloned();
        let network = network.filter(|_| request.len() as u64 <= REQUEST_BYTES_MAX);
        let response = network.map(|network| (self.0.serve)(network, request));
        async { response.ok_or(io::ErrorKind::ConnectionRefused)?.await }
    }

    fn call_bytes_max(&self) -> u64 {
        REQUEST_BYTES_MAX
    }
}

impl Servers {
    fn new(
        config: Config,
        serve: impl Fn(Network, Vec<u8>) -> Response + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { config, networks: Mutex::default(), serve: Box::new(serve) })
    }

    fn plain() -> Arc<Self> {
        Self::new(Config::default(), |network, request| network.handle(request))
    }

    fn network(self: &Arc<Self>, id: u64) -> Network {
        let network = Network::new(TokioRuntime, Transport(self.clone()), "test", id, id.to_string());
        let _previous = self.networks.lock().unwrap().insert(id, network.clone());
        network
    }

    async fn start(self: &Arc<Self>, id: u64) -> Raft<Kv> {
        self.start_with(id, MemLog::new(), MemStateMachine::volatile(&KvDisk::new()), Box::new(|_| {})).await
    }

    async fn start_with(
        self: &Arc<Self>,
        id: u64,
        log: MemLog<Kv>,
        machine: MemStateMachine,
        on_change: OnChange,
    ) -> Raft<Kv> {
        let (network, machine) = (self.network(id), Observed::new(machine, on_change));
        let raft =
            Raft::start(id, self.config.clone(), TokioRuntime, network.clone(), log, machine).await.unwrap();
        network.attach(&raft);
        raft
    }
}

fn addresses(ids: impl IntoIterator<Item = u64>) -> BTreeMap<u64, String> {
    ids.into_iter().map(|id| (id, id.to_string())).collect()
}

/// Makes the next new node need a snapshot of several requests.
async fn compact(raft: &Raft<Kv>) {
    raft.write(put("large", "x".repeat(3 * REQUEST_BYTES_MAX as usize))).await.unwrap();
    raft.purge_log(raft.snapshot().await.unwrap().last.index).await.unwrap();
}

async fn wait_for_install(raft: &Raft<Kv>) {
    raft.wait(TIMEOUT).until("an install", |metrics| 0 < metrics.counters.snapshots_installed).await.unwrap();
}
