//! A node of openconsensus on `ByteNetwork`, with default settings.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openconsensus::{
    ByteForm, ByteNetwork, ByteTransport, Config, Entries, HardState, Index, LogId, LogState, PostcardCodec,
    Raft, RaftLogStorage, RoleName, TokioRuntime, TypeConfig,
};
use openconsensus_bench::Failure;
use openconsensus_memstore::{MemLog, MemLogReader};
use openconsensus_versus::load::Payload;
use openconsensus_versus::ours::Counter;

use crate::http::Http;
use crate::journal::Journal;
use crate::node::{Applied, Node, Setup};

/// Nodes have real addresses, because a caller's address counts towards the bytes of its calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Types;

impl TypeConfig for Types {
    type Command = Payload;
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Payload) -> u64 {
        command.0.len() as u64
    }
}

pub(crate) struct Ours {
    raft: Raft<Types>,
    network: ByteNetwork<Types, PostcardCodec>,
}

pub(crate) async fn start(
    setup: &Setup,
    election_timeout_ms: Option<u64>,
    journal: Option<Journal>,
    applied: &Applied,
) -> Result<Ours, Failure> {
    let defaults = Config::default();
    let election_timeout_ms = election_timeout_ms.unwrap_or(defaults.election_timeout_ms);
    let config = Config { election_timeout_ms, ..defaults };
    let network: ByteNetwork<Types, PostcardCodec> = ByteNetwork::new(
        TokioRuntime,
        Http::new(),
        "benchmark",
        setup.id,
        setup.addresses[&setup.id].clone(),
    );
    let log = Log { memory: MemLog::new(), journal };
    // By default a state machine may block, so it applies in a task, as that of openraft does.
    let counter = Counter::<Types>::adding_to(applied.count.clone())
        .with_checksum(applied.checksum.clone())
        .may_block(true);
    let raft = Raft::<Types>::start(setup.id, config, TokioRuntime, network.clone(), log, counter).await?;
    network.attach(&raft);
    Ok(Ours { raft, network })
}

impl Node for Ours {
    async fn initialize(&self, setup: &Setup, first: Payload) -> Result<(), Failure> {
        self.raft.initialize(setup.addresses.clone()).await?;
        self.write(first).await?;
        self.raft.wait(Duration::from_secs(10)).role(RoleName::Leader).await?;
        Ok(())
    }

    async fn write(&self, command: Payload) -> Result<(), Failure> {
        self.raft.write(command).await?;
        Ok(())
    }

    async fn handle(&self, request: Bytes) -> io::Result<Vec<u8>> {
        self.network.handle(request).await
    }

    fn term(&self) -> u64 {
        self.raft.metrics().latest().term
    }
}

impl ByteTransport<Types> for Http {
    async fn call(&self, _peer: u64, address: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(self.post(address, request).await?.into())
    }
}

/// A memory log whose writes also go to the journal, if there is one.
struct Log {
    memory: MemLog<Types>,
    journal: Option<Journal>,
}

impl RaftLogStorage<Types> for Log {
    type Reader = MemLogReader<Types>;

    fn reader(&self) -> Self::Reader {
        self.memory.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<Types>> {
        self.memory.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<Types>) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(&state)?).await?;
        }
        self.memory.save_hard_state(state).await
    }

    /// The node merges the entries that arrive during an fsync into its next append.
    async fn append(&mut self, entries: Entries<Types>, commit: Index) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(&entries)?).await?;
        }
        self.memory.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(from.to_le_bytes().to_vec()).await?;
        }
        self.memory.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(&upto)?).await?;
        }
        self.memory.purge(upto).await
    }
}

fn encode(value: &impl ByteForm<Types>) -> io::Result<Vec<u8>> {
    value.to_bytes::<PostcardCodec>()
}
