//! The administration service, and the parts from which a program builds a gRPC service of its own.

pub(crate) mod access;
mod admin;
mod backup;
mod control;
mod data;
pub mod failures;
mod health;
pub mod history;
mod intake;
mod outcomes;
pub mod outgoing;
mod room;
mod status;
mod turns;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use openconsensus_store_common::reserve::Reserve;

pub use admin::AdminService;
pub(crate) use admin::{LEADER_ONLY, NetworkStatus};
pub(crate) use data::DataService;
pub use intake::{Guarded, Held, Intake};
pub use outcomes::Outcomes;
pub use room::check_room;
pub use status::DiskBytes;
pub(crate) use status::STATE_MARKERS;
pub use turns::Turns;

/// What the service tells of the node beside its metrics.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// The name of the cluster.
    pub cluster: String,
    /// Where peers reach this node.
    pub address: String,
    /// Where its files are.
    pub data_dir: PathBuf,
    /// Where its log is: a folder or a file.
    pub log: PathBuf,
    /// The room that is set aside on its disk.
    pub reserve: Arc<Reserve>,
    /// When it was started.
    pub started: Instant,
}
