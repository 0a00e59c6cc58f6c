//! Workloads: those of `shards bench`, and the bank of the demo.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use cli_common::outcome::{Exit, Failure, Result, write_line};
use futures::future::try_join_all;
use openconsensus::TokioRuntime;
use openconsensus_service::cli::parse_seconds;

use crate::cli::StoreArgs;
use crate::client::{Client, Error};
use crate::grpc::Grpc;
use crate::protocol::{Request, Wish};

/// A client that connects over gRPC.
pub type GrpcClient = Client<TokioRuntime, Grpc>;

/// A benchmark workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Work {
    /// Set a key
    Put,
    /// Read a key
    Get,
    /// Set two keys in a transaction, mostly in two regions
    Txn,
    /// Measure the latency of a write that coincides with a split, with one client
    Split,
}

/// `shards bench`.
#[derive(Clone, Debug, Args)]
pub struct BenchArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Workload
    #[arg(long, value_enum, default_value = "put")]
    work: Work,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 64)]
    clients: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// How long to run, in seconds
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    duration: Duration,
}

/// Hashes a number, so that any count of keys is spread evenly over the key space.
fn key(number: u64) -> Vec<u8> {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into_bytes()
}

/// Runs the benchmark, and prints throughput and latency.
pub(crate) async fn bench(args: BenchArgs) -> Result<Exit> {
    let client = args.store.client()?;
    // Fails early if the store is unreachable.
    client.get(b"").await?;
    let until = Instant::now() + args.duration;
    let run = async || {
        let (mut latencies, mut failures) = (Vec::new(), Vec::new());
        while Instant::now() < until {
            match work(&client, &args).await {
                Ok(took) => latencies.push(took),
                Err(error) => failures.push(error),
            }
        }
        Ok::<_, Failure>((latencies, failures))
    };
    // With several clients, each would measure the others' splits too.
    let clients = if matches!(args.work, Work::Split) { 1 } else { args.clients };
    let done = try_join_all((0..clients).map(|_| run())).await?;
    let (latencies, failures): (Vec<_>, Vec<_>) = done.into_iter().unzip();
    let (mut latencies, failures) = (latencies.concat(), failures.concat());
    latencies.sort_unstable();
    let at =
        |share: f64| latencies.get((latencies.len() as f64 * share) as usize).copied().unwrap_or_default();
    let per_second = latencies.len() as f64 / args.duration.as_secs_f64();
    write_line(format_args!(
        "{per_second:.0} a second, median {:?}, 99 of 100 within {:?}, {} failed",
        at(0.5),
        at(0.99),
        failures.len()
    ))?;
    if let Some(last) = failures.last() {
        write_line(format_args!("the last failure: {last}"))?;
    }
    Ok(Exit::Done)
}

/// Performs one operation, and returns its latency.
async fn work(client: &GrpcClient, args: &BenchArgs) -> Result<Duration, Error> {
    let started = Instant::now();
    let key = || key(fastrand::u64(..args.keys));
    let value = || Some(vec![7; args.value_size]);
    match args.work {
        Work::Put => client.put(&key(), value()).await?,
        Work::Get => client.get(&key()).await.map(drop)?,
        Work::Txn => {
            let mut transaction = client.begin().await?;
            transaction.put(&key(), value());
            transaction.put(&key(), value());
            transaction.commit().await.map(drop)?;
        }
        Work::Split => return split(client, &key(), value()).await,
    }
    Ok(started.elapsed())
}

/// Splits a region before `key`, and returns the latency of the first write to that key that is redirected to
/// the new region.
async fn split(client: &GrpcClient, key: &[u8], value: Option<Vec<u8>>) -> Result<Duration, Error> {
    client.put(key, value.clone()).await?;
    let old = client.region(key);
    client.ask_directory(|| Request::Wish(Wish::Split(key.into()))).await?;
    let deadline = Instant::now() + SPLIT_TIMEOUT;
    while Instant::now() < deadline {
        let started = Instant::now();
        client.put(key, value.clone()).await?;
        if client.region(key) != old {
            return Ok(started.elapsed());
        }
    }
    Err(Error::Unavailable("the region was not split".into()))
}

/// How long the benchmark waits for a split.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Accounts between which clients transfer money. The total balance is invariant.
#[derive(Clone, Debug)]
pub struct Bank {
    client: GrpcClient,
    is_closed: Arc<AtomicBool>,
    moved: Arc<AtomicU64>,
}

const ACCOUNTS: u64 = 100;
const INITIAL_BALANCE: u64 = 1000;

/// The key of an account. Accounts are spread over the key space.
fn account(number: u64) -> Vec<u8> {
    [key(number), b" account".to_vec()].concat()
}

fn amount(value: Option<Vec<u8>>) -> u64 {
    value.and_then(|value| String::from_utf8(value).ok()?.parse().ok()).unwrap_or_default()
}

impl Bank {
    /// Creates the accounts with their initial balance.
    ///
    /// # Errors
    ///
    /// As for [`Client::put_all`].
    pub async fn open(client: GrpcClient) -> Result<Self, Error> {
        let accounts =
            (0..ACCOUNTS).map(|number| (account(number), Some(INITIAL_BALANCE.to_string().into_bytes())));
        client.put_all(accounts.collect()).await?;
        Ok(Self { client, is_closed: Arc::default(), moved: Arc::default() })
    }

    /// Runs transfers as client `name` until the bank is closed. Returns how many committed, and how many
    /// have an unknown outcome.
    pub async fn serve(self, name: u64) -> (u64, u64) {
        let counter = format!("counter{name}").into_bytes();
        let (mut committed, mut unknown) = (0, 0);
        while !self.is_closed.load(Ordering::Relaxed) {
            match self.transfer(&counter).await {
                Ok(()) => committed += 1,
                Err(Error::Unknown) => unknown += 1,
                // The transaction had no effect.
                Err(Error::Conflict(_) | Error::Unavailable(_) | Error::Invalid(_)) => {}
            }
            self.moved.store(self.moved.load(Ordering::Relaxed).max(committed), Ordering::Relaxed);
        }
        (committed, unknown)
    }

    async fn transfer(&self, counter: &[u8]) -> Result<(), Error> {
        let [from, to] = [0, 1].map(|_| account(fastrand::u64(..ACCOUNTS)));
        let mut transaction = self.client.begin().await?;
        let (balance, sum) = (amount(transaction.get(&from).await?), fastrand::u64(1..20));
        if sum <= balance {
            transaction.put(&from, Some((balance - sum).to_string().into_bytes()));
            let balance = amount(transaction.get(&to).await?);
            transaction.put(&to, Some((balance + sum).to_string().into_bytes()));
        }
        let count = amount(transaction.get(counter).await?);
        transaction.put(counter, Some((count + 1).to_string().into_bytes()));
        transaction.commit().await.map(drop)
    }

    /// Whether the total balance is correct in one snapshot.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn is_right(&self) -> Result<bool, Error> {
        let transaction = self.client.begin().await?;
        let amounts = (0..ACCOUNTS).map(|number| {
            let transaction = &transaction;
            async move { transaction.get(&account(number)).await.map(amount) }
        });
        Ok(try_join_all(amounts).await?.into_iter().sum::<u64>() == ACCOUNTS * INITIAL_BALANCE)
    }

    /// Whether client `name`'s counter matches the result of [`serve`](Self::serve): no transaction was lost
    /// or applied twice.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn has_all(&self, name: u64, (committed, unknown): (u64, u64)) -> Result<bool, Error> {
        let count = amount(self.client.get(format!("counter{name}").as_bytes()).await?);
        Ok((committed..=committed + unknown).contains(&count))
    }

    /// Stops all clients after their current transactions.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}
