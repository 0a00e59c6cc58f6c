//! `KvClient`: how clients of a campaign read and write `kv`.

use std::time::Duration;

use kv::client::{Client, ClientError, ClientOptions, Command, Freshness, Response};
use openconsensus_tests::linearizability::{KvAction, KvRequest, KvResponse, Outcome};

use crate::load::{Client as Asks, Reads};

/// How long a client waits for one operation. Longer than an election takes, so that most end well.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long it waits for a write. Longer than any fault lasts, so the outcome is always known in the end.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of `kv`.
#[derive(Debug)]
pub(crate) struct KvClient {
    connection: Client,
    writer: Client,
    /// Where it reads.
    addresses: Vec<String>,
    reads: Reads,
}

impl KvClient {
    /// One that reads and writes through all nodes.
    pub(super) fn of_all(addresses: &[String], reads: Reads, rng: &mut fastrand::Rng) -> Self {
        let mut shuffled = addresses.to_vec();
        rng.shuffle(&mut shuffled);
        let connection = Client::new(shuffled, options());
        let writer = connection.with_timeout(WRITE_TIMEOUT);
        Self { connection, writer, addresses: addresses.to_vec(), reads }
    }

    /// One that reads at one node.
    pub(super) fn of_one(address: &str, reads: Reads) -> Self {
        let connection = Client::new(vec![address.to_owned()], options());
        Self { writer: connection.clone(), connection, addresses: vec![address.to_owned()], reads }
    }

    /// One that reads at one node, and waits for long.
    pub(super) fn patient(address: &str, timeout: Duration) -> Self {
        let options = ClientOptions { timeout, ..ClientOptions::default() };
        let connection = Client::new(vec![address.to_owned()], options);
        Self { connection, ..Self::of_one(address, Reads::Linearizable) }
    }

    /// A read: confirmed by a quorum, by the leader's lease, or at a certain node.
    async fn read(&self, key: &str, rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
        let Self { connection, addresses, .. } = self;
        let address = rng.choice(addresses).expect("there are nodes");
        // Whoever knows one node only reads there.
        let way = if addresses.len() == 1 { 2 } else { rng.u8(0..3) };
        let answer = match (self.reads, way) {
            (Reads::Stale, _) => connection.get_local(address, key).await,
            (Reads::Linearizable, 0) => connection.get(key).await,
            (Reads::Linearizable, 1) => connection.get_with(key, Freshness::LatestByLease).await,
            (Reads::Linearizable, _) => connection.get_from(address, key).await,
        };
        match answer {
            Ok(value) => Outcome::Returned(KvResponse::Value(value.map(text))),
            Err(_) => Outcome::Absent,
        }
    }
}

impl Asks for KvClient {
    async fn ask(&mut self, request: &KvRequest, rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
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
        written(self.writer.apply(command).await)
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

/// What a client may conclude from the answer to a write.
fn written(answer: Result<Response, ClientError>) -> Outcome<KvResponse> {
    match answer {
        Ok(Response::Previous(previous)) => Outcome::Returned(KvResponse::Previous(previous.map(text))),
        Ok(Response::Compared { set, actual }) => {
            Outcome::Returned(KvResponse::Compared { set, actual: actual.map(text) })
        }
        Ok(answer @ (Response::Batch(_) | Response::Long { .. })) => {
            panic!("nobody writes batches or long values: {answer:?}")
        }
        Err(ClientError::Unknown { .. } | ClientError::Failed(_)) => Outcome::Unknown,
        // The client says that nothing has happened, and so it is held to that.
        Err(ClientError::Unavailable { .. } | ClientError::Busy(_) | ClientError::Refused(_)) => {
            Outcome::Absent
        }
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}
