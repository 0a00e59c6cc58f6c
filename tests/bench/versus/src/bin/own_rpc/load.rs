//! The clients, which time every write and tally the acknowledged ones.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use openconsensus_bench::{Failure, Latencies};
use openconsensus_versus::load::Checksum;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::cases::{Case, Load};
use crate::command::Command;

/// A node, or a connection to one.
pub(crate) trait Writer: Send + Sync + 'static {
    /// The writer of one of the concurrent clients.
    fn for_client(self: Arc<Self>) -> Arc<Self> {
        self
    }

    /// Writes one command, and waits until the node has applied it.
    fn write(&self, command: Command) -> impl Future<Output = Result<(), Failure>> + Send;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) acknowledged: Tally,
    pub(crate) elapsed: Duration,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

/// Identifies a set of commands, whatever their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    pub(crate) checksum: u64,
}

impl Tally {
    pub(crate) fn of(command: &Command) -> Self {
        Self { count: 1, checksum: command.checksum() }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.checksum = self.checksum.wrapping_add(other.checksum);
    }
}

/// Runs the clients. No write is in flight on success.
pub(crate) fn run<W: Writer>(
    runtime: &Runtime,
    writer: Arc<W>,
    case: Case,
    duration: Duration,
) -> Result<Outcome, Failure> {
    let clients = Arc::new(Clients { writer, case, latencies: Mutex::new(Latencies::new()) });
    let begun = Instant::now();
    let tasks = match case.load {
        Load::Writers(count) => clients.spawn_writers(runtime, count, begun + duration),
        Load::Offered(rate) => clients.offer(runtime, rate, begun + duration),
    };
    let mut acknowledged = Tally::default();
    for task in tasks {
        acknowledged.merge(runtime.block_on(task)??);
    }
    let elapsed = begun.elapsed();
    let latencies = clients.latencies.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Outcome {
        acknowledged,
        elapsed,
        p50_us: latencies.quantile_us(0.5),
        p99_us: latencies.quantile_us(0.99),
    })
}

type Tasks = Vec<JoinHandle<Result<Tally, Failure>>>;

struct Clients<W> {
    writer: Arc<W>,
    case: Case,
    latencies: Mutex<Latencies>,
}

impl<W: Writer> Clients<W> {
    fn spawn_writers(self: &Arc<Self>, runtime: &Runtime, count: u64, end: Instant) -> Tasks {
        let spawn = |number: u64| {
            // Writers that start together travel in one batch, which would hide a lack of pipelining.
            let delay = Duration::from_micros(1000 * self.case.round_trip_ms * number / count);
            let clients = self.clone();
            runtime.spawn(async move {
                tokio::time::sleep(delay).await;
                clients.write_until(end).await
            })
        };
        (0..count).map(spawn).collect()
    }

    /// Paces a Poisson process on this thread, because tokio's timers would round it to milliseconds.
    fn offer(self: &Arc<Self>, runtime: &Runtime, rate: u64, end: Instant) -> Tasks {
        let mut tasks = Tasks::new();
        let mut next = Instant::now();
        while tasks.is_empty() || next < end {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            tasks.push(runtime.spawn(self.clone().write_until(next)));
            next += Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln() / rate as f64);
        }
        tasks
    }

    /// Writes at least once.
    async fn write_until(self: Arc<Self>, end: Instant) -> Result<Tally, Failure> {
        let (writer, mut tally) = (self.writer.clone().for_client(), Tally::default());
        loop {
            let command = Command::random(self.case.shape, self.case.payload_bytes);
            tally.merge(Tally::of(&command));
            let begun = Instant::now();
            writer.write(command).await?;
            let now = Instant::now();
            self.latencies.lock().unwrap_or_else(PoisonError::into_inner).record(now - begun);
            if end <= now {
                return Ok(tally);
            }
        }
    }
}
