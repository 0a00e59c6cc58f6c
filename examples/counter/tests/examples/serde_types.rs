//! Ordinary serde types on a durable cluster: each works, or is rejected before it is appended.

use std::assert_matches;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use futures::StreamExt;
use openconsensus::{
    ApplyBatch, Condition, Config, EntryCodec, InitializeError, MessagePackCodec, PostcardCodec, Raft,
    Schema, SessionWrite, TokioRuntime, TypeConfig, WriteError,
};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{
    Application, BoxError, Identity, StateReader, StateTable, StoresBuilder, Transaction,
};
use openconsensus_wal::WalOptions;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::free_ports;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Text(String),
    Cached(u8, #[serde(skip)] u8),
    Labels(HashMap<u8, u8>),
    Document(Value),
    OfVersion(u32),
    #[serde(skip)]
    Local,
    Deposit(u64),
    Withdraw(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Journal;

impl TypeConfig for Journal {
    type Command = Command;
    type Response = Value;
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("journal", 1..=3);

    fn command_version(command: &Command) -> u32 {
        if let Command::OfVersion(version) = command { *version } else { 1 }
    }

    /// Far too low for long texts.
    fn command_bytes(_: &Command) -> u64 {
        8
    }
}

const APPLIED: TableDefinition<u64, &str> = TableDefinition::new("applied");
const MESSAGE_BYTES: u64 = 8192;

impl Application<Self> for Journal {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(APPLIED)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<Value>, BoxError> {
        let mut table = transaction.open_table(APPLIED)?;
        let responses = batch.commands().map(|(stamp, command)| {
            let text = match command {
                Command::Labels(labels) => format!("{} labels", labels.len()),
                Command::Cached(stored, skipped) => format!("{stored} and {skipped}"),
                command => format!("{command:?}"),
            };
            table.insert(stamp.log_id.index, &*text)?;
            Ok(json!({ "index": stamp.log_id.index }))
        });
        responses.collect()
    }
}

struct Cluster(Vec<(Raft<Journal>, StateReader<Journal>, Serving)>);

impl Cluster {
    async fn start<K: EntryCodec<Journal> + Copy>(codec: K, dir: &Path, port: u16, size: u64) -> Self {
        let nodes: BTreeMap<_, _> =
            (1..=size).map(|id| (id, format!("127.0.0.1:{}", u64::from(port) + id))).collect();
        let mut running = Vec::new();
        for (&id, address) in &nodes {
            let grpc = GrpcConfig {
                message_bytes_max: MESSAGE_BYTES,
                snapshot_chunk_bytes: 1024,
                ..GrpcConfig::new("test")
            };
            let network = GrpcNetwork::<Journal, K>::new(grpc, id).unwrap();
            let (dir, identity) = (dir.join(id.to_string()), Identity::new("test", id));
            let wal = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
            let (log, state) =
                StoresBuilder::with_codec(dir, &identity, codec).wal(wal).open(Journal).unwrap();
            let reader = state.reader();
            // Long enough that a busy machine causes no election.
            let config = Config { election_timeout_ms: 5000, ..Config::default() };
            let raft = Raft::start(id, config, TokioRuntime, network.clone(), log, state).await.unwrap();
            let server = GrpcServer::bind(address).await.unwrap();
            running.push((raft.clone(), reader, server.serve(network.service(raft), None)));
        }
        running[0].0.skip_start_wait();
        match running[0].0.initialize(nodes).await {
            Err(InitializeError::AlreadyInitialized { .. }) => running[0].0.campaign().unwrap(),
            result => result.unwrap(),
        }
        running[0].0.read().await.unwrap();
        Self(running)
    }

    fn leader(&self) -> &Raft<Journal> {
        &self.0[0].0
    }

    /// Stops the nodes, and returns what each of them has applied.
    async fn finish(self) -> Vec<String> {
        let mut all: Vec<Vec<String>> = Vec::new();
        for (raft, reader, _) in &self.0 {
            raft.read().await.unwrap();
            let table = reader.view().unwrap().open_table(APPLIED).unwrap();
            all.push(table.iter().unwrap().map(|row| row.unwrap().1.value().to_owned()).collect());
        }
        for (raft, _, serving) in self.0 {
            raft.shutdown().await;
            serving.shutdown().await;
        }
        assert!(all.iter().all(|applied| *applied == all[0]), "replicas diverge: {all:?}");
        all.remove(0)
    }
}

/// The errors of every method that writes.
async fn rejections(raft: &Raft<Journal>, command: Command) -> [WriteError<Journal>; 7] {
    let pair = || vec![Command::Text("valid".into()), command.clone()];
    [
        raft.write(command.clone()).await.unwrap_err(),
        raft.try_write(command.clone()).await.unwrap_err(),
        raft.write_if(Condition::Term(raft.metrics().latest().term), command.clone()).await.unwrap_err(),
        raft.write_many(pair()).await.unwrap_err(),
        raft.try_write_many(pair()).await.unwrap_err(),
        raft.session().write(&command).await.unwrap_err(),
        raft.write_stream([command.clone()]).next().await.unwrap().unwrap_err(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn postcard_rejects_what_it_cannot_read_back_and_replicas_agree_on_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(PostcardCodec, dir.path(), free_ports(), 2).await;
    for (raft, ..) in &cluster.0 {
        for (command, cause) in [
            (Command::Deposit(5), "`Deposit(5)` is read back as `Withdraw(5)`"),
            (Command::Document(json!([1])), "serde_json::Value"),
            (Command::Local, "skipped variant"),
        ] {
            for error in rejections(raft, command).await {
                assert_matches!(
                    &error,
                    WriteError::Unencodable { reason } if reason.contains(cause),
                    "{error}"
                );
            }
        }
    }
    let labels = Command::Labels((0..50).map(|n| (n, n)).collect());
    cluster.leader().write_many(vec![Command::Cached(1, 2), labels]).await.unwrap();
    assert_eq!(cluster.finish().await, ["1 and 0", "50 labels"]);
}

/// Writes in a session, restarts the node, and returns the responses to the write and to its retry.
async fn retry_after_restart<K: EntryCodec<Journal> + Copy>(
    codec: K,
    command: Command,
) -> (Value, Result<Value, WriteError<Journal>>) {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports());
    let cluster = Cluster::start(codec, dir.path(), port, 1).await;
    let write = SessionWrite { session: cluster.leader().new_session(), number: 1, oldest_open: 1 };
    let first = cluster.leader().write_in_session(write, command.clone()).await.unwrap();
    cluster.finish().await;
    let cluster = Cluster::start(codec, dir.path(), port, 1).await;
    let retry = cluster.leader().write_in_session(write, command.clone()).await;
    cluster.leader().session().write(&Command::Cached(1, 2)).await.unwrap();
    assert_eq!(cluster.finish().await, [format!("{command:?}"), "1 and 0".into()]);
    (first, retry)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_postcard_cannot_decode_affects_only_its_own_retry() {
    let (_, retry) = retry_after_restart(PostcardCodec, Command::Text("a".into())).await;
    assert_eq!(retry, Err(WriteError::SessionOver));
}

#[tokio::test(flavor = "multi_thread")]
async fn messagepack_keeps_json_commands_and_responses_across_a_restart() {
    let (first, retry) =
        retry_after_restart(MessagePackCodec, Command::Document(json!({ "a": [1, null] }))).await;
    assert_eq!(retry, Ok(first));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_the_network_rejects_a_large_command_and_splits_a_large_append() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(MessagePackCodec, dir.path(), free_ports(), 2).await;
    let text = |bytes: u64| Command::Text("x".repeat(bytes as usize));
    for error in rejections(cluster.leader(), text(MESSAGE_BYTES)).await {
        assert_matches!(error, WriteError::TooLarge { .. }, "{error}");
    }
    cluster.leader().write_many(vec![text(MESSAGE_BYTES - 530); 7]).await.unwrap();
    assert_eq!(cluster.finish().await.len(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_write_waits_for_all_members_to_support_a_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(MessagePackCodec, dir.path(), free_ports(), 3).await;
    let stream = cluster.leader().write_stream([2, 1, 4, 2].map(Command::OfVersion));
    assert_eq!(stream.map(|outcome| outcome.is_ok()).collect::<Vec<_>>().await, [true, true, false, true]);
    let (stopped, _, serving) = cluster.0.pop().unwrap();
    stopped.shutdown().await;
    serving.shutdown().await;
    let noticed = async { while cluster.leader().schema_version().await.unwrap() != 2 {} };
    tokio::time::timeout(std::time::Duration::from_mins(1), noticed).await.unwrap();
    for error in rejections(cluster.leader(), Command::OfVersion(3)).await {
        assert!(error.to_string().contains("version 3, but the schema of node 3 is unknown"), "{error}");
    }
    cluster.leader().write(Command::OfVersion(2)).await.unwrap();
    assert_eq!(cluster.finish().await, [2, 1, 2, 2].map(|version| format!("OfVersion({version})")));
}
