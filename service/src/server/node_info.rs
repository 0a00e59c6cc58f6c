//! `NodeInfo`: a node's names and files.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use openconsensus_store_common::reserve::Reserve;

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
