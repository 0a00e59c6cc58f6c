//! `ShardsClient`: how clients of a campaign read and write `shards`.

use openconsensus::TokioRuntime;
use openconsensus_tests::linearizability::{KvAction, KvRequest, KvResponse, Outcome};
use shards::client::{Error, Transaction};
use shards::grpc::Grpc;
use shards::load::GrpcClient;

use crate::load::{Client, Reads};

/// How many reads are made from one old state, where that is to be found.
const STALE_READS: u32 = 20;

/// A client of `shards`.
pub(crate) struct ShardsClient {
    client: GrpcClient,
    reads: Reads,
    /// Reads the state of its start, and how often it may do so.
    old: Option<(Transaction<TokioRuntime, Grpc>, u32)>,
}

/// Where a key is stored. Its last letter comes first, so that keys are in many regions.
fn place(key: &str) -> Vec<u8> {
    let (_, last) = key.split_at(key.len() - 1);
    format!("{last}-{key}").into_bytes()
}

/// Long, so that regions grow too large.
fn stored(value: &str) -> Option<Vec<u8>> {
    Some(format!("{value:1000}").into_bytes())
}

fn shown(value: Option<Vec<u8>>) -> Option<String> {
    value.map(|value| String::from_utf8_lossy(&value).trim_end().to_owned())
}

impl ShardsClient {
    pub(super) fn new(client: GrpcClient, reads: Reads) -> Self {
        Self { client, reads, old: None }
    }

    async fn read(&mut self, key: &[u8]) -> Result<KvResponse, Error> {
        let value = match self.reads {
            Reads::Linearizable => self.client.get(key).await?,
            Reads::Stale => {
                let (old, left) = match self.old.take() {
                    Some(old) => old,
                    None => (self.client.begin().await?, STALE_READS),
                };
                let value = old.get(key).await?;
                self.old = left.checked_sub(1).map(|left| (old, left));
                value
            }
        };
        Ok(KvResponse::Value(shown(value)))
    }

    /// A transaction that reads the key, and writes it if the value is what was expected.
    async fn compare_and_set(
        &self,
        key: &[u8],
        expected: &Option<String>,
        value: Option<Vec<u8>>,
    ) -> Result<KvResponse, Error> {
        let mut transaction = self.client.begin().await?;
        let actual = shown(transaction.get(key).await?);
        let set = actual == *expected;
        if set {
            transaction.put(key, value);
            transaction.commit().await?;
        }
        Ok(KvResponse::Compared { set, actual })
    }
}

impl Client for ShardsClient {
    async fn ask(&mut self, request: &KvRequest, _rng: &mut fastrand::Rng) -> Outcome<KvResponse> {
        let key = place(&request.key);
        let answer = match &request.action {
            KvAction::Get => self.read(&key).await,
            KvAction::Put(value) => self.client.put(&key, stored(value)).await.map(|()| KvResponse::Done),
            KvAction::Delete => self.client.put(&key, None).await.map(|()| KvResponse::Done),
            KvAction::CompareAndSet { expected, value } => {
                self.compare_and_set(&key, expected, value.as_deref().and_then(stored)).await
            }
        };
        match answer {
            Ok(response) => Outcome::Returned(response),
            Err(Error::Unknown) => Outcome::Unknown,
            // Both say that nothing has happened, and so the store is held to that.
            Err(Error::Conflict(_) | Error::Unavailable(_)) => Outcome::Absent,
        }
    }
}
