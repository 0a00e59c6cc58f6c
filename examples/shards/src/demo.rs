//! `shards demo`: runs hosts as local processes through an import, splits, moves and host failures, while
//! clients transfer money between accounts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use cli_common::outcome::{Exit, Failure, Result, write_line};
use futures::future::try_join_all;
use openconsensus::TokioRuntime;
use openconsensus_harness::{Cluster, poll};
use tokio::task::JoinSet;

use crate::cli::status;
use crate::client::Client;
use crate::grpc::Grpc;
use crate::load::Bank;
use crate::protocol::{Request, Wish};
use crate::status::Status;

/// The initial number of hosts. One more joins later.
const HOSTS: usize = 5;

/// How many clients transfer money.
const BANK_CLIENTS: u64 = 8;

/// How many clients import keys.
const IMPORTERS: u64 = 8;
const BATCH_PAIRS: u64 = 500;

/// How long the demo waits for each condition and request.
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `shards demo`.
#[derive(Clone, Debug, Args)]
pub struct DemoArgs {
    /// Number of keys to import
    #[arg(long, default_value_t = 300_000)]
    keys: u64,
    /// Size in MiB above which a region splits
    #[arg(long, default_value_t = 1)]
    region_mib: u64,
    /// Keep the hosts' data and logs in this directory, which must be empty
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// The results of the demo's checks.
#[derive(Default)]
struct Report {
    violations: Vec<String>,
    audits: u64,
}

impl Report {
    fn check(&mut self, is_right: bool, what: impl Into<String>) {
        if !is_right {
            self.violations.push(what.into());
        }
    }

    /// Checks that the total balance is unchanged.
    async fn audit(&mut self, bank: &Bank, when: &str) -> Result<()> {
        let is_right = bank.is_right().await?;
        self.audits += 1;
        self.check(is_right, format!("the total balance is wrong {when}"));
        Ok(())
    }
}

fn log(started: Instant, what: impl std::fmt::Display) -> Result<()> {
    write_line(format_args!("{:6.1} s  {what}", started.elapsed().as_secs_f64()))
}

/// Runs the demo. The exit code is 1 if a check fails.
pub(crate) async fn run(args: DemoArgs) -> Result<Exit> {
    let temporary = tempfile::tempdir()?;
    let dir = args.keep.clone().unwrap_or_else(|| temporary.path().to_owned());
    cli_common::data_dir::claim_empty(&dir)?;
    let mut hosts = Cluster::new(&std::env::current_exe()?, &dir, "host", HOSTS as u64 + 1)?;
    let result = run_scenario(&args, &mut hosts).await;
    if result.is_err() {
        // Before the error, so that the error is the last line on the terminal.
        cli_common::stderr::line(format_args!("{}", hosts.log_tails().trim_start()));
    }
    result
}

fn start(hosts: &mut Cluster, id: u64, args: &DemoArgs) -> Result<()> {
    let all = hosts.addresses()[..HOSTS].join(",");
    serve(hosts, id, args, &["--join", &all])
}

fn serve(hosts: &mut Cluster, id: u64, args: &DemoArgs, flags: &[&str]) -> Result<()> {
    let host = hosts.get_mut(id)?;
    std::fs::create_dir_all(&host.data_dir)?;
    let (id_text, region_mib) = (id.to_string(), args.region_mib.to_string());
    let mut serve: Vec<OsString> =
        ["serve", &id_text, "--listen", &host.address, "--region-mib", &region_mib].map(Into::into).to_vec();
    serve.extend(["--disk-reserve-bytes=0".into(), "--data-dir".into(), host.data_dir.clone().into()]);
    serve.extend(flags.iter().map(Into::into));
    Ok(host.start(&serve)?)
}

async fn run_scenario(args: &DemoArgs, hosts: &mut Cluster) -> Result<Exit> {
    let (started, mut report) = (Instant::now(), Report::default());
    serve(hosts, 1, args, &[])?;
    let client = Grpc::default().client(hosts.addresses()[..HOSTS].to_vec()).with_timeout(TIMEOUT);
    until("the first host", async || Ok(client.get(b"").await.is_ok())).await?;
    // The deployment grows only once no host would bootstrap again.
    hosts.get_mut(1)?.kill().await?;
    (1..=HOSTS as u64).try_for_each(|id| start(hosts, id, args))?;
    until("all hosts to join", async || Ok(status(&client).await?.hosts.len() == HOSTS)).await?;
    log(started, format_args!("{HOSTS} hosts run, and one region has all keys"))?;

    let bank = Bank::open(client.clone()).await?;
    let mut bank_clients = JoinSet::new();
    for id in 0..BANK_CLIENTS {
        let bank = bank.clone();
        bank_clients.spawn(async move { (id, bank.serve(id).await) });
    }
    let import = tokio::spawn(import(client.clone(), args.keys));

    tokio::time::sleep(Duration::from_secs(3)).await; // lets the import make progress
    report.audit(&bank, "while keys are imported").await?;
    hosts.get_mut(2)?.kill().await?;
    log(started, "host 2 is killed")?;
    report.audit(&bank, "without host 2").await?;
    import.await.map_err(Failure::negative)??;
    log(
        started,
        format_args!(
            "{} keys are imported, into {} regions",
            args.keys,
            status(&client).await?.regions.len()
        ),
    )?;
    start(hosts, 2, args)?;
    log(started, "host 2 is back")?;

    hosts.get_mut(3)?.pause()?;
    log(started, "host 3 is paused for 3 seconds")?;
    tokio::time::sleep(Duration::from_secs(3)).await; // the length of the pause
    report.audit(&bank, "while host 3 is paused").await?;
    hosts.get_mut(3)?.resume()?;

    start(hosts, HOSTS as u64 + 1, args)?;
    until("host 6 to join", async || Ok(status(&client).await?.hosts.len() == HOSTS + 1)).await?;
    client.ask_directory(|| Request::Wish(Wish::Leave(1, true))).await?;
    log(started, "host 6 joins, and host 1 is draining")?;
    let is_drained = async || {
        let hosts = status(&client).await?.hosts;
        Ok(hosts.iter().all(|host| host.id != 1 || host.regions == 0))
    };
    until("host 1 to drain", is_drained).await?;
    report.audit(&bank, "without host 1").await?;
    hosts.get_mut(1)?.kill().await?;
    log(started, "host 1 is drained and stopped")?;

    bank.close();
    check(args, &client, &bank, bank_clients, (started, report)).await
}

/// Verifies all transactions and imported keys, and prints the results.
async fn check(
    args: &DemoArgs,
    client: &Client<TokioRuntime, Grpc>,
    bank: &Bank,
    mut bank_clients: JoinSet<(u64, (u64, u64))>,
    (started, mut report): (Instant, Report),
) -> Result<Exit> {
    let (mut committed, mut unknown) = (0, 0);
    while let Some(result) = bank_clients.join_next().await {
        let (id, done) = result.map_err(Failure::negative)?;
        report.check(
            bank.has_all(id, done).await?,
            format!("transactions of client {id} were lost or applied twice"),
        );
        committed += done.0;
        unknown += done.1;
    }
    report.audit(bank, "at the end").await?;
    let found = count(client, args.keys).await?;
    report.check(found == args.keys, format!("{found} of {} keys were found", args.keys));
    let Status { regions, hosts, .. } = status(client).await?;
    log(
        started,
        format_args!("{committed} transactions, {unknown} of unknown outcome, {} audits", report.audits),
    )?;
    log(started, format_args!("{found} keys in {} regions on {} hosts", regions.len(), hosts.len()))?;
    for violation in &report.violations {
        log(started, format_args!("WRONG: {violation}"))?;
    }
    log(started, if report.violations.is_empty() { "nothing is lost" } else { "the store has lost data" })?;
    Ok(if report.violations.is_empty() { Exit::Done } else { Exit::Negative })
}

fn pair(number: u64) -> (Vec<u8>, Vec<u8>) {
    (format!("key{number:08}").into_bytes(), format!("value of key {number}").into_bytes())
}

async fn import(client: Client<TokioRuntime, Grpc>, keys: u64) -> Result<()> {
    let import = async |importer: u64| {
        let first = (importer * BATCH_PAIRS..keys).step_by((IMPORTERS * BATCH_PAIRS) as usize);
        for from in first {
            let pairs = (from..keys.min(from + BATCH_PAIRS)).map(pair);
            client.put_all(pairs.map(|(key, value)| (key, Some(value))).collect()).await?;
        }
        Ok::<_, Failure>(())
    };
    try_join_all((0..IMPORTERS).map(import)).await.map(drop)
}

/// Counts the imported keys that have their expected values.
async fn count(client: &Client<TokioRuntime, Grpc>, keys: u64) -> Result<u64> {
    let found = client.scan(b"key", b"kez", usize::MAX).await?;
    let is_right = |(number, found): &(u64, (Vec<u8>, Vec<u8>))| *found == pair(*number);
    Ok((0..keys).zip(found).filter(is_right).count() as u64)
}

async fn until(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let still_waiting = || Failure::negative(format!("still waiting for {what}"));
    poll(TIMEOUT, POLL_INTERVAL, async || condition().await?.ok_or_else(still_waiting)).await
}
