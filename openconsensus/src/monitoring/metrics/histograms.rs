//! `Histograms`: the latencies of writes, reads and store calls.

use std::sync::{Arc, LazyLock};

use super::histogram::Histogram;

/// Latencies in nanoseconds and batch sizes since the node started. Cheap to clone.
///
/// On a [`Host`](crate::Host) they cover all groups of the node's worker, so do not sum them over groups.
///
/// The worker reads the clock once per round, so a store call that completes at its first poll counts as
/// zero. A batch is timed once and weighted by its number of commands. Published at most every twenty
/// [`metrics_interval_ms`](crate::Tuning::metrics_interval_ms).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Histograms {
    /// Writes submitted to this node as leader.
    pub writes: WriteTimes,
    /// Reads on this node.
    pub reads: ReadTimes,
    /// Calls of the log storage.
    pub disk: DiskTimes,
    /// Calls of the state machine.
    pub apply: ApplyTimes,
}

/// The stages of a write: `queued`, then `stable` and `committed` concurrently, then `applied`. `whole` spans
/// them all.
///
/// A batch is timed from its first command's arrival to its last command's completion.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct WriteTimes {
    /// From the call to the leader's append, including backpressure.
    pub queued: Arc<Histogram>,
    /// From being appended until it is durable on this node.
    pub stable: Arc<Histogram>,
    /// From being appended until it is committed.
    pub committed: Arc<Histogram>,
    /// From the commit to the local apply and the response.
    pub applied: Arc<Histogram>,
    /// From the call to the response.
    pub whole: Arc<Histogram>,
}

/// The latency of successful reads, from the call until the read index is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ReadTimes {
    /// Calls of [`Raft::read`](crate::Raft::read).
    pub by_round: Arc<Histogram>,
    /// Reads with [`Freshness::LatestByLease`](crate::Freshness::LatestByLease), including those that fell
    /// back to a heartbeat round. [`reads_by_lease`](crate::monitoring::Counters::reads_by_lease) counts the
    /// others.
    pub by_lease: Arc<Histogram>,
}

/// The latency of log storage calls, including the fsync.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct DiskTimes {
    /// Saving the hard state.
    pub save_hard_state: Arc<Histogram>,
    /// Appending entries.
    pub append: Arc<Histogram>,
    /// Truncating the log.
    pub truncate: Arc<Histogram>,
    /// Purging the log.
    pub purge: Arc<Histogram>,
    /// How many entries were appended by one call.
    pub append_entries: Arc<Histogram>,
    /// How many bytes of entries were appended by one call.
    pub append_bytes: Arc<Histogram>,
}

/// Calls of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ApplyTimes {
    /// The duration of a call, including responding to the writers.
    pub call: Arc<Histogram>,
    /// How many entries were applied by one call.
    pub entries: Arc<Histogram>,
}

/// Every histogram starts as this shared one, because a host may have 150,000, most of which stay empty.
static EMPTY: LazyLock<Arc<Histogram>> = LazyLock::new(Arc::default);

macro_rules! default_to_empty {
    ($($type:ident: $($field:ident)+;)+) => {$(
        impl Default for $type {
            fn default() -> Self {
                Self { $($field: EMPTY.clone()),+ }
            }
        }
    )+};
}

default_to_empty! {
    WriteTimes: queued stable committed applied whole;
    ReadTimes: by_round by_lease;
    DiskTimes: save_hard_state append truncate purge append_entries append_bytes;
    ApplyTimes: call entries;
}

impl Histograms {
    /// Shared, because the metrics of every node on a host have them.
    pub(crate) fn empty() -> Arc<Self> {
        static EMPTY: LazyLock<Arc<Histograms>> = LazyLock::new(Arc::default);
        EMPTY.clone()
    }
}
