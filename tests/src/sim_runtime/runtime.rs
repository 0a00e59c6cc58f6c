//! `Sim` and `SimRuntime`: a simulation, and the runtime of one process in it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use openconsensus::{AsyncRuntime, MaybeSend};

use super::clock::NodeClock;
use super::executor::{Executor, ProcessId};
use super::machine::Machine;
use super::trace::TraceText;
use crate::any_runtime::{AnyRuntime, Notes};

/// Short, because most simulations have no other thread to wait for.
const DEFAULT_DEADLOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// A simulation: processes that run on one thread, in virtual time, in an order that a seed chooses.
///
/// A seed reproduces a run exactly if the program takes time and randomness only from its [`SimRuntime`],
/// stays on the thread, and does not depend on hash map order. Compare two runs by
/// [`trace_hash`](Self::trace_hash).
///
/// Dropping it ends every task.
pub struct Sim {
    world: SimRuntime,
    deadlock_timeout: Duration,
}

/// The runtime of one process in a [`Sim`]: its tasks and its clock. A clone is another handle to the same
/// process.
///
/// The seed chooses which ready task runs next. When none is ready, time jumps to the next timer. Other
/// threads may wake tasks, but that makes the run nondeterministic.
#[derive(Clone)]
pub struct SimRuntime {
    executor: Arc<Executor>,
    process: ProcessId,
    clock: NodeClock,
    machine: Machine,
}

impl Sim {
    /// Creates a simulation that keeps only a hash of its trace.
    pub fn new(seed: u64) -> Self {
        Self::with_trace(seed, TraceText::None)
    }

    /// Like [`new`](Self::new), and also keeps the trace as text.
    pub fn with_trace(seed: u64, text: TraceText) -> Self {
        let executor = Executor::new(seed, text);
        let process = executor.add_process("world".into());
        let (clock, machine) = (NodeClock::exact(), Machine::default());
        let world = SimRuntime { executor, process, clock, machine };
        Self { world, deadlock_timeout: DEFAULT_DEADLOCK_TIMEOUT }
    }

    /// Sets how long, in real time, [`run`](Self::run) waits for another thread to wake a task before it
    /// reports a deadlock. Default 500 ms.
    ///
    /// Raise it if tasks wait for threads, as in [`check_runtime`](crate::conformance::check_runtime): a busy
    /// machine can delay a thread for longer.
    #[must_use]
    pub fn with_deadlock_timeout(mut self, timeout: Duration) -> Self {
        self.deadlock_timeout = timeout;
        self
    }

    /// Its seed.
    pub fn seed(&self) -> u64 {
        self.world.executor.seed
    }

    /// The runtime for everything outside the nodes, such as clients, networks, disks and fault injection. It
    /// has an exact clock and is never killed.
    pub fn world(&self) -> SimRuntime {
        self.world.clone()
    }

    /// Runs all tasks until `main` completes.
    ///
    /// # Panics
    ///
    /// If `main` or a task panics, on a deadlock, or on a livelock in which tasks wake each other without
    /// time advancing.
    pub fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.world.executor.run(main, self.deadlock_timeout)
    }

    /// The true time since the start.
    pub fn elapsed(&self) -> Duration {
        self.world.executor.elapsed()
    }

    /// The number of polls so far.
    pub fn decisions(&self) -> u64 {
        self.world.executor.decisions()
    }

    /// A hash of every scheduler decision and every note, with their times.
    pub fn trace_hash(&self) -> u64 {
        self.world.executor.with_trace(|trace| trace.hash())
    }

    /// The trace as text, one line per event. Empty unless the simulation was created by
    /// [`with_trace`](Self::with_trace).
    pub fn trace(&self) -> String {
        self.world.executor.with_trace(|trace| trace.text().to_owned())
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        self.world.executor.end();
    }
}

impl fmt::Debug for Sim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Sim");
        debug.field("seed", &self.seed()).field("elapsed", &self.elapsed()).finish_non_exhaustive()
    }
}

impl SimRuntime {
    /// Creates another process in the same simulation. `name` identifies it in the trace.
    pub fn process(&self, name: impl Into<String>, clock: NodeClock) -> Self {
        let process = self.executor.add_process(name.into());
        Self { executor: self.executor.clone(), process, clock, machine: Machine::default() }
    }

    /// Kills the process: drops its tasks at their current await points, and any that it spawns later.
    pub fn kill(&self) {
        self.executor.kill(self.process);
    }

    /// Whether `other` is a handle to the same process.
    pub fn is(&self, other: &Self) -> bool {
        self.process == other.process
    }

    /// Whether it was killed.
    pub fn is_killed(&self) -> bool {
        self.executor.is_killed(self.process)
    }

    /// Stops polling the process's tasks until [`resume`](Self::resume), like `SIGSTOP`. Its clock keeps
    /// running.
    pub fn pause(&self) {
        self.executor.pause(self.process);
    }

    /// Like [`pause`](Self::pause), but also stops the monotonic clock, as suspending a machine does. The
    /// [`wall_clock`](AsyncRuntime::wall_clock) keeps running.
    pub fn suspend(&self) {
        self.pause();
        self.machine.suspend(self.elapsed());
    }

    /// Ends a [`pause`](Self::pause) or a [`suspend`](Self::suspend).
    pub fn resume(&self) {
        self.machine.resume(self.elapsed());
        self.executor.resume(self.process);
    }

    /// Sets the offset of the [`wall_clock`](AsyncRuntime::wall_clock). The monotonic clock is unaffected.
    pub fn set_wall_clock(&self, ahead_ms: i64) {
        self.machine.set_wall_clock(ahead_ms);
    }

    /// Sleeps for `duration` on the clock of this process.
    #[doc(alias = "sleep")]
    pub async fn let_pass(&self, duration: Duration) {
        let deadline = self.now() + duration;
        while self.now() < deadline {
            self.sleep_until(deadline).await;
        }
    }

    /// The next random number of the simulation.
    pub fn random(&self) -> u64 {
        self.executor.random()
    }

    /// A generator of random numbers that is seeded by the simulation.
    pub fn generator(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.random())
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        self.executor.note(what);
    }

    /// How much true time has passed since the simulation began, whatever the clock of this process shows.
    pub fn elapsed(&self) -> Duration {
        self.executor.elapsed()
    }

    /// A reader of [`elapsed`](Self::elapsed), to use as the clock of a
    /// [`Recorder`](crate::linearizability::Recorder).
    pub fn clock(&self) -> impl Fn() -> Duration + Send + Sync + 'static + use<> {
        self.executor.clock()
    }

    /// A type-erased handle to this process, whose notes go to the trace.
    pub fn any(&self) -> AnyRuntime {
        AnyRuntime::with_notes(self.clone(), self.clone())
    }

    /// See [`Executor::observe`].
    pub(super) fn observe(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        self.executor.observe(self.process, Box::pin(task));
    }

    /// The true time at which a timer for `deadline` fires.
    fn timer(&self, deadline: Instant) -> Duration {
        let now = self.executor.elapsed();
        let shown = deadline.saturating_duration_since(self.executor.origin);
        // If the machine is suspended later, the timer fires early by its own clock.
        let due = (self.clock.true_time_of(shown) + self.machine.lost(now)).max(now);
        let NodeClock { lateness_max, early_share, .. } = self.clock;
        if lateness_max.is_zero() && early_share == 0.0 {
            return due;
        }
        let mut random = self.generator();
        if random.f64() < early_share {
            return now + (due - now).mul_f64(random.f64());
        }
        due.saturating_add(lateness_max.mul_f64(random.f64()))
    }
}

impl AsyncRuntime for SimRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        self.executor.spawn(self.process, Box::pin(task));
    }

    fn now(&self) -> Instant {
        let elapsed = self.executor.elapsed();
        self.executor.origin + self.clock.local_at(elapsed - self.machine.lost(elapsed))
    }

    fn wall_clock(&self) -> SystemTime {
        self.machine.wall_clock(self.clock.local_at(self.executor.elapsed()))
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        Sleep { executor: self.executor.clone(), at: self.timer(deadline), key: None }
    }

    fn seed(&self) -> u64 {
        self.executor.random()
    }
}

impl Notes for SimRuntime {
    fn note(&self, what: fmt::Arguments<'_>) {
        self.executor.note(what);
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("SimRuntime");
        debug.field("process", &self.process).field("clock", &self.clock).finish_non_exhaustive()
    }
}

/// A timer. It is armed when it is polled for the first time.
struct Sleep {
    executor: Arc<Executor>,
    /// In true time.
    at: Duration,
    key: Option<(Duration, u64)>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.key = self.executor.arm(self.at, self.key, cx.waker());
        if self.key.is_none() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.executor.disarm(key);
        }
    }
}
