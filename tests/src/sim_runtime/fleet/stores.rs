//! The disk of a machine: a log and a counter for each replica, which every build can open.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, CommandGuard, Entries, FreeSpace, GroupId, Groups, HardState, Index,
    LogId, LogState, OrWitness, PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, Schema,
    Sessions, Snapshot, SnapshotMeta, StateDigest, Witness, snapshot_stream,
};
use openconsensus_memstore::{MemLog, MemLogReader, MemWitnessStorage};
use serde::{Deserialize, Serialize};

use super::App;
use super::device::{Device, StoreCall};
use super::watch::Oracles;
use crate::sim_runtime::SimRuntime;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::oracle::ObservedStateMachine;
use crate::sim_runtime::uses::InUse;
use crate::{AnyRuntime, FaultyLog, FaultyStateMachine, StoreFaults};

/// Clones share the data.
#[derive(Clone)]
pub struct Disk<W: App> {
    machine: u64,
    world: AnyRuntime,
    may_block: bool,
    oracles: Oracles<W>,
    contents: Arc<Mutex<Contents<W>>>,
}

#[derive(Default)]
pub struct Contents<W: App> {
    pub replicas: BTreeMap<GroupId, Replica<W>>,
    removed: BTreeSet<(GroupId, u64)>,
    removing: BTreeSet<GroupId>,
    /// Whether new replicas are witnesses.
    pub is_witness: bool,
    /// Whether new replicas store client sessions.
    pub keeps_sessions: bool,
    /// Whether new replicas flush their state, and build snapshots only for peers.
    pub is_stored_once: bool,
    /// Whether the empty peers of new replicas start from a snapshot.
    pub avoids_replay: bool,
    pub device: Device,
    /// New replicas call it with the schema of their build, before they apply entries.
    pub on_apply: Option<OnApply<W>>,
    /// Whether `Groups::open` fails, after it has created the stores.
    pub interrupts_opens: bool,
    pub interrupts_removals: bool,
    pub removal_time: Duration,
}

type OnApply<W> = Arc<dyn Fn(&Schema, Entries<W>) + Send + Sync>;

/// The stores of one replica.
#[derive(Clone)]
pub struct Replica<W: App> {
    pub id: u64,
    pub log: MemLog<W>,
    pub count: Count<W>,
    /// The [`MemWitnessStorage`] of the build that created it.
    witness: Option<Arc<dyn Any + Send + Sync>>,
    pub log_faults: StoreFaults,
    pub apply_faults: StoreFaults,
}

impl<W: App> Disk<W> {
    pub(super) fn new(machine: u64, world: &SimRuntime, oracles: Oracles<W>) -> Self {
        let may_block = world.generator().bool();
        Self { machine, world: world.any(), may_block, oracles, contents: Arc::default() }
    }

    pub fn lock(&self) -> MutexGuard<'_, Contents<W>> {
        lock(&self.contents)
    }

    /// The stores of a group. Creates them for node `id` if there are none.
    pub fn replica(&self, group: GroupId, id: u64) -> Replica<W> {
        let faults = || StoreFaults::on(self.world.clone(), format!("group {group} node {id}"), id);
        let Contents {
            replicas,
            is_witness,
            keeps_sessions,
            is_stored_once,
            avoids_replay,
            device,
            on_apply,
            ..
        } = &mut *self.lock();
        let (may_block, keeps_sessions, on_apply) = (self.may_block, *keeps_sessions, on_apply.clone());
        let (is_stored_once, avoids_replay, device) =
            (*is_stored_once, *avoids_replay, device.for_group(group));
        let new = || Replica {
            id,
            log: MemLog::new(),
            count: Count {
                may_block,
                keeps_sessions,
                is_stored_once,
                avoids_replay,
                device,
                on_apply,
                ..Count::default()
            },
            witness: is_witness.then(|| Arc::new(MemWitnessStorage::<W>::default()) as _),
            log_faults: faults(),
            apply_faults: faults(),
        };
        replicas.entry(group).or_insert_with(new).clone()
    }
}

impl<W: App, C: App<Command = W::Command>> Groups<C> for Disk<W> {
    type Log = FaultyLog<Log<MemLog<W>>>;
    type StateMachine = ObservedStateMachine<FaultyStateMachine<OrWitness<C, Count<W>>>>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.lock().replicas.iter().map(|(group, replica)| (*group, replica.id)).collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Self::StateMachine)> {
        let (replica, observed) = (self.replica(group, id), self.oracles.of(group));
        if self.lock().interrupts_opens {
            return Err(io::Error::other("injected failure"));
        }
        if replica.id != id {
            return Err(io::Error::other(format!("the stores belong to node {}", replica.id)));
        }
        let in_use = observed.use_stores(self.machine, "opened");
        let log =
            Log { inner: replica.log, device: replica.count.device.clone(), _in_use: Some(in_use.clone()) };
        let log = FaultyLog::new(log, replica.log_faults);
        let machine = replica.witness.map_or(OrWitness::Full(replica.count), |storage| {
            let storage: &MemWitnessStorage<C> =
                storage.downcast_ref().expect("a witness runs the build `W`");
            OrWitness::Witness(Witness::new(storage.clone()))
        });
        let machine = FaultyStateMachine::new(machine, replica.apply_faults);
        Ok((log, ObservedStateMachine::new(machine, id, observed.oracle, false, in_use)))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let _in_use = self.oracles.of(group).use_stores(self.machine, "deleted");
        let time = self.lock().removal_time;
        self.world.let_pass(time).await;
        let mut disk = self.lock();
        disk.removing.insert(group);
        if disk.interrupts_removals {
            return Err(io::Error::other("injected failure"));
        }
        let removed = disk.replicas.remove(&group);
        disk.removed.extend(removed.map(|replica| (group, replica.id)));
        disk.removing.remove(&group);
        Ok(())
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        Ok(self.lock().removing.iter().copied().collect())
    }

    fn invited(&self, group: GroupId, id: u64) -> bool {
        !self.lock().removed.contains(&(group, id))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct State<W: App> {
    pub applied: AppliedState<W>,
    pub count: u64,
    /// Empty unless [`App::KEEPS_COMMANDS`] is set.
    pub commands: Vec<W::Command>,
    pub rows: BTreeMap<[u8; 24], Vec<u8>>,
}

impl<W: App> State<W> {
    fn sessions<C: App>(&self) -> io::Result<Sessions<C>> {
        Sessions::load::<PostcardCodec>(self.rows.iter().map(|(key, value)| Ok((*key, value.clone().into()))))
    }

    fn meta<C: App>(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&W::convert(self.applied.clone()), None)
    }
}

/// A durable state machine that counts its commands. Clones share the data.
#[derive(Clone, Default)]
pub struct Count<W: App> {
    state: Arc<Mutex<State<W>>>,
    snapshot: Arc<Mutex<Option<State<W>>>>,
    may_block: bool,
    keeps_sessions: bool,
    is_stored_once: bool,
    avoids_replay: bool,
    device: Device,
    on_apply: Option<OnApply<W>>,
    /// Whether `current_snapshot` hangs.
    pub hangs_on_open: Arc<AtomicBool>,
    /// How long `current_snapshot` takes, and the clock for that.
    pub open_time: Arc<Mutex<Option<(Duration, AnyRuntime)>>>,
    /// How many MiB follow the state in the stream of a snapshot.
    pub padding_mib: Arc<AtomicUsize>,
    pub panics_at_start: bool,
    /// How long `applied_state` takes, and the clock for that.
    pub start_time: Option<(Duration, AnyRuntime)>,
    /// The seconds that `apply` takes for each byte of its commands, and the clock for that.
    pub byte_seconds: Arc<Mutex<Option<(f64, AnyRuntime)>>>,
}

impl<W: App> Count<W> {
    pub fn get(&self) -> u64 {
        lock(&self.state).count
    }

    pub fn state(&self) -> State<W> {
        lock(&self.state).clone()
    }

    /// Replaces the state and the snapshot.
    pub fn install(&self, state: State<W>) {
        *lock(&self.snapshot) = Some(state.clone());
        *lock(&self.state) = state;
    }

    pub fn corrupt(&self) {
        lock(&self.state).count += 1;
    }
}

impl<W: App, C: App<Command = W::Command>> RaftStateMachine<C> for Count<W> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        assert!(!self.panics_at_start, "injected panic");
        if let Some((time, world)) = &self.start_time {
            world.let_pass(*time).await;
        }
        Ok(W::convert(self.state().applied))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.keeps_sessions.then(|| self.state().sessions()).transpose()
    }

    fn apply_may_block(&self) -> bool {
        self.may_block
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<u64>> {
        self.device.enter(StoreCall::Apply).await;
        let cost = lock(&self.byte_seconds).clone();
        if let Some((seconds, world)) = cost {
            let bytes: u64 = batch.commands().map(|(_, command)| C::command_bytes(command)).sum();
            world.let_pass(Duration::from_secs_f64(seconds * bytes as f64)).await;
        }
        self.on_apply.iter().for_each(|on_apply| on_apply(&C::SCHEMA, W::convert(batch.entries().clone())));
        let mut state = lock(&self.state);
        let responses = Vec::from_iter(state.count + 1..state.count + 1 + batch.commands_len() as u64);
        state.applied = W::convert(batch.applied_state().clone());
        state.count += responses.len() as u64;
        if W::KEEPS_COMMANDS {
            state.commands.extend(batch.commands().map(|(_, command)| *command));
        }
        if self.keeps_sessions {
            for row in batch.session_rows::<PostcardCodec>(&responses)? {
                match row.value {
                    Some(value) => state.rows.insert(row.key, value),
                    None => state.rows.remove(&row.key),
                };
            }
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let meta = lock(&self.snapshot).insert(self.state()).meta();
        let device = self.device.clone();
        Box::pin(async move {
            device.enter(StoreCall::Build).await;
            Ok(meta)
        })
    }

    fn avoids_replay(&self) -> bool {
        self.avoids_replay
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let device = self.is_stored_once.then(|| self.device.clone())?;
        Some(Box::pin(async move {
            device.enter(StoreCall::Build).await;
            Ok(())
        }))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        Box::pin(std::future::ready(Ok(StateDigest::from_bits(self.get().into()))))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        self.device.enter(StoreCall::OpenSnapshot).await;
        if self.hangs_on_open.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let open_time = lock(&self.open_time).clone();
        if let Some((time, world)) = open_time {
            world.let_pass(time).await;
        }
        let padding = (0..self.padding_mib.load(Ordering::SeqCst)).map(|_| vec![0; 1 << 20]);
        Ok(lock(&self.snapshot).as_ref().map(|state| {
            let chunks = std::iter::once(postcard::to_vec(state).unwrap()).chain(padding);
            Snapshot {
                meta: state.meta(),
                data: snapshot_stream(stream::iter(chunks.map(|it| Ok(it.into())))),
            }
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let chunks: Vec<_> = snapshot.data.try_collect().await?;
        self.device.enter(StoreCall::Install).await;
        let state: State<W> = postcard::take_from_bytes(&chunks.concat()).unwrap().0;
        // This fails if the state needs a newer build.
        state.sessions::<C>()?;
        self.install(state);
        Ok(())
    }
}

/// A log, or its reader, as another build sees it.
#[derive(Clone)]
pub struct Log<L> {
    inner: L,
    device: Device,
    _in_use: Option<InUse>,
}

impl<W: App> Log<MemLog<W>> {
    /// Gives the space of the stored entries in `range` back to the device.
    fn release(&self, range: Range<Index>) {
        self.device.count(|used| {
            let LogState { purged, last, .. } = self.inner.state();
            let stored = range.start.max(purged.index + 1)..range.end.min(last.index + 1);
            used - if stored.is_empty() { 0 } else { self.inner.entries(stored).size_bytes() }
        });
    }
}

impl<W: App, C: App> RaftLogStorage<C> for Log<MemLog<W>> {
    type Reader = Log<MemLogReader<W>>;

    fn reader(&self) -> Self::Reader {
        Log { inner: self.inner.reader(), device: self.device.clone(), _in_use: None }
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.device.gauge()
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        let LogState { hard_state, purged, last } = self.inner.load().await?;
        Ok(LogState { hard_state: W::convert(hard_state), purged, last })
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        self.device.fsync().await;
        self.inner.save_hard_state(W::convert(state)).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        self.device.fsync().await;
        self.device.count(|used| used + entries.size_bytes());
        self.inner.append(W::convert(entries), commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.device.fsync().await;
        self.release(from..Index::MAX);
        self.inner.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.device.fsync().await;
        self.release(0..upto.index + 1);
        self.inner.purge(upto).await
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }
}

impl<W: App, C: App> RaftLogReader<C> for Log<MemLogReader<W>> {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        self.device.enter(StoreCall::LogRead).await;
        Ok(W::convert(self.inner.read(range, bytes_max).await?))
    }
}
