//! Tokio's tasks with a simulated clock, so that the slowdown under callgrind fires no extra timers.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use openconsensus::AsyncRuntime;

/// For a runtime with one thread.
#[derive(Clone)]
pub(crate) struct Clock(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    ids: AtomicU64,
}

struct State {
    now: Instant,
    timers: BTreeMap<(Instant, u64), Waker>,
}

impl Clock {
    pub(crate) fn new() -> Self {
        let state = Mutex::new(State { now: Instant::now(), timers: BTreeMap::new() });
        Self(Arc::new(Shared { state, ids: AtomicU64::new(1) }))
    }

    pub(crate) fn advance(&self, by: Duration) {
        self.advance_to(self.now() + by);
    }

    pub(crate) fn advance_to_next_timer(&self) {
        let next = self.state().timers.first_key_value().map(|((deadline, _), _)| *deadline);
        next.into_iter().for_each(|deadline| self.advance_to(deadline));
    }

    fn advance_to(&self, now: Instant) {
        let mut state = self.state();
        state.now = now;
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
    }

    fn next_id(&self) -> u64 {
        self.0.ids.fetch_add(1, Ordering::Relaxed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("nothing panics under this lock")
    }
}

impl AsyncRuntime for Clock {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(task);
    }

    /// A real clock would run ahead of the simulated one, and leaders would hand over.
    fn wall_clock(&self) -> std::time::SystemTime {
        std::time::UNIX_EPOCH
    }

    fn now(&self) -> Instant {
        self.state().now
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        Sleep { clock: self.clone(), key: (deadline, self.next_id()), waker: None }
    }

    fn seed(&self) -> u64 {
        fastrand::Rng::with_seed(self.next_id()).u64(..)
    }
}

struct Sleep {
    clock: Clock,
    key: (Instant, u64),
    /// The registered waker. It keeps a repeated poll about as cheap as with Tokio's timer.
    waker: Option<Waker>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.key.0 <= self.clock.now() {
            return Poll::Ready(());
        }
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
            self.clock.state().timers.insert(self.key, context.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.clock.state().timers.remove(&self.key);
    }
}
