//! A node's queue of reads and requests, which its worker drains in one swap.

use std::sync::{Arc, Mutex};

use super::{Reasons, Signal, lock};

/// An unbounded queue with many producers and one consumer.
pub(crate) struct Inbox<T> {
    /// `None` once closed.
    queue: Mutex<Option<Vec<T>>>,
    signal: Arc<Signal>,
}

impl<T> Inbox<T> {
    pub(crate) fn new(signal: Arc<Signal>) -> Self {
        Self { queue: Mutex::new(Some(Vec::new())), signal }
    }

    /// Queues an item, or returns it if the queue is closed.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        let mut guard = lock(&self.queue);
        let Some(queue) = &mut *guard else { return Err(item) };
        queue.push(item);
        let is_first = queue.len() == 1;
        drop(guard);
        if is_first {
            self.signal.raise(Reasons::INBOX);
        }
        Ok(())
    }

    /// Exchanges the queued items for the empty `taken`.
    pub(crate) fn take_now(&self, taken: &mut Vec<T>) {
        if let Some(queue) = &mut *lock(&self.queue) {
            std::mem::swap(queue, taken);
        }
    }

    pub(crate) fn shrink(&self) {
        lock(&self.queue).iter_mut().for_each(Vec::shrink_to_fit);
    }

    /// Rejects further items, and returns the queued ones.
    pub(crate) fn close(&self) -> Vec<T> {
        lock(&self.queue).take().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_signalled_and_taken_in_order_until_closed() {
        let signal = Signal::new(Arc::default());
        let inbox = Inbox::new(signal.clone());
        let mut taken = Vec::new();
        for items in [[1, 2], [3, 4]] {
            items.into_iter().try_for_each(|item| inbox.push(item)).unwrap();
            assert!(signal.take().contains(Reasons::INBOX));
            inbox.take_now(&mut taken);
            assert_eq!(std::mem::take(&mut taken), items);
        }
        inbox.push(5).unwrap();
        assert_eq!(inbox.close(), [5]);
        assert_eq!(inbox.push(6), Err(6));
    }
}
