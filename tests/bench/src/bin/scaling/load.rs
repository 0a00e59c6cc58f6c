//! The write load generator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openconsensus::{Raft, WriteError};
use openconsensus_bench::{Elapsed, Failure, Latencies, Stopwatch};
use tokio::task::JoinHandle;

use super::blob::{Blob, Payload};

/// Clients with one write in flight each.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    seen: Vec<Arc<Mutex<Latencies>>>,
    clients: Vec<JoinHandle<Result<(), WriteError<Blob>>>>,
    since: Stopwatch,
}

/// The writes completed during an interval.
pub(crate) struct Interval {
    pub(crate) latencies: Latencies,
    pub(crate) elapsed: Elapsed,
}

impl Interval {
    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.elapsed.wall.as_secs_f64()
    }
}

impl Load {
    /// Starts the clients. With a `pause`, each client schedules writes at that interval, and starts a late
    /// write as soon as the previous one completes. Latency counts from the scheduled time, which avoids
    /// coordinated omission.
    pub(crate) fn start(raft: &Raft<Blob>, clients: u64, payload: usize, pause: Option<Duration>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = Self { stop, seen: Vec::new(), clients: Vec::new(), since: Stopwatch::start() };
        for client in 0..clients {
            let seen = Arc::new(Mutex::new(Latencies::new()));
            load.seen.push(seen.clone());
            let command = Payload::new(client, payload);
            // Stagger the clients.
            let due = Instant::now() + pause.unwrap_or_default() * client as u32 / clients as u32;
            load.clients.push(tokio::spawn(write(
                raft.clone(),
                command,
                due,
                pause,
                load.stop.clone(),
                seen,
            )));
        }
        load
    }

    /// Measures the next `duration`, extended until at least one write completes.
    pub(crate) async fn measure(&mut self, duration: Duration) -> Interval {
        self.take();
        let mut elapsed = Duration::ZERO;
        while elapsed < duration || !self.seen.iter().any(|seen| 0 < lock(seen).count()) {
            let piece = duration.min(Duration::from_millis(100)).max(Duration::from_millis(1));
            tokio::time::sleep(piece).await;
            elapsed = self.since.stop().wall;
        }
        self.take()
    }

    /// Returns the writes since the previous call, or since the start.
    pub(crate) fn take(&mut self) -> Interval {
        let mut latencies = Latencies::new();
        for seen in &self.seen {
            latencies.add(&std::mem::take(&mut *lock(seen)));
        }
        let elapsed = std::mem::replace(&mut self.since, Stopwatch::start()).stop();
        Interval { latencies, elapsed }
    }

    /// Stops the clients and waits for their writes in flight.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await??;
        }
        Ok(())
    }
}

async fn write(
    raft: Raft<Blob>,
    command: Payload,
    mut due: Instant,
    pause: Option<Duration>,
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Latencies>>,
) -> Result<(), WriteError<Blob>> {
    while !stop.load(Ordering::Relaxed) {
        match pause {
            None => due = Instant::now(),
            Some(pause) => {
                due += pause;
                // Paces.
                tokio::time::sleep_until(due.into()).await;
            }
        }
        raft.write(command.clone()).await?;
        lock(&seen).record(due.elapsed());
    }
    Ok(())
}

fn lock(seen: &Mutex<Latencies>) -> MutexGuard<'_, Latencies> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}
