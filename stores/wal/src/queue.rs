//! The request queue of the writer thread, and the completion of requests.
//!
//! Waking a parked thread costs as much as a small write to a fast disk. So producers unpark the writer only
//! if it is parked, and the writer spins briefly before it parks, as long as spinning finds work. Each caller
//! is woken once per call, before any housekeeping.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::thread::Thread;
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;

/// A FIFO queue with many producers and one consumer thread.
pub(crate) struct Queue<R> {
    pending: Mutex<Vec<R>>,
    /// Set when there are pending requests or the queue has been closed.
    has_work: AtomicBool,
    is_parked: AtomicBool,
    is_closed: AtomicBool,
    consumer: OnceLock<Thread>,
}

impl<R> Queue<R> {
    pub(crate) fn new() -> Self {
        Self {
            pending: Mutex::new(Vec::new()),
            has_work: AtomicBool::new(false),
            is_parked: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            consumer: OnceLock::new(),
        }
    }

    pub(crate) fn push(&self, request: R) {
        let mut pending = lock(&self.pending);
        pending.push(request);
        // The consumer takes all requests at once, so only the first must wake it.
        if pending.len() == 1 {
            drop(pending);
            self.notify();
        }
    }

    /// Closes the queue. Pending requests are still delivered.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.notify();
    }

    fn notify(&self) {
        // `SeqCst` orders this store with that of `is_parked`. Either this thread sees that the consumer is
        // parked, or the consumer sees `has_work` before it parks.
        self.has_work.store(true, Ordering::SeqCst);
        if self.is_parked.swap(false, Ordering::SeqCst)
            && let Some(consumer) = self.consumer.get()
        {
            consumer.unpark();
        }
    }

    /// Registers the calling thread as the consumer.
    pub(crate) fn set_consumer(&self) {
        let _ = self.consumer.set(std::thread::current());
    }

    /// Whether [`take`](Self::take) may have something to return.
    pub(crate) fn has_work(&self) -> bool {
        self.has_work.load(Ordering::SeqCst)
    }

    /// Moves all pending requests into `taken`, which must be empty. If there are none, waits for at most
    /// `idle_after`.
    pub(crate) fn take(
        &self,
        taken: &mut Vec<R>,
        spinner: &mut Spinner,
        idle_after: Option<Duration>,
    ) -> Taken {
        loop {
            if !self.has_work() && !spinner.spin(|| self.has_work()) && !self.park_until_work(idle_after) {
                return Taken::Idle;
            }
            // Cleared before the swap, so that a concurrent push is either taken now or sets the flag again.
            self.has_work.store(false, Ordering::SeqCst);
            let is_closed = self.is_closed.load(Ordering::SeqCst);
            std::mem::swap(taken, &mut *lock(&self.pending));
            if !taken.is_empty() {
                if is_closed {
                    self.has_work.store(true, Ordering::SeqCst);
                }
                return Taken::Requests;
            }
            if is_closed {
                return Taken::End;
            }
        }
    }

    /// Parks until there is work. Returns `false` if `limit` elapses first.
    fn park_until_work(&self, limit: Option<Duration>) -> bool {
        let until = limit.map(|limit| Instant::now() + limit);
        while !self.has_work() {
            let remaining = until.map(|until| until.saturating_duration_since(Instant::now()));
            if remaining.is_some_and(|remaining| remaining.is_zero()) {
                return false;
            }
            self.is_parked.store(true, Ordering::SeqCst);
            if !self.has_work() {
                match remaining {
                    Some(remaining) => std::thread::park_timeout(remaining),
                    None => std::thread::park(),
                }
            }
            self.is_parked.store(false, Ordering::SeqCst);
        }
        true
    }
}

/// The result of [`Queue::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    Requests,
    /// The wait timed out.
    Idle,
    /// The queue is closed and empty.
    End,
}

/// Adaptive spinning: polls for work before parking, and backs off when that keeps failing.
pub(crate) struct Spinner {
    spin_max: Duration,
    /// Rises when a spin finds work and falls when it does not, between 0 and [`SCORE_MAX`](Self::SCORE_MAX).
    score: u32,
    /// The number of spins still to skip while `score` is 0.
    skips: u32,
}

impl Spinner {
    const SCORE_MAX: u32 = 8;
    /// The number of spins skipped between two attempts while `score` is 0.
    const SKIPS: u32 = 16;

    pub(crate) fn new(spin_us_max: u64) -> Self {
        Self { spin_max: Duration::from_micros(spin_us_max), score: Self::SCORE_MAX / 2, skips: 0 }
    }

    /// Polls `has_work` for up to `spin_max`, and returns whether it became true.
    fn spin(&mut self, has_work: impl Fn() -> bool) -> bool {
        if self.spin_max.is_zero() {
            return false;
        }
        if self.score == 0 && self.skips > 0 {
            self.skips -= 1;
            return false;
        }
        let started = Instant::now();
        loop {
            // The producer may need this CPU.
            std::thread::yield_now();
            if has_work() {
                self.score = (self.score + 1).min(Self::SCORE_MAX);
                return true;
            }
            if self.spin_max <= started.elapsed() {
                break;
            }
        }
        self.score = self.score.saturating_sub(1);
        self.skips = Self::SKIPS;
        false
    }
}

/// A sticky error, which every later call returns. After a failed write, the contents of the disk are
/// unknown.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    kind: io::ErrorKind,
    message: Arc<str>,
}

impl Failure {
    pub(crate) fn new(kind: io::ErrorKind, message: impl Into<Arc<str>>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.to_string())
    }
}

/// Tracks the completion of the calls of one group handle. Calls are numbered, and complete in order.
#[derive(Default)]
pub(crate) struct Progress {
    issued: AtomicU64,
    done: AtomicU64,
    /// Once set, no call after `done` will complete.
    failure: OnceLock<Failure>,
    waker: AtomicWaker,
}

impl Progress {
    /// Allocates the next call number.
    pub(crate) fn issue(&self) -> u64 {
        self.issued.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Reports that all calls up to and including `call` are durable.
    pub(crate) fn complete(&self, call: u64) {
        self.done.store(call, Ordering::Release);
        self.waker.wake();
    }

    /// Fails all incomplete and future calls. The first failure is kept.
    pub(crate) fn fail(&self, failure: Failure) {
        let _ = self.failure.set(failure);
        self.waker.wake();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    fn outcome(&self, call: u64) -> Option<io::Result<()>> {
        if call <= self.done.load(Ordering::Acquire) {
            return Some(Ok(()));
        }
        let failure = self.failure.get()?;
        // The call may have completed between the first check and the failure.
        if call <= self.done.load(Ordering::Acquire) { Some(Ok(())) } else { Some(Err(failure.error())) }
    }
}

/// The result of one call. `Progress` has a single waker, so only one call per handle may be awaited at a
/// time.
#[must_use = "the outcome may be an error"]
pub(crate) struct Completion<'a> {
    progress: &'a Progress,
    call: u64,
}

impl<'a> Completion<'a> {
    pub(crate) fn new(progress: &'a Progress, call: u64) -> Self {
        Self { progress, call }
    }
}

impl Future for Completion<'_> {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(outcome) = self.progress.outcome(self.call) {
            return Poll::Ready(outcome);
        }
        self.progress.waker.register(context.waker());
        // The call may have completed before the waker was registered.
        self.progress.outcome(self.call).map_or(Poll::Pending, Poll::Ready)
    }
}

/// Ignores poisoning: every critical section completes its update before it unlocks.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn delivers_all_requests_in_order_before_closing() {
        for spin_us_max in [0, 50] {
            let queue = Arc::new(Queue::new());
            let consumer = std::thread::spawn({
                let queue = queue.clone();
                move || {
                    queue.set_consumer();
                    let mut spinner = Spinner::new(spin_us_max);
                    let (mut all, mut taken) = (Vec::new(), Vec::new());
                    let idle_after = (spin_us_max == 0).then_some(Duration::from_micros(100));
                    loop {
                        match queue.take(&mut taken, &mut spinner, idle_after) {
                            Taken::Requests => all.append(&mut taken),
                            Taken::Idle => assert_eq!(taken, []),
                            Taken::End => return all,
                        }
                    }
                }
            });
            for number in 0..2000 {
                queue.push(number);
                if number % 7 == 0 {
                    std::thread::yield_now();
                }
            }
            queue.close();
            assert_eq!(consumer.join().unwrap(), (0..2000).collect::<Vec<_>>());
        }
    }

    #[test]
    fn failure_affects_only_incomplete_calls() {
        let progress = Progress::default();
        let calls = [progress.issue(), progress.issue()];
        let [first, second] = calls.map(|call| Completion::new(&progress, call));
        std::thread::scope(|scope| {
            scope.spawn(|| block_on(first).unwrap());
            progress.complete(1);
        });
        progress.fail(Failure::new(io::ErrorKind::StorageFull, "full"));
        progress.fail(Failure::new(io::ErrorKind::Other, "later"));
        let error = block_on(second).unwrap_err();
        assert_eq!((error.kind(), error.to_string()), (io::ErrorKind::StorageFull, "full".into()));
        block_on(Completion::new(&progress, 1)).unwrap();
    }

    #[test]
    fn spinner_backs_off_and_recovers() {
        let mut spinner = Spinner::new(1);
        while 0 < spinner.score {
            assert!(!spinner.spin(|| false));
        }
        let calls = std::iter::repeat_with(|| spinner.spin(|| true)).take_while(|found| !found).count();
        assert_eq!(calls, Spinner::SKIPS as usize, "the spinner must retry after SKIPS calls");
        assert!(spinner.spin(|| true));
    }
}
