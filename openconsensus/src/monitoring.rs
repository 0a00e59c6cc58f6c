//! The parts of [`RaftMetrics`](crate::RaftMetrics) and [`Health`](crate::Health): counters, histograms and
//! the state of each peer.
//!
//! [`Raft::metrics`](crate::Raft::metrics) provides them, and [the guide](crate::guide::health#alerts) says
//! what to watch.

// Its documented path is at the root of the crate.
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub mod export;
pub(crate) mod health;
pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod retype;

pub use self::health::{NodeHealth, PeerStatus, PriorityWait};
pub use self::metrics::{
    ApplyTimes, Counters, DiskTimes, Histogram, Histograms, MessageCounters, PeerMetrics, ProgressName,
    QueueMetrics, ReadTimes, RejectedSender, WriteTimes,
};

/// The value of each counter at its latest export.
#[cfg(feature = "metrics")]
pub(crate) type Exported = std::sync::Mutex<std::collections::BTreeMap<metrics_facade::Key, u64>>;
