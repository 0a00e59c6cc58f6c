//! openraft groups, as independent clusters. Its Multi-Raft support shares connections, and this benchmark
//! has none.

use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus_bench::Failure;
use openconsensus_versus::load::Cluster;
use openconsensus_versus::openraft_nodes::Nodes;

use crate::Hosts;

/// A fifth of its election timeout, as for the others. Its groups do not quiesce, so a shorter one would cost
/// it throughput.
const HEARTBEAT_INTERVAL_MS: u64 = 400;

/// The number of groups that start concurrently.
const STARTED_AT_ONCE: usize = 100;

pub(crate) struct Groups(Vec<Nodes>);

impl Hosts for Groups {
    type Leader = <Nodes as Cluster>::Client;

    async fn start(groups: u64) -> Result<Self, Failure> {
        let started = stream::iter(0..groups).map(|_| Nodes::start(HEARTBEAT_INTERVAL_MS));
        Ok(Self(started.buffered(STARTED_AT_ONCE).try_collect().await?))
    }

    fn leaders(&self) -> Vec<Self::Leader> {
        self.0.iter().map(Nodes::client).collect()
    }

    fn applied(&self) -> [u64; 3] {
        let applied = self.0.iter().map(Nodes::applied);
        applied.fold([0; 3], |sum, nodes| std::array::from_fn(|node| sum[node] + nodes[node]))
    }

    async fn stop(self) {
        join_all(self.0.into_iter().map(Nodes::stop)).await;
    }
}
