//! The first start of a new cluster.

use openconsensus::{InitializeError, JoinError, Raft};
use openconsensus_memstore::kv::Kv;

use crate::address::NodeList;
use crate::outcome::{Failure, Result};

/// Initializes the cluster if this node has the lowest id of the first members; the others wait for it. So the same
/// command line starts each of them, in any order, and only one makes the first entry.
///
/// An empty folder of the lowest id may also mean that its disk was lost. The others say then that they belong to a cluster,
/// and nothing is initialized.
pub(super) async fn initialize(raft: &Raft<Kv>, list: &NodeList) -> Result<()> {
    match list.0.keys().next() {
        Some(lowest) if *lowest == raft.id() => {}
        Some(lowest) => {
            tracing::info!("node {lowest} initializes the cluster");
            return Ok(());
        }
        None => return Err(Failure::usage("--init names no node")),
    }
    let mut told = String::new();
    loop {
        let news = match raft.initialize(list.0.clone()).await {
            // A leader may have found this node meanwhile.
            Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => return Ok(()),
            Err(InitializeError::Join(JoinError::Silent { nodes, .. })) => {
                format!("bootstrap is waiting for these nodes to start: {nodes:?}")
            }
            Err(InitializeError::Join(JoinError::Refused { reason, .. })) => {
                format!("bootstrap is blocked until this is corrected: {reason}")
            }
            Err(error @ InitializeError::Incomplete { .. }) => {
                tracing::warn!("{error}");
                return Ok(());
            }
            Err(InitializeError::Fatal(fatal)) => return Err(Failure::fatal(fatal)),
            Err(error) => return Err(Failure::refused(error)),
        };
        if told != news {
            tracing::info!("{news}");
            told = news;
        }
    }
}
