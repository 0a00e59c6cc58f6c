//! One node of a minimal durable key-value store, which reads commands from standard input. Start three, in
//! separate terminals:
//!
//! ```text
//! cargo run -p counter --bin minimal_kv -- 1 kv-data/1 1=127.0.0.1:7501,2=127.0.0.1:7502,3=127.0.0.1:7503
//! cargo run -p counter --bin minimal_kv -- 2 kv-data/2 1=127.0.0.1:7501,2=127.0.0.1:7502,3=127.0.0.1:7503
//! cargo run -p counter --bin minimal_kv -- 3 kv-data/3 1=127.0.0.1:7501,2=127.0.0.1:7502,3=127.0.0.1:7503
//! ```
//!
//! Then `put KEY VALUE`, `delete KEY`, `get KEY`, `list` and `status`; the end of the input stops the node.
//! Kill any of them, and start it again.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use openconsensus::{
    ApplyBatch, Config, InitializeError, JoinError, PostcardCodec, Raft, Session, TokioRuntime, TypeConfig,
};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{
    Application, BoxError, Identity, StateReader, StateTable, StoresBuilder, Transaction,
};
use openconsensus_wal::WalOptions;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

/// What is replicated.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Change {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Store;

impl TypeConfig for Store {
    type Command = Change;
    /// What was there before.
    type Response = Option<String>;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Change) -> u64 {
        64 + match command {
            Change::Put { key, value } => key.len() + value.len(),
            Change::Delete { key } => key.len(),
        } as u64
    }
}

const PAIRS: TableDefinition<&str, &str> = TableDefinition::new("pairs");

impl Application<Self> for Store {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(PAIRS)]
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<Option<String>>, BoxError> {
        let mut pairs = transaction.open_table(PAIRS)?;
        let mut responses = Vec::new();
        for (_, change) in batch.commands() {
            let before = match change {
                Change::Put { key, value } => pairs.insert(&**key, &**value)?,
                Change::Delete { key } => pairs.remove(&**key)?,
            };
            responses.push(before.map(|value| value.value().to_owned()));
        }
        Ok(responses)
    }
}

const USAGE: &str = "usage: minimal_kv ID FOLDER ID=HOST:PORT,ID=HOST:PORT,...";

/// The nodes of a list like `1=127.0.0.1:7501,2=127.0.0.1:7502`.
fn parse_nodes(list: &str) -> anyhow::Result<BTreeMap<u64, String>> {
    let mut nodes = BTreeMap::new();
    for node in list.split(',') {
        let (id, address) = node.split_once('=').context(USAGE)?;
        nodes.insert(id.parse().context(USAGE)?, address.to_owned());
    }
    Ok(nodes)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, folder, nodes] = &arguments[..] else { bail!(USAGE) };
    let (id, nodes): (u64, _) = (id.parse().context(USAGE)?, parse_nodes(nodes)?);
    let address = nodes.get(&id).context("this node is not in the list")?;

    let (server, grpc) = (GrpcServer::bind(address).await?, GrpcConfig::new("minimal"));
    server.check(&grpc)?;
    let network = GrpcNetwork::<Store, PostcardCodec>::new(grpc, id)?;
    // The log preallocates two segments, of 64 MiB each by default.
    let wal = WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() };
    let (log, state) = StoresBuilder::with_codec(folder, &Identity::new("minimal", id), PostcardCodec)
        .wal(wal)
        .open(Store)?;
    let reader = state.reader();
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
    let serving = server.serve(network.service(raft.clone()), None);
    if nodes.keys().next() == Some(&id) {
        tokio::spawn(begin(raft.clone(), nodes));
    }
    println!("node {id} is ready");

    let session = raft.session();
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match answer(&raft, &session, &reader, &line).await {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error: {error}"),
        }
    }
    serving.shutdown().await;
    raft.shutdown().await;
    Ok(())
}

/// Begins the cluster as soon as all of its nodes run. On later starts nothing is left to do.
async fn begin(raft: Raft<Store>, nodes: BTreeMap<u64, String>) {
    loop {
        match raft.initialize(nodes.clone()).await {
            Err(InitializeError::Join(JoinError::Silent { .. })) => {}
            Ok(()) | Err(InitializeError::AlreadyInitialized { .. } | InitializeError::Fatal(_)) => return,
            // It has begun, and the others will vote when they have the log.
            Err(InitializeError::Incomplete { .. }) => return,
            Err(error) => return eprintln!("error: {error}"),
        }
    }
}

/// Carries out a line of the input. The session repeats a change until there is an answer: also if the leader
/// dies meanwhile, it happens once.
async fn answer(
    raft: &Raft<Store>,
    session: &Session<Store>,
    reader: &StateReader<Store>,
    line: &str,
) -> anyhow::Result<String> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let change = match &words[..] {
        [put, key, value] if put == "put" => Change::Put { key: key.clone(), value: value.clone() },
        [delete, key] if delete == "delete" => Change::Delete { key: key.clone() },
        [get, key] if get == "get" => {
            raft.read().await?;
            let value = reader.view()?.open_table(PAIRS)?.get(&**key)?.map(|value| value.value().to_owned());
            return Ok(value.unwrap_or("(none)".into()));
        }
        [list] if list == "list" => {
            raft.read().await?;
            let pairs = reader.view()?.open_table(PAIRS)?;
            let pairs = pairs
                .iter()?
                .map(|pair| pair.map(|(key, value)| format!("{}={}", key.value(), value.value())));
            return Ok(pairs.collect::<Result<Vec<_>, _>>()?.join(" "));
        }
        [status] if status == "status" => {
            let metrics = raft.metrics().latest();
            return Ok(format!(
                "{} in term {}, applied {}",
                metrics.role, metrics.term, metrics.applied.index
            ));
        }
        _ => bail!("put KEY VALUE, delete KEY, get KEY, list or status"),
    };
    Ok(session.write(&change).await?.unwrap_or("(none)".into()))
}
