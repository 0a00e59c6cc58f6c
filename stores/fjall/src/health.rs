//! Carries a fatal error from any thread to the state machine.

use std::io;
use std::sync::{Arc, OnceLock};

type Callback = Box<dyn Fn(io::Error) + Send + Sync>;

/// The first fatal error that a read or a compaction has met.
#[derive(Clone, Default)]
pub(crate) struct Health {
    error: Arc<OnceLock<io::Error>>,
    callback: Arc<OnceLock<Callback>>,
}

impl Health {
    pub(crate) fn check(&self) -> io::Result<()> {
        self.error.get().map_or(Ok(()), |error| Err(copy(error)))
    }

    pub(crate) fn fail(&self, error: &io::Error) {
        if self.error.set(copy(error)).is_ok() {
            self.notify();
        }
    }

    /// Calls `callback` with the error, even if that has already happened.
    pub(crate) fn on_failure(&self, callback: impl Fn(io::Error) + Send + Sync + 'static) {
        self.callback.get_or_init(|| Box::new(callback));
        self.notify();
    }

    fn notify(&self) {
        if let (Some(callback), Err(error)) = (self.callback.get(), self.check()) {
            callback(error);
        }
    }
}

fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
