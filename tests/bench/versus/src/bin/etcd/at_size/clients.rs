//! The calls of this benchmark, for `kv`, etcd and the two services alike.

use std::time::{Duration, Instant};

use openconsensus_bench::Failure;
use openconsensus_service::{Admin, Client, ClientOptions};

use super::services::{InMemoryPairs, OnFjall, Pairs, Service};
use crate::calls::{self, Connection, Side};

pub(super) const PROBE_KEY: &str = "probe";

/// A round fails if a call does not succeed within this time.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The client addresses of a cluster.
#[derive(Clone)]
pub(super) struct Endpoints {
    pub(super) side: Side,
    /// Set unless the program is `kv` or etcd.
    pub(super) service: Option<Service>,
    pub(super) addresses: Vec<String>,
}

impl Endpoints {
    fn admin(&self) -> Admin {
        Admin::new(self.addresses.clone(), ClientOptions::default())
    }

    /// The number of the node that leads.
    pub(super) async fn leader(&self) -> Result<usize, Failure> {
        retry(async || {
            for (number, address) in self.addresses.iter().enumerate() {
                let leads = match self.service {
                    Some(_) => self.admin().status(address).await?.role == "leader",
                    None => calls::leads(self.side, address).await?,
                };
                if leads {
                    return Ok(number);
                }
            }
            Err("no node leads".into())
        })
        .await
    }

    /// Waits until node `number` serves a linearizable read. A service's client would turn to another node,
    /// so there it waits until the node has applied what the leader has.
    pub(super) async fn until_caught_up(&self, number: usize, leader: usize) -> Result<(), Failure> {
        let address = &self.addresses[number];
        if self.service.is_none() {
            return retry(async || {
                Connection::open(self.side, address).await?.get(PROBE_KEY.into()).await.map(drop)
            })
            .await;
        }
        let admin = self.admin();
        let goal = admin.status(&self.addresses[leader]).await?.applied_index;
        retry(async || {
            let applied = admin.status(address).await?.applied_index;
            if goal <= applied {
                Ok(())
            } else {
                Err(format!("{applied} of {goal} entries are applied").into())
            }
        })
        .await
    }
}

/// A client that writes through the leader, and retries.
pub(super) enum Writer {
    Grpc(Endpoints, Connection),
    Fjall(Client<OnFjall>),
    InMemory(Client<InMemoryPairs>),
}

impl Writer {
    pub(super) async fn connect(endpoints: &Endpoints) -> Result<Self, Failure> {
        let leader = &endpoints.addresses[endpoints.leader().await?];
        Ok(match endpoints.service {
            Some(Service::Fjall) => Self::Fjall(Client::new([leader])),
            Some(Service::InMemory) => Self::InMemory(Client::new([leader])),
            None => Self::Grpc(endpoints.clone(), Connection::open(endpoints.side, leader).await?),
        })
    }

    /// Sets the keys in one entry.
    pub(super) async fn put(&mut self, pairs: Pairs) -> Result<(), Failure> {
        retry(async || {
            let result = self.try_put(&pairs).await;
            if let (Err(_), Self::Grpc(endpoints, _)) = (&result, &*self) {
                *self = Self::connect(endpoints).await?;
            }
            result
        })
        .await
    }

    async fn try_put(&mut self, pairs: &Pairs) -> Result<(), Failure> {
        match self {
            Self::Grpc(_, connection) => connection.put_atomically(pairs.clone()).await,
            Self::Fjall(client) => Ok(client.write(pairs).await?),
            Self::InMemory(client) => Ok(client.write(pairs).await?),
        }
    }
}

pub(super) async fn retry<T>(mut call: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match tokio::time::timeout(ATTEMPT_TIMEOUT, call()).await.unwrap_or_else(|error| Err(error.into())) {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
