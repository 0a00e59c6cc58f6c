//! A watch channel: holds the latest value and wakes readers when it is replaced.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

use super::{Reasons, Signal, lock};

/// Resolves when its sender is dropped.
type Replaced = Shared<oneshot::Receiver<()>>;

/// How soon the readers want a newer value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    None,
    /// A reader follows all changes, so its demand never ends. The source may slow it down.
    Steady,
    Prompt,
}

/// A value that a worker publishes and any number of [`Watch`]es read.
pub(crate) struct Latest<T> {
    state: Mutex<State<T>>,
    /// The highest [`Interest`] since the value was published.
    interest: AtomicU8,
    /// Raised when the demand grows.
    source: Option<Arc<Signal>>,
}

struct State<T> {
    value: Arc<T>,
    /// Created by the first watch that sees this value, and dropped when the value is replaced.
    replaced: Option<(oneshot::Sender<()>, Replaced)>,
}

impl<T> Latest<T> {
    pub(crate) fn new(first: T) -> Arc<Self> {
        Self::on_demand(first, None)
    }

    /// For a `source` that publishes some values only on [demand](Self::interest).
    pub(crate) fn on_demand(first: T, source: Option<Arc<Signal>>) -> Arc<Self> {
        let state = Mutex::new(State { value: Arc::new(first), replaced: None });
        Arc::new(Self { state, interest: AtomicU8::new(Interest::None as u8), source })
    }

    pub(crate) fn latest(&self) -> Arc<T> {
        self.want(Interest::Prompt);
        self.published()
    }

    /// The latest value, without marking it as wanted.
    pub(crate) fn published(&self) -> Arc<T> {
        lock(&self.state).value.clone()
    }

    pub(crate) fn interest(&self) -> Interest {
        let levels = [Interest::None, Interest::Steady, Interest::Prompt];
        self.source
            .as_ref()
            .map_or(Interest::Prompt, |_| levels[usize::from(self.interest.load(Ordering::Acquire))])
    }

    pub(crate) fn want(&self, interest: Interest) {
        if let Some(source) = &self.source
            && self.interest.fetch_max(interest as u8, Ordering::AcqRel) < interest as u8
        {
            source.raise(Reasons::STATUS);
        }
    }

    /// Replaces the value and wakes all watches.
    pub(crate) fn publish(&self, value: T) {
        self.interest.store(Interest::None as u8, Ordering::Release);
        let state = State { value: Arc::new(value), replaced: None };
        let previous = std::mem::replace(&mut *lock(&self.state), state);
        // Outside the lock, because a woken task may read at once.
        drop(previous);
    }
}

/// Waits for values that it has not seen.
pub(crate) struct Watch<T> {
    pub(crate) source: Arc<Latest<T>>,
    /// `None` before the first value.
    replaced: Option<Replaced>,
}

impl<T> Watch<T> {
    pub(crate) fn new(source: Arc<Latest<T>>) -> Self {
        Self { source, replaced: None }
    }

    /// The latest value. A watch that follows the changes does not hasten the next one by this.
    pub(crate) fn latest(&self) -> Arc<T> {
        self.source.want(if self.replaced.is_some() { Interest::Steady } else { Interest::Prompt });
        self.source.published()
    }

    pub(crate) fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Arc<T>> {
        self.poll_with(Interest::Steady, cx)
    }

    pub(crate) fn poll_with(&mut self, interest: Interest, cx: &mut Context<'_>) -> Poll<Arc<T>> {
        if self.replaced.as_mut().is_some_and(|replaced| replaced.poll_unpin(cx).is_pending()) {
            self.source.want(interest);
            return Poll::Pending;
        }
        let mut state = lock(&self.source.state);
        let (_, replaced) = state.replaced.get_or_insert_with(|| {
            let (sender, replaced) = oneshot::channel();
            (sender, replaced.shared())
        });
        self.replaced = Some(replaced.clone());
        Poll::Ready(state.value.clone())
    }
}

impl<T> Clone for Watch<T> {
    fn clone(&self) -> Self {
        Self { source: self.source.clone(), replaced: self.replaced.clone() }
    }
}
