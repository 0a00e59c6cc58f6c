//! What groups on one host cost each other: the memory that they keep when idle, and the throughput lost to a hung neighbour.
//!
//! ```sh
//! tests/bench/run shared_host
//! ```

use std::time::{Duration, Instant};

use clap::Parser;
use futures::future::try_join_all;
use openconsensus_bench::hosts::{HUNG_GROUP, Hosts, IdleHeap, Usage, put, write};
use openconsensus_bench::{CountingAllocator, Failure, Options, Report, Sample, Stopwatch, parameters};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const USAGES: [Usage; 2] = [
    Usage { groups: 60, groups_at_once: 1, writes: 5000, clients: 64 },
    Usage { groups: 1000, groups_at_once: 1000, writes: 100, clients: 384 },
];
const HEALTHY_CLIENTS: u64 = 64;
/// Together they offer 128 MiB, which exceeds the default budgets of a host.
const HUNG_CLIENTS: u64 = 2048;
const HUNG_VALUE_BYTES: usize = 64 << 10;
const SETTLING_MAX: Duration = Duration::from_secs(15);

/// Measure the memory of idle replicas, and a healthy group on a host with a hung one
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
}

fn main() -> Result<(), Failure> {
    let Args { options } = Args::parse();
    let mut report = Report::new("shared_host", &options).on_disk_of(&std::env::temp_dir())?;
    for usage in options.cases(&USAGES) {
        let usage = if options.smoke { Usage { groups: 10, writes: 10, ..usage } } else { usage };
        // Heap bytes hardly vary, so one round is enough.
        let IdleHeap { fresh_bytes, used_bytes } = on_hosts(async |hosts| hosts.idle_heap(usage).await)?;
        let sample = Sample::new()
            .with("fresh_replica_kib", fresh_bytes as f64 / 1024.0)
            .with("used_replica_kib", used_bytes as f64 / 1024.0)
            .with("used_by_fresh", used_bytes as f64 / fresh_bytes.max(1) as f64);
        let case = parameters! { groups: usage.groups, writes: usage.writes };
        report.add(case, vec![("openconsensus".into(), vec![sample])]);
    }
    let measure = |clients| on_hosts(async |hosts| healthy_group(hosts, clients, options.duration()).await);
    let hung_clients = if options.smoke { 1 } else { HUNG_CLIENTS };
    report.compare(
        parameters! { groups: 2, clients: HEALTHY_CLIENTS },
        &mut [
            ("a hung neighbour", Box::new(|_| measure(hung_clients))),
            ("an idle neighbour", Box::new(|_| measure(0))),
        ],
    )?;
    report.finish()
}

fn on_hosts<T>(measure: impl AsyncFnOnce(&Hosts) -> Result<T, Failure>) -> Result<T, Failure> {
    let directory = std::env::temp_dir().join(format!("shared_host-{}", std::process::id()));
    let result =
        tokio::runtime::Runtime::new()?.block_on(async { measure(&Hosts::start(&directory).await?).await });
    std::fs::remove_dir_all(&directory)?;
    result
}

/// The throughput of one group, while `hung_clients` wait for another group that the same host leads.
async fn healthy_group(hosts: &Hosts, hung_clients: u64, duration: Duration) -> Result<Sample, Failure> {
    let (hung, healthy) = (hosts.bootstrap(HUNG_GROUP).await?, hosts.bootstrap(HUNG_GROUP + 1).await?);
    for _ in 0..hung_clients {
        let hung = hung.clone();
        tokio::spawn(async move { hung.write(put(HUNG_VALUE_BYTES)).await });
    }
    // Wait until the hung group has taken all that the host grants it, and the process is idle.
    let (mut before, deadline) = (None, Instant::now() + SETTLING_MAX);
    while Instant::now() < deadline {
        let watch = Stopwatch::start();
        tokio::time::sleep(Duration::from_millis(400)).await;
        let (elapsed, metrics) = (watch.stop(), hung.metrics().latest());
        let is_unchanged = before.replace(metrics.committed) == Some(metrics.last.index);
        if is_unchanged && elapsed.processor < elapsed.wall / 50 {
            break;
        }
    }
    let (watch, until) = (Stopwatch::start(), Instant::now() + duration);
    let client = async |_| {
        let mut writes = 0;
        while writes == 0 || Instant::now() < until {
            write(&healthy).await?;
            writes += 1;
        }
        Ok::<u64, Failure>(writes)
    };
    let clients = try_join_all((0..HEALTHY_CLIENTS).map(client));
    let writes = tokio::time::timeout(duration + Duration::from_secs(60), clients).await;
    let writes = writes.map_err(|_| "a write to the healthy group has not completed in a minute")??;
    Ok(Sample::new().throughput(writes.iter().sum(), &watch.stop()))
}
