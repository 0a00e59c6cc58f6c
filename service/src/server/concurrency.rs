//! `ConcurrencyLimit`: bounds the number of expensive operations that run at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::failures::not_ready;
use crate::proto::Failure;

/// Each scan or backup holds memory, and keeps the store from reusing the space of older values.
const SCANS_MAX: usize = 16;

/// How long an operation waits for a permit before it is rejected.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Admits a limited number of operations at a time. The default suits scans and backups. Clones share the
/// limit.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    free: Arc<Semaphore>,
    count: usize,
    what: &'static str,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self::new(SCANS_MAX, "scans")
    }
}

impl ConcurrencyLimit {
    /// A separate limit of `count` operations, which errors call `what`.
    pub(crate) fn new(count: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), count, what }
    }

    /// Waits briefly for a permit. Hold it until the operation ends.
    ///
    /// # Errors
    ///
    /// `NOT_READY` if none is released in time.
    pub async fn acquire(&self) -> Result<OwnedSemaphorePermit, Failure> {
        match tokio::time::timeout(WAIT_MAX, self.free.clone().acquire_owned()).await {
            Ok(permit) => permit.map_err(not_ready),
            Err(_) => Err(not_ready(format!(
                "{} {} are running on this node, which is the limit: retry later, or at another node",
                self.count, self.what
            ))),
        }
    }
}
