//! The clients and their measurements.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv::client::{Command, Writer};
use openconsensus_bench::{Failure, Latencies, Sample, Stopwatch};
use tokio::task::JoinSet;

use crate::calls::Connection;
use crate::cluster::Cluster;

/// The size of the key space. Keys are chosen uniformly at random.
const KEYS: u64 = 10_000;

/// Large values get fewer keys, so that the state stays within this size.
const STATE_BYTES_MAX: u64 = 64 << 20;

/// The request that clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    /// This many puts in one request.
    Batch(usize),
    /// Puts that the client merges on one stream. Only with `kv`.
    Stream,
    /// This many puts per second, whether or not the earlier ones have completed. The clients are only
    /// connections.
    Offered(u32),
    /// Linearizable.
    Get,
}

/// A workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    pub(crate) value_bytes: usize,
}

/// How a client sends requests.
#[derive(Clone)]
enum Transport {
    Connection(Connection),
    Writer(Writer),
}

impl Load {
    /// Warms up for a fifth of `length`, then measures the clients and the servers' resource use for
    /// `length`.
    pub(crate) async fn measure(
        self,
        cluster: &mut Cluster,
        connections: usize,
        length: Duration,
    ) -> Result<Sample, Failure> {
        cluster.find_leader().await?;
        let transports: Vec<Transport> = match self.operation {
            Operation::Put | Operation::Batch(_) | Operation::Offered(_) => {
                cluster.connect(connections).await?.into_iter().map(Transport::Connection).collect()
            }
            Operation::Get => {
                let connections = cluster.connect(connections).await?;
                self.fill(connections[0].clone()).await?;
                connections.into_iter().map(Transport::Connection).collect()
            }
            Operation::Stream => vec![Transport::Writer(cluster.kv_client().writer())],
        };
        self.run(&transports, length / 5).await?;
        let before = cluster.used().await?;
        let watch = Stopwatch::start();
        let latencies = self.run(&transports, length).await?;
        let elapsed = watch.stop();
        let after = cluster.used().await?;
        let keys = latencies.count() as f64 * self.keys_per_request() as f64;
        let per_key = |amount: f64| amount / keys;
        Ok(Sample::new()
            .with("keys_per_s", keys / elapsed.wall.as_secs_f64())
            .latencies(&latencies)
            .with("servers_cpu_us", per_key((after.cpu - before.cpu).as_secs_f64() * 1e6))
            .with("client_cpu_us", per_key(elapsed.processor.as_secs_f64() * 1e6))
            .with("log_syncs", per_key((after.syncs - before.syncs) as f64)))
    }

    fn keys_per_request(self) -> usize {
        match self.operation {
            Operation::Put | Operation::Stream | Operation::Offered(_) | Operation::Get => 1,
            Operation::Batch(keys) => keys,
        }
    }

    /// Puts every key, so that every get finds one.
    async fn fill(self, mut connection: Connection) -> Result<(), Failure> {
        let value = value(self.value_bytes);
        // Stay below etcd's limit on operations per transaction.
        for first in (0..KEYS).step_by(100) {
            let keys = (first..(first + 100).min(KEYS)).map(key).collect();
            connection.put_many(keys, &value).await?;
        }
        Ok(())
    }

    /// Lets all clients work for `length`.
    async fn run(self, transports: &[Transport], length: Duration) -> Result<Latencies, Failure> {
        if let Operation::Offered(rate) = self.operation {
            return self.offer(transports, rate, length).await;
        }
        let until = Instant::now() + length;
        let mut clients = JoinSet::new();
        for number in 0..self.clients {
            let transport = transports[number % transports.len()].clone();
            clients.spawn(self.client(transport, number as u64, until));
        }
        let mut latencies = Latencies::new();
        while let Some(ended) = clients.join_next().await {
            for latency in ended?? {
                latencies.record(latency);
            }
        }
        Ok(latencies)
    }

    /// Starts requests on a fixed schedule. Latency counts from the scheduled time, so a stall shows in every
    /// request that it delays.
    async fn offer(
        self,
        transports: &[Transport],
        rate: u32,
        length: Duration,
    ) -> Result<Latencies, Failure> {
        let (ticks, mut due) = tokio::sync::mpsc::unbounded_channel();
        // The timers of tokio round up to whole milliseconds.
        std::thread::spawn(move || {
            let start = Instant::now();
            for offset in
                (0..).map(|number| Duration::from_secs(number) / rate).take_while(|offset| *offset < length)
            {
                std::thread::sleep(offset.saturating_sub(start.elapsed())); // paces
                // The receiver is gone after an interrupt.
                let _ = ticks.send(start + offset);
            }
        });
        let (mut requests, mut random, value) =
            (JoinSet::new(), fastrand::Rng::with_seed(0), value(self.value_bytes));
        while let Some(scheduled) = due.recv().await {
            let (mut transport, value) =
                (transports[requests.len() % transports.len()].clone(), value.clone());
            let key = random.u64(..KEYS);
            requests.spawn(async move {
                self.request(&mut transport, key, &value).await.map(|()| scheduled.elapsed())
            });
        }
        let mut latencies = Latencies::new();
        while let Some(ended) = requests.join_next().await {
            latencies.record(ended??);
        }
        Ok(latencies)
    }

    async fn client(
        self,
        mut transport: Transport,
        number: u64,
        until: Instant,
    ) -> Result<Vec<Duration>, Failure> {
        let mut random = fastrand::Rng::with_seed(number);
        let value = value(self.value_bytes);
        let mut latencies = Vec::new();
        loop {
            let sent = Instant::now();
            self.request(
                &mut transport,
                random.u64(..KEYS.min(STATE_BYTES_MAX / self.value_bytes as u64)),
                &value,
            )
            .await?;
            let completed = Instant::now();
            latencies.push(completed - sent);
            if until <= completed {
                return Ok(latencies);
            }
        }
    }

    async fn request(self, transport: &mut Transport, key_index: u64, value: &Bytes) -> Result<(), Failure> {
        match (transport, self.operation) {
            (
                Transport::Connection(connection),
                Operation::Put | Operation::Stream | Operation::Offered(_),
            ) => connection.put(key(key_index), value.clone()).await,
            (Transport::Connection(connection), Operation::Batch(count)) => {
                // The keys are distinct, because etcd rejects a transaction that sets a key twice.
                let keys = (0..count as u64).map(|next| key((key_index + next) % KEYS)).collect();
                connection.put_many(keys, value).await
            }
            (Transport::Connection(connection), Operation::Get) => {
                let found = connection.get(key(key_index)).await?;
                if found.len() == value.len() { Ok(()) } else { Err("the value has the wrong length".into()) }
            }
            (Transport::Writer(writer), _) => {
                writer.apply(Command::Put { key: key(key_index), value: value.to_vec() }).await?;
                Ok(())
            }
        }
    }
}

fn key(number: u64) -> String {
    format!("key-{number:08}")
}

/// Bytes that cannot be compressed.
fn value(bytes: usize) -> Bytes {
    let mut random = fastrand::Rng::with_seed(1);
    std::iter::repeat_with(|| random.u8(..)).take(bytes).collect()
}
