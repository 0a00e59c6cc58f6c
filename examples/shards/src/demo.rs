//! `shards demo`: hosts as processes of this machine, which import, split, move, die and come back, while money moves between accounts in all regions.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use futures::future::try_join_all;
use kv::outcome::{Exit, Failure, Result, write_line};
use openconsensus::TokioRuntime;
use openconsensus_harness::{Cluster, poll};
use tokio::task::JoinSet;

use crate::cli::status;
use crate::client::Client;
use crate::grpc::Grpc;
use crate::load::Bank;
use crate::protocol::{Request, Wish};
use crate::status::Status;

/// How many hosts there are. One more joins them later.
const HOSTS: usize = 5;

/// How many clients move money, and how many import.
const TELLERS: u64 = 8;
const IMPORTERS: u64 = 8;
const PAIRS_AT_ONCE: u64 = 500;

/// How long the demo waits for each condition and request.
const TIMEOUT: Duration = Duration::from_secs(60);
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

/// What was seen.
#[derive(Default)]
struct Report {
    wrong: Vec<String>,
    audits: u64,
}

impl Report {
    fn check(&mut self, is_right: bool, what: impl Into<String>) {
        if !is_right {
            self.wrong.push(what.into());
        }
    }

    /// Looks whether all money is there.
    async fn audit(&mut self, bank: &Bank, when: &str) -> Result<()> {
        let is_right = bank.is_right().await?;
        self.audits += 1;
        self.check(is_right, format!("the total balance is wrong {when}"));
        Ok(())
    }
}

fn say(begun: Instant, what: impl std::fmt::Display) -> Result<()> {
    write_line(format_args!("{:6.1} s  {what}", begun.elapsed().as_secs_f64()))
}

/// Runs it. The exit code is 1 if anything was lost.
pub(crate) async fn run(args: DemoArgs) -> Result<Exit> {
    let temporary = tempfile::tempdir()?;
    let folder = args.keep.clone().unwrap_or_else(|| temporary.path().to_owned());
    kv::process::claim_empty_folder(&folder)?;
    let mut hosts = Cluster::new(&std::env::current_exe()?, &folder, "host", HOSTS as u64 + 1)?;
    let result = show(&args, &mut hosts).await;
    if result.is_err() {
        // Before the error, so that the error is the last line on the terminal.
        cli_common::stderr::line(format_args!("{}", hosts.log_tails().trim_start()));
    }
    result
}

fn start(hosts: &mut Cluster, id: u64, args: &DemoArgs) -> Result<()> {
    let first = hosts[1].address.clone();
    let host = hosts.get_mut(id)?;
    std::fs::create_dir_all(&host.data_dir)?;
    let (id_text, region_mib) = (id.to_string(), args.region_mib.to_string());
    let mut serve: Vec<OsString> =
        ["serve", &id_text, "--listen", &host.address, "--region-mib", &region_mib].map(Into::into).to_vec();
    serve.extend(["--data-dir".into(), host.data_dir.clone().into()]);
    if 1 < id {
        serve.extend(["--join".into(), first.into()]);
    }
    Ok(host.start(&serve)?)
}

async fn show(args: &DemoArgs, hosts: &mut Cluster) -> Result<Exit> {
    let (begun, mut report) = (Instant::now(), Report::default());
    start(hosts, 1, args)?;
    let client = Grpc::default().client(hosts.addresses()[..HOSTS].to_vec()).with_timeout(TIMEOUT);
    until("the first host", async || Ok(client.get(b"").await.is_ok())).await?;
    (2..=HOSTS as u64).try_for_each(|id| start(hosts, id, args))?;
    until("all hosts to join", async || Ok(status(&client).await?.hosts.len() == HOSTS)).await?;
    say(begun, format_args!("{HOSTS} hosts run, and one region has all keys"))?;

    let bank = Bank::open(client.clone()).await?;
    let mut tellers = JoinSet::new();
    for name in 0..TELLERS {
        let bank = bank.clone();
        tellers.spawn(async move { (name, bank.serve(name).await) });
    }
    let import = tokio::spawn(import(client.clone(), args.keys));

    tokio::time::sleep(Duration::from_secs(3)).await; // lets the import get on
    report.audit(&bank, "while keys are imported").await?;
    hosts.get_mut(2)?.kill().await?;
    say(begun, "host 2 is killed")?;
    report.audit(&bank, "without host 2").await?;
    import.await.map_err(Failure::negative)??;
    say(
        begun,
        format_args!(
            "{} keys are imported, into {} regions",
            args.keys,
            status(&client).await?.regions.len()
        ),
    )?;
    start(hosts, 2, args)?;
    say(begun, "host 2 is back")?;

    hosts.get_mut(3)?.pause()?;
    say(begun, "host 3 is paused for 3 seconds")?;
    tokio::time::sleep(Duration::from_secs(3)).await; // so long it stands still
    report.audit(&bank, "while host 3 is paused").await?;
    hosts.get_mut(3)?.resume()?;

    start(hosts, HOSTS as u64 + 1, args)?;
    until("host 6 to join", async || Ok(status(&client).await?.hosts.len() == HOSTS + 1)).await?;
    client.ask_directory(|| Request::Wish(Wish::Leave(1, true))).await?;
    say(begun, "host 6 joins, and host 1 is draining")?;
    let has_left = async || {
        let hosts = status(&client).await?.hosts;
        Ok(hosts.iter().all(|host| host.id != 1 || host.regions == 0))
    };
    until("host 1 to lose all regions", has_left).await?;
    report.audit(&bank, "without host 1").await?;
    hosts.get_mut(1)?.kill().await?;
    say(begun, "host 1 is drained and stopped")?;

    bank.close();
    check(args, &client, &bank, tellers, (begun, report)).await
}

/// Looks whether everything is there, and prints what was seen.
async fn check(
    args: &DemoArgs,
    client: &Client<TokioRuntime, Grpc>,
    bank: &Bank,
    mut tellers: JoinSet<(u64, (u64, u64))>,
    (begun, mut report): (Instant, Report),
) -> Result<Exit> {
    let (mut certain, mut open) = (0, 0);
    while let Some(teller) = tellers.join_next().await {
        let (name, done) = teller.map_err(Failure::negative)?;
        report.check(
            bank.has_all(name, done).await?,
            format!("transactions of client {name} are lost, or were done twice"),
        );
        certain += done.0;
        open += done.1;
    }
    report.audit(bank, "at the end").await?;
    let found = count(client, args.keys).await?;
    report.check(found == args.keys, format!("{found} of {} keys are there", args.keys));
    let Status { regions, hosts, .. } = status(client).await?;
    say(begun, format_args!("{certain} transactions, {open} of unknown outcome, {} audits", report.audits))?;
    say(begun, format_args!("{found} keys in {} regions on {} hosts", regions.len(), hosts.len()))?;
    for wrong in &report.wrong {
        say(begun, format_args!("WRONG: {wrong}"))?;
    }
    say(begun, if report.wrong.is_empty() { "nothing is lost" } else { "the store has lost data" })?;
    Ok(if report.wrong.is_empty() { Exit::Done } else { Exit::Negative })
}

fn pair(number: u64) -> (Vec<u8>, Vec<u8>) {
    (format!("key{number:08}").into_bytes(), format!("value of key {number}").into_bytes())
}

async fn import(client: Client<TokioRuntime, Grpc>, keys: u64) -> Result<()> {
    let import = async |importer: u64| {
        let first = (importer * PAIRS_AT_ONCE..keys).step_by((IMPORTERS * PAIRS_AT_ONCE) as usize);
        for from in first {
            let pairs = (from..keys.min(from + PAIRS_AT_ONCE)).map(pair);
            client.put_all(pairs.map(|(key, value)| (key, Some(value))).collect()).await?;
        }
        Ok::<_, Failure>(())
    };
    try_join_all((0..IMPORTERS).map(import)).await.map(drop)
}

/// How many of the imported keys are there, with their values.
async fn count(client: &Client<TokioRuntime, Grpc>, keys: u64) -> Result<u64> {
    let found = client.scan(b"key", b"kez", usize::MAX).await?;
    let is_right = |(number, found): &(u64, (Vec<u8>, Vec<u8>))| *found == pair(*number);
    Ok((0..keys).zip(found).filter(is_right).count() as u64)
}

async fn until(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let still_waiting = || Failure::negative(format!("still waiting for {what}"));
    poll(TIMEOUT, POLL_INTERVAL, async || condition().await?.then_some(()).ok_or_else(still_waiting)).await
}
