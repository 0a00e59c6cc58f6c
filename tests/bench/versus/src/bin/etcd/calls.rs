//! The client requests, in the protocols of `kv` and etcd.

use std::time::Duration;

use bytes::Bytes;
use kv::proto as kv_proto;
use kv_proto::kv_client::KvClient;
use openconsensus_bench::Failure;
use openconsensus_service::proto::NodeStatus;
use openconsensus_service::{Admin, ClientOptions};
use tonic::transport::{Channel, Endpoint};

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod etcd_proto {
    tonic::include_proto!("etcdserverpb");
}

use etcd_proto::cluster_client::ClusterClient;
use etcd_proto::kv_client::KvClient as EtcdClient;
use etcd_proto::maintenance_client::MaintenanceClient;

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Kv,
    Etcd,
}

/// A connection to one process.
#[derive(Clone, Debug)]
pub(crate) enum Connection {
    Kv(KvClient<Channel>),
    Etcd(EtcdClient<Channel>),
}

/// The same settings for both sides.
async fn channel(address: &str) -> Result<Channel, Failure> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(Duration::from_secs(2))
        .tcp_nodelay(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(8 << 20);
    Ok(endpoint.connect().await?)
}

impl Connection {
    pub(crate) async fn open(side: Side, address: &str) -> Result<Self, Failure> {
        let channel = channel(address).await?;
        Ok(match side {
            Side::Kv => Self::Kv(KvClient::new(channel)),
            Side::Etcd => Self::Etcd(EtcdClient::new(channel)),
        })
    }

    /// Sets one key. Returns when that is committed and applied.
    pub(crate) async fn put(&mut self, key: String, value: Bytes) -> Result<(), Failure> {
        match self {
            Self::Kv(node) => {
                let request =
                    kv_proto::ApplyRequest { commands: vec![put(key, value)], ..Default::default() };
                applied(node.apply(request).await?.into_inner())
            }
            Self::Etcd(node) => {
                node.put(etcd_proto::PutRequest { key: key.into(), value }).await?;
                Ok(())
            }
        }
    }

    /// Sets several keys in one request: one entry per key in `kv`, one transaction in etcd.
    pub(crate) async fn put_many(&mut self, keys: Vec<String>, value: &Bytes) -> Result<(), Failure> {
        match self {
            Self::Kv(node) => {
                let commands = keys.into_iter().map(|key| put(key, value.clone())).collect();
                let request = kv_proto::ApplyRequest { commands, ..Default::default() };
                applied(node.apply(request).await?.into_inner())
            }
            Self::Etcd(_) => {
                self.put_atomically(keys.into_iter().map(|key| (key, value.clone())).collect()).await
            }
        }
    }

    /// Sets several keys in one entry.
    pub(crate) async fn put_atomically(&mut self, pairs: Vec<(String, Bytes)>) -> Result<(), Failure> {
        match self {
            Self::Kv(node) => {
                let commands = pairs.into_iter().map(|(key, value)| put(key, value)).collect();
                let command = Some(kv_proto::command::Command::Batch(kv_proto::Batch { commands }));
                let commands = vec![kv_proto::Command { command }];
                applied(
                    node.apply(kv_proto::ApplyRequest { commands, ..Default::default() }).await?.into_inner(),
                )
            }
            Self::Etcd(node) => {
                let step = |(key, value): (String, Bytes)| {
                    let put = etcd_proto::PutRequest { key: key.into(), value };
                    etcd_proto::Step { step: Some(etcd_proto::step::Step::Put(put)) }
                };
                let steps = pairs.into_iter().map(step).collect();
                let response = node.txn(etcd_proto::TxnRequest { steps }).await?.into_inner();
                if response.succeeded { Ok(()) } else { Err("the transaction failed".into()) }
            }
        }
    }

    /// Reads one key linearizably.
    pub(crate) async fn get(&mut self, key: String) -> Result<Bytes, Failure> {
        match self {
            Self::Kv(node) => {
                let response =
                    node.get(kv_proto::GetRequest { key, ..Default::default() }).await?.into_inner();
                match response {
                    kv_proto::GetResponse { failure: None, value: Some(value) } => Ok(value.into()),
                    other => Err(format!("no value: {other:?}").into()),
                }
            }
            Self::Etcd(node) => {
                let mut response =
                    node.range(etcd_proto::RangeRequest { key: key.into() }).await?.into_inner();
                response.pairs.pop().map(|pair| pair.value).ok_or_else(|| "no value".into())
            }
        }
    }
}

fn put(key: String, value: Bytes) -> kv_proto::Command {
    let put = kv_proto::Put { key, value: value.into() };
    kv_proto::Command { command: Some(kv_proto::command::Command::Put(put)) }
}

fn applied(response: kv_proto::ApplyResponse) -> Result<(), Failure> {
    response.failure.map_or(Ok(()), |failure| Err(format!("not applied: {failure:?}").into()))
}

async fn kv_status(address: &str) -> Result<NodeStatus, Failure> {
    Ok(Admin::new(vec![address.into()], ClientOptions::default()).status(address).await?)
}

/// Whether the process at `address` reports that it is the leader.
pub(crate) async fn leads(side: Side, address: &str) -> Result<bool, Failure> {
    match side {
        Side::Kv => Ok(kv_status(address).await?.role == "leader"),
        Side::Etcd => {
            let mut node = MaintenanceClient::new(channel(address).await?);
            let status = node.status(etcd_proto::StatusRequest {}).await?.into_inner();
            Ok(status.header.is_some_and(|header| header.member_id == status.leader))
        }
    }
}

pub(crate) async fn etcd_member_id(address: &str) -> Result<u64, Failure> {
    let status = MaintenanceClient::new(channel(address).await?).status(etcd_proto::StatusRequest {}).await?;
    Ok(status.into_inner().header.ok_or("etcd's status has no header")?.member_id)
}

pub(crate) async fn etcd_remove(address: &str, id: u64) -> Result<(), Failure> {
    ClusterClient::new(channel(address).await?).member_remove(etcd_proto::RemoveRequest { id }).await?;
    Ok(())
}

pub(crate) async fn etcd_add(address: &str, peer: &str) -> Result<(), Failure> {
    let request = etcd_proto::AddRequest { peer_urls: vec![format!("http://{peer}")] };
    ClusterClient::new(channel(address).await?).member_add(request).await?;
    Ok(())
}

/// The number of log fsyncs, according to the process's own metrics.
pub(crate) async fn log_syncs(side: Side, address: &str) -> Result<u64, Failure> {
    match side {
        Side::Kv => {
            let latencies = kv_status(address).await?.latencies;
            Ok(latencies.iter().find(|latency| latency.what == "disk.append").map_or(0, |l| l.count))
        }
        Side::Etcd => {
            let text = http_get(address, "/metrics").await?;
            let name = "etcd_disk_wal_fsync_duration_seconds_count ";
            let count = text.lines().find_map(|line| line.strip_prefix(name));
            Ok(count.and_then(|count| count.trim().parse().ok()).ok_or("no fsync count in etcd's metrics")?)
        }
    }
}

async fn http_get(address: &str, path: &str) -> Result<String, Failure> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
