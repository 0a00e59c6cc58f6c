//! The application and its stores, which take the time that the surroundings say, and keep no data but the
//! log and the sessions.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, future, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, CommandGuard, Entries, FreeSpace, GroupId, Groups, HardState, Index,
    LogId, LogState, OrWitness, PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, SessionRow,
    Sessions, Snapshot, SnapshotMeta, TypeConfig, Witness, WitnessStorage, snapshot_stream,
};
use openconsensus_memstore::MemLog;

use super::command::Put;
use super::machines::groups;
use super::volume;
use super::world::{costs, machine, now, sleep, surroundings, world};
use crate::figures::Figure;
use crate::surroundings::{
    BUSY_APPLY, CHUNK_BYTES, CHUNK_PERIOD, COSTLY_PERIOD, Call, MIGRATION, SICK_PAUSES, SLOW_CALL, Sickness,
};

/// The time for which a build or an install has the database, before the others get their turn.
const STATE_TURN: u64 = 100;

/// A node's address is its election priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct App;

impl TypeConfig for App {
    type Command = Put;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(put: &Put) -> u64 {
        put.0
    }

    fn election_priority(_id: u64, priority: &String) -> u32 {
        priority.parse().expect("an address is a number")
    }
}

/// What a machine stores for one group.
#[derive(Default)]
pub(super) struct Replica {
    pub log: MemLog<App>,
    pub state: AppliedState<App>,
    pub snapshot: Option<SnapshotMeta<App>>,
    pub has_had_snapshot: bool,
    /// No snapshot has them, so the cells with sessions have no state in memory and no snapshot for a peer.
    sessions: BTreeMap<[u8; 24], Vec<u8>>,
}

impl Replica {
    fn store(&mut self, snapshot: SnapshotMeta<App>) {
        (self.snapshot, self.has_had_snapshot) = (Some(snapshot), true);
    }
}

/// The stores of the machine with this id.
pub(super) struct Disk(pub u64);

impl Groups<App> for Disk {
    type Log = Log;
    type StateMachine = OrWitness<App, State>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(machine(self.0, |machine| machine.replicas.keys().map(|group| (*group, self.0)).collect()))
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Log, Self::StateMachine)> {
        let state = State { id, group };
        if surroundings().is_in_memory {
            state.replica(|it| it.state = it.snapshot.as_ref().map_or_default(SnapshotMeta::applied_state));
        }
        let log = Log { id, group, inner: state.replica(|replica| replica.log.clone()) };
        let is_witness = surroundings().witness == Some(id);
        Ok((log, if is_witness { OrWitness::Witness(Witness::new(state)) } else { OrWitness::Full(state) }))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        machine(self.0, |machine| machine.replicas.remove(&group));
        Ok(())
    }
}

pub(super) struct Log {
    id: u64,
    group: GroupId,
    inner: MemLog<App>,
}

impl Log {
    async fn write(&self, bytes: u64) {
        suffer(self.id, Sickness::SlowDisk, Sickness::HungDisk).await;
        volume::write(self.id, bytes).await;
    }

    /// Gives the space of these entries back, if the disk can fill.
    fn free(&self, range: Range<Index>) {
        if surroundings().disk_bytes.is_some() {
            volume::account(self.id, 0, self.inner.entries(range).size_bytes());
        }
    }
}

impl RaftLogStorage<App> for Log {
    type Reader = Reader;

    fn reader(&self) -> Reader {
        Reader { inner: self.inner.reader(), used_at: None }
    }

    async fn load(&mut self) -> io::Result<LogState<App>> {
        self.inner.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<App>) -> io::Result<()> {
        self.write(0).await;
        self.inner.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<App>, commit: Index) -> io::Result<()> {
        let bytes = entries.size_bytes();
        self.write(bytes).await;
        self.inner.append(entries, commit).await?;
        volume::account(self.id, bytes, 0);
        if groups().contains(&self.group) {
            world(|world| world.meter.on_append(self.group, &self.inner.state()));
        }
        Ok(())
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.write(0).await;
        self.free(from..self.inner.state().last.index + 1);
        self.inner.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write(0).await;
        self.free(self.inner.state().purged.index + 1..upto.index + 1);
        self.inner.purge(upto).await
    }

    fn free_space(&self) -> Option<FreeSpace> {
        surroundings().has_gauge.then(|| volume::gauge(self.id))
    }

    fn command_guard(&self) -> Option<CommandGuard<App>> {
        None
    }
}

/// Each clone needs a connection of its own.
pub(super) struct Reader {
    inner: <MemLog<App> as RaftLogStorage<App>>::Reader,
    /// The time of its latest read, if it is connected.
    used_at: Option<u64>,
}

impl Clone for Reader {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), used_at: None }
    }
}

impl RaftLogReader<App> for Reader {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<App>> {
        match self.used_at {
            None => sleep(costs().connect).await,
            Some(at) if costs().reader_idle_max.is_some_and(|idle_max| at + idle_max < now()) => {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            Some(_) => {}
        }
        self.used_at = Some(now());
        self.inner.read(range, bytes_max).await
    }
}

/// A database, unless the surroundings keep the state in memory.
#[derive(Clone, Copy)]
pub(super) struct State {
    pub id: u64,
    pub group: GroupId,
}

impl State {
    pub(super) fn replica<T>(self, access: impl FnOnce(&mut Replica) -> T) -> T {
        machine(self.id, |machine| access(machine.replicas.entry(self.group).or_default()))
    }

    fn is_measured(self) -> bool {
        groups().contains(&self.group)
    }

    fn count(self, figure: Figure) {
        if self.is_measured() {
            world(|world| world.meter.count(figure));
        }
    }

    /// Writes a neighbour's state, and raises `figure` to the number of such calls on its machine.
    async fn write_whole(self, figure: Figure) {
        if self.is_measured() || costs().neighbour_state == 0 {
            return;
        }
        let call = machine(self.id, |machine| machine.long_calls[figure].clone());
        world(|world| world.meter.raise(figure, Arc::strong_count(&call) as u64 - 1));
        for _ in 0..costs().neighbour_state / STATE_TURN {
            self.occupy_database(STATE_TURN).await;
        }
    }

    /// Waits for the earlier calls of its machine, and then for `time`.
    async fn occupy_database(self, time: u64) {
        let end = machine(self.id, |machine| {
            machine.database_free_at = machine.database_free_at.max(now()) + time;
            machine.database_free_at
        });
        sleep(end - now()).await;
    }

    /// Never returns on a machine whose database hangs.
    async fn reach_database(self) {
        if machine(self.id, |machine| machine.sickness) == Some(Sickness::HungDatabase) {
            future::pending::<()>().await;
        }
    }
}

impl RaftStateMachine<App> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<App>> {
        self.reach_database().await;
        Ok(self.replica(|replica| replica.state.clone()))
    }

    async fn apply(&mut self, batch: ApplyBatch<App>) -> io::Result<Vec<()>> {
        let commands = batch.commands().count();
        self.reach_database().await;
        suffer(self.id, Sickness::SlowApply, Sickness::HungApply).await;
        if machine(self.id, |machine| machine.sickness.take_if(|it| *it == Sickness::Migrating)).is_some() {
            sleep(MIGRATION - (self.id - 1) * MIGRATION / 20).await;
        }
        if machine(self.id, |machine| machine.sickness) == Some(Sickness::CostlyCommands) {
            for _ in batch.entries().range().filter(|index| index % COSTLY_PERIOD == 0) {
                sleep(MIGRATION / 2 + fastrand::u64(..MIGRATION)).await;
            }
        }
        if machine(self.id, |machine| machine.sickness) == Some(Sickness::BusyDatabase) {
            self.occupy_database(if self.is_measured() { 0 } else { BUSY_APPLY * commands as u64 }).await;
        }
        sleep(pause_left(self.id) + costs().apply * commands as u64).await;
        let responses = vec![(); commands];
        for SessionRow { key, value } in batch.session_rows::<PostcardCodec>(&responses)? {
            self.replica(|replica| match value {
                Some(value) => replica.sessions.insert(key, value.to_vec()),
                None => replica.sessions.remove(&key),
            });
        }
        self.replica(|replica| replica.state = batch.applied_state().clone());
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<App>>> {
        let size_bytes = surroundings().state_bytes.filter(|_| self.is_measured());
        let (this, meta) = (*self, self.replica(|replica| SnapshotMeta::of(&replica.state, size_bytes)));
        self.count(Figure::Builds);
        Box::pin(async move {
            this.reach_database().await;
            if machine(this.id, |machine| machine.sickness) == Some(Sickness::FailingBuild) {
                return Err(io::Error::other("the build has failed"));
            }
            sleep(costs().build).await;
            this.write_whole(Figure::Builds).await;
            if this.replica(|replica| replica.snapshot.as_ref().is_none_or(|newest| newest.last <= meta.last))
            {
                this.replica(|replica| replica.store(meta.clone()));
            }
            Ok(meta)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        if surroundings().is_in_memory { None } else { Some(Box::pin(self.reach_database().map(Ok))) }
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.reach_database().await;
        self.replica(|replica| replica.snapshot = None);
        Ok(())
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<App>>> {
        self.reach_database().await;
        let Some(meta) = self.replica(|replica| replica.snapshot.clone()) else { return Ok(None) };
        sleep(costs().open).await;
        let chunks = stream::iter(0..costs().stream / CHUNK_PERIOD).then(async |_| {
            sleep(CHUNK_PERIOD).await;
            Ok(vec![0; CHUNK_BYTES].into())
        });
        Ok(Some(Snapshot { meta, data: snapshot_stream(chunks) }))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, mut data }: Snapshot<App>) -> io::Result<()> {
        self.count(Figure::Snapshots);
        self.reach_database().await;
        while data.try_next().await?.is_some() {}
        sleep(costs().stream).await;
        self.write_whole(Figure::Snapshots).await;
        self.replica(|replica| replica.state = meta.applied_state());
        self.replica(|replica| replica.store(meta));
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<App>>> {
        self.reach_database().await;
        let rows = self.replica(|replica| replica.sessions.clone());
        let load =
            || Sessions::load::<PostcardCodec>(rows.into_iter().map(|(key, value)| Ok((key, value.into()))));
        (surroundings().call == Call::SessionWrite).then(load).transpose()
    }
}

impl WitnessStorage<App> for State {
    fn load(&self) -> BoxFuture<'static, io::Result<Option<SnapshotMeta<App>>>> {
        Box::pin(future::ok(self.replica(|replica| replica.snapshot.clone())))
    }

    fn save(&self, meta: &SnapshotMeta<App>) -> BoxFuture<'static, io::Result<()>> {
        self.replica(|replica| replica.snapshot = Some(meta.clone()));
        Box::pin(future::ok(()))
    }
}

/// For how much longer the state machine of `id` pauses. No two machines begin their pauses together.
fn pause_left(id: u64) -> u64 {
    let is_sick = machine(id, |machine| machine.sickness) == Some(Sickness::PausingApply);
    let pauses = if is_sick { Some(SICK_PAUSES) } else { costs().pauses };
    pauses.map_or(0, |it| it.length.saturating_sub((now() + it.period * id * 2 / 7) % it.period))
}

/// Delays a call on the machine `id`, if that has one of these sicknesses.
async fn suffer(id: u64, slow: Sickness, hung: Sickness) {
    let sickness = machine(id, |machine| machine.sickness);
    if sickness == Some(slow) {
        sleep(SLOW_CALL).await;
    } else if sickness == Some(hung) {
        future::pending::<()>().await;
    }
}
