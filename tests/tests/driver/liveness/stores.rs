//! A replicated counter, with store faults that can be injected per replica.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, GroupId, Groups, OrWitness, RaftStateMachine, Snapshot,
    SnapshotMeta, StateDigest, TypeConfig, Witness, snapshot_stream,
};
use openconsensus_memstore::{MemLog, MemWitnessStorage};
use openconsensus_tests::{AnyRuntime, FaultyLog, FaultyStateMachine, StoreFaults};

/// A command's value is its size in bytes, and the response is the number of commands applied. Nodes 3, 13 and 23 are
/// on machine 3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Counter;

impl TypeConfig for Counter {
    type Command = u64;
    type Response = u64;
    type NodeId = u64;
    /// The election priority.
    type Node = u32;

    fn election_priority(_: u64, priority: &u32) -> u32 {
        *priority
    }

    fn host(id: u64) -> u64 {
        id % 10
    }

    fn command_bytes(bytes: &u64) -> u64 {
        *bytes
    }
}

type State = (AppliedState<Counter>, u64);

/// A durable state machine. Clones share the data.
#[derive(Clone, Default)]
pub(super) struct Count {
    state: Arc<Mutex<State>>,
    snapshot: Arc<Mutex<Option<State>>>,
    may_block: bool,
    /// Whether `current_snapshot` hangs.
    pub(super) hangs_on_open: Arc<AtomicBool>,
    pub(super) panics_at_start: bool,
    /// The seconds that `apply` takes for each byte of its commands, and the clock for that.
    pub(super) byte_seconds: Arc<Mutex<Option<(f64, AnyRuntime)>>>,
}

impl Count {
    pub(super) fn get(&self) -> u64 {
        self.state.lock().unwrap().1
    }

    pub(super) fn corrupt(&self) {
        self.state.lock().unwrap().1 += 1;
    }
}

impl RaftStateMachine<Counter> for Count {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Counter>> {
        assert!(!self.panics_at_start, "injected panic");
        Ok(self.state.lock().unwrap().0.clone())
    }

    fn apply_may_block(&self) -> bool {
        self.may_block
    }

    async fn apply(&mut self, batch: ApplyBatch<Counter>) -> io::Result<Vec<u64>> {
        let cost = self.byte_seconds.lock().unwrap().clone();
        if let Some((seconds, world)) = cost {
            let bytes: u64 = batch.commands().map(|(_, bytes)| *bytes).sum();
            world.let_pass(Duration::from_secs_f64(seconds * bytes as f64)).await;
        }
        let (before, added) = (self.get(), batch.commands().count() as u64);
        *self.state.lock().unwrap() = (batch.applied_state().clone(), before + added);
        Ok((before + 1..=before + added).collect())
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Counter>>> {
        let state = self.state.lock().unwrap().clone();
        let meta = SnapshotMeta::of(&state.0, None);
        *self.snapshot.lock().unwrap() = Some(state);
        Box::pin(std::future::ready(Ok(meta)))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        Box::pin(std::future::ready(Ok(StateDigest::from_bits(self.get().into()))))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Counter>>> {
        if self.hangs_on_open.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        Ok(self.snapshot.lock().unwrap().as_ref().map(|state| Snapshot {
            meta: SnapshotMeta::of(&state.0, None),
            data: snapshot_stream(stream::iter([Ok(postcard::to_stdvec(state).unwrap().into())])),
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Counter>) -> io::Result<()> {
        let chunks: Vec<_> = snapshot.data.try_collect().await?;
        let state: State = postcard::from_bytes(&chunks.concat()).unwrap();
        *self.snapshot.lock().unwrap() = Some(state.clone());
        *self.state.lock().unwrap() = state;
        Ok(())
    }
}

/// The stores of one replica.
#[derive(Clone)]
pub(super) struct Replica {
    pub(super) id: u64,
    log: MemLog<Counter>,
    pub(super) count: Count,
    witness: Option<MemWitnessStorage<Counter>>,
    pub(super) log_faults: StoreFaults,
    pub(super) apply_faults: StoreFaults,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) replicas: BTreeMap<GroupId, Replica>,
    removed: BTreeSet<(GroupId, u64)>,
    removing: BTreeSet<GroupId>,
    /// Whether new replicas are witnesses.
    pub(super) is_witness: bool,
    pub(super) interrupts_removals: bool,
    pub(super) removal_time: Duration,
}

/// The disk of a machine. Clones share the data.
#[derive(Clone)]
pub(super) struct Disk {
    world: AnyRuntime,
    may_block: bool,
    contents: Arc<Mutex<Contents>>,
}

impl Disk {
    pub(super) fn new(world: AnyRuntime, may_block: bool) -> Self {
        Self { world, may_block, contents: Arc::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }
}

impl Groups<Counter> for Disk {
    type Log = FaultyLog<MemLog<Counter>>;
    type StateMachine = FaultyStateMachine<OrWitness<Counter, Count>>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.lock().replicas.iter().map(|(group, replica)| (*group, replica.id)).collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Self::StateMachine)> {
        let faults = || StoreFaults::on(self.world.clone(), format!("group {group} node {id}"), id);
        let witness = self.lock().is_witness.then(MemWitnessStorage::default);
        let new = || Replica {
            witness,
            id,
            log: MemLog::new(),
            count: Count { may_block: self.may_block, ..Count::default() },
            log_faults: faults(),
            apply_faults: faults(),
        };
        let replica = self.lock().replicas.entry(group).or_insert_with(new).clone();
        let log = FaultyLog::new(replica.log, replica.log_faults);
        let machine = match replica.witness {
            Some(storage) => OrWitness::Witness(Witness::new(storage)),
            None => OrWitness::Full(replica.count),
        };
        Ok((log, FaultyStateMachine::new(machine, replica.apply_faults)))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let time = self.lock().removal_time;
        if !time.is_zero() {
            self.world.let_pass(time).await;
        }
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
