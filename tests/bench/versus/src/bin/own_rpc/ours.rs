//! A node of openconsensus on `ByteNetwork`, with default settings.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openconsensus::{
    ByteForm, ByteNetwork, ByteTransport, CommandGuard, Config, Entries, EntryCodec, HardState, Index, LogId,
    LogState, MessagePackCodec, MessagePackOptions, PostcardCodec, Raft, RaftLogStorage, RoleName, Session,
    TokioRuntime, TypeConfig,
};
use openconsensus_bench::Failure;
use openconsensus_memstore::{MemLog, MemLogReader};
use openconsensus_versus::ours::Counter;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::http::Http;
use crate::journal::Journal;
use crate::load::Writer;
use crate::node::{Applied, Node, Setup};
use crate::tail::Tail;

/// The types of a node for one [`Format`](crate::cases::Format).
///
/// Nodes have real addresses, because a caller's address counts towards the bytes of its calls.
pub(crate) trait Types:
    TypeConfig<Command = Command, Response = u64, NodeId = u64, Node = String> + Send + Sync
{
    type Codec: EntryCodec<Self>;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Postcard;

impl TypeConfig for Postcard {
    type Command = Command;
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Command) -> u64 {
        command.size()
    }
}

impl Types for Postcard {
    type Codec = PostcardCodec;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessagePack;

impl TypeConfig for MessagePack {
    type Command = Command;
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    /// As the supplied stores do by default.
    fn command_bytes(command: &Command) -> u64 {
        MessagePackOptions::default().encoded_bytes(command).unwrap_or(0)
    }
}

impl Types for MessagePack {
    type Codec = MessagePackCodec;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Mode {
    /// Replaces the default.
    pub(crate) election_timeout_ms: Option<u64>,
    /// Each client writes in a session of its own.
    pub(crate) has_sessions: bool,
}

pub(crate) struct Ours<C: Types> {
    raft: Raft<C>,
    network: ByteNetwork<C, C::Codec>,
    session: Option<Session<C>>,
}

pub(crate) async fn start<C: Types>(
    setup: &Setup,
    mode: Mode,
    journal: Option<Journal>,
    applied: &Applied,
) -> Result<Ours<C>, Failure> {
    let defaults = Config::default();
    let election_timeout_ms = mode.election_timeout_ms.unwrap_or(defaults.election_timeout_ms);
    let config = Config { election_timeout_ms, ..defaults };
    let network: ByteNetwork<C, C::Codec> = ByteNetwork::new(
        TokioRuntime,
        Http::new(),
        "benchmark",
        setup.id,
        setup.addresses[&setup.id].clone(),
    );
    let log = Log { memory: MemLog::new(), tail: Tail::new(setup.case.payload_bytes), journal };
    // By default a state machine may block, so it applies in a task, as that of openraft does.
    let counter = Counter::<C>::adding_to(applied.count.clone())
        .with_checksum(applied.checksum.clone())
        .with_sessions(mode.has_sessions.then_some(openconsensus_versus::session_rows::Keeping::Rows))
        .may_block(true);
    let raft = Raft::<C>::start(setup.id, config, TokioRuntime, network.clone(), log, counter).await?;
    network.attach(&raft);
    Ok(Ours { session: mode.has_sessions.then(|| raft.session()), raft, network })
}

impl<C: Types> Writer for Ours<C> {
    fn for_client(self: Arc<Self>) -> Arc<Self> {
        if self.session.is_none() {
            return self;
        }
        let session = Some(self.raft.session());
        Arc::new(Self { raft: self.raft.clone(), network: self.network.clone(), session })
    }

    async fn write(&self, command: Command) -> Result<(), Failure> {
        match &self.session {
            Some(session) => session.write(&command).await?,
            None => self.raft.write(command).await?,
        };
        Ok(())
    }
}

impl<C: Types> Node for Ours<C> {
    async fn initialize(&self, setup: &Setup, first: Command) -> Result<(), Failure> {
        self.raft.initialize(setup.addresses.clone()).await?;
        self.write(first).await?;
        self.raft.wait(Duration::from_secs(10)).role(RoleName::Leader).await?;
        Ok(())
    }

    async fn handle(&self, request: Bytes) -> io::Result<Vec<u8>> {
        self.network.handle(request).await
    }

    fn term(&self) -> u64 {
        self.raft.metrics().latest().term
    }
}

impl<C: Types> ByteTransport<C> for Http {
    async fn call(&self, _peer: u64, address: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(self.post(address, request).await?.into())
    }
}

/// A memory log whose writes also go to the journal, if there is one.
struct Log<C: Types> {
    memory: MemLog<C>,
    tail: Tail<LogId>,
    journal: Option<Journal>,
}

impl<C: Types> Log<C> {
    async fn forget(&mut self, upto: Option<LogId>) -> io::Result<()> {
        let Some(upto) = upto else { return Ok(()) };
        self.memory.purge(upto).await
    }
}

impl<C: Types> RaftLogStorage<C> for Log<C> {
    type Reader = MemLogReader<C>;

    fn reader(&self) -> Self::Reader {
        self.memory.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        self.memory.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode::<C>(&state)?).await?;
        }
        self.memory.save_hard_state(state).await
    }

    /// The node merges the entries that arrive during an fsync into its next append.
    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            // Without the checksum of the byte form, since the log of openraft has none either.
            journal
                .write_parts(entries.encoded::<C::Codec>().map_err(io::Error::other)?.into_parts())
                .await?;
        }
        let old = entries.last().and_then(|last| self.tail.append(last.index, last));
        self.memory.append(entries, commit).await?;
        self.forget(old).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(from.to_le_bytes().to_vec()).await?;
        }
        self.memory.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode::<C>(&upto)?).await?;
        }
        let old = self.tail.purge(upto.index);
        self.forget(old).await
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }
}

fn encode<C: Types>(value: &impl ByteForm<C>) -> io::Result<Vec<u8>> {
    value.to_bytes::<C::Codec>()
}
