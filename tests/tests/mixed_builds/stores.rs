//! A log and a state machine that every build can open.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Entries, GroupId, Groups, HardState, Index, LogId, LogState,
    PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
    snapshot_stream,
};
use openconsensus_memstore::MemLog;
use openconsensus_tests::{FaultyStateMachine, StoreFaults};
use serde::{Deserialize, Serialize};

use super::builds::{AnyApp, Command, Wire, convert};
use super::oracle::Oracle;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) applied: AppliedState<Wire>,
    pub(super) commands: Vec<Command>,
    pub(super) rows: BTreeMap<[u8; 24], Vec<u8>>,
}

impl State {
    fn sessions<C: AnyApp>(&self) -> io::Result<Sessions<C>> {
        Sessions::load::<PostcardCodec>(self.rows.iter().map(|(key, value)| Ok((*key, value.clone().into()))))
    }
}

/// The durable data of one node, and its state machine. Clones share the data.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) id: u64,
    pub(super) log: MemLog<Wire>,
    pub(super) state: Arc<Mutex<State>>,
    pub(super) snapshot: Arc<Mutex<Option<State>>>,
    pub(super) apply_faults: StoreFaults,
    pub(super) keeps_sessions: bool,
    pub(super) oracle: Arc<Mutex<Oracle>>,
}

impl Disk {
    pub(super) fn state(&self) -> State {
        self.state.lock().unwrap().clone()
    }
}

impl<C: AnyApp> Groups<C> for Disk {
    type Log = Log;
    type StateMachine = FaultyStateMachine<Self>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _: GroupId, _: u64) -> io::Result<(Log, Self::StateMachine)> {
        Ok((Log(self.log.clone()), FaultyStateMachine::new(self.clone(), self.apply_faults.clone())))
    }

    async fn remove(&self, _: GroupId) -> io::Result<()> {
        Err(io::Error::other("no test removes a group"))
    }
}

impl<C: AnyApp> RaftStateMachine<C> for Disk {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        Ok(convert(&self.state().applied))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.keeps_sessions.then(|| self.state().sessions()).transpose()
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<()>> {
        self.oracle.lock().unwrap().applies(self.id, &C::SCHEMA, &convert(batch.entries()));
        let (mut state, responses) = (self.state.lock().unwrap(), vec![(); batch.commands_len()]);
        state.applied = convert(batch.applied_state());
        state.commands.extend(batch.commands().map(|(_, command)| *command));
        let rows = batch.session_rows::<PostcardCodec>(&responses)?;
        state.rows.extend(rows.into_iter().map(|row| (row.key, row.value.unwrap())));
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let state = self.state();
        let meta = SnapshotMeta::of(&convert(&state.applied), None);
        *self.snapshot.lock().unwrap() = Some(state);
        Box::pin(std::future::ready(Ok(meta)))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        Ok(self.snapshot.lock().unwrap().as_ref().map(|state| Snapshot {
            meta: SnapshotMeta::of(&convert(&state.applied), None),
            data: snapshot_stream(stream::iter([Ok(postcard::to_stdvec(state).unwrap().into())])),
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let chunks: Vec<_> = snapshot.data.try_collect().await?;
        let state: State = postcard::from_bytes(&chunks.concat()).unwrap();
        state.sessions::<C>()?;
        *self.snapshot.lock().unwrap() = Some(state.clone());
        *self.state.lock().unwrap() = state;
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Log(MemLog<Wire>);

impl<C: AnyApp> RaftLogStorage<C> for Log {
    type Reader = Self;

    fn reader(&self) -> Self {
        self.clone()
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        let LogState { hard_state, purged, last } = self.0.load().await?;
        Ok(LogState { hard_state: convert(&hard_state), purged, last })
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        self.0.save_hard_state(convert(&state)).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        self.0.append(convert(&entries), commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.0.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.0.purge(upto).await
    }
}

impl<C: AnyApp> RaftLogReader<C> for Log {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        Ok(convert(&self.0.reader().read(range, bytes_max).await?))
    }
}
