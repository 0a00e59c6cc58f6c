//! `Client`: writes and reads that find the leader automatically.

use std::time::Duration;

use openconsensus::{ReadError, WriteError};
use openconsensus_memstore::kv::{Command, Kv, Response};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;

/// Bounds both the search for a leader and the wait for one response.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R = Response> {
    /// Acknowledged: the write must never be lost.
    Applied(R),
    /// Definitely not applied: the write must never become visible.
    Absent,
    /// The write may or may not have been applied.
    Unknown,
}

/// A client of a [`Cluster`]. It caches the last known leader.
#[derive(Clone, Debug)]
pub struct Client {
    cluster: Cluster,
    leader: Option<u64>,
}

/// The command that sets `key` to `value`.
pub fn put(key: impl Into<String>, value: impl Into<Vec<u8>>) -> Command {
    Command::Put { key: key.into(), value: value.into() }
}

impl Client {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, leader: None }
    }

    /// Writes through the current leader. Retries for up to a minute, but only after errors which guarantee
    /// that nothing was appended.
    ///
    /// # Panics
    ///
    /// If a node does not respond within a minute.
    pub async fn write(&mut self, command: Command) -> Outcome {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let Some(id) = self.next_node() else {
                sleep(RETRY_DELAY).await; // paces the attempts
                continue;
            };
            match self.write_at(id, command.clone()).await {
                Ok(response) => return Outcome::Applied(response),
                Err(WriteError::NotLeader { leader }) => {
                    self.leader = leader.map(|leader| leader.id).filter(|leader| *leader != id);
                    if self.leader.is_none() {
                        sleep(RETRY_DELAY).await; // paces the attempts
                    }
                }
                Err(WriteError::Busy { .. } | WriteError::Transferring) => {
                    sleep(RETRY_DELAY).await; // paces the attempts
                }
                Err(WriteError::Dropped | WriteError::TooLarge { .. }) => return Outcome::Absent,
                Err(WriteError::Unknown { .. }) => {
                    self.leader = None;
                    // A stopped node fails at once. Without a delay, a caller's loop would starve other
                    // tasks.
                    sleep(RETRY_DELAY).await; // paces the attempts
                    return Outcome::Unknown;
                }
                Err(WriteError::Fatal(_)) => {
                    self.leader = None;
                    // As above: a stopped node fails at once.
                    sleep(RETRY_DELAY).await; // paces the attempts
                    return Outcome::Absent;
                }
                Err(error) => panic!("unexpected write error: {error}"),
            }
        }
        Outcome::Absent
    }

    /// Writes, and expects an acknowledgement. For phases of a test without faults.
    ///
    /// # Panics
    ///
    /// If the outcome is not [`Outcome::Applied`].
    pub async fn must_write(&mut self, command: Command) -> Response {
        match self.write(command).await {
            Outcome::Applied(response) => response,
            outcome @ (Outcome::Absent | Outcome::Unknown) => panic!("{outcome:?}: {:?}", self.cluster),
        }
    }

    /// Makes one attempt at node `id`. Returns [`WriteError::Unknown`] if the node crashes meanwhile.
    async fn write_at(&self, id: u64, command: Command) -> Result<Response, WriteError<Kv>> {
        let Some(node) = self.cluster.running_node(id) else {
            return Err(WriteError::NotLeader { leader: None });
        };
        match self.expect_response(node.raft.write(command)).await {
            // The node may have replicated the write before it crashed.
            Err(_) if node.runtime.is_crashed() => {
                Err(WriteError::Unknown { log_id: openconsensus::LogId::ZERO })
            }
            result => result,
        }
    }

    /// Reads `key` linearizably through any node, retrying for up to a minute.
    ///
    /// # Panics
    ///
    /// If no node confirms the read in time, or a node does not respond.
    pub async fn read(&mut self, key: &str) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(id) = self.next_node()
                && let Ok(value) = self.read_at(id, key).await
            {
                self.leader = Some(id);
                return value;
            }
            self.leader = None;
            assert!(Instant::now() < deadline, "no node confirmed the read: {:?}", self.cluster);
            sleep(RETRY_DELAY).await; // paces the attempts
        }
    }

    /// Reads `key` linearizably at node `id`.
    ///
    /// # Panics
    ///
    /// If the node does not respond within a minute.
    pub async fn read_at(&self, id: u64, key: &str) -> Result<Option<Vec<u8>>, ReadError<Kv>> {
        let Some(node) = self.cluster.running_node(id) else {
            return Err(ReadError::NotConfirmed { leader: None });
        };
        self.expect_response(node.raft.read()).await?;
        Ok(node.reader.get(key))
    }

    /// Awaits `request`. A node must respond to every request in bounded time, under any fault.
    async fn expect_response<T>(&self, request: impl Future<Output = T>) -> T {
        let Ok(response) = timeout(TIMEOUT, request).await else {
            panic!("no response within {TIMEOUT:?}: {:?}", self.cluster);
        };
        response
    }

    /// The last known leader, or else a random running node.
    fn next_node(&self) -> Option<u64> {
        self.leader.or_else(|| fastrand::choice(self.cluster.running()))
    }
}
