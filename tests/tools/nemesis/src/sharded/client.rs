//! Executes the workload's requests against `shards`.

use openconsensus::TokioRuntime;
use openconsensus_tests::linearizability::{KvAction, KvRequest, KvResponse, Outcome};
use shards::client::{Error, Transaction};
use shards::grpc::Grpc;
use shards::load::GrpcClient;

use crate::load::{Client, Reads};

/// With [`Reads::Stale`], the number of further reads that reuse one transaction's snapshot.
const STALE_READS: u32 = 20;

/// A client of `shards`.
pub(crate) struct ShardsClient {
    client: GrpcClient,
    reads: Reads,
    /// The transaction for stale reads, and how many more reads may use it.
    stale: Option<(Transaction<TokioRuntime, Grpc>, u32)>,
}

/// Prefixes a key with its last character, which spreads the keys over many regions.
fn stored_key(key: &str) -> Vec<u8> {
    let (_, last) = key.split_at(key.len() - 1);
    format!("{last}-{key}").into_bytes()
}

/// Pads a value, so that regions grow and split.
fn pad(value: &str) -> Option<Vec<u8>> {
    Some(format!("{value:1000}").into_bytes())
}

fn unpad(value: Option<Vec<u8>>) -> Option<String> {
    value.map(|value| String::from_utf8_lossy(&value).trim_end().to_owned())
}

impl ShardsClient {
    pub(super) fn new(client: GrpcClient, reads: Reads) -> Self {
        Self { client, reads, stale: None }
    }

    async fn read(&mut self, key: &[u8]) -> Result<KvResponse, Error> {
        let value = match self.reads {
            Reads::Linearizable => self.client.get(key).await?,
            Reads::Stale => {
                let (stale, left) = match self.stale.take() {
                    Some(stale) => stale,
                    None => (self.client.begin().await?, STALE_READS),
                };
                let value = stale.get(key).await?;
                self.stale = left.checked_sub(1).map(|left| (stale, left));
                value
            }
        };
        Ok(KvResponse::Value(unpad(value)))
    }

    /// A transaction that reads the key, and writes it if it has the expected value.
    async fn compare_and_set(
        &self,
        key: &[u8],
        expected: &Option<String>,
        value: Option<Vec<u8>>,
    ) -> Result<KvResponse, Error> {
        let mut transaction = self.client.begin().await?;
        let actual = unpad(transaction.get(key).await?);
        let set = actual == *expected;
        if set {
            transaction.put(key, value);
            transaction.commit().await?;
        }
        Ok(KvResponse::Compared { set, actual })
    }
}

impl Client for ShardsClient {
    async fn execute(&mut self, request: &KvRequest, _rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
        let key = stored_key(&request.key);
        let result = match &request.action {
            KvAction::Get => self.read(&key).await,
            KvAction::Put(value) => self.client.put(&key, pad(value)).await.map(|()| KvResponse::Done),
            KvAction::Delete => self.client.put(&key, None).await.map(|()| KvResponse::Done),
            KvAction::CompareAndSet { expected, value } => {
                self.compare_and_set(&key, expected, value.as_deref().and_then(pad)).await
            }
        };
        match result {
            Ok(response) => Outcome::Returned(response),
            Err(Error::Unknown) => Outcome::Unknown,
            // These errors guarantee that the operation had no effect, and the checker verifies that.
            Err(Error::Conflict(_) | Error::Unavailable(_) | Error::Invalid(_)) => Outcome::Absent,
        }
    }
}
