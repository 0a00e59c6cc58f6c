//! Thread-local values that hold during one call, or during each poll of one future.

use std::cell::RefCell;
use std::future::poll_fn;
use std::thread::LocalKey;

type Key<T> = &'static LocalKey<RefCell<T>>;

/// Gives `key` this value during `work`.
pub(crate) fn during<T: 'static, R>(key: Key<T>, value: T, work: impl FnOnce() -> R) -> R {
    struct Restore<T: 'static>(Key<T>, T);

    impl<T> Drop for Restore<T> {
        fn drop(&mut self) {
            self.0.with_borrow_mut(|value| std::mem::swap(value, &mut self.1));
        }
    }

    let _restore = Restore(key, key.replace(value));
    work()
}

/// Gives `key` this value whenever `future` is polled, on whichever thread.
pub(crate) fn during_polls<T: Clone + 'static, F: Future>(
    key: Key<T>,
    value: T,
    future: F,
) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    poll_fn(move |cx| during(key, value.clone(), || future.as_mut().poll(cx)))
}
