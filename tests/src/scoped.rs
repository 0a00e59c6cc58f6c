//! Thread-local values that hold during one call, or during each poll of one future.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::thread::LocalKey;

type Key<T> = &'static LocalKey<RefCell<T>>;

/// Gives `key` this value during `work`.
pub(crate) fn during<T: 'static, R>(key: Key<T>, value: T, work: impl FnOnce() -> R) -> R {
    let _restore = DropGuard::new(key.replace(value), |previous| drop(key.replace(previous)));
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
