//! Receive-side backpressure: tracks the memory of messages that have arrived but not yet reached an engine.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::sync::lock;

/// The total size of the unprocessed messages of a node or host, and the network tasks that wait for it to
/// fall within the limit.
pub(crate) struct Backlog {
    bytes_max: AtomicU64,
    state: Mutex<(u64, Vec<Waker>)>,
}

/// Counts some bytes against a [`Backlog`] until it is dropped.
pub(crate) struct Counted {
    backlog: Arc<Backlog>,
    bytes: u64,
}

impl Backlog {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max: bytes_max.into(), state: Mutex::default() }
    }

    pub(crate) fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count(self: &Arc<Self>, bytes: u64) -> Counted {
        lock(&self.state).0 += bytes;
        Counted { backlog: self.clone(), bytes }
    }

    /// Ready when the backlog is within its limit.
    pub(crate) fn poll_capacity(&self, cx: &Context<'_>) -> Poll<()> {
        self.poll_at_most(self.bytes_max.load(Ordering::Relaxed), cx)
    }

    /// Ready when `bytes` may be added: within the limit, or up to one and a half times the limit. A peer
    /// that gives up late calls keeps making new ones, so the wait after each call does not bound the
    /// backlog.
    pub(crate) fn poll_admission(&self, bytes: u64, cx: &Context<'_>) -> Poll<()> {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        self.poll_at_most(bytes_max.saturating_add((bytes_max / 2).saturating_sub(bytes)), cx)
    }

    fn poll_at_most(&self, bytes_max: u64, cx: &Context<'_>) -> Poll<()> {
        let (bytes, wakers) = &mut *lock(&self.state);
        if *bytes <= bytes_max {
            return Poll::Ready(());
        }
        if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.state).0
    }

    fn remove(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.0 -= bytes;
        let has_capacity = state.0 <= self.bytes_max.load(Ordering::Relaxed);
        let wakers = if has_capacity { std::mem::take(&mut state.1) } else { Vec::new() };
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog.remove(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A network task that also does other work polls many times before there is capacity.
    #[test]
    fn repeated_polls_register_one_waker() {
        let backlog = Arc::new(Backlog::new(1));
        let counted = backlog.count(2);
        let cx = Context::from_waker(futures::task::noop_waker_ref());
        assert!((0..9).all(|_| backlog.poll_capacity(&cx).is_pending()));
        assert_eq!(lock(&backlog.state).1.len(), 1);
        drop(counted);
        assert!(backlog.poll_capacity(&cx).is_ready());
    }
}
