//! `kv` as a target: its flags, its client, and the comparison of its replicas.

use std::time::Duration;

use kv::client::{Checksum, Client, ClientError, ClientOptions, Command, Freshness, Response};
use openconsensus_service::Admin;
use openconsensus_service::client::Connection;
use openconsensus_tests::linearizability::{KvAction, KvModel, KvRequest, KvResponse, Outcome};

use super::{Cluster, Program, WRITE_TIMEOUT, failed_write};
use crate::Error;
use crate::load::{Client as LoadClient, Reads};
use crate::processes::Processes;
use crate::target::Target;

#[derive(Debug)]
pub(crate) struct Kv;

impl Program for Kv {
    type Workload = KvModel;
    type Client = KvClient;

    const PREFIX: &[&str] = &["kv"];

    fn origin(processes: &Processes, is_first_start: bool) -> Vec<String> {
        if is_first_start { vec!["--init".into(), processes.nodes.member_list()] } else { Vec::new() }
    }

    fn admin(endpoints: Vec<String>, options: ClientOptions) -> Admin {
        Admin::clone(&Client::new(endpoints, options))
    }

    fn client(addresses: Vec<String>, options: ClientOptions, reads: Reads) -> KvClient {
        let connection = Client::new(addresses.clone(), options);
        KvClient { writer: connection.with_timeout(WRITE_TIMEOUT), connection, addresses, reads }
    }

    async fn check_replicas(cluster: &mut Cluster<Self>, timeout: Duration) -> Result<Option<u64>, Error> {
        Ok(Some(cluster.wait_converged(timeout).await?.keys))
    }
}

impl Cluster<Kv> {
    /// Waits until all nodes have the same applied index and checksum. Fails at once if two nodes differ at
    /// the same index.
    async fn wait_converged(&mut self, timeout: Duration) -> Result<Checksum, Error> {
        let client = Client::from(Connection::clone(&self.client));
        // The inner result is final: divergence must not be retried.
        let compare = async |this: &mut Self| {
            let addresses = this.processes.full_addresses();
            let queries = addresses.iter().map(|address| client.checksum(address));
            let checksums = futures::future::join_all(queries).await;
            let known: Vec<_> = checksums.iter().flatten().collect();
            for (at, one) in known.iter().enumerate() {
                if let Some(other) =
                    known[..at].iter().find(|other| other.applied_index == one.applied_index && other != &one)
                {
                    return Ok(Err(format!(
                        "two nodes differ at the same applied index: {other:?} and {one:?}"
                    )));
                }
            }
            match &known[..] {
                [first, rest @ ..]
                    if known.len() == addresses.len() && rest.iter().all(|other| other == first) =>
                {
                    Ok(Ok(**first))
                }
                _ => Err(format!("{checksums:?}")),
            }
        };
        self.wait_until("all nodes to reach the same applied index", timeout, compare).await?
    }
}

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
        Err(error) => failed_write(&error),
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy_owned(bytes)
}
