//! `Fault`: the first error after which a database must not be used.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fmt, io};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

/// The first error after which a database must not be used. Clones share it.
#[derive(Clone)]
pub struct Fault(Arc<Inner>);

struct Inner {
    first: OnceLock<(io::ErrorKind, String)>,
    /// Dropped when `first` is set, which resolves `is_set`.
    unset: Mutex<Option<oneshot::Sender<()>>>,
    is_set: Shared<oneshot::Receiver<()>>,
}

impl Fault {
    /// Records `error`, unless there is an earlier one. Does not block, so
    /// [`Integrity::on_corruption`](crate::Integrity::on_corruption) may call it.
    pub fn set(&self, error: &io::Error) {
        self.0.first.get_or_init(|| (error.kind(), error.to_string()));
        let unset = self.0.unset.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(unset);
    }

    /// Checks that no error is recorded.
    ///
    /// # Errors
    ///
    /// The recorded error.
    pub fn check(&self) -> io::Result<()> {
        self.0.first.get().map_or(Ok(()), |(kind, message)| Err(io::Error::new(*kind, message.clone())))
    }

    /// Waits for the first error.
    pub async fn wait(&self) -> io::Error {
        let _ = self.0.is_set.clone().await;
        self.check().expect_err("only `set` drops the sender")
    }
}

impl Default for Fault {
    fn default() -> Self {
        let (unset, is_set) = oneshot::channel();
        Self(Arc::new(Inner {
            first: OnceLock::new(),
            unset: Mutex::new(Some(unset)),
            is_set: is_set.shared(),
        }))
    }
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Fault").field(&self.0.first.get()).finish()
    }
}
