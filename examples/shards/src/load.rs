//! Clients that keep a store busy: for `shards bench`, and for the bank of the demonstration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use kv::cli::parse_seconds;
use kv::outcome::{Exit, Failure, Result, write_line};
use openconsensus::TokioRuntime;

use crate::cli::StoreArgs;
use crate::client::{Client, Error};
use crate::grpc::Grpc;
use crate::protocol::{Request, Wish};

/// A client of hosts that are reached over gRPC.
pub type GrpcClient = Client<TokioRuntime, Grpc>;

/// What clients do.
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

/// Keys that are spread evenly, whatever their number.
fn key(number: u64) -> Vec<u8> {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into_bytes()
}

/// Runs the clients, and prints how much they have done and how long it took.
pub(crate) async fn bench(args: BenchArgs) -> Result<Exit> {
    let client = args.store.client()?;
    // One request ahead, so that a wrong address is an error.
    client.get(b"").await?;
    let until = Instant::now() + args.duration;
    let run = async || {
        let (mut times, mut failures) = (Vec::new(), Vec::new());
        while Instant::now() < until {
            match work(&client, &args).await {
                Ok(took) => times.push(took),
                Err(error) => failures.push(error),
            }
        }
        Ok::<_, Failure>((times, failures))
    };
    // Each would take the splits of others for its own.
    let clients = if matches!(args.work, Work::Split) { 1 } else { args.clients };
    let done = try_join_all((0..clients).map(|_| run())).await?;
    let (times, failures): (Vec<_>, Vec<_>) = done.into_iter().unzip();
    let (mut times, failures) = (times.concat(), failures.concat());
    times.sort_unstable();
    let at = |share: f64| times.get((times.len() as f64 * share) as usize).copied().unwrap_or_default();
    let per_second = times.len() as f64 / args.duration.as_secs_f64();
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

/// Does one thing, and returns how long it took.
async fn work(client: &GrpcClient, args: &BenchArgs) -> Result<Duration, Error> {
    let begun = Instant::now();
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
    Ok(begun.elapsed())
}

/// Splits a region before a key, and returns how long the write to this key took that met the split.
async fn split(client: &GrpcClient, key: &[u8], value: Option<Vec<u8>>) -> Result<Duration, Error> {
    client.put(key, value.clone()).await?;
    let old = client.region(key);
    client.ask_directory(|| Request::Wish(Wish::Split(key.into()))).await?;
    let given_up = Instant::now() + SPLIT_TIMEOUT;
    while Instant::now() < given_up {
        let begun = Instant::now();
        client.put(key, value.clone()).await?;
        if client.region(key) != old {
            return Ok(begun.elapsed());
        }
    }
    Err(Error::Unavailable("the region was not split".into()))
}

/// So long it waits for a split.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Accounts between which clients move money. There is never more or less of it.
#[derive(Clone, Debug)]
pub struct Bank {
    client: GrpcClient,
    is_over: Arc<AtomicBool>,
    moved: Arc<AtomicU64>,
}

const ACCOUNTS: u64 = 100;
const EACH: u64 = 1000;

/// They are spread over all regions.
fn account(number: u64) -> Vec<u8> {
    [key(number), b" account".to_vec()].concat()
}

fn amount(value: Option<Vec<u8>>) -> u64 {
    value.and_then(|value| String::from_utf8(value).ok()?.parse().ok()).unwrap_or_default()
}

impl Bank {
    /// Gives each account its first money.
    ///
    /// # Errors
    ///
    /// As for [`Client::put_all`].
    pub async fn open(client: GrpcClient) -> Result<Self, Error> {
        let accounts = (0..ACCOUNTS).map(|number| (account(number), Some(EACH.to_string().into_bytes())));
        client.put_all(accounts.collect()).await?;
        Ok(Self { client, is_over: Arc::default(), moved: Arc::default() })
    }

    /// Moves money until the bank is closed. Returns how often it was certainly moved, and how often perhaps.
    pub async fn serve(self, name: u64) -> (u64, u64) {
        let counter = format!("counter{name}").into_bytes();
        let (mut certain, mut open) = (0, 0);
        while !self.is_over.load(Ordering::Relaxed) {
            match self.move_some(&counter).await {
                Ok(()) => certain += 1,
                Err(Error::Unknown) => open += 1,
                // Nothing has happened.
                Err(Error::Conflict(_) | Error::Unavailable(_)) => {}
            }
            self.moved.store(self.moved.load(Ordering::Relaxed).max(certain), Ordering::Relaxed);
        }
        (certain, open)
    }

    async fn move_some(&self, counter: &[u8]) -> Result<(), Error> {
        let [from, to] = [0, 1].map(|_| account(fastrand::u64(..ACCOUNTS)));
        let mut transaction = self.client.begin().await?;
        let (has, sum) = (amount(transaction.get(&from).await?), fastrand::u64(1..20));
        if sum <= has {
            transaction.put(&from, Some((has - sum).to_string().into_bytes()));
            let has = amount(transaction.get(&to).await?);
            transaction.put(&to, Some((has + sum).to_string().into_bytes()));
        }
        let count = amount(transaction.get(counter).await?);
        transaction.put(counter, Some((count + 1).to_string().into_bytes()));
        transaction.commit().await.map(drop)
    }

    /// Whether all money is there, at one moment.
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
        Ok(try_join_all(amounts).await?.into_iter().sum::<u64>() == ACCOUNTS * EACH)
    }

    /// Whether a client's transactions have all happened, and no others.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn has_all(&self, name: u64, (certain, open): (u64, u64)) -> Result<bool, Error> {
        let count = amount(self.client.get(format!("counter{name}").as_bytes()).await?);
        Ok((certain..=certain + open).contains(&count))
    }

    /// Ends all clients after the transactions that they have begun.
    pub fn close(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}
