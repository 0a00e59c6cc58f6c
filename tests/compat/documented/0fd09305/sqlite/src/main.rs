//! One node, which executes the commands on its standard input and exits when that ends.

use std::{io, path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use openconsensus::{
    ByteNetwork, Config, Fatal, Raft, RaftStateMachine, Session, TokioRuntime, import_cluster,
};
use sqlite_cluster::http::{Http, serve};
use sqlite_cluster::{App, Codec, Put, log::Log, state::State};

const USAGE: &str = "usage: sqlite-cluster ID ADDRESS DIRECTORY [import | --insecure]";

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [id, address, dir, rest @ ..] = &args[..] else { bail!(USAGE) };
    let id = id.parse().context("ID must be a number")?;
    match rest {
        [] => run(id, address, dir.as_ref(), false).await,
        [word] if word == "--insecure" => run(id, address, dir.as_ref(), true).await,
        [word] if word == "import" => import(id, address, dir.as_ref()).await,
        _ => bail!(USAGE),
    }
}

/// Creates a cluster of one node, whose state is the existing database in `dir`.
async fn import(id: u64, address: &str, dir: &Path) -> Result<()> {
    let bytes = dir.join("state.db").metadata().map_or(0, |file| file.len());
    ensure!(0 < bytes, "there is no state.db in {}, or it is empty", dir.display());
    import_cluster(id, address.to_owned(), TokioRuntime, Log::open(dir)?, State::open(dir)?).await?;
    println!("imported");
    Ok(())
}

async fn run(id: u64, address: &str, dir: &Path, is_insecure: bool) -> Result<()> {
    let listener = tokio::net::TcpListener::bind(address).await.context(format!("cannot bind {address}"))?;
    ensure!(
        is_insecure || listener.local_addr()?.ip().is_loopback(),
        "any machine that reaches {address} could act as a node: use 127.0.0.1, or --insecure on a trusted network"
    );
    let log = Log::open(dir)?;
    let mut state = State::open(dir)?;
    if state.applied_state().await?.last_applied.index == 0 && state.has_rows().await? {
        bail!("state.db has rows that are in no log: import it on one node, and start the others empty");
    }
    let network: ByteNetwork<App, Codec> =
        ByteNetwork::new(TokioRuntime, Http::default(), "example", id, address.to_owned());
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state.clone()).await?;
    network.attach(&raft);
    tokio::spawn(serve(listener, network));
    tokio::spawn(exit_on_failure(raft.stopped()));

    let session = raft.session();
    // This blocks only the main thread, which runs no task of the node.
    for line in io::stdin().lines() {
        match tokio::time::timeout(Duration::from_secs(30), execute(&raft, &session, &state, &line?)).await {
            Ok(result) => println!("{}", result.unwrap_or_else(|error| format!("error: {error}"))),
            Err(_) => println!("error: timed out; the outcome is unknown"),
        }
    }
    match raft.leave().await {
        Ok(_) => {}
        Err(openconsensus::TransferError::Fatal(reason)) => bail!(reason),
        Err(error) => eprintln!("stopped without a successor: {error}"),
    }
    Ok(())
}

/// A node stops by itself if one of its stores fails.
async fn exit_on_failure(stopped: impl Future<Output = Fatal>) {
    let reason = stopped.await;
    if !matches!(reason, Fatal::Stopped) {
        eprintln!("{reason}");
        std::process::exit(1);
    }
}

async fn execute(raft: &Raft<App>, session: &Session<App>, state: &State, line: &str) -> Result<String> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["put", key, value] => {
            format!("version {}", session.write(&Put { key: key.into(), value: value.into() }).await?)
        }
        ["get", key] => {
            raft.read().await?;
            let (value, version) = state.get(key.into()).await?.context("no such key")?;
            format!("{value}, version {version}")
        }
        ["init", ref addresses @ ..] => {
            raft.initialize((1..).zip(addresses.iter().map(ToString::to_string)).collect()).await?;
            "initialized".into()
        }
        ["add", id, address] => {
            let id = id.parse()?;
            raft.read().await?; // waits for the election after a start
            raft.add_learner(id, address.into(), Some(Duration::from_secs(20))).await?;
            raft.promote([id]).await?;
            format!("node {id} votes")
        }
        ["remove", id] => {
            let change = openconsensus::MembershipChange::Remove([id.parse()?].into());
            raft.change_membership(change, None).await?;
            format!("node {id} is removed")
        }
        ["compare"] => {
            let comparison = raft.compare_replicas(Duration::from_secs(20)).await?;
            eprintln!("{comparison}");
            format!("equal: {}", comparison.is_consistent())
        }
        ["snapshot"] => format!("snapshot at {}", raft.snapshot().await?.last),
        _ => bail!(
            "the commands are: put KEY VALUE, get KEY, init ADDRESS..., add ID ADDRESS, remove ID, compare, snapshot"
        ),
    })
}
