//! Measures the effect of one large import on concurrent small writes.

use std::path::PathBuf;
use std::time::Duration;

use openconsensus::{Config, RoleName};
use openconsensus_bench::{Failure, Sample, Stopwatch};
use serde::{Deserialize, Serialize};

use super::blob::Payload;
use super::load::Load;
use super::nodes::{Cluster, LogKind, NetKind, Plan, base_config};

/// This many clients each write a small command once per `PAUSE`. The pause must exceed the write latency:
/// with a 20 ms pause and 25 ms writes, a client falls 5 ms further behind schedule per write, and its
/// latencies measure only the length of the import.
const CLIENTS: u64 = 50;
const PAUSE: Duration = Duration::from_millis(500);
const SMALL_BYTES: usize = 64;

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Import {
    pub(crate) log: LogKind,
    pub(crate) net: NetKind,
    /// The import is one call with this many commands of `payload` bytes.
    pub(crate) commands: u64,
    pub(crate) payload: usize,
    /// How long the small writes are measured before the import.
    pub(crate) duration: Duration,
    pub(crate) folder: PathBuf,
}

pub(crate) async fn run(task: Import) -> Result<Sample, Failure> {
    let plan = Plan {
        log: task.log,
        net: task.net,
        config: Config { snapshot_after_entries: None, snapshot_after_bytes: None, ..base_config() },
        directory: task.folder.clone(),
        slots: 0,
        snapshots_on_disk: false,
        last_pause: Duration::ZERO,
    };
    let cluster = Cluster::start(plan, 3).await?;
    let leader = cluster.leader();
    let mut load = Load::start(&leader, CLIENTS, SMALL_BYTES, Some(PAUSE));
    let before = load.measure(task.duration).await;
    let command = Payload::new(7, task.payload);
    let watch = Stopwatch::start();
    leader.write_many(vec![command; task.commands as usize]).await?;
    let elapsed = watch.stop();
    let during = load.take();
    // A smoke run may end before any write completes.
    let during = if during.latencies.count() == 0 { load.measure(Duration::ZERO).await } else { during };
    load.stop().await?;
    if leader.metrics().latest().role != RoleName::Leader {
        return Err("the leader lost leadership during the import".into());
    }
    cluster.stop().await;
    let mebibytes = (task.commands * task.payload as u64) as f64 / f64::from(1 << 20);
    Ok(Sample::new()
        .with("p50_during_us", during.latencies.quantile_us(0.5))
        .with("p99_during_us", during.latencies.quantile_us(0.99))
        .with("max_during_us", during.latencies.max_us())
        .with("p50_before_us", before.latencies.quantile_us(0.5))
        .with("import_mib_per_s", mebibytes / elapsed.wall.as_secs_f64()))
}
