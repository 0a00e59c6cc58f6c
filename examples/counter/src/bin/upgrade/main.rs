//! A rolling upgrade to try by hand: one node of an application, at release `v1` or `v2`. It reads commands
//! from standard input.
//!
//! ```text
//! cargo run -p counter --bin upgrade -- v1 1 upgrade-data/1 127.0.0.1:7601
//! cargo run -p counter --bin upgrade -- v1 2 upgrade-data/2 127.0.0.1:7602
//! ```
//!
//! On the first, enter `bootstrap`, `join 2 127.0.0.1:7602` and `add 5`. Restart the nodes as `v2`, one at a
//! time, and try `version` and `multiply 2` after each.

mod releases;

use std::time::Duration;

use anyhow::{Context, bail};
use openconsensus::{Config, MessagePackCodec, Raft, TokioRuntime};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::{Identity, StateReader, StoresBuilder};
use openconsensus_wal::WalOptions;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

use releases::{Release, TOTAL, V1, V2};

const USAGE: &str = "usage: upgrade v1|v2 ID DIRECTORY HOST:PORT";
const COMMANDS: &str =
    "bootstrap, join ID HOST:PORT, add N, multiply N (v2 only), get, version, lead, compact, peers";

struct Node<R: Release> {
    raft: Raft<R>,
    network: GrpcNetwork<R, MessagePackCodec>,
    reader: StateReader<R>,
    address: String,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [release, id, dir, address] = &arguments[..] else { bail!(USAGE) };
    let id = id.parse().context(USAGE)?;
    match release.as_str() {
        "v1" => serve(V1, id, dir, address).await,
        "v2" => serve(V2, id, dir, address).await,
        _ => bail!(USAGE),
    }
}

async fn serve<R: Release>(release: R, id: u64, dir: &str, address: &str) -> anyhow::Result<()> {
    let server = GrpcServer::bind(address).await?;
    let network = GrpcNetwork::new(GrpcConfig::new("upgrade"), id)?;
    let (identity, wal) =
        (Identity::new("upgrade", id), WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() });
    let (log, state) = StoresBuilder::with_codec(dir, &identity, MessagePackCodec).wal(wal).open(release)?;
    let reader = state.reader();
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
    let serving = server.serve(network.service(raft.clone()), None);
    let node = Node { raft, network, reader, address: address.to_owned() };
    println!("node {id} is ready");

    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        println!("{}", node.execute(&line).await.unwrap_or_else(|error| format!("error: {error}")));
    }
    // A leader transfers leadership first, so that writes need not wait for an election.
    if let Err(error) = node.raft.leave().await {
        eprintln!("no leadership transfer: {error}");
    }
    serving.shutdown().await;
    Ok(())
}

impl<R: Release> Node<R> {
    async fn execute(&self, line: &str) -> anyhow::Result<String> {
        let raft = &self.raft;
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["bootstrap"] => raft.initialize([(raft.id(), self.address.clone())].into()).await?,
            ["join", id, address] => {
                raft.add_learner(id.parse()?, address.into(), Some(Duration::from_secs(30))).await?;
                raft.promote([id.parse()?]).await?;
            }
            ["lead"] => _ = raft.transfer_leadership(Some(raft.id())).await?,
            ["compact"] => _ = raft.purge_log(raft.snapshot().await?.last.index).await?,
            ["version"] => {
                let (supported, in_use) = (raft.schema_version().await?, raft.schema_version_in_use());
                return Ok(format!("supported {supported}, in use {in_use}"));
            }
            ["get"] => {
                raft.read().await?;
                let total = self.reader.view()?.open_table(TOTAL)?.get_owned(())?;
                return Ok(total.map_or(0, |total| total.value()).to_string());
            }
            ["peers"] => return Ok(self.peers()),
            [verb, number] => {
                let command = R::parse(verb, number.parse()?).context(COMMANDS)?;
                return Ok(raft.session().write(&command).await?.to_string());
            }
            _ => bail!(COMMANDS),
        }
        Ok("ok".into())
    }

    /// The leader's view of its followers.
    fn peers(&self) -> String {
        let metrics = self.raft.metrics().latest();
        let peers = metrics.peers.iter().map(|(id, peer)| match self.network.last_error(*id) {
            _ if peer.active => format!("{id} active"),
            Some(error) => format!("{id} inactive ({error})"),
            None => format!("{id} inactive"),
        });
        peers.collect::<Vec<_>>().join(", ")
    }
}
