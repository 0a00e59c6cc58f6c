//! The in-memory log, state machine and network, with one planted bug.

use std::io;
use std::sync::Arc;

use openconsensus::wire::Body;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, CommandGuard, Entries, HardState, Index, InstallSnapshot,
    InstallSnapshotResponse, LogId, LogState, Message, NetworkError, Payload, RaftLogStorage, RaftNetwork,
    RaftStateMachine, Receiver, Sessions, Snapshot, SnapshotMeta, SnapshotStream,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{KvDisk, MemLog, MemLogReader, MemStateMachine};
use openconsensus_tests::conformance::{
    KvSamples, LogStorageFactory, NetworkFactory, Samples, Started, StateMachineFactory,
};
use openconsensus_tests::sim_runtime::SimRuntime;
use openconsensus_tests::{FaultyLog, MemNetwork, MemNetworkNode, StoreFaults};

use super::Bug;
use crate::memstore::{contents, kv_samples};

pub(super) struct Parts {
    pub(super) bug: Bug,
    pub(super) runtime: SimRuntime,
    pub(super) network: MemNetwork<Kv>,
    pub(super) disk: StoreFaults,
    pub(super) machine: fn(&KvDisk) -> MemStateMachine,
}

pub(super) struct Broken<T>(Bug, T);

kv_samples!(Parts);

impl LogStorageFactory<Kv> for Parts {
    type Disk = MemLog<Kv>;
    type Log = FaultyLog<Broken<MemLog<Kv>>>;

    fn disk(&self) -> MemLog<Kv> {
        MemLog::new()
    }

    async fn open(&self, disk: &MemLog<Kv>) -> io::Result<Self::Log> {
        Ok(FaultyLog::new(Broken(self.bug, disk.clone()), self.disk.clone()))
    }
}

impl RaftLogStorage<Kv> for Broken<MemLog<Kv>> {
    type Reader = MemLogReader<Kv>;

    fn reader(&self) -> Self::Reader {
        self.1.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        let mut state = self.1.load().await?;
        match self.0 {
            Bug::LogLosesVote => state.hard_state.voted_for = None,
            Bug::LogLosesPurge => state.purged = LogId::ZERO,
            Bug::LogHasSixDigitKeys => {
                let entries = self.1.entries(state.purged.index + 1..Index::MAX);
                let last = entries.iter().max_by_key(|entry| format!("{:06}", entry.log_id.index));
                state.last = last.map_or(state.purged, |entry| entry.log_id);
            }
            _ => {}
        }
        Ok(state)
    }

    async fn save_hard_state(&mut self, mut state: HardState<Kv>) -> io::Result<()> {
        let first = self.1.state().hard_state.store;
        if matches!(self.0, Bug::LogKeepsFirstStoreId) && !first.is_none() {
            state.store = first;
        }
        self.1.save_hard_state(state).await
    }

    async fn append(&mut self, mut entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        match self.0 {
            Bug::LogLoses(loss) => alter(&mut entries, &|payload| loss.apply_to_payload(payload)),
            Bug::LogLosesSession => alter(&mut entries, &lose_session),
            _ => {}
        }
        self.1.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        if matches!(self.0, Bug::LogIgnoresTruncation) { Ok(()) } else { self.1.truncate(from).await }
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.1.purge(upto).await
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

impl StateMachineFactory<Kv> for Parts {
    type Disk = KvDisk;
    type Machine = Broken<MemStateMachine>;

    fn disk(&self) -> KvDisk {
        KvDisk::new()
    }

    async fn open(&self, disk: &KvDisk) -> io::Result<Self::Machine> {
        Ok(Broken(self.bug, (self.machine)(disk)))
    }

    async fn contents(&self, machine: &mut Self::Machine) -> io::Result<Vec<u8>> {
        let old_row: &[u8] = if matches!(machine.0, Bug::HasOldRow) { b"old" } else { b"" };
        Ok([&contents(&machine.1), old_row].concat())
    }
}

impl RaftStateMachine<Kv> for Broken<MemStateMachine> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        let mut state = self.1.applied_state().await?;
        if let Bug::AppliedStateLoses(loss) = self.0 {
            loss.apply(&mut state.membership.membership);
        }
        Ok(state)
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        match self.0 {
            Bug::NoneWithoutSessions => Ok(None),
            Bug::StateLosesSessions => Ok(Some(Sessions::default())),
            _ => self.1.sessions().await,
        }
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let mut responses = self.1.apply(batch).await?;
        if matches!(self.0, Bug::StateReversesResponses) {
            responses.reverse();
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.1.build_snapshot()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        let mut snapshot = self.1.current_snapshot().await?;
        if let (Bug::SnapshotLoses(loss), Some(snapshot)) = (self.0, &mut snapshot) {
            loss.apply(&mut snapshot.meta.membership.membership);
        }
        Ok(snapshot)
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.1.install_snapshot(snapshot).await?;
        if matches!(self.0, Bug::InstallKeepsOldRow) {
            self.0 = Bug::HasOldRow;
        }
        Ok(())
    }
}

impl NetworkFactory<Kv> for Parts {
    type Runtime = SimRuntime;
    type Network = Broken<MemNetworkNode<Kv>>;
    type Endpoint = u64;

    fn runtime(&self) -> SimRuntime {
        self.runtime.clone()
    }

    async fn start(
        &self,
        id: u64,
        _: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Self::Network, u64> {
        self.network.connect_receiver(id, receiver);
        Started { network: Broken(self.bug, self.network.node(id)), node: self.node(id), endpoint: id }
    }

    async fn stop(&self, id: u64) {
        self.network.disconnect(id);
    }
}

impl RaftNetwork<Kv> for Broken<MemNetworkNode<Kv>> {
    fn send(&self, peer: u64, node: Option<&String>, mut messages: Vec<Message<Kv>>) {
        for message in &mut messages {
            match (self.0, &mut message.body) {
                (Bug::NetworkNeedsAddress, _) if node.is_none() => return,
                (Bug::NetworkDropsChanges, Body::ChangeRequest { .. }) => return,
                (Bug::NetworkDropsLargeAppends, Body::Append { entries, .. })
                    if 800_000 < entries.size_bytes() =>
                {
                    return;
                }
                (Bug::AppendLoses(loss), Body::Append { entries, .. }) => {
                    alter(entries, &|payload| loss.apply_to_payload(payload));
                }
                (Bug::ForwardingLosesSession, Body::WriteRequest { commands, .. }) => {
                    alter(commands, &lose_session)
                }
                (Bug::ForwardingLosesCommand, Body::WriteRequest { commands, .. }) => {
                    alter(commands, &|payload| *payload = Payload::Command(Command::Batch(Vec::new())));
                }
                (Bug::NetworkLosesReadIndex, Body::ReadResponse { index, .. }) => *index = 0,
                _ => {}
            }
        }
        self.1.send(peer, node, messages);
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &String,
        mut request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        if let Bug::TransferLoses(loss) = self.0 {
            loss.apply(&mut request.meta.membership.membership);
        }
        let transfer: BoxFuture<'static, _> = Box::pin(self.1.send_snapshot(peer, node, request, data));
        transfer
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

fn alter(entries: &mut Entries<Kv>, change: &dyn Fn(&mut Payload<Kv>)) {
    let mut copies: Vec<_> = entries.iter().cloned().collect();
    copies.iter_mut().for_each(|entry| change(&mut entry.payload));
    *entries = copies.into();
}

fn lose_session(payload: &mut Payload<Kv>) {
    if let Payload::InSession(in_session) = payload {
        *payload = Payload::Command(in_session.command.clone());
    }
}
