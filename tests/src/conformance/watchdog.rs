//! `Watchdog`: tells a check that hangs from one that is slow, as on a busy machine or in a debugger.

use std::num::NonZero;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{env, thread};

use futures::task::AtomicWaker;

use crate::disk::Notes;

const LIMIT_DEFAULT: Duration = Duration::from_mins(2);
/// The watchdog counts its sleeps instead of reading the clock, so a pause of the process counts as one.
const TICK: Duration = Duration::from_millis(100);

/// The running checks. One thread watches them, for as long as this is not empty.
static WATCHED: Mutex<Vec<Weak<Watchdog>>> = Mutex::new(Vec::new());

/// Watches one check until it is dropped.
pub(super) struct Watchdog {
    /// A check that makes no progress for this long hangs.
    pub(super) limit: Duration,
    notes: Notes,
    waker: AtomicWaker,
    /// For how long the check has held its thread, if it does.
    held: Mutex<Option<Duration>>,
    on_blocked: Box<dyn Fn() + Send + Sync>,
}

/// Notes that the check has reached another of its finitely many steps, so it is slow at worst.
pub(super) fn note_step() {
    Notes::current().note_progress();
}

/// The limit that the environment asks for.
pub(super) fn hang_limit() -> Duration {
    let Some(text) = env::var_os("CONFORMANCE_HANG_SECONDS").filter(|text| !text.is_empty()) else {
        return LIMIT_DEFAULT;
    };
    let seconds = text.to_string_lossy().parse::<NonZero<u64>>();
    Duration::from_secs(seconds.expect("CONFORMANCE_HANG_SECONDS must be a positive number").get())
}

impl Watchdog {
    /// Another thread calls `on_blocked` if the check hangs without returning to its executor.
    pub(super) fn start(
        limit: Duration,
        notes: Notes,
        on_blocked: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Self> {
        notes.note_progress();
        let (waker, held) = Default::default();
        let watchdog = Arc::new(Self { limit, notes, waker, held, on_blocked: Box::new(on_blocked) });
        let mut watched = lock(&WATCHED);
        if watched.is_empty() {
            thread::spawn(watch);
        }
        watched.push(Arc::downgrade(&watchdog));
        watchdog
    }

    /// Runs a poll or the drop of the check. `work` must not panic.
    pub(super) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        *lock(&self.held) = Some(Duration::ZERO);
        let result = self.notes.during(work);
        *lock(&self.held) = None;
        result
    }

    /// Ready if a check that waits has reached the limit.
    pub(super) fn poll_hung(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.waker.register(cx.waker());
        if self.limit <= self.notes.lock().idle { Poll::Ready(()) } else { Poll::Pending }
    }

    fn tick(&self) {
        let advance = |time: &mut Duration| {
            *time += TICK;
            self.limit <= *time
        };
        let is_idle = advance(&mut self.notes.lock().idle);
        let is_held = lock(&self.held).as_mut().is_some_and(advance);
        match (is_idle, is_held) {
            (true, true) => (self.on_blocked)(),
            (true, false) => self.waker.wake(),
            (false, _) => {}
        }
    }
}

fn watch() {
    loop {
        thread::sleep(TICK); // paces the count
        let running: Vec<_> = {
            let mut watched = lock(&WATCHED);
            watched.retain(|watchdog| 0 < watchdog.strong_count());
            if watched.is_empty() {
                return;
            }
            watched.iter().filter_map(Weak::upgrade).collect()
        };
        running.iter().for_each(|watchdog| watchdog.tick());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
