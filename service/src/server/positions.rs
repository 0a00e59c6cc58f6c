//! Refuses a log index that may be from another cluster.

use std::path::Path;

use openconsensus::{Index, Standing};
use openconsensus_network_grpc::cluster::{format_id, parse_id};

use super::AdminService;
use super::failures::{not_ready, refused};
use crate::NodeTypes;
use crate::process::data_dir::{FENCE_CHECK, FENCE_TARGETS};
use crate::proto::Failure;

impl<C: NodeTypes> AdminService<C> {
    /// Checks the position of a read, watch or subscription: `index`, and the id of the `cluster` that it is
    /// from, which may be empty. The cluster id in a call's metadata does not count, because a client may
    /// have learnt it only after a restore.
    ///
    /// # Errors
    ///
    /// `REFUSED` if the index may be from another cluster. `NOT_READY` if this node is in none yet.
    pub fn check_position(&self, index: Index, cluster: &str) -> Result<(), Failure> {
        if index == 0 && cluster.is_empty() {
            return Ok(());
        }
        let metrics = self.raft.metrics().latest();
        if metrics.standing == Standing::Outsider {
            // It may be replaying the log of a cluster from before a recovery.
            return Err(not_ready("this node is not a member yet"));
        }
        let membership = &metrics.membership.membership;
        if !cluster.is_empty() {
            let named = parse_id(cluster).map_err(|error| refused(format!("invalid cluster_id: {error}")))?;
            if named != membership.cluster() {
                return Err(refused(format!(
                    "wrong cluster: index {index} is from {}, but the node belongs to {}; read the state \
                     again, and continue from there",
                    format_id(named),
                    format_id(membership.cluster())
                )));
            }
        } else if !membership.ancestors().is_empty() || records_a_restore(&self.info().data_dir) {
            return Err(refused(format!(
                "this cluster was restored or recovered, so index {index} may be from its predecessor: read \
                 the state again and continue from there, or name the cluster that the index is from, as in \
                 {index}@CLUSTER_ID, `with_cluster_id` or the field `cluster_id`"
            )));
        }
        Ok(())
    }
}

/// The membership names no ancestors after a restore without fencing, or if it is stored in an earlier
/// format.
fn records_a_restore(data_dir: &Path) -> bool {
    [FENCE_TARGETS, FENCE_CHECK].iter().any(|name| data_dir.join(name).exists())
}
