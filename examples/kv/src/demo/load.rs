//! Closed-loop clients that read and write, and record the results in the model.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::task::JoinSet;

use super::model::{Attempt, Change, Model};
use super::report::LoadFigures;
use crate::client::{Client, ClientError, Command, Response};
use crate::outcome::{Failure, Result};

/// The prefix of all clients' keys. The input must not use it.
pub(super) const KEY_PREFIX: &str = "~demo/";

/// The number of keys that each client writes.
const SLOTS: usize = 64;

/// How often the operation count is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time limit of an operation, including retries. A write that times out has an unknown outcome and fails the demo,
/// so the limit far exceeds a failover on a busy machine.
const OPERATION_TIMEOUT: Duration = Duration::from_mins(1);

/// The time limit of a read from a specific node, which may be down.
const READ_FROM_TIMEOUT: Duration = Duration::from_secs(1);

/// The model, shared by all clients. Never locked across an await.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedModel(Arc<Mutex<Model>>);

impl SharedModel {
    pub(super) fn lock(&self) -> MutexGuard<'_, Model> {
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
    model: SharedModel,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    started: Instant,
}

impl Load {
    /// Starts `clients` clients. Their operations depend on `seed` and on the responses.
    pub(super) fn start(
        clients: usize,
        client: &Client,
        serving: &Serving,
        model: &SharedModel,
        seed: u64,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let mut owner = Owner {
                number,
                generations: vec![0; SLOTS],
                rng: Rng::with_seed(seed.wrapping_add(number as u64)),
                client: client.with_timeout(OPERATION_TIMEOUT),
                direct_client: client.with_timeout(READ_FROM_TIMEOUT),
                serving: serving.clone(),
                model: model.clone(),
            };
            let stop = stop.clone();
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    owner.operate().await;
                }
            });
        }
        Self { clients, model: model.clone(), stop, tasks, started: Instant::now() }
    }

    /// Waits until `operations` more operations have succeeded.
    ///
    /// # Errors
    ///
    /// `timeout` expired.
    pub(super) async fn wait_for_operations(&self, operations: u64, timeout: Duration) -> Result<()> {
        let done = || {
            let tally = self.model.lock().tally();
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
        let model = self.model.lock();
        let tally = model.tally();
        let seconds = elapsed.as_secs_f64();
        Ok(LoadFigures {
            clients: self.clients,
            tally,
            keys: model.names().len(),
            seconds,
            operations_per_second: (tally.acknowledged + tally.reads) as f64 / seconds,
        })
    }
}

/// A client. It is the only writer of its keys, which all clients read.
#[derive(Debug)]
struct Owner {
    number: usize,
    /// The generation of each slot's key. If a write may still be applied, the slot moves on to a new key.
    generations: Vec<u32>,
    rng: Rng,
    client: Client,
    direct_client: Client,
    serving: Serving,
    model: SharedModel,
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
        let attempt = {
            let mut model = self.model.lock();
            let mut key = self.key(slot);
            while !model.is_writable(&key) {
                self.generations[slot] += 1;
                key = self.key(slot);
            }
            model.begin_write(&key, change)
        };
        send_write(&self.client, &self.model, &attempt).await;
    }

    async fn read(&mut self) {
        let (read, node) = {
            let model = self.model.lock();
            let recent = if self.rng.bool() { self.rng.choice(model.recent()) } else { None };
            let Some(key) = recent.or_else(|| self.rng.choice(model.names())) else { return };
            let read = model.begin_read(key);
            (read, if self.rng.bool() { self.serving.pick(&mut self.rng) } else { None })
        };
        let result = match node {
            Some(node) => self.direct_client.get_from(&node, &read.key).await,
            None => self.client.get(&read.key).await,
        };
        let mut model = self.model.lock();
        match result {
            Ok(value) => model.finish_read(&read, value.as_deref()),
            Err(_) => model.read_failed(),
        }
    }

    fn key(&self, slot: usize) -> String {
        let (number, generation) = (self.number, self.generations[slot]);
        format!("{KEY_PREFIX}{number:02}/{slot:03}.{generation}")
    }
}

/// Sends a write and records its outcome in the model. Returns whether it was acknowledged.
pub(super) async fn send_write(client: &Client, model: &SharedModel, attempt: &Attempt) -> bool {
    let key = attempt.key.clone();
    let command = match (attempt.change, attempt.value.clone()) {
        (Change::Put, Some(value)) => Command::Put { key, value },
        (Change::Put | Change::Delete, None) | (Change::Delete, Some(_)) => Command::Delete { key },
        (Change::Replace, value) => Command::CompareAndSet { key, expected: attempt.expected.clone(), value },
    };
    let result = client.apply(command).await;
    let mut model = model.lock();
    match result {
        Ok(Response::Previous(previous)) => model.acknowledged(attempt, previous.as_deref()),
        Ok(Response::Compared { set: true, actual }) => model.acknowledged(attempt, actual.as_deref()),
        Ok(Response::Compared { set: false, actual }) => {
            model.not_replaced(attempt, actual.as_deref());
            return false;
        }
        // A response that does not match the request leaves the outcome unknown too.
        Ok(Response::Batch(_) | Response::Long { .. })
        | Err(ClientError::Unknown { .. } | ClientError::Failed(_)) => {
            model.unknown(attempt);
            return false;
        }
        Err(ClientError::Refused(_) | ClientError::Unavailable { .. } | ClientError::Busy(_)) => {
            model.refused(attempt);
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests;
