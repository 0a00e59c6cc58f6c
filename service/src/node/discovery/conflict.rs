//! Keeps a node stopped whose committed entries conflict with its leader's, and tells the other members.

use std::io::{self, Write as _};
use std::path::Path;

use futures::future::join_all;
use openconsensus::Fatal;
use openconsensus_network_grpc::cluster::format_id;

use super::Discovery;
use super::proto::ConflictRequest;
use crate::node::fencing;
use crate::process::atomic_file::AtomicFile;
use crate::process::outcome::{Failure, Result};

/// In the data directory: the details. After a restart, the log may not show any more what was committed.
const MARKER: &str = "history-conflict";

impl Discovery {
    /// If the node has stopped for a conflict, records and reports that, and returns the error to exit with.
    pub(in crate::node) async fn record_conflict(&self) -> Option<Failure> {
        let (metrics, marker) = (self.raft.latest_metrics(), self.data_dir.join(MARKER));
        if let Some(Fatal::Fenced(by)) = metrics.fatal
            && !metrics.membership.membership.ancestors().contains(&by)
        {
            return Some(fencing::mark_fenced(&self.data_dir, &format_id(by)));
        }
        let details = metrics.fatal.as_ref()?.history_conflict()?;
        let write = |mut file: AtomicFile| writeln!(file, "{details}").and_then(|()| file.commit());
        if let Err(error) = AtomicFile::create(&marker).and_then(write) {
            tracing::error!("cannot write {}, so nothing prevents a restart: {error}", marker.display());
        }
        let (membership, caller) = (&metrics.membership.membership, self.caller.fork());
        let request = ConflictRequest { id: metrics.id, cluster_id: format_id(membership.cluster()) };
        let others = membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
        join_all(others.map(|(_, address)| caller.report_conflict(address, &request))).await;
        Some(failure(details, &marker))
    }

    pub(super) fn on_conflict(&self, ConflictRequest { id, cluster_id }: ConflictRequest) {
        let metrics = self.raft.latest_metrics();
        let membership = &metrics.membership.membership;
        if membership.is_member(id) && format_id(membership.cluster()) == cluster_id {
            tracing::error!(
                "node {id} has stopped, because this cluster lacks its committed entries: keep its data"
            );
            super::lock(&self.conflicts).insert(id);
        }
    }

    /// The peers of this leader that have reported a conflict, and have not returned.
    pub(in crate::node) fn conflicts(&self) -> Vec<u64> {
        let metrics = self.raft.latest_metrics();
        let is_stopped = |id: &u64| metrics.peers.get(id).is_some_and(|peer| !peer.active);
        super::lock(&self.conflicts).iter().copied().filter(is_stopped).collect()
    }
}

/// Whether the node of `data_dir` has stopped for a conflict.
pub(crate) fn has_conflict(data_dir: &Path) -> bool {
    data_dir.join(MARKER).exists()
}

/// Fails if the node has stopped for a conflict before.
pub(in crate::node) fn check_no_conflict(data_dir: &Path) -> Result<()> {
    let marker = data_dir.join(MARKER);
    match std::fs::read_to_string(&marker) {
        Ok(details) => Err(failure(details.trim(), &marker)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Failure::refused(format!("cannot read {}: {error}", marker.display()))),
    }
}

fn failure(details: &str, marker: &Path) -> Failure {
    Failure::refused(format!(
        "{details}, for example in a rollback of their volumes. To continue from this data, and lose \
         the writes since the rollback, take a backup, stop all nodes, and run `recover` on this directory alone. To \
         give up this node's writes instead, start with a new, empty \
         directory. If the other nodes have their data back, delete {}",
        marker.display()
    ))
}
