//! Executes the workload's requests against `kv`.

use std::time::Duration;

use kv::client::{Client, ClientError, ClientOptions, Command, Freshness, Response};
use openconsensus_tests::linearizability::{KvAction, KvRequest, KvResponse, Outcome};

use crate::load::{Client as LoadClient, Reads};

/// The timeout of a read. Longer than an election, so that most reads succeed.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Longer than any fault lasts, so that every write has a known outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of `kv`.
#[derive(Debug)]
pub(crate) struct KvClient {
    connection: Client,
    writer: Client,
    /// The nodes that it sends node-specific reads to.
    addresses: Vec<String>,
    reads: Reads,
}

impl KvClient {
    /// A client that reads and writes through all nodes.
    pub(super) fn for_all_nodes(addresses: &[String], reads: Reads, rng: &mut fastrand::Rng) -> Self {
        let mut shuffled = addresses.to_vec();
        rng.shuffle(&mut shuffled);
        let connection = Client::new(shuffled, options());
        let writer = connection.with_timeout(WRITE_TIMEOUT);
        Self { connection, writer, addresses: addresses.to_vec(), reads }
    }

    /// A client that reads from one node.
    pub(super) fn for_node(address: &str, reads: Reads) -> Self {
        let connection = Client::new(vec![address.to_owned()], options());
        Self { writer: connection.clone(), connection, addresses: vec![address.to_owned()], reads }
    }

    /// A client that reads from one node, with its own timeout.
    pub(super) fn with_timeout(address: &str, timeout: Duration) -> Self {
        let options = ClientOptions { timeout, ..ClientOptions::default() };
        let connection = Client::new(vec![address.to_owned()], options);
        Self { connection, ..Self::for_node(address, Reads::Linearizable) }
    }

    /// Reads at the leader with a quorum or a lease, or at a random node.
    async fn read(&self, key: &str, rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
        let Self { connection, addresses, .. } = self;
        let address = rng.choice(addresses).expect("there are nodes");
        // A client of one node always reads there.
        let mode = if addresses.len() == 1 { 2 } else { rng.u8(0..3) };
        let result = match (self.reads, mode) {
            (Reads::Stale, _) => connection.get_local(address, key).await,
            (Reads::Linearizable, 0) => connection.get(key).await,
            (Reads::Linearizable, 1) => connection.get_with(key, Freshness::LatestByLease).await,
            (Reads::Linearizable, _) => connection.get_from(address, key).await,
        };
        match result {
            Ok(value) => Outcome::Returned(KvResponse::Value(value.map(text))),
            Err(_) => Outcome::Absent,
        }
    }
}

impl LoadClient for KvClient {
    async fn execute(&mut self, request: &KvRequest, rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
        let key = request.key.clone();
        let bytes = |value: &Option<String>| value.clone().map(String::into_bytes);
        let command = match &request.action {
            KvAction::Get => return self.read(&key, rng).await,
            KvAction::Put(value) => Command::Put { key, value: value.clone().into_bytes() },
            KvAction::Delete => Command::Delete { key },
            KvAction::CompareAndSet { expected, value } => {
                Command::CompareAndSet { key, expected: bytes(expected), value: bytes(value) }
            }
        };
        write_outcome(self.writer.apply(command).await)
    }
}

fn options() -> ClientOptions {
    ClientOptions {
        timeout: TIMEOUT,
        connect_timeout: Duration::from_millis(300),
        attempt_timeout: Duration::from_millis(700),
        ..ClientOptions::default()
    }
}

/// Classifies the result of a write for the history.
fn write_outcome(result: Result<Response, ClientError>) -> Outcome<KvResponse> {
    match result {
        Ok(Response::Previous(previous)) => Outcome::Returned(KvResponse::Previous(previous.map(text))),
        Ok(Response::Compared { set, actual }) => {
            Outcome::Returned(KvResponse::Compared { set, actual: actual.map(text) })
        }
        Ok(result @ (Response::Batch(_) | Response::Long { .. })) => {
            panic!("the workload has no batches or long values: {result:?}")
        }
        Err(ClientError::Unknown { .. } | ClientError::Failed(_)) => Outcome::Unknown,
        // These errors promise that the write had no effect, and the checker verifies that.
        Err(ClientError::Unavailable { .. } | ClientError::Busy(_) | ClientError::Refused(_)) => {
            Outcome::Absent
        }
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}
