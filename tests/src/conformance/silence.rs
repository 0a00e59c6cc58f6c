//! `Silence`: a time in which a receiver loses messages and does not respond, as in a brief network outage.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::channel::oneshot;
use openconsensus::{BoxFuture, Fatal};

/// Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Silence(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_on: bool,
    /// Dropping one lets its call return.
    held: Vec<oneshot::Sender<()>>,
}

impl Silence {
    pub(super) fn begin(&self) {
        self.lock().is_on = true;
    }

    /// During the silence, the result of `Receiver::receive`.
    pub(super) fn swallow(&self) -> Option<BoxFuture<'static, Result<(), Fatal>>> {
        let mut state = self.lock();
        let (hold, released) = state.is_on.then(oneshot::channel)?;
        state.held.push(hold);
        Some(Box::pin(released.map(|_| Ok(()))))
    }

    /// Later calls are handled again. The earlier ones return, unless the network must abandon them.
    pub(super) fn end(&self, abandons_calls: bool) {
        self.lock().is_on = false;
        if !abandons_calls {
            self.release();
        }
    }

    pub(super) fn release(&self) {
        self.lock().held.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
