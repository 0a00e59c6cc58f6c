//! A deterministic single-threaded executor with virtual time. The seed chooses which ready task runs next.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use openconsensus::BoxFuture;

use super::trace::{Trace, TraceText};

/// More polls than this without time advancing indicate a livelock.
const LIVELOCK_DECISIONS: u64 = 200_000;

/// The future passed to [`Executor::run`].
const MAIN: TaskId = 0;

/// Tasks with higher ids are [observers](Executor::observe).
const OBSERVERS: TaskId = 1 << 63;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) type TaskId = u64;

/// A process: the tasks that are killed and paused together.
pub(super) type ProcessId = usize;

/// The state that all handles of one simulation share.
pub(super) struct Executor {
    pub(super) seed: u64,
    /// An arbitrary epoch, which is never compared with real time.
    pub(super) origin: Instant,
    /// The true time since the start, in nanoseconds. Kept outside the mutex, because clocks are read very
    /// often.
    elapsed: Arc<AtomicU64>,
    state: Mutex<State>,
    ready: Arc<Ready>,
}

struct State {
    random: fastrand::Rng,
    tasks: BTreeMap<TaskId, Task>,
    processes: Vec<Process>,
    /// Keyed by the true time at which they fire, and a sequence number that breaks ties.
    timers: BTreeMap<(Duration, u64), Waker>,
    /// The last id given to a task or timer.
    last_id: u64,
    last_observer: TaskId,
    /// When all observers were last woken.
    sampled_at: Duration,
    decisions: u64,
    /// The decisions since time last advanced.
    decisions_this_instant: u64,
    is_stopped: bool,
    trace: Trace,
}

struct Task {
    process: ProcessId,
    /// `None` while it is polled.
    future: Option<BoxFuture<'static, ()>>,
    waker: Waker,
}

struct Process {
    name: String,
    is_killed: bool,
    is_paused: bool,
    /// Tasks that were woken while it was paused.
    held: Vec<TaskId>,
}

/// The ready tasks, sorted by id, so that the next choice depends only on the seed and not on the order of
/// wake-ups.
#[derive(Default)]
struct Ready {
    tasks: Mutex<Vec<TaskId>>,
    /// Signals a newly ready task. The executor waits for it only when it has no task or timer left.
    woken: Condvar,
    /// Whether it is waiting, set under the lock of `tasks`. A signal costs a system call.
    is_awaited: AtomicBool,
}

struct TaskWaker {
    task: TaskId,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.ready.add(self.task);
    }
}

impl Ready {
    fn add(&self, task: TaskId) {
        let mut tasks = lock(&self.tasks);
        if let Err(index) = tasks.binary_search(&task) {
            tasks.insert(index, task);
            if self.is_awaited.load(Ordering::Relaxed) {
                self.woken.notify_one();
            }
        }
    }

    fn waker(self: &Arc<Self>, task: TaskId) -> Waker {
        Waker::from(Arc::new(TaskWaker { task, ready: self.clone() }))
    }
}

/// What the scheduler has decided.
enum Decision {
    Poll(TaskId),
    /// Time has advanced, or the chosen task cannot run.
    Again,
    /// No task is ready and no timer is armed.
    Stuck,
}

impl Executor {
    pub(super) fn new(seed: u64, text: TraceText) -> Arc<Self> {
        let state = State {
            random: fastrand::Rng::with_seed(seed),
            tasks: BTreeMap::new(),
            processes: Vec::new(),
            timers: BTreeMap::new(),
            last_id: MAIN,
            last_observer: OBSERVERS,
            sampled_at: Duration::ZERO,
            decisions: 0,
            decisions_this_instant: 0,
            is_stopped: false,
            trace: Trace::new(text),
        };
        Arc::new(Self {
            seed,
            origin: Instant::now(),
            elapsed: Arc::default(),
            state: Mutex::new(state),
            ready: Arc::default(),
        })
    }

    /// Runs all tasks until `main` completes.
    pub(super) fn run<T>(&self, main: impl Future<Output = T>, deadlock_timeout: Duration) -> T {
        let mut main = pin!(main);
        let waker = self.ready.waker(MAIN);
        self.ready.add(MAIN);
        loop {
            match self.decide() {
                Decision::Poll(MAIN) => {
                    if let Poll::Ready(result) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                        return result;
                    }
                }
                Decision::Poll(task) => self.poll(task),
                Decision::Again => {}
                Decision::Stuck => self.wait_for_other_threads(deadlock_timeout),
            }
        }
    }

    fn decide(&self) -> Decision {
        let mut state = self.lock();
        let mut ready = lock(&self.ready.tasks);
        if ready.is_empty() {
            drop(ready);
            let Some(due) = self.advance_time(&mut state) else { return Decision::Stuck };
            drop(state);
            due.into_iter().for_each(Waker::wake);
            return Decision::Again;
        }
        if let Some(observer) = ready.pop_if(|task| OBSERVERS < *task) {
            return Decision::Poll(observer);
        }
        let index = state.random.usize(..ready.len());
        let task = ready.remove(index);
        drop(ready);
        if task == MAIN {
            state.count(self.elapsed(), MAIN, None);
            return Decision::Poll(MAIN);
        }
        // The task may have ended since it was woken.
        let Some(process) = state.tasks.get(&task).map(|task| task.process) else { return Decision::Again };
        if state.processes[process].is_paused {
            state.processes[process].held.push(task);
            return Decision::Again;
        }
        state.count(self.elapsed(), task, Some(process));
        Decision::Poll(task)
    }

    /// Advances time to the next deadline, and returns the wakers of the timers that fire.
    fn advance_time(&self, state: &mut State) -> Option<Vec<Waker>> {
        let (at, _) = *state.timers.first_key_value()?.0;
        self.elapsed.store(at.as_nanos() as u64, Ordering::Relaxed);
        state.decisions_this_instant = 0;
        let mut due = Vec::new();
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 == at) {
            due.push(timer.remove());
        }
        if state.sampled_at + SAMPLE_INTERVAL <= at {
            state.sampled_at = at;
            due.extend(state.tasks.range(OBSERVERS..).map(|(_, observer)| observer.waker.clone()));
        }
        Some(due)
    }

    fn poll(&self, task: TaskId) {
        let taken = {
            let mut state = self.lock();
            let task = state.tasks.get_mut(&task);
            task.and_then(|task| Some((task.future.take()?, task.waker.clone())))
        };
        let Some((mut future, waker)) = taken else { return };
        let polled = Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
        let mut state = self.lock();
        let gone = match (polled, state.tasks.get_mut(&task)) {
            (Poll::Pending, Some(task)) => {
                task.future = Some(future);
                return;
            }
            // The task killed its own process.
            (Poll::Pending, None) | (Poll::Ready(()), None) => future,
            (Poll::Ready(()), Some(_)) => {
                state.tasks.remove(&task);
                future
            }
        };
        // Unlock first, because the task's destructors may call into the executor.
        drop(state);
        drop(gone);
    }

    fn wait_for_other_threads(&self, deadlock_timeout: Duration) {
        let ready = lock(&self.ready.tasks);
        let is_empty = |ready: &mut Vec<TaskId>| ready.is_empty();
        self.ready.is_awaited.store(true, Ordering::Relaxed);
        let waited = self.ready.woken.wait_timeout_while(ready, deadlock_timeout, is_empty);
        self.ready.is_awaited.store(false, Ordering::Relaxed);
        let (_ready, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        assert!(
            !timeout.timed_out(),
            "nothing can happen any more: every task waits, no timer runs, and no thread woke a task within \
             {deadlock_timeout:?} (see `Sim::with_deadlock_timeout`)"
        );
    }

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed.load(Ordering::Relaxed))
    }

    /// A thread-safe reader of [`elapsed`](Self::elapsed).
    pub(super) fn clock(&self) -> impl Fn() -> Duration + Send + Sync + 'static + use<> {
        let elapsed = self.elapsed.clone();
        move || Duration::from_nanos(elapsed.load(Ordering::Relaxed))
    }

    pub(super) fn add_process(&self, name: String) -> ProcessId {
        let mut state = self.lock();
        state.processes.push(Process { name, is_killed: false, is_paused: false, held: Vec::new() });
        state.processes.len() - 1
    }

    pub(super) fn spawn(&self, process: ProcessId, future: BoxFuture<'static, ()>) {
        self.add_task(process, future, |state| &mut state.last_id);
    }

    /// Spawns a task that runs as soon as it is woken, and every [`SAMPLE_INTERVAL`], even in a paused
    /// process. That takes no random number, so it changes no run unless it sets a timer or wakes a task.
    pub(super) fn observe(&self, process: ProcessId, future: BoxFuture<'static, ()>) {
        self.add_task(process, future, |state| &mut state.last_observer);
    }

    fn add_task(
        &self,
        process: ProcessId,
        future: BoxFuture<'static, ()>,
        last: fn(&mut State) -> &mut TaskId,
    ) {
        let mut state = self.lock();
        if state.is_stopped || state.processes[process].is_killed {
            drop(state);
            drop(future);
            return;
        }
        *last(&mut state) += 1;
        let task = *last(&mut state);
        let waker = self.ready.waker(task);
        state.tasks.insert(task, Task { process, future: Some(future), waker });
        drop(state);
        self.ready.add(task);
    }

    pub(super) fn kill(&self, process: ProcessId) {
        let dropped: Vec<Task> = {
            let mut state = self.lock();
            state.processes[process].is_killed = true;
            state.tasks.extract_if(.., |_, task| task.process == process).map(|(_, task)| task).collect()
        };
        drop(dropped);
    }

    pub(super) fn is_killed(&self, process: ProcessId) -> bool {
        self.lock().processes[process].is_killed
    }

    pub(super) fn pause(&self, process: ProcessId) {
        self.lock().processes[process].is_paused = true;
    }

    pub(super) fn resume(&self, process: ProcessId) {
        let held = {
            let mut state = self.lock();
            let process = &mut state.processes[process];
            process.is_paused = false;
            std::mem::take(&mut process.held)
        };
        held.into_iter().for_each(|task| self.ready.add(task));
    }

    /// Arms a timer or replaces its waker. Returns `None` if its deadline has passed.
    pub(super) fn arm(
        &self,
        at: Duration,
        key: Option<(Duration, u64)>,
        waker: &Waker,
    ) -> Option<(Duration, u64)> {
        if at <= self.elapsed() {
            return None;
        }
        let mut state = self.lock();
        let key = key.unwrap_or_else(|| {
            state.last_id += 1;
            (at, state.last_id)
        });
        let before = state.timers.insert(key, waker.clone());
        // Unlock first, because dropping a waker of another executor may drop that task.
        drop(state);
        drop(before);
        Some(key)
    }

    pub(super) fn disarm(&self, key: (Duration, u64)) {
        let waker = self.lock().timers.remove(&key);
        drop(waker);
    }

    pub(super) fn random(&self) -> u64 {
        self.lock().random.u64(..)
    }

    pub(super) fn note(&self, what: fmt::Arguments<'_>) {
        let now = self.elapsed();
        self.lock().trace.event(now, what);
    }

    pub(super) fn decisions(&self) -> u64 {
        self.lock().decisions
    }

    pub(super) fn with_trace<R>(&self, read: impl FnOnce(&Trace) -> R) -> R {
        read(&self.lock().trace)
    }

    /// Drops every task, to break the reference cycles between tasks and the executor.
    pub(super) fn end(&self) {
        let (tasks, timers) = {
            let mut state = self.lock();
            state.is_stopped = true;
            (std::mem::take(&mut state.tasks), std::mem::take(&mut state.timers))
        };
        drop(tasks);
        drop(timers);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    /// Records the decision to poll `task`. The main future has no process.
    fn count(&mut self, now: Duration, task: TaskId, process: Option<ProcessId>) {
        self.decisions += 1;
        self.decisions_this_instant += 1;
        assert!(
            self.decisions_this_instant < LIVELOCK_DECISIONS,
            "{LIVELOCK_DECISIONS} decisions and no time has passed: tasks wake each other for ever"
        );
        let processes = &self.processes;
        self.trace.decision(now, task, || match process {
            Some(process) => format!("{}#{task}", processes[process].name),
            None => "main".into(),
        });
    }
}

/// Ignores poisoning: every update is complete before the lock is released.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
