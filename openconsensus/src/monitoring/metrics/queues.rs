//! `QueueMetrics`: the sizes of a node's queues.

/// A node's queue sizes. Each stays within its limit, unless a single item exceeds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct QueueMetrics {
    /// Bytes of writes in flight; limit `uncommitted_bytes_max`.
    pub admitted_bytes: u64,
    /// Commands blocked in the write queue.
    pub writers_waiting: u64,
    /// Bytes of entries in the log that are not committed, or not durable here; limit `uncommitted_bytes_max`
    /// for what a leader appends.
    pub uncommitted_bytes: u64,
    /// Bytes of unprocessed messages; limit `receive_bytes_max`, plus one call per peer. On a host, those of
    /// all groups.
    pub received_bytes: u64,
    /// Bytes queued for the state machine; limit `apply_bytes_max`.
    pub apply_backlog_bytes: u64,
    /// Pending reads.
    pub pending_reads: u64,
    /// Pending administrative requests.
    pub pending_requests: u64,
}
