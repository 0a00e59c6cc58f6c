//! A deterministic in-memory runtime, stores and network for unit tests, with fault injection.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::poll_fn;
use futures::{FutureExt, StreamExt};

use crate::codec::CommandGuard;
use crate::config::Config;
use crate::driver::shared::{Resources, Shared};
use crate::entries::Entries;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message, SnapshotMeta};
use crate::monitoring::metrics::{Counters, RaftMetrics, RoleName};
use crate::network::{NetworkError, RaftNetwork};
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend, SnapshotStream, snapshot_stream};
use crate::session::Sessions;
use crate::storage::{
    AppliedState, ApplyBatch, LogState, RaftLogReader, RaftLogStorage, RaftStateMachine, Snapshot,
};
use crate::sync::{TaskGuard, lock};
use crate::testing::{U64, start};
use crate::types::{Entry, HardState, Index, LogId, MembershipAt, Payload, Term};

/// Entries whose command equals their index.
pub(crate) fn entries(term: Term, range: Range<Index>) -> Entries<U64> {
    let entry = |index| Entry::new(LogId::new(term, index), Payload::Command(index));
    range.map(entry).collect::<Vec<_>>().into()
}

/// A manually advanced clock, and an executor that runs only when the test calls it.
#[derive(Clone)]
pub(crate) struct FakeRuntime {
    state: Arc<Mutex<RuntimeState>>,
    woken: Arc<Flag>,
}

struct RuntimeState {
    now: Instant,
    timers: Vec<(Instant, Waker)>,
    timers_made: usize,
    /// The next timer fires immediately.
    is_early: bool,
    tasks: Vec<BoxFuture<'static, ()>>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl FakeRuntime {
    pub(crate) fn new() -> Self {
        let (timers, tasks) = (Vec::new(), Vec::new());
        let state = RuntimeState { now: start(), timers, timers_made: 0, is_early: false, tasks };
        Self { state: Arc::new(Mutex::new(state)), woken: Arc::new(Flag(AtomicBool::new(false))) }
    }

    pub(crate) fn timers_made(&self) -> usize {
        lock(&self.state).timers_made
    }

    /// Makes the next timer that is created fire immediately.
    pub(crate) fn fire_next_timer_early(&self) {
        lock(&self.state).is_early = true;
    }

    /// The number of live tasks.
    pub(crate) fn tasks(&self) -> usize {
        lock(&self.state).tasks.len()
    }

    pub(crate) fn advance(&self, by: Duration) {
        let due: Vec<Waker> = {
            let mut state = lock(&self.state);
            state.now += by;
            let now = state.now;
            let (due, later) = std::mem::take(&mut state.timers).into_iter().partition(|(at, _)| *at <= now);
            state.timers = later;
            let due: Vec<(Instant, Waker)> = due;
            due.into_iter().map(|(_, waker)| waker).collect()
        };
        due.into_iter().for_each(Waker::wake);
    }

    /// Runs all tasks until none can make progress.
    pub(crate) fn run(&self) {
        let waker = Waker::from(self.woken.clone());
        let mut cx = Context::from_waker(&waker);
        loop {
            self.woken.0.store(false, Ordering::SeqCst);
            let mut tasks = std::mem::take(&mut lock(&self.state).tasks);
            tasks.retain_mut(|task| task.poll_unpin(&mut cx).is_pending());
            let mut state = lock(&self.state);
            let has_new = !state.tasks.is_empty();
            tasks.append(&mut state.tasks);
            state.tasks = tasks;
            if !has_new && !self.woken.0.load(Ordering::SeqCst) {
                return;
            }
        }
    }

    /// Runs all tasks and `future` until it resolves. Returns `None` if nothing can make progress before that.
    pub(crate) fn run_until<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = Box::pin(future);
        let waker = Waker::from(self.woken.clone());
        let mut cx = Context::from_waker(&waker);
        loop {
            self.woken.0.store(false, Ordering::SeqCst);
            if let Poll::Ready(value) = future.poll_unpin(&mut cx) {
                return Some(value);
            }
            let woken_by_itself = self.woken.0.load(Ordering::SeqCst);
            self.run();
            if let Poll::Ready(value) = future.poll_unpin(&mut cx) {
                return Some(value);
            }
            if !woken_by_itself && !self.woken.0.load(Ordering::SeqCst) {
                return None;
            }
        }
    }

    /// Drops all tasks, as an executor does when it shuts down.
    pub(crate) fn drop_tasks(&self) {
        let tasks = std::mem::take(&mut lock(&self.state).tasks);
        drop(tasks);
    }
}

impl AsyncRuntime for FakeRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        lock(&self.state).tasks.push(Box::pin(task));
        self.woken.0.store(true, Ordering::SeqCst);
    }

    fn now(&self) -> Instant {
        lock(&self.state).now
    }

    fn wall_clock(&self) -> std::time::SystemTime {
        let (real, now) = (Instant::now(), lock(&self.state).now);
        std::time::SystemTime::now() + now.saturating_duration_since(real)
            - real.saturating_duration_since(now)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        let is_early = {
            let mut state = lock(&self.state);
            state.timers_made += 1;
            std::mem::take(&mut state.is_early)
        };
        let state = self.state.clone();
        poll_fn(move |cx| {
            let mut state = lock(&state);
            if is_early || deadline <= state.now {
                return Poll::Ready(());
            }
            state.timers.push((deadline, cx.waker().clone()));
            Poll::Pending
        })
    }

    fn seed(&self) -> u64 {
        7
    }
}

/// A node's shared state, and the guard that lets the test spawn tasks for it.
pub(crate) fn shared(runtime: &FakeRuntime, config: Config) -> (Arc<Shared<U64>>, TaskGuard) {
    let config = config.validate().unwrap();
    Shared::new(1, &resources(runtime), false, Default::default(), config, metrics())
}

pub(crate) fn resources(runtime: &FakeRuntime) -> Resources<U64> {
    Resources { clock: Arc::new(runtime.clone()), run_queue: Arc::default(), host: None }
}

fn metrics() -> RaftMetrics<U64> {
    RaftMetrics {
        is_resting: false,
        id: 1,
        store: crate::StoreId::NONE,
        stranger: None,
        role: RoleName::Follower,
        term: 0,
        voted_for: None,
        leader: None,
        last: LogId::ZERO,
        stable: 0,
        committed: 0,
        applied: LogId::ZERO,
        snapshot: LogId::ZERO,
        snapshot_bytes: None,
        snapshot_age_ms: None,
        is_building_snapshot: false,
        is_installing_snapshot: false,
        purged: LogId::ZERO,
        log_bytes: 0,
        log_bytes_since_snapshot: 0,
        membership: MembershipAt::default(),
        standing: crate::Standing::Outsider,
        transfer_to: None,
        peers: BTreeMap::new(),
        quorum_contact_ms: None,
        leader_contact_ms: None,
        lease_ms: None,
        forfeited_ms: 0,
        elections_paused: false,
        heartbeats_paused: false,
        disk_stalled: false,
        tail_bytes: 0,
        queues: crate::monitoring::metrics::QueueMetrics::default(),
        counters: Counters::default(),
        histograms: Arc::default(),
        fatal: None,
    }
}

/// An in-memory log that records its calls. Clones share the log. The flag tells whether this one has read.
#[derive(Default)]
pub(crate) struct FakeLog(Arc<Mutex<FakeLogState>>, bool);

impl Clone for FakeLog {
    fn clone(&self) -> Self {
        Self(self.0.clone(), false)
    }
}

#[derive(Default)]
pub(crate) struct FakeLogState {
    pub(crate) hard_state: HardState<U64>,
    pub(crate) purged: LogId,
    pub(crate) entries: BTreeMap<Index, Entry<U64>>,
    calls: Vec<String>,
    fail_at: Option<String>,
    pub(crate) panic_at_append: bool,
    pub(crate) hang_at_append: bool,
    hanging: Option<Waker>,
    /// Overrides the last log id that `load` reports.
    pub(crate) claimed_last: Option<LogId>,
    /// Reads stop short at this index.
    pub(crate) hole: Option<Index>,
    /// Reads that include this index fail with this error.
    pub(crate) unreadable: Option<(Index, io::ErrorKind)>,
    pub(crate) guard: Option<CommandGuard<U64>>,
    /// For each of the next reads, whether it never returns.
    pub(crate) hung_reads: std::collections::VecDeque<bool>,
    /// The number of reads so far.
    pub(crate) reads: usize,
    /// The number of clones that have read, each of which might have had to connect.
    pub(crate) readers: usize,
    /// The result of `RaftLogReader::memberships`.
    pub(crate) known_memberships: Option<Vec<MembershipAt<U64>>>,
}

impl FakeLog {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeLogState) -> T) -> T {
        change(&mut lock(&self.0))
    }

    pub(crate) fn add(&self, entries: &Entries<U64>) {
        self.with(|state| {
            state.entries.extend(entries.iter().map(|entry| (entry.log_id.index, entry.clone())));
            if let Some(last) = entries.last() {
                state.hard_state.term = last.term;
            }
        });
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.with(|state| state.calls.clone())
    }

    /// Unblocks a hung append.
    pub(crate) fn release(&self) {
        let hanging = self.with(|state| {
            state.hang_at_append = false;
            state.hanging.take()
        });
        hanging.into_iter().for_each(Waker::wake);
    }

    /// The number of references to this log, including readers.
    pub(crate) fn owners(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    /// Makes the call fail that is recorded as `call`.
    pub(crate) fn fail_at(&self, call: &str) {
        self.with(|state| state.fail_at = Some(call.to_owned()));
    }

    fn call(&self, call: String, change: impl FnOnce(&mut FakeLogState)) -> io::Result<()> {
        self.with(|state| {
            let fails = state.fail_at.as_ref() == Some(&call);
            state.calls.push(call);
            if fails {
                return Err(io::Error::other("no space left"));
            }
            change(state);
            Ok(())
        })
    }
}

impl RaftLogStorage<U64> for FakeLog {
    type Reader = Self;

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        self.with(|state| state.guard)
    }

    fn reader(&self) -> Self {
        self.clone()
    }

    async fn load(&mut self) -> io::Result<LogState<U64>> {
        Ok(self.with(|state| LogState {
            hard_state: state.hard_state,
            purged: state.purged,
            last: state
                .claimed_last
                .unwrap_or_else(|| state.entries.values().last().map_or(state.purged, |entry| entry.log_id)),
        }))
    }

    async fn save_hard_state(&mut self, hard_state: HardState<U64>) -> io::Result<()> {
        self.call(format!("save_hard_state term {}", hard_state.term), |state| state.hard_state = hard_state)
    }

    async fn append(&mut self, entries: Entries<U64>, commit: Index) -> io::Result<()> {
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if !state.hang_at_append {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        let range = entries.range();
        self.call(format!("append {}..{} commit {commit}", range.start, range.end), |state| {
            assert!(!state.panic_at_append, "a bug in append");
            state.entries.extend(entries.iter().map(|entry| (entry.log_id.index, entry.clone())));
        })
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.call(format!("truncate {from}"), |state| drop(state.entries.split_off(&from)))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.call(format!("purge {upto}"), |state| {
            state.entries = state.entries.split_off(&(upto.index + 1));
            state.purged = upto;
        })
    }
}

impl RaftLogReader<U64> for FakeLog {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<U64>> {
        if self.with(|state| state.hung_reads.pop_front()) == Some(true) {
            std::future::pending::<()>().await;
        }
        let is_first = !std::mem::replace(&mut self.1, true);
        self.with(|state| {
            state.reads += 1;
            state.readers += usize::from(is_first);
            if let Some((unreadable, kind)) = state.unreadable
                && range.contains(&unreadable)
            {
                return Err(kind.into());
            }
            let end = state.hole.filter(|hole| range.contains(hole)).unwrap_or(range.end);
            let found: Vec<_> =
                state.entries.range(range.start..end).map(|(_, entry)| entry.clone()).collect();
            Ok(Entries::from(found).limit_bytes(bytes_max))
        })
    }

    async fn memberships(&mut self, _range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<U64>>>> {
        Ok(self.with(|state| state.known_memberships.clone()))
    }
}

/// A state machine that sums its commands. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct FakeStateMachine(Arc<Mutex<FakeState>>);

#[derive(Default)]
pub(crate) struct FakeState {
    pub(crate) applied: AppliedState<U64>,
    pub(crate) sum: u64,
    /// The worker may poll `apply` itself.
    pub(crate) is_inline: bool,
    /// Each call of `apply` advances this clock by this time.
    pub(crate) apply_time: Option<(FakeRuntime, Duration)>,
    /// The commands of each call of `apply`.
    pub(crate) batches: Vec<Vec<u64>>,
    pub(crate) snapshot: Option<(SnapshotMeta<U64>, u64)>,
    pub(crate) apply_fault: Option<Fault>,
    hanging: Option<Waker>,
    /// Triggers a background failure.
    pub(crate) failing: Option<oneshot::Sender<io::Error>>,
    pub(crate) install_fault: Option<Fault>,
    pub(crate) build_fault: Option<Fault>,
    /// What a build captures in place of the current applied state and sum.
    pub(crate) view: Option<(AppliedState<U64>, u64)>,
    /// Whether it implements `make_durable`, which moves `view` to the current state.
    pub(crate) flushes_view: bool,
    /// The data of the most recently installed snapshot.
    pub(crate) installed: Vec<u8>,
    pub(crate) snapshot_fault: Option<SnapshotFault>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Error,
    Panic,
    /// `apply` returns one response too few, or `install_snapshot` ignores an error of its stream.
    Wrong,
    /// The call blocks until the state machine is released.
    Hangs,
    /// `install_snapshot` reports corrupt data.
    Corrupt,
    /// `install_snapshot` reports a full disk.
    Full,
}

/// How the stored snapshot is corrupt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotFault {
    /// It cannot be opened.
    Open,
    /// Reading it fails halfway.
    Read,
    /// It is truncated, and reading it reports no error.
    Truncated,
}

impl FakeStateMachine {
    /// Unblocks a hung call.
    pub(crate) fn release(&self) {
        let hanging = self.with(|state| {
            (state.apply_fault, state.install_fault) = (None, None);
            state.hanging.take()
        });
        hanging.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeState) -> T) -> T {
        change(&mut lock(&self.0))
    }
}

impl RaftStateMachine<U64> for FakeStateMachine {
    /// The sessions are not persisted.
    async fn sessions(&mut self) -> io::Result<Option<Sessions<U64>>> {
        Ok(Some(Sessions::default()))
    }

    async fn applied_state(&mut self) -> io::Result<AppliedState<U64>> {
        Ok(self.with(|state| state.applied.clone()))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let (failing, failed) = oneshot::channel();
        self.with(|state| state.failing = Some(failing));
        Box::pin(async { failed.await.unwrap_or_else(io::Error::other) })
    }

    fn apply_may_block(&self) -> bool {
        !self.with(|state| state.is_inline)
    }

    async fn apply(&mut self, mut batch: ApplyBatch<U64>) -> io::Result<Vec<u64>> {
        batch.probe_session_rows().store(true, Ordering::Relaxed);
        let fault = self.with(|state| state.apply_fault);
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if state.apply_fault != Some(Fault::Hangs) {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        if let Some((runtime, time)) = self.with(|state| state.apply_time.clone()) {
            runtime.advance(time);
        }
        self.with(|state| {
            let commands: Vec<u64> = batch.commands().map(|(_, command)| *command).collect();
            let mut responses: Vec<u64> = Vec::new();
            for command in &commands {
                state.sum += command;
                responses.push(state.sum);
            }
            state.batches.push(commands);
            state.applied = batch.applied_state().clone();
            match fault {
                Some(Fault::Error) => return Err(io::Error::other("disk on fire")),
                Some(Fault::Panic) => panic!("a bug in apply"),
                Some(Fault::Wrong) => drop(responses.pop()),
                Some(Fault::Hangs | Fault::Corrupt | Fault::Full) | None => {}
            }
            Ok(responses)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let this = self.with(|state| state.flushes_view).then(|| self.clone())?;
        Some(Box::pin(async move {
            this.with(|state| state.view = Some((state.applied.clone(), state.sum)));
            Ok(())
        }))
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<U64>>> {
        let this = self.clone();
        let (applied, sum) =
            self.with(|state| state.view.clone().unwrap_or((state.applied.clone(), state.sum)));
        Box::pin(async move {
            match this.with(|state| state.build_fault) {
                Some(Fault::Hangs) => std::future::pending().await,
                Some(_) => return Err(io::Error::new(io::ErrorKind::StorageFull, "no space for a snapshot")),
                None => {}
            }
            let meta = SnapshotMeta::of(&applied, Some(8));
            this.with(|state| {
                state.snapshot = Some((meta.clone(), sum));
                state.snapshot_fault = None;
            });
            Ok(meta)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<U64>>> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot file is corrupt");
        let (snapshot, fault) = self.with(|state| (state.snapshot.clone(), state.snapshot_fault));
        let Some((meta, sum)) = snapshot else { return Ok(None) };
        let whole = Bytes::copy_from_slice(&sum.to_be_bytes());
        let chunks = match fault {
            None => vec![Ok(whole)],
            Some(SnapshotFault::Open) => return Err(corrupt()),
            Some(SnapshotFault::Read) => vec![Ok(whole.slice(..4)), Err(corrupt())],
            Some(SnapshotFault::Truncated) => vec![Ok(whole.slice(..4))],
        };
        Ok(Some(Snapshot { meta, data: snapshot_stream(futures::stream::iter(chunks)) }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<U64>) -> io::Result<()> {
        let fault = self.with(|state| state.install_fault);
        let Snapshot { meta, mut data } = snapshot;
        let mut bytes = Vec::new();
        while let Some(chunk) = data.next().await {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(_) if fault == Some(Fault::Wrong) => {}
                Err(error) => return Err(error),
            }
        }
        self.with(|state| state.installed.clone_from(&bytes));
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if state.install_fault != Some(Fault::Hangs) {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        match fault {
            Some(Fault::Error) => return Err(io::Error::other("disk on fire")),
            Some(Fault::Corrupt) => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "corrupt snapshot"));
            }
            Some(Fault::Full) => return Err(io::ErrorKind::StorageFull.into()),
            Some(Fault::Panic | Fault::Wrong | Fault::Hangs) | None => {}
        }
        let sum = bytes.try_into().map_or(0, u64::from_be_bytes);
        self.with(|state| {
            state.sum = sum;
            state.applied = meta.applied_state();
            state.snapshot = Some((meta, sum));
        });
        Ok(())
    }
}

/// A network that records messages and delivers none.
#[derive(Clone, Default)]
pub(crate) struct FakeNetwork(Arc<Mutex<FakeNetworkState>>);

#[derive(Default)]
pub(crate) struct FakeNetworkState {
    pub(crate) panics: bool,
    pub(crate) sent: Vec<(u64, Message<U64>)>,
    /// The peer of each batch that was sent without an address.
    pub(crate) without_address: Vec<u64>,
    /// The result of `RaftNetwork::failure`.
    pub(crate) failure: Option<NetworkError>,
    /// Whether peers read the data of a snapshot, and whether they respond to it.
    pub(crate) reads_snapshots: bool,
    pub(crate) responds_to_snapshots: bool,
}

impl FakeNetwork {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeNetworkState) -> T) -> T {
        change(&mut lock(&self.0))
    }
}

impl RaftNetwork<U64> for FakeNetwork {
    fn send(&self, peer: u64, node: Option<&()>, messages: Vec<Message<U64>>) {
        let panics = self.with(|state| {
            state.sent.extend(messages.into_iter().map(|message| (peer, message)));
            if node.is_none() {
                state.without_address.push(peer);
            }
            state.panics
        });
        assert!(!panics, "a bug in send");
    }

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &(),
        request: InstallSnapshot<U64>,
        mut data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let (reads_data, responds) = self.with(|state| (state.reads_snapshots, state.responds_to_snapshots));
        async move {
            if reads_data {
                while data.next().await.is_some() {}
            }
            if !responds {
                std::future::pending::<()>().await;
            }
            let installed = Some(request.meta.last.index);
            Ok(InstallSnapshotResponse { term: request.term, installed, received: None })
        }
    }

    fn failure(&self, _peer: u64) -> Option<NetworkError> {
        assert!(!self.with(|state| state.panics), "a bug in failure");
        self.with(|state| state.failure.clone())
    }

    fn peer_schema(&self, _peer: u64, _node: &()) -> BoxFuture<'static, Result<crate::Schema, NetworkError>> {
        assert!(!self.with(|state| state.panics), "a bug in peer_schema");
        Box::pin(std::future::ready(Err(crate::network::no_schema_exchange())))
    }

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        None
    }
}
