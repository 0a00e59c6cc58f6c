//! Measures how fast a restarted follower catches up, and the effect on concurrent writes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use openconsensus::{Config, Index, Raft, Tuning};
use openconsensus_bench::{Failure, Sample, Stopwatch};
use serde::{Deserialize, Serialize};

use super::blob::{Blob, Payload};
use super::load::Load;
use super::nodes::{Cluster, LogKind, NetKind, Plan, TIMEOUT, base_config, chunks};

const MIB: f64 = (1 << 20) as f64;
/// The background load: this many clients write once per `PAUSE`, far below the cluster's capacity.
const CLIENTS: u64 = 16;
const PAUSE: Duration = Duration::from_millis(8);
const COMMAND_BYTES: usize = 256;

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    pub(crate) log: LogKind,
    pub(crate) net: NetKind,
    pub(crate) from: From,
    /// How many entries the follower is behind.
    pub(crate) entries: u64,
    pub(crate) payload: usize,
    /// How long the background load is measured before the follower restarts.
    pub(crate) duration: Duration,
    pub(crate) folder: PathBuf,
}

/// What the follower catches up from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum From {
    /// The leader's log.
    Log,
    /// A snapshot of the same size, because the entries have been purged.
    Snapshot,
}

impl From {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Snapshot => "snapshot",
        }
    }
}

pub(crate) async fn run(task: CatchUp) -> Result<Sample, Failure> {
    let keep = match task.from {
        From::Log => u64::MAX,
        From::Snapshot => 0,
    };
    let config = Config {
        snapshot_after_entries: None,
        snapshot_after_bytes: None,
        log_keep_entries: keep,
        tuning: Tuning { log_keep_bytes: keep, log_hold_entries_max: keep, ..base_config().tuning },
        ..base_config()
    };
    let plan = Plan {
        log: task.log,
        net: task.net,
        config,
        directory: task.folder.clone(),
        slots: match task.from {
            From::Log => 0,
            From::Snapshot => task.entries as usize,
        },
        snapshots_on_disk: task.log.is_durable(),
        last_pause: Duration::ZERO,
    };
    let mut cluster = Cluster::start(plan, 3).await?;
    let leader = cluster.leader();
    cluster.stop_node(3).await;
    write(&leader, task.entries, task.payload).await?;
    if task.from == From::Snapshot {
        let snapshot = leader.snapshot().await?;
        leader.purge_log(snapshot.last.index).await?;
    }
    let mut load = Load::start(&leader, CLIENTS, COMMAND_BYTES, Some(PAUSE));
    let before = load.measure(task.duration).await;
    let timings = catch_up(&mut cluster).await?;
    let during = load.take();
    // A smoke run may end before any write completes.
    let during = if during.latencies.count() == 0 { load.measure(Duration::ZERO).await } else { during };
    load.stop().await?;
    cluster.stop().await;
    let megabytes = task.entries as f64 * task.payload as f64 / MIB;
    Ok(Sample::new()
        .with("mib_per_s", megabytes / timings.transfer.as_secs_f64())
        .with("entries_per_s", task.entries as f64 / timings.transfer.as_secs_f64())
        .with("noticed_ms", timings.detection.as_secs_f64() * 1e3)
        .with("fed_s", timings.transfer.as_secs_f64())
        .with("cpu_us_per_entry", timings.processor.as_secs_f64() * 1e6 / task.entries as f64)
        .with("writes_before_per_s", before.per_second())
        .with("writes_during_per_s", during.per_second())
        .with("p50_before_us", before.latencies.quantile_us(0.5))
        .with("p50_during_us", during.latencies.quantile_us(0.5))
        .with("p99_before_us", before.latencies.quantile_us(0.99))
        .with("p99_during_us", during.latencies.quantile_us(0.99)))
}

/// Writes the entries that the stopped follower misses.
async fn write(leader: &Raft<Blob>, entries: u64, payload: usize) -> Result<(), Failure> {
    let command = Payload::new(7, payload);
    let batch = (1 << 20) / (payload as u64 + 256).max(1);
    for range in chunks(0..entries, batch.max(1)) {
        leader.write_many(range.map(|_| command.clone()).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// The phases of a catch-up.
struct Timings {
    /// From the restart until the first entry or snapshot arrives.
    detection: Duration,
    /// From then until the follower has applied the leader's commit index as of the restart.
    transfer: Duration,
    processor: Duration,
}

async fn catch_up(cluster: &mut Cluster) -> Result<Timings, Failure> {
    let goal: Index = cluster.leader().metrics().latest().committed;
    let watch = Stopwatch::start();
    let began = Instant::now();
    cluster.start_node(3, 3).await?;
    let follower = cluster.node(3);
    follower.pause_elections(true)?;
    let initial_index = follower.metrics().latest().last.index;
    let is_receiving = |index: Index, installing: bool| initial_index < index || installing;
    follower
        .wait(TIMEOUT)
        .until("the first entry or snapshot", |metrics| {
            is_receiving(metrics.last.index, metrics.is_installing_snapshot)
        })
        .await?;
    let detection = began.elapsed();
    follower.wait(TIMEOUT).applied(goal).await?;
    Ok(Timings { detection, transfer: began.elapsed() - detection, processor: watch.stop().processor })
}
