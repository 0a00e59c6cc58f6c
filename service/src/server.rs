//! The administration service, and helpers for the streaming calls of an application's own gRPC services.

mod admin;
mod admin_service;
mod any_raft;
mod backup;
mod concurrency;
mod control;
mod disk_space;
#[doc(hidden)]
pub mod failures;
mod health;
#[doc(hidden)]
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

pub(crate) use admin::{AdminCalls, LEADER_ONLY, NetworkStatus, RESTRICTED};
#[doc(hidden)]
pub use admin_service::AdminService;
pub(crate) use any_raft::{AnyRaft, ChangeErrorKind};
#[doc(hidden)]
pub use concurrency::ConcurrencyLimit;
#[doc(hidden)]
pub use disk_space::ensure_disk_space;
pub use intake::RequestPermits;
#[doc(hidden)]
pub use intake::{Guarded, Intake};
#[doc(hidden)]
pub use outcomes::Outcomes;
#[doc(hidden)]
pub use status::DiskBytes;
pub(crate) use status::Findings;
pub use streams::serve_stream;

/// The facts about a node that its status reports in addition to its metrics.
#[derive(Clone, Debug)]
#[doc(hidden)]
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
