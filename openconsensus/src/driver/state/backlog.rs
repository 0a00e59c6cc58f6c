//! Messages that have arrived and that no engine has seen: how much memory they take, on a node or a whole host.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::sync::lock;

/// The bytes of messages that have arrived and that the engine has not seen, and the tasks of the network that wait until there
/// are fewer.
pub(crate) struct Backlog {
    bytes_max: AtomicU64,
    state: Mutex<(u64, Vec<Waker>)>,
}

/// A part of a [`Backlog`], until it is dropped.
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

    /// Ready when there is room.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let (bytes, waiting) = &mut *lock(&self.state);
        if *bytes <= self.bytes_max.load(Ordering::Relaxed) {
            return Poll::Ready(());
        }
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.state).0
    }

    fn remove(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.0 -= bytes;
        let has_room = state.0 <= self.bytes_max.load(Ordering::Relaxed);
        let waiting = if has_room { std::mem::take(&mut state.1) } else { Vec::new() };
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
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

    /// A network that does something else beside, and so asks again and again.
    #[test]
    fn who_waits_for_room_is_remembered_once_however_often_it_asks() {
        let backlog = Arc::new(Backlog::new(1));
        let counted = backlog.count(2);
        let cx = Context::from_waker(futures::task::noop_waker_ref());
        assert!((0..9).all(|_| backlog.poll_room(&cx).is_pending()));
        assert_eq!(lock(&backlog.state).1.len(), 1);
        drop(counted);
        assert!(backlog.poll_room(&cx).is_ready());
    }
}
