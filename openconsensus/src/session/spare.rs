//! The sessions of dropped handles, which new handles continue.
//!
//! A server that creates a handle for each request would otherwise fill the session table, and evict the
//! sessions of other clients.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::sync::lock;

use super::SessionNumbers;

/// An older session may be about to expire. A write in it could then end as unknown, where a new session
/// would retry.
const IDLE_MAX: Duration = Duration::from_secs(1);

const COUNT_MAX: usize = 4096;

/// Each session with the time at which its latest write began, in the order of their return.
#[derive(Debug, Default)]
pub(crate) struct SpareSessions(Mutex<Vec<(Arc<SessionNumbers>, Instant)>>);

impl SpareSessions {
    pub(crate) fn put(&self, numbers: Arc<SessionNumbers>, last_write: Instant) {
        let mut spare = lock(&self.0);
        if spare.len() < COUNT_MAX {
            spare.push((numbers, last_write));
        }
    }

    pub(crate) fn take(&self, now: impl FnOnce() -> Instant) -> Option<Arc<SessionNumbers>> {
        let mut spare = lock(&self.0);
        let now = (!spare.is_empty()).then(now)?;
        std::iter::from_fn(|| spare.pop()).find(|(_, last_write)| now < *last_write + IDLE_MAX).map(|it| it.0)
    }

    /// Frees the memory of an idle node.
    pub(crate) fn clear(&self) {
        *lock(&self.0) = Vec::new();
    }
}
