//! Measures what the snapshots of a large map cost under load.
//!
//! A round writes in slices, until each node has built a snapshot by itself. The slices without a snapshot
//! give the cost of a write. The rest of the CPU time is that of the snapshots, and is spread over the
//! entries between them.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use openconsensus_bench::{Failure, Options, Sample, Stopwatch};
use openconsensus_snapshot_store::Types;
use tokio::runtime::Runtime;

use crate::clients::{Call, Clients};
use crate::idle;
use crate::map::{self, Cluster, Map};

/// A round takes hundreds of thousands of writes.
pub(crate) const ROUNDS_MAX: usize = 3;
const KEYS: u64 = 1_000_000;
const SMOKE_KEYS: u64 = 1000;
const VALUE_BYTES: usize = 32;
const CLIENTS: usize = 64;
/// The commands in each call that fills the map.
const FILL_COMMANDS: u64 = 1000;
const TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) struct LargeMap {
    cluster: Cluster,
    clients: Clients<Types<Map>>,
    slice_writes: u64,
    runtime: Runtime,
}

/// A node's progress with snapshots.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    covered: u64,
    is_building: bool,
}

impl LargeMap {
    pub(crate) fn start(options: &Options) -> Result<Self, Failure> {
        let (mut config, mut keys, mut slice_writes) = (map::config(), KEYS, 6400);
        if options.smoke {
            (config.snapshot_after_entries, keys, slice_writes) = (Some(SMOKE_KEYS), SMOKE_KEYS, 100);
        }
        let runtime = Runtime::new()?;
        let cluster = runtime.block_on(Cluster::start(config))?;
        let target = cluster.target(keys, VALUE_BYTES);
        runtime.block_on(async {
            for first in (0..keys).step_by(FILL_COMMANDS as usize) {
                let commands: Vec<_> = (first..first + FILL_COMMANDS).map(&target.command).collect();
                cluster.leader.write_many(commands).await?;
            }
            // The next snapshot is due after a log as large as the latest one, so that must have all keys.
            try_join_all(cluster.nodes.iter().map(|raft| raft.read())).await?;
            idle::wait(&[std::process::id()]).await?;
            try_join_all(cluster.nodes.iter().map(|raft| raft.snapshot())).await?;
            idle::wait(&[std::process::id()]).await
        })?;
        let clients = runtime.block_on(async { Clients::new(target, Call::OwnSession, CLIENTS) });
        Ok(Self { cluster, clients, slice_writes, runtime })
    }

    pub(crate) fn round(&mut self) -> Result<Sample, Failure> {
        let (first, watch, deadline) = (self.progress(), Stopwatch::start(), Instant::now() + TIMEOUT);
        let (mut slices, mut quiet_slices, mut quiet_time) = (0_u32, 0_u32, Duration::ZERO);
        let (mut last, mut slowest) = (first.clone(), Duration::ZERO);
        while last.iter().zip(&first).any(|(last, first)| last.is_building || last.covered == first.covered) {
            if deadline < Instant::now() {
                return Err(
                    format!("the nodes have not ended a snapshot each in {} s", TIMEOUT.as_secs()).into()
                );
            }
            let slice = Stopwatch::start();
            slowest = slowest.max(self.runtime.block_on(self.clients.run(self.slice_writes))?);
            let before = std::mem::replace(&mut last, self.progress());
            slices += 1;
            if before == last && !last.iter().any(|node| node.is_building) {
                quiet_slices += 1;
                quiet_time += slice.stop().processor;
            }
        }
        // A node may free its copy of the state after it has reported the snapshot.
        self.runtime.block_on(idle::wait(&[std::process::id()]))?;
        let quiet_slice =
            quiet_time.checked_div(quiet_slices).ok_or("a snapshot was being built at all times")?;
        let snapshots = watch.stop().processor.saturating_sub(quiet_slice * slices);
        let covered: u64 = last.iter().zip(&first).map(|(last, first)| last.covered - first.covered).sum();
        let write_us = quiet_slice.as_secs_f64() * 1e6 / self.slice_writes as f64;
        let snapshot_us = snapshots.as_secs_f64() * 1e6 / (covered as f64 / last.len() as f64);
        Ok(Sample::new()
            .with("cpu_us", write_us + snapshot_us)
            .with("snapshots_percent", 100.0 * snapshot_us / (write_us + snapshot_us))
            .with("slowest_ms", slowest.as_secs_f64() * 1e3))
    }

    fn progress(&self) -> Vec<Progress> {
        let metrics = self.cluster.nodes.iter().map(|raft| raft.metrics().latest());
        metrics
            .map(|it| Progress { covered: it.snapshot.index, is_building: it.is_building_snapshot })
            .collect()
    }
}

impl Drop for LargeMap {
    fn drop(&mut self) {
        self.runtime.block_on(self.cluster.stop());
    }
}
