//! Limits the concurrent reads of the whole state.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::failures::not_ready;
use crate::proto::Failure;

/// Each scan or backup holds memory, and keeps the store from reusing the space of older values.
const SCANS_MAX: usize = 16;

/// How long a further one waits before it is rejected.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Admits a limited number of scans and backups at a time. Clones share the limit.
#[derive(Clone, Debug)]
pub struct Turns {
    free: Arc<Semaphore>,
    count: usize,
    what: &'static str,
}

impl Default for Turns {
    fn default() -> Self {
        Self::new(SCANS_MAX, "scans")
    }
}

impl Turns {
    /// A separate limit of `count` operations, which errors call `what`.
    pub(super) fn new(count: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), count, what }
    }

    /// Waits briefly for a turn, which lasts until the permit is dropped.
    ///
    /// # Errors
    ///
    /// `NOT_READY` if none ends in time.
    pub async fn acquire(&self) -> Result<OwnedSemaphorePermit, Failure> {
        match tokio::time::timeout(WAIT_MAX, self.free.clone().acquire_owned()).await {
            Ok(turn) => turn.map_err(not_ready),
            Err(_) => Err(not_ready(format!(
                "{} {} are running on this node, as many as may be: try again, or ask another node",
                self.count, self.what
            ))),
        }
    }
}
