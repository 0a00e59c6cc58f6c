//! Closed-loop writers in the leader's process, which time every write and tally the acknowledged ones.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use openconsensus_bench::{Failure, Latencies};
use openconsensus_versus::load::{Payload, payload};
use serde::{Deserialize, Serialize};

use crate::node::Node;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) writers: u64,
    pub(crate) payload_bytes: u64,
    pub(crate) round_trip: Duration,
    pub(crate) duration: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) writes: u64,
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
    pub(crate) fn of(command: &Payload) -> Self {
        Self { count: 1, checksum: command.checksum() }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.checksum = self.checksum.wrapping_add(other.checksum);
    }
}

/// Runs the writers, and adds their writes to `acknowledged`. No write is in flight on success.
pub(crate) async fn run<N: Node>(
    node: &Arc<N>,
    work: Work,
    acknowledged: &mut Tally,
) -> Result<Outcome, Failure> {
    let latencies = Arc::new(Mutex::new(Latencies::new()));
    let begun = Instant::now();
    let end = begun + work.duration;
    let writers: Vec<_> = (0..work.writers)
        .map(|number| tokio::spawn(write(node.clone(), number, work, end, latencies.clone())))
        .collect();
    for writer in writers {
        acknowledged.merge(writer.await??);
    }
    let elapsed = begun.elapsed();
    let latencies = latencies.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Outcome {
        writes: latencies.count(),
        elapsed,
        p50_us: latencies.quantile_us(0.5),
        p99_us: latencies.quantile_us(0.99),
    })
}

/// Writes until `end`, and at least once.
async fn write<N: Node>(
    node: Arc<N>,
    number: u64,
    work: Work,
    end: Instant,
    latencies: Arc<Mutex<Latencies>>,
) -> Result<Tally, Failure> {
    // Writers that start together travel in one batch, which would hide a lack of pipelining.
    tokio::time::sleep(work.round_trip.mul_f64(number as f64 / work.writers as f64)).await;
    let mut tally = Tally::default();
    loop {
        let command = payload(fastrand::u64(..), work.payload_bytes);
        tally.merge(Tally::of(&command));
        let begun = Instant::now();
        node.write(command).await?;
        let now = Instant::now();
        latencies.lock().unwrap_or_else(PoisonError::into_inner).record(now - begun);
        if end <= now {
            return Ok(tally);
        }
    }
}
