//! Closed-loop clients that read and write their own keys, and check each response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::task::JoinSet;

use super::report::LoadFigures;
use super::written::Written;
use crate::client::{Client, ClientError, Command, Response};
use crate::outcome::{Failure, Result};

/// The prefix of all clients' keys. The input must not use it.
pub(super) const KEY_PREFIX: &str = "~demo/";

/// The number of keys that each client writes.
const SLOTS: usize = 64;

/// How often the operation count is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time limit of an operation, including retries. A write that times out has an unknown outcome and fails
/// the demo, so the limit far exceeds a failover on a busy machine.
const OPERATION_TIMEOUT: Duration = Duration::from_mins(1);

/// The time limit of a read from a specific node, which may be down.
const READ_FROM_TIMEOUT: Duration = Duration::from_secs(1);

/// The expected state, shared by all clients. Never locked across an await.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedWritten(Arc<Mutex<Written>>);

impl SharedWritten {
    pub(super) fn lock(&self) -> MutexGuard<'_, Written> {
        // A panic under the lock fails the demo anyway.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The addresses of the nodes that clients may read from.
#[derive(Clone, Debug, Default)]
pub(super) struct Serving(Arc<Mutex<Vec<String>>>);

impl Serving {
    pub(super) fn add(&self, address: &str) {
        let mut addresses = self.lock();
        if !addresses.iter().any(|known| known == address) {
            addresses.push(address.to_owned());
        }
    }

    pub(super) fn remove(&self, address: &str) {
        self.lock().retain(|known| known != address);
    }

    fn pick(&self, rng: &mut Rng) -> Option<String> {
        rng.choice(self.lock().iter()).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The running clients. Dropping this aborts them.
#[derive(Debug)]
pub(super) struct Load {
    clients: usize,
    written: SharedWritten,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    started: Instant,
}

impl Load {
    /// Starts `clients` clients. Their operations depend on `seed`.
    pub(super) fn start(
        clients: usize,
        client: &Client,
        serving: &Serving,
        written: &SharedWritten,
        seed: u64,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let mut owner = Owner {
                number,
                last_slot: 0,
                rng: Rng::with_seed(seed.wrapping_add(number as u64)),
                client: client.with_timeout(OPERATION_TIMEOUT),
                direct_client: client.with_timeout(READ_FROM_TIMEOUT),
                serving: serving.clone(),
                written: written.clone(),
            };
            let stop = stop.clone();
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    owner.operate().await;
                }
            });
        }
        Self { clients, written: written.clone(), stop, tasks, started: Instant::now() }
    }

    /// Waits until `operations` more operations have succeeded.
    ///
    /// # Errors
    ///
    /// `timeout` expired.
    pub(super) async fn wait_for_operations(&self, operations: u64, timeout: Duration) -> Result<()> {
        let done = || {
            let tally = self.written.lock().tally();
            tally.acknowledged + tally.reads
        };
        let start = done();
        let enough = async {
            while done() < start + operations {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, enough).await.map_err(|_| {
            let (count, seconds) = (done() - start, timeout.as_secs_f32());
            let message = format!("{count} of {operations} client operations succeeded in {seconds} s");
            Failure::negative(message)
        })
    }

    /// Lets each client finish its current operation, and returns the figures.
    ///
    /// # Errors
    ///
    /// A client panicked, or overran the deadline of its operation.
    pub(super) async fn stop(mut self) -> Result<LoadFigures> {
        self.stop.store(true, Ordering::Relaxed);
        let elapsed = self.started.elapsed();
        let all = async {
            while let Some(joined) = self.tasks.join_next().await {
                joined.map_err(|error| Failure::negative(format!("a client failed: {error}")))?;
            }
            Ok::<_, Failure>(())
        };
        tokio::time::timeout(OPERATION_TIMEOUT * 2, all)
            .await
            .map_err(|_| Failure::negative("the clients did not finish their operations in time"))??;
        let written = self.written.lock();
        let tally = written.tally();
        let seconds = elapsed.as_secs_f64();
        Ok(LoadFigures {
            clients: self.clients,
            tally,
            keys: written.keys().len(),
            seconds,
            operations_per_second: (tally.acknowledged + tally.reads) as f64 / seconds,
        })
    }
}

/// A client. No other client reads or writes its keys.
#[derive(Debug)]
struct Owner {
    number: usize,
    /// The slot of the last write, which is the likeliest to expose a stale read.
    last_slot: usize,
    rng: Rng,
    client: Client,
    direct_client: Client,
    serving: Serving,
    written: SharedWritten,
}

impl Owner {
    async fn operate(&mut self) {
        if self.rng.bool() {
            self.write().await;
        } else {
            self.read().await;
        }
    }

    async fn write(&mut self) {
        let slot = self.rng.usize(..SLOTS);
        let change = match (slot % 2, self.rng.u8(..10)) {
            (0, 0) => Change::Delete,
            (0, _) => Change::Put,
            (_, _) => Change::Replace,
        };
        send_write(&self.client, &self.written, &self.key(slot), change).await;
        self.last_slot = slot;
    }

    async fn read(&mut self) {
        let slot = if self.rng.bool() { self.last_slot } else { self.rng.usize(..SLOTS) };
        let key = self.key(slot);
        let node = if self.rng.bool() { self.serving.pick(&mut self.rng) } else { None };
        let result = match node {
            Some(node) => self.direct_client.get_from(&node, &key).await,
            None => self.client.get(&key).await,
        };
        let mut written = self.written.lock();
        match result {
            Ok(value) => written.read(&key, value.as_deref()),
            Err(_) => written.read_failed(),
        }
    }

    fn key(&self, slot: usize) -> String {
        format!("{KEY_PREFIX}{:02}/{slot:03}", self.number)
    }
}

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Sets the key unconditionally.
    Put,
    /// Deletes the key unconditionally.
    Delete,
    /// Compare-and-set against the last acknowledged value.
    Replace,
}

/// Sends a write, checks its response and records its outcome. Returns whether it was acknowledged.
pub(super) async fn send_write(client: &Client, written: &SharedWritten, key: &str, change: Change) -> bool {
    let fresh = written.lock().begin_write(key);
    let value = (change != Change::Delete).then(|| fresh.clone());
    let command = match change {
        Change::Put => Command::Put { key: key.to_owned(), value: fresh },
        Change::Delete => Command::Delete { key: key.to_owned() },
        Change::Replace => {
            let expected = written.lock().value(key).map(<[u8]>::to_vec);
            Command::CompareAndSet { key: key.to_owned(), expected, value: Some(fresh) }
        }
    };
    let result = client.apply(command).await;
    let mut written = written.lock();
    let (is_applied, previous) = match result {
        Ok(Response::Previous(previous)) => (true, previous),
        Ok(Response::Compared { set, actual }) => (set, actual),
        // A response that does not match the request leaves the outcome unknown too.
        Ok(Response::Batch(_) | Response::Long { .. })
        | Err(ClientError::Unknown { .. } | ClientError::Failed(_)) => {
            written.unknown(key);
            return false;
        }
        Err(ClientError::Refused(_) | ClientError::Unavailable { .. } | ClientError::Busy(_)) => {
            written.refused();
            return false;
        }
    };
    written.check_previous(key, value.as_deref(), previous.as_deref());
    if is_applied {
        written.acknowledged(key, value);
    } else {
        written.refused();
    }
    is_applied
}

#[cfg(test)]
mod tests;
