//! The command line.

mod removable;
mod transfer;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use cli_common::compact::{self, CompactArgs};
use cli_common::format::escape;
use cli_common::outcome::{Exit, Failure, Result, write_line};
use openconsensus::{GroupId, TokioRuntime};
use openconsensus_service::cli::parse_seconds;
use openconsensus_service::unstable::address::{parse_list, parse_port};
use openconsensus_service::unstable::program;
use openconsensus_service::{Admin, Profile, Program};

use crate::backup::{self, BackupArgs, RestoreArgs};
use crate::client::{Client, Error};
use crate::demo::{self, DemoArgs};
use crate::directory::DIRECTORY;
use crate::grpc::Grpc;
use crate::load::{self, BenchArgs, GrpcClient};
use crate::protocol::{Reply, Request, Wish};
use crate::recover::{self, RecoverArgs};
use crate::serve::{self, ServeArgs};
use crate::status::Status;

/// The default `--timeout` of bulk transfers, which can overload the hosts by themselves.
const BULK_TIMEOUT: Duration = Duration::from_mins(1);

/// A sharded key-value store with transactions: server, client and admin tool
#[derive(Debug, Parser)]
#[command(name = "shards", version, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a host
    Serve(Box<ServeArgs>),
    /// Set a key to a value
    Put {
        #[command(flatten)]
        store: StoreArgs,
        key: String,
        value: String,
    },
    /// Print the value of a key
    Get {
        #[command(flatten)]
        store: StoreArgs,
        key: String,
    },
    /// Delete a key
    Delete {
        #[command(flatten)]
        store: StoreArgs,
        key: String,
    },
    /// Print the pairs of a key range, read at one timestamp
    Scan {
        #[command(flatten)]
        store: StoreArgs,
        /// Start of the range (inclusive)
        #[arg(default_value = "")]
        from: String,
        /// End of the range (exclusive); empty for no end
        #[arg(default_value = "")]
        to: String,
        /// Maximum number of pairs
        #[arg(long, default_value_t = usize::MAX)]
        limit: usize,
    },
    /// Write several keys atomically, across regions: `shards txn a=1 b=2 c=` (an empty value deletes the
    /// key)
    Txn {
        #[command(flatten)]
        store: StoreArgs,
        /// KEY=VALUE
        #[arg(required = true)]
        writes: Vec<String>,
    },
    /// Import pairs from a file or standard input. Not atomic: after a failure, run it again
    Import(transfer::ImportArgs),
    /// Write all pairs to a file or standard output, read at one timestamp
    Export(transfer::ExportArgs),
    /// Shrink the database file of a stopped host
    Compact(CompactArgs),
    /// Write one snapshot of all pairs to a checksummed file, while the store serves
    Backup(BackupArgs),
    /// Check a backup without a store
    VerifyBackup { file: std::path::PathBuf },
    /// Verify a backup, then write its pairs into a running, empty store, which serves no client until all
    /// are written
    Restore(RestoreArgs),
    /// List the hosts with their health, replica counts and data sizes
    Status(MapArgs),
    /// List the regions with their replicas and leaders
    Regions(MapArgs),
    /// Explain the scheduler's decision for a region
    Why {
        #[command(flatten)]
        store: StoreArgs,
        region: GroupId,
    },
    /// Request a split, so that a new region starts at KEY. It does not wait, and a restart can drop it:
    /// check `regions`
    Split {
        #[command(flatten)]
        store: StoreArgs,
        key: String,
    },
    /// Merge the next region into REGION. The scheduler does this for regions that stay small for ten minutes
    Merge {
        #[command(flatten)]
        store: StoreArgs,
        region: GroupId,
    },
    /// Request that a region's replica moves from one host to another. It does not wait: check `regions`
    Move {
        #[command(flatten)]
        store: StoreArgs,
        region: GroupId,
        from: u64,
        to: u64,
    },
    /// Request that a region's replica on HOST becomes its leader. It does not wait: check `regions`
    Lead {
        #[command(flatten)]
        store: StoreArgs,
        region: GroupId,
        host: u64,
    },
    /// Start moving all replicas off a host; `shards status` shows the progress
    Drain {
        #[command(flatten)]
        store: StoreArgs,
        host: u64,
        /// Allow replicas on the host again
        #[arg(long)]
        undo: bool,
        /// Print the progress until the host has no replicas. Fails if the drain is undone meanwhile
        #[arg(long, conflicts_with = "undo")]
        wait: bool,
    },
    /// Check that every region keeps a quorum if a host is stopped or wiped now. Exits with 0 if so, 1 if
    /// not, and 3 if that is unknown
    Removable(removable::RemovableArgs),
    /// Create a new deployment from the surviving data directories, after a quorum is permanently lost
    Recover(RecoverArgs),
    /// Rebalance data and load, including differences that the scheduler would tolerate
    Balance {
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Measure throughput and latency
    Bench(BenchArgs),
    /// Run a local cluster through splits, moves and host failures, and verify its data
    Demo(DemoArgs),
}

/// The flags that connect a command to the store.
#[derive(Clone, Debug, Args)]
pub struct StoreArgs {
    /// Host addresses; one reachable host is enough
    #[arg(
        long,
        env = "SHARDS_HOSTS",
        value_name = "HOST:PORT,...",
        required = true,
        value_parser = |list: &str| parse_list(list, parse_port)
    )]
    hosts: Vec<Vec<String>>,
    /// Start no retry of a request after this many seconds, from 0.001 to 86400. A write that got no response
    /// is resent for at most 50 s. Default: 10, and 60 for import, export, backup and restore once the store
    /// has responded
    #[arg(long, env = "SHARDS_TIMEOUT", value_name = "SECONDS", value_parser = parse_seconds)]
    timeout: Option<Duration>,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(Clone, Debug, Args)]
struct MapArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl StoreArgs {
    /// Creates a client with these flags.
    ///
    /// # Errors
    ///
    /// The certificates cannot be used.
    pub(crate) fn client(&self) -> Result<Client<TokioRuntime, Grpc>> {
        let client = Grpc::new(self.tls.tls("shards", false)?).client(self.hosts.concat());
        Ok(self.timeout.into_iter().fold(client, Client::with_timeout))
    }

    /// A client for bulk transfers. Its longer default timeout applies only once the directory has responded,
    /// so that a wrong address fails as early as in other commands.
    pub(crate) fn bulk_client(&self) -> Result<impl Future<Output = Result<GrpcClient, Error>> + use<>> {
        let (client, is_default) = (self.client()?, self.timeout.is_none());
        Ok(async move {
            if !is_default {
                return Ok(client);
            }
            client.ask_directory(|| Request::Why(DIRECTORY)).await?;
            Ok(client.with_timeout(BULK_TIMEOUT))
        })
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match &error {
            Error::Conflict(_) | Error::Invalid(_) => Exit::Refused,
            Error::Unavailable(_) => Exit::Unavailable,
            Error::Unknown => Exit::Unknown,
        };
        Self { exit, text: error.to_string() }
    }
}

/// The names of the TLS environment variables, which `shards` has in common with `kv`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct TlsVariables;

impl Program for TlsVariables {
    const PROFILE: Profile = Profile::new("kv", env!("CARGO_PKG_VERSION"));

    type Client = Admin;
}

pub(crate) type TlsArgs = openconsensus_service::cli::TlsArgs<TlsVariables>;

/// Runs the command, and returns the process's exit code.
pub fn main(cli: Cli) -> ExitCode {
    let filter = if matches!(cli.command, Command::Serve(_)) { "info" } else { "warn" };
    let threads = match &cli.command {
        Command::Serve(args) => args.threads.map(usize::from),
        // Its clients share one task.
        Command::Bench(_) => Some(1),
        // A cursor must renew its protection from GC while a write to standard output blocks.
        _ => Some(std::thread::available_parallelism().map_or(1, usize::from).max(2)),
    };
    program::run("shards", filter, || program::runtime(threads), run(cli.command))
}

async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Serve(args) => return serve::run(*args).await,
        Command::Bench(args) => return load::bench(args).await,
        Command::Demo(args) => return cli_common::signals::unless_interrupted(demo::run(args)).await,
        Command::Put { store, key, value } => store.client()?.put(key.as_bytes(), Some(value.into())).await?,
        Command::Delete { store, key } => store.client()?.put(key.as_bytes(), None).await?,
        Command::Get { store, key } => {
            let value = store.client()?.get(key.as_bytes()).await?;
            let value = value.ok_or_else(|| Failure::negative(format!("the key {key} is absent")))?;
            write_line(format_args!("{}", escape(&value)))?;
        }
        Command::Scan { store, from, to, limit } => transfer::scan(&store, &from, &to, limit).await?,
        Command::Txn { store, writes } => {
            let mut transaction = store.client()?.begin().await?;
            for write in &writes {
                let (key, value) = write
                    .split_once('=')
                    .ok_or_else(|| Failure::usage(format!("{write:?} is not KEY=VALUE")))?;
                transaction.put(key.as_bytes(), (!value.is_empty()).then(|| value.into()));
            }
            transaction.commit_and_unlock().await?;
        }
        Command::Backup(args) => backup::backup(args).await?,
        Command::VerifyBackup { file } => backup::verify(&file)?,
        Command::Restore(args) => backup::restore(args).await?,
        Command::Import(args) => return transfer::import(args).await,
        Command::Export(args) => return transfer::export(args).await,
        Command::Compact(args) => return compact::run(&args, &[crate::data_dir::DATABASE]),
        Command::Status(args) => {
            let status = status(&args.store.client()?).await?;
            show(args.json, &status.hosts, || status.with_problems(&status.host_table()))?;
        }
        Command::Regions(args) => {
            let status = status(&args.store.client()?).await?;
            show(args.json, &status.regions, || status.with_problems(&status.region_table()))?;
        }
        Command::Why { store, region } => why(&store.client()?, region).await?,
        Command::Split { store, key } => wish(&store, &Wish::Split(key.into())).await?,
        Command::Merge { store, region } => wish(&store, &Wish::Merge(region)).await?,
        Command::Balance { store } => wish(&store, &Wish::Balance).await?,
        Command::Move { store, region, from, to } => wish(&store, &Wish::Move(region, from, to)).await?,
        Command::Lead { store, region, host } => wish(&store, &Wish::Lead(region, host)).await?,
        Command::Drain { store, host, undo, wait } => drain(&store, host, undo, wait).await?,
        Command::Removable(args) => return removable::run(args).await,
        Command::Recover(args) => return recover::run(args).await,
    }
    Ok(Exit::Done)
}

async fn why(client: &Client<TokioRuntime, Grpc>, region: GroupId) -> Result<()> {
    if !client.overview().await?.map.directory.regions.contains_key(&region) {
        return Err(Failure::negative(format!("region {region} is not known")));
    }
    match client.ask_directory(|| Request::Why(region)).await? {
        Reply::Reason(reason) => write_line(format_args!("{reason}")),
        _ => Ok(()),
    }
}

async fn drain(store: &StoreArgs, host: u64, undo: bool, wait: bool) -> Result<()> {
    wish(store, &Wish::Leave(host, !undo)).await?;
    if undo { Ok(()) } else { crate::drain::follow(&TokioRuntime, &store.client()?, host, wait).await }
}

async fn wish(store: &StoreArgs, wish: &Wish) -> Result<()> {
    match store.client()?.ask_directory(|| Request::Wish(wish.clone())).await? {
        Reply::Reason(reason) => Err(Failure::negative(reason)),
        _ => Ok(()),
    }
}

/// Fetches the status of all hosts and regions from the directory.
pub(crate) async fn status(client: &Client<TokioRuntime, Grpc>) -> Result<Status> {
    Ok(Status::of(&client.overview().await?))
}

fn show(json: bool, value: &impl serde::Serialize, table: impl Fn() -> String) -> Result<()> {
    let json = if json { Some(serde_json::to_string(value).map_err(Failure::negative)?) } else { None };
    write_line(format_args!("{}", json.unwrap_or_else(table)))
}
