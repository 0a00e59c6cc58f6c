//! `StoreFaults`: fault injection for a store that is in use.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{StreamExt, stream};
use openconsensus::{SnapshotStream, snapshot_stream};
use tokio::sync::Notify;

use crate::any_runtime::AnyRuntime;

/// Controls the faults of a [`FaultyLog`](crate::FaultyLog) or
/// [`FaultyStateMachine`](crate::FaultyStateMachine). Initially there are none. Clones share the settings.
#[derive(Clone, Debug)]
pub struct StoreFaults {
    runtime: AnyRuntime,
    plan: Arc<Mutex<Plan>>,
    /// Not a `watch` channel, which wakes its receivers in random order.
    released: Arc<Notify>,
}

#[derive(Debug)]
struct Plan {
    /// Identifies the store in the trace.
    name: String,
    /// The number of writes started.
    writes: u64,
    /// The 1-based number of the write that will fail.
    failing: Option<u64>,
    /// Whether the failing write reaches the disk before it fails.
    fails_late: bool,
    is_full: bool,
    is_stalled: bool,
    /// The delay before a write reaches the disk. Unless the range is empty, a second delay follows the
    /// write.
    latency: Range<Duration>,
    /// The additional time that a state machine needs for each entry, and for each snapshot install.
    entry_time: Duration,
    install_time: Duration,
    build: BuildFault,
    /// Whether appends are split in two, so that a crash can leave a prefix.
    is_torn: bool,
    /// The number of injected failures so far.
    failed: u64,
    random: fastrand::Rng,
}

/// How a state machine builds its snapshots.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BuildFault {
    pub(crate) time: Duration,
    /// Whether all other writes wait for the build.
    pub(crate) blocks: bool,
    pub(crate) fails: bool,
}

impl StoreFaults {
    /// Creates a fault injector for a store on tokio.
    pub fn new() -> Self {
        Self::on(AnyRuntime::tokio(), "store", 0)
    }

    /// Creates a fault injector that sleeps on `runtime`. `name` identifies the store in trace events. `seed`
    /// determines latencies and where appends are torn.
    pub fn on(runtime: AnyRuntime, name: impl Into<String>, seed: u64) -> Self {
        let plan = Plan {
            name: name.into(),
            writes: 0,
            failing: None,
            fails_late: false,
            is_full: false,
            is_stalled: false,
            latency: Duration::ZERO..Duration::ZERO,
            entry_time: Duration::ZERO,
            install_time: Duration::ZERO,
            build: BuildFault::default(),
            is_torn: false,
            failed: 0,
            random: fastrand::Rng::with_seed(seed),
        };
        Self { runtime, plan: Arc::new(Mutex::new(plan)), released: Arc::default() }
    }

    /// Fails the `nth` write from now, counting from 1, before any of it reaches the disk.
    pub fn fail_write(&self, nth: u64) {
        let mut plan = self.lock();
        plan.failing = Some(plan.writes + nth);
        plan.fails_late = false;
    }

    /// Like [`fail_write`](Self::fail_write), but the whole write reaches the disk before it fails.
    pub fn fail_after_write(&self, nth: u64) {
        self.fail_write(nth);
        self.lock().fails_late = true;
    }

    /// Simulates a full disk: every write fails until [`free`](Self::free).
    pub fn fill(&self) {
        self.lock().is_full = true;
    }

    /// Undoes [`fill`](Self::fill), and cancels a scheduled write failure.
    pub fn free(&self) {
        let mut plan = self.lock();
        plan.is_full = false;
        plan.failing = None;
    }

    /// Delays every later write by `delay` before it reaches the disk.
    pub fn slow_down(&self, delay: Duration) {
        self.lock().latency = delay..delay;
    }

    /// Makes a state machine spend `time` on each entry that it applies. Unlike with
    /// [`slow_down`](Self::slow_down), larger batches do not help it to catch up.
    pub fn slow_down_entries(&self, time: Duration) {
        self.lock().entry_time = time;
    }

    /// Makes a state machine spend `time` on each snapshot install, after it has received the last byte.
    pub fn slow_down_installs(&self, time: Duration) {
        self.lock().install_time = time;
    }

    /// Delays every later write twice, each time by a random duration in `latency`: before it reaches the
    /// disk, and before it returns.
    pub fn set_latency(&self, latency: Range<Duration>) {
        self.lock().latency = latency;
    }

    /// Splits every later append into two writes with a delay between them, so that a crash can leave a
    /// prefix of the entries.
    pub fn tear_appends(&self) {
        self.lock().is_torn = true;
    }

    /// Blocks new writes until [`release`](Self::release).
    pub fn stall(&self) {
        self.lock().is_stalled = true;
    }

    /// Ends a [`stall`](Self::stall).
    pub fn release(&self) {
        self.lock().is_stalled = false;
        self.released.notify_waiters();
    }

    /// The number of writes started so far.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// The number of injected failures so far.
    pub fn failed(&self) -> u64 {
        self.lock().failed
    }

    /// Runs before every write, and injects stalls, delays and failures. `what` describes the write in the
    /// trace. Returns the write's number, for [`after_write`](Self::after_write).
    pub(crate) async fn before_write(&self, what: &str) -> io::Result<u64> {
        let (number, failure) = {
            let mut plan = self.lock();
            plan.writes += 1;
            let is_failing = plan.failing == Some(plan.writes) && !plan.fails_late;
            (plan.writes, is_failing.then(|| plan.fail()))
        };
        if let Some(failure) = failure {
            self.note(what, "fails");
            return Err(failure);
        }
        loop {
            let released = self.released.notified();
            if !self.lock().is_stalled {
                break;
            }
            released.await;
        }
        self.take_time().await;
        let mut plan = self.lock();
        if plan.is_full {
            plan.failed += 1;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the device"));
        }
        drop(plan);
        self.note(what, "is written");
        Ok(number)
    }

    /// Runs after every write that reached the disk, and injects the second delay or a late failure.
    pub(crate) async fn after_write(&self, number: u64, what: &str) -> io::Result<()> {
        let is_split = {
            let plan = self.lock();
            plan.latency.start < plan.latency.end
        };
        if is_split {
            self.take_time().await;
            self.note(what, "is durable");
        }
        let mut plan = self.lock();
        if plan.fails_late && plan.failing == Some(number) { Err(plan.fail()) } else { Ok(()) }
    }

    /// The length of the first part of a torn append, in `1..entries`. `None` if the append is not torn.
    pub(crate) fn tear(&self, entries: usize) -> Option<usize> {
        let mut plan = self.lock();
        (plan.is_torn && 1 < entries).then(|| plan.random.usize(1..entries))
    }

    pub(crate) async fn take_time(&self) {
        let delay = {
            let mut plan = self.lock();
            let Range { start, end } = plan.latency;
            start + end.saturating_sub(start).mul_f64(plan.random.f64())
        };
        if !delay.is_zero() {
            self.runtime.let_pass(delay).await;
        }
    }

    pub(crate) async fn take_apply_time(&self, entries: usize) {
        let time = self.lock().entry_time * entries as u32;
        self.runtime.let_pass(time).await;
    }

    pub(crate) fn set_build_fault(&self, fault: BuildFault) {
        self.lock().build = fault;
    }

    /// Injects the [`BuildFault`].
    pub(crate) async fn before_build(&self) -> io::Result<()> {
        let BuildFault { time, blocks, fails } = self.lock().build;
        if blocks {
            self.stall();
        }
        if !time.is_zero() {
            self.runtime.let_pass(time).await;
        }
        if blocks {
            self.release();
        }
        if fails { Err(self.lock().fail()) } else { Ok(()) }
    }

    /// Delays the end of a snapshot's `data`, so that the install takes its time before the state changes.
    pub(crate) fn delay_install(&self, data: SnapshotStream) -> SnapshotStream {
        let (runtime, time) = (self.runtime.clone(), self.lock().install_time);
        let delay = stream::once(async move { runtime.let_pass(time).await });
        snapshot_stream(data.chain(delay.filter_map(|()| std::future::ready(None))))
    }

    fn note(&self, what: &str, event: &str) {
        self.runtime.note(format_args!("{}: {what} {event}", self.lock().name));
    }

    fn lock(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Plan {
    fn fail(&mut self) -> io::Error {
        self.failed += 1;
        io::Error::other(format!("write {} was made to fail", self.writes))
    }
}

impl Default for StoreFaults {
    fn default() -> Self {
        Self::new()
    }
}
