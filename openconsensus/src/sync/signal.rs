//! Schedules the slots of a worker from any task or thread.

use std::ops::BitOr;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;

use super::lock;

/// Why a slot needs a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reasons(u8);

impl Reasons {
    pub(crate) const NONE: Self = Self(0);
    /// A store's future can make progress.
    pub(crate) const STORES: Self = Self(1);
    /// The node's inbox has items.
    pub(crate) const INBOX: Self = Self(2);
    /// The write queue has changed.
    pub(crate) const WRITES: Self = Self(4);
    /// The node was stopped, or its metrics were read.
    pub(crate) const STATUS: Self = Self(8);

    pub(crate) fn contains(self, reason: Self) -> bool {
        self.0 & reason.0 != 0
    }
}

impl BitOr for Reasons {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The signalled slots of one worker.
#[derive(Default)]
pub(crate) struct RunQueue {
    slots: Mutex<Vec<usize>>,
    worker: AtomicWaker,
    state: AtomicU8,
}

/// The worker is running or scheduled, and nothing arrived since it last took its input.
const AWAKE: u8 = 0;
const NOTIFIED: u8 = 1;
const PARKED: u8 = 2;

impl RunQueue {
    /// Tells the worker that there is input. Call it after queueing the input.
    pub(crate) fn notify(&self) {
        if self.state.swap(NOTIFIED, Ordering::AcqRel) == PARKED {
            self.worker.wake();
        }
    }

    pub(crate) fn is_notified(&self) -> bool {
        self.state.load(Ordering::Acquire) == NOTIFIED
    }

    /// Clears the notification and exchanges the signalled slots for the empty `slots`. The worker takes its
    /// other input afterwards.
    pub(crate) fn take(&self, slots: &mut Vec<usize>) {
        self.state.swap(AWAKE, Ordering::AcqRel);
        std::mem::swap(&mut *lock(&self.slots), slots);
    }

    /// Arranges for the next notification to wake `worker`. Returns `false` if one has arrived already.
    pub(crate) fn park(&self, worker: &Waker) -> bool {
        self.worker.register(worker);
        self.state.compare_exchange(AWAKE, PARKED, Ordering::AcqRel, Ordering::Acquire) != Err(NOTIFIED)
    }
}

/// Schedules one slot. It is also the waker of that slot's store futures.
///
/// A signal carries no data, so one that outlives its node at most causes a needless visit to the slot's next
/// node.
pub(crate) struct Signal {
    queue: Arc<RunQueue>,
    slot: AtomicUsize,
    reasons: AtomicU8,
}

impl Signal {
    /// Starts raised, so that it does not enter the queue before it has a slot.
    pub(crate) fn new(queue: Arc<RunQueue>) -> Arc<Self> {
        Arc::new(Self { queue, slot: AtomicUsize::new(0), reasons: AtomicU8::new(Reasons::STORES.0) })
    }

    /// Must precede the first [`take`](Self::take).
    pub(crate) fn bind(&self, slot: usize) {
        self.slot.store(slot, Ordering::Relaxed);
    }

    pub(crate) fn raise(&self, reason: Reasons) {
        if self.reasons.fetch_or(reason.0, Ordering::AcqRel) != 0 {
            return;
        }
        let mut slots = lock(&self.queue.slots);
        slots.push(self.slot.load(Ordering::Relaxed));
        let is_first = slots.len() == 1;
        drop(slots);
        if is_first {
            self.queue.notify();
        }
    }

    /// Returns the reasons raised since the previous call.
    #[inline]
    pub(crate) fn take(&self) -> Reasons {
        let is_raised = self.reasons.load(Ordering::Acquire) != 0;
        Reasons(if is_raised { self.reasons.swap(0, Ordering::AcqRel) } else { 0 })
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.raise(Reasons::STORES);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.raise(Reasons::STORES);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    fn bound(queue: &Arc<RunQueue>, slot: usize) -> Arc<Signal> {
        let signal = Signal::new(queue.clone());
        signal.bind(slot);
        signal.take();
        signal
    }

    #[test]
    fn slot_is_queued_once_with_all_reasons() {
        let queue = Arc::default();
        let signal = bound(&queue, 7);
        signal.raise(Reasons::INBOX);
        signal.raise(Reasons::WRITES);
        assert!(!queue.park(Waker::noop()));
        let mut slots = Vec::new();
        queue.take(&mut slots);
        assert_eq!(slots, [7]);
        assert_eq!(signal.take(), Reasons::INBOX | Reasons::WRITES);
        assert!(queue.park(Waker::noop()));
    }

    /// Each producer waits for the worker after every signal, so one lost wake-up hangs the test.
    #[test]
    fn no_signal_is_lost_while_the_worker_parks() {
        let queue = Arc::default();
        let slots = [0, 1].map(|slot| {
            let (signal, (seen, waits)) = (bound(&queue, slot), std::sync::mpsc::channel());
            let own = signal.clone();
            std::thread::spawn(move || {
                for _ in 0..500 {
                    own.raise(Reasons::INBOX);
                    waits.recv().unwrap()
                }
            });
            (signal, seen)
        });
        let (mut left, mut taken) = (1000, Vec::new());
        futures::executor::block_on(poll_fn(|cx| {
            while !queue.park(cx.waker()) {
                queue.take(&mut taken);
                for (signal, seen) in taken.drain(..).map(|slot| &slots[slot]) {
                    assert_eq!(signal.take(), Reasons::INBOX);
                    seen.send(()).unwrap();
                    left -= 1;
                }
            }
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        }));
    }
}
