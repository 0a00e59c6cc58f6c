//! Bootstraps a cluster from a list of ids and addresses.

use std::time::Duration;

use openconsensus::{InitializeError, JoinError, Raft};

use super::plan::{Origin, Plan, check_own_entry};
use crate::NodeTypes;
use crate::address::NodeList;
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The list to bootstrap from, if the node is empty and has one. Otherwise it logs what the node waits for.
pub(super) fn members_to_bootstrap(raft: &AnyRaft, address: &str, plan: &Plan) -> Result<Option<NodeList>> {
    let (id, metrics) = (raft.id(), raft.latest_metrics());
    if metrics.last.index != 0 {
        match metrics.membership.membership.node(id) {
            Some(known) if known != address => {
                tracing::warn!("the members know node {id} at {known}, but it is at {address}");
            }
            Some(_) => {}
            None => tracing::warn!("node {id} is not in the latest membership of its log"),
        }
        return Ok(None);
    }
    match &plan.origin {
        Origin::First(_) if plan.forbids_bootstrap => {
            tracing::warn!("the log is empty, and --no-bootstrap overrides --init: check the volume")
        }
        Origin::First(_) if plan.required_cluster.is_some() => {
            tracing::warn!("the log is empty, and --require-cluster-id overrides --init: check the volume")
        }
        Origin::First(list) => return check_own_entry(id, Some(address), list).map(|()| Some(list.clone())),
        Origin::Peers(_) => {}
        Origin::Joins => {
            tracing::info!("waiting to be added: {} member add {id}={address}", plan.profile.name)
        }
        Origin::Restarts => {
            tracing::warn!("the log is empty: waiting for a leader that has node {id} as a member")
        }
    }
    Ok(None)
}

/// Initializes the cluster if this node has the lowest id of the initial members; the others wait for it. All
/// nodes can therefore start with the same flags in any order, and only one writes the first entry.
///
/// That node may also be empty because it has lost its disk. The others then report that they belong to a
/// cluster, and nothing is initialized.
pub(super) async fn initialize<C: NodeTypes>(raft: &Raft<C>, list: &NodeList) -> Result<()> {
    match list.0.keys().next() {
        Some(lowest) if *lowest == raft.id() => {}
        Some(lowest) => {
            tracing::info!("node {lowest} initializes the cluster");
            return Ok(());
        }
        None => return Err(Failure::usage("--init names no node")),
    }
    let mut logged = String::new();
    loop {
        let status = match raft.initialize(list.0.clone()).await {
            // A leader may have contacted this node meanwhile.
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
        if logged != status {
            tracing::info!("{status}");
            logged = status;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
