//! Threads for three nodes and their clients.

use std::future::Future;

use openconsensus_bench::{Failure, Options, Sample};
use openconsensus_versus::load::{Cluster, Work, load};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::Topology;

const HEARTBEAT_INTERVAL_MS: u64 = 50;

/// Starts a cluster and measures one round of writes.
pub(crate) fn round<N: Cluster>(
    topology: Topology,
    work: Work,
    options: &Options,
) -> Result<Sample, Failure> {
    let servers = Worker::start(topology)?;
    let own = match topology {
        Topology::Threads => Some(Worker::start(topology)?),
        Topology::Worker | Topology::Stealing => None,
    };
    let nodes = servers.block_on(N::start(HEARTBEAT_INTERVAL_MS))?;
    let sample = load(&own.as_ref().unwrap_or(&servers).handle, nodes.client(), work, options.duration())?;
    servers.block_on(nodes.stop())?;
    Ok(sample)
}

/// A runtime on a dedicated thread.
struct Worker {
    handle: Handle,
    /// Dropped to stop it.
    _running: oneshot::Sender<()>,
}

impl Worker {
    fn start(topology: Topology) -> Result<Self, Failure> {
        let mut builder = match topology {
            Topology::Threads | Topology::Stealing => Builder::new_multi_thread(),
            Topology::Worker => Builder::new_current_thread(),
        };
        let runtime = builder.worker_threads(1).enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped).ok());
        Ok(Self { handle, _running: running })
    }

    /// Blocks on `future`. Tasks that it spawns run on the worker.
    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.handle.block_on(future)
    }
}
