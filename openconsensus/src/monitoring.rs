//! The parts of [`RaftMetrics`](crate::RaftMetrics) and [`Health`](crate::Health): counters, histograms and the
//! state of each peer.
//!
//! [`Raft::metrics`](crate::Raft::metrics) provides them, and [the guide](crate::guide::health#alerts) says what to watch.

pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod retype;

pub use self::metrics::{
    ApplyTimes, Counters, DiskTimes, Histogram, Histograms, MessageCounters, PeerMetrics, ProgressName,
    QueueMetrics, ReadTimes, RejectedSender, WriteTimes,
};
pub use crate::health::{NodeHealth, PeerStatus, PriorityWait};

/// The value of each counter at its latest export.
#[cfg(feature = "metrics")]
pub(crate) type Exported = std::sync::Mutex<std::collections::BTreeMap<metrics_facade::Key, u64>>;
