//! One node, which executes the commands on its standard input and exits when that ends.

use std::{io, time::Duration};

use anyhow::{Context, Result, bail};
use openconsensus::{ByteNetwork, Config, Raft, Session, TokioRuntime};
use sqlite_cluster::tcp::{Tcp, serve};
use sqlite_cluster::{App, Put, log::Log, state::State};

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let args: Vec<_> = std::env::args().collect();
    let [_, id, address, dir] = &args[..] else { bail!("usage: sqlite-cluster ID ADDRESS DIRECTORY") };
    let id = id.parse().context("ID must be a number")?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    let (log, state) = (Log::open(dir.as_ref())?, State::open(dir.as_ref())?);
    let network = ByteNetwork::new(TokioRuntime, Tcp::default(), "example", id, address.clone());
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state.clone()).await?;
    network.attach(&raft);
    tokio::spawn(serve(listener, network));
    let session = raft.session();
    // This blocks only the main thread, which runs no task of the node.
    for line in io::stdin().lines() {
        match tokio::time::timeout(Duration::from_secs(30), execute(&raft, &session, &state, &line?)).await {
            Ok(result) => println!("{}", result.unwrap_or_else(|error| format!("error: {error}"))),
            Err(_) => println!("error: timed out; the outcome is unknown"),
        }
    }
    raft.shutdown().await;
    Ok(())
}

async fn execute(raft: &Raft<App>, session: &Session<App>, state: &State, line: &str) -> Result<String> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["init", ref addresses @ ..] => {
            raft.initialize((1..).zip(addresses.iter().map(ToString::to_string)).collect()).await?;
            "initialized".into()
        }
        ["put", key, value] => {
            format!("version {}", session.write(&Put { key: key.into(), value: value.into() }).await?)
        }
        ["get", key] => {
            raft.read().await?;
            let (value, version) = state.get(key.into()).await?.context("no such key")?;
            format!("{value}, version {version}")
        }
        ["snapshot"] => format!("snapshot at {}", raft.snapshot().await?.last),
        _ => bail!("the commands are: init ADDRESS..., put KEY VALUE, get KEY, snapshot"),
    })
}
