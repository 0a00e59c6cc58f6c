//! A state machine that does as little as one with sessions can.

use std::future::ready;
use std::io;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, GroupId, Groups, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
    TypeConfig,
};
use openconsensus_memstore::MemLog;
use openconsensus_versus::load::Payload;
use openconsensus_versus::session_rows::{Keeping, SessionRows};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl TypeConfig for Types {
    type Command = Payload;
    type Response = String;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Payload) -> u64 {
        command.0.len() as u64
    }
}

/// Gives the same response to each command, and keeps only the sessions.
pub(crate) struct Echo {
    response: String,
    applied: AppliedState<Types>,
    session_rows: SessionRows<Types>,
    snapshot: Option<SnapshotMeta<Types>>,
}

impl Echo {
    pub(crate) fn new(response_bytes: u32, keeping: Keeping) -> Self {
        let (response, session_rows) = ("r".repeat(response_bytes as usize), SessionRows::new(keeping));
        Self { response, applied: AppliedState::default(), session_rows, snapshot: None }
    }
}

impl RaftStateMachine<Types> for Echo {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Types>> {
        Ok(self.applied.clone())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Types>>> {
        self.session_rows.load().map(Some)
    }

    async fn apply(&mut self, batch: ApplyBatch<Types>) -> io::Result<Vec<String>> {
        self.applied = batch.applied_state().clone();
        let responses: Vec<String> = batch.commands().map(|_| self.response.clone()).collect();
        self.session_rows.store(&batch, &responses)?;
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Types>>> {
        self.session_rows.encode();
        Box::pin(ready(Ok(self.snapshot.insert(SnapshotMeta::of(&self.applied, None)).clone())))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Types>>> {
        let data = || openconsensus::snapshot_stream(futures::stream::empty());
        Ok(self.snapshot.clone().map(|meta| Snapshot { meta, data: data() }))
    }

    async fn install_snapshot(&mut self, _snapshot: Snapshot<Types>) -> io::Result<()> {
        Err(io::Error::other("this benchmark sends no snapshots"))
    }
}

/// The stores of a host.
pub(crate) struct EchoGroups;

impl Groups<Types> for EchoGroups {
    type Log = MemLog<Types>;
    type StateMachine = Echo;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _group: GroupId, _id: u64) -> io::Result<(MemLog<Types>, Echo)> {
        Ok((MemLog::new(), Echo::new(0, Keeping::Rows)))
    }

    async fn remove(&self, _group: GroupId) -> io::Result<()> {
        Ok(())
    }
}
