//! Records which members autopilot has removed. Any other removal is an operator's, and the node stays out.
//!
//! A membership does not say who has requested a removal. So the leader tells all members, and each keeps the
//! ids in the file `evicted`. A record that is lost only keeps a node out, until an operator adds it.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use futures::future::{BoxFuture, join, join_all};
use openconsensus_network_grpc::cluster::format_id;
use serde::{Deserialize, Serialize};

use super::proto::EvictionRequest;
use super::{Discovery, lock};
use crate::node::fencing::check_file::parse_versioned;
use crate::process::atomic_file::AtomicFile;

pub(crate) const NAME: &str = "evicted";
const VERSION: u32 = 1;
/// As many as a membership records of its former members.
const IDS_MAX: usize = 128;

#[derive(Serialize, Deserialize)]
struct Evicted {
    version: u32,
    /// The oldest first.
    ids: Vec<u64>,
}

impl Discovery {
    /// Lets the nodes `ids` return, whose removal by this leader's autopilot is committed.
    pub(crate) fn announce_eviction(self: Arc<Self>, ids: BTreeSet<u64>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (metrics, caller) = (self.raft.latest_metrics(), self.caller.fork());
            let membership = &metrics.membership.membership;
            let request =
                EvictionRequest { ids: Vec::from_iter(ids), cluster_id: format_id(membership.cluster()) };
            let others = membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
            let calls = join_all(others.map(|(_, address)| caller.report_eviction(address, &request)));
            join(self.on_eviction(request.clone()), calls).await;
        })
    }

    pub(super) async fn on_eviction(&self, EvictionRequest { ids, cluster_id }: EvictionRequest) {
        if format_id(self.raft.latest_metrics().membership.membership.cluster()) != cluster_id {
            return;
        }
        let _writing = self.evicted_file.lock().await;
        let all = {
            let mut all = lock(&self.evicted);
            all.retain(|id| !ids.contains(id));
            all.extend(ids);
            let excess = all.len().saturating_sub(IDS_MAX);
            all.drain(..excess);
            all.clone()
        };
        let dir = self.data_dir.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || save(&dir, all)).await {
            tracing::error!("cannot write {}: {error}", self.data_dir.join(NAME).display());
        }
    }
}

/// Empty if the file is missing or unusable.
pub(super) fn load(data_dir: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(data_dir.join(NAME)).unwrap_or_default();
    parse_versioned(&text, VERSION).map_or_default(|file: Evicted| file.ids)
}

fn save(data_dir: &Path, ids: Vec<u64>) -> io::Result<()> {
    let text = serde_json::to_string(&Evicted { version: VERSION, ids })? + "\n";
    let mut file = AtomicFile::create(&data_dir.join(NAME))?;
    file.write_all(text.as_bytes())?;
    file.commit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let directory = tempfile::tempdir().unwrap();
        assert!(load(directory.path()).is_empty());
        save(directory.path(), vec![8, 7]).unwrap();
        let text = std::fs::read_to_string(directory.path().join(NAME)).unwrap();
        assert_eq!(text, "{\"version\":1,\"ids\":[8,7]}\n");
        assert_eq!(load(directory.path()), [8, 7]);
    }
}
