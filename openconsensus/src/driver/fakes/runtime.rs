//! A deterministic runtime.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::poll_fn;

use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend};
use crate::sync::lock;
use crate::testing::start;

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

    /// Runs all tasks and `future` until it resolves. Returns `None` if nothing can make progress before
    /// that.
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
