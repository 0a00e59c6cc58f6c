//! The administration service, and the parts from which a program builds a gRPC service of its own.

mod admin;
mod backup;
mod concurrency;
mod control;
mod disk_space;
pub mod failures;
mod health;
pub mod history;
mod intake;
mod outcomes;
pub mod outgoing;
mod status;
mod streams;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use openconsensus_store_common::reserve::Reserve;

pub use admin::AdminService;
pub(crate) use admin::{LEADER_ONLY, NetworkStatus, RESTRICTED};
pub use concurrency::ConcurrencyLimit;
pub use disk_space::ensure_disk_space;
pub use intake::{Guarded, Intake, RequestPermits};
pub use outcomes::Outcomes;
pub use status::DiskBytes;
pub use streams::serve_stream;

/// The facts about a node that its status reports in addition to its metrics.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// The name of the cluster.
    pub cluster: String,
    /// The advertised address.
    pub address: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The log's directory or file.
    pub log: PathBuf,
    /// The disk reserve.
    pub reserve: Arc<Reserve>,
    /// When the node started.
    pub started: Instant,
}
