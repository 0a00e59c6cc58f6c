//! The free disk space, as a log storage reports it to its nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A gauge of the free bytes on a log's disk; see
/// [`RaftLogStorage::free_space`](super::RaftLogStorage::free_space).
///
/// The store updates it from its own thread, so that the node never waits for the file system. Clones share
/// the value.
#[derive(Clone, Debug)]
pub struct FreeSpace(Arc<AtomicU64>);

impl FreeSpace {
    /// A gauge that reads `bytes`.
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(bytes.into()))
    }

    /// Records a new measurement.
    pub fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// The latest measurement.
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
