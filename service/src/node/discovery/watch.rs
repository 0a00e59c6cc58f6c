//! The tasks that watch for other clusters, and that learn the ancestors of the node's own.

use std::sync::Arc;
use std::time::Duration;

use openconsensus_network_grpc::cluster::{format_id, parse_id};

use super::rivals::{Rivals, Verdict, quorums_are_majorities};
use super::rules::Probe;
use super::{Discovery, members};
use crate::node::fencing::{self, Targets};
use crate::node::readiness::is_current;
use crate::process::outcome::Result;

const INTERVAL: Duration = Duration::from_secs(1);

impl Discovery {
    /// Opens and closes the gate. Fails when a cluster responds that was restored or recovered from this one.
    ///
    /// After the first round, a cluster whose voters are the expected addresses needs no probes.
    pub(in crate::node) async fn watch_rivals(self: Arc<Self>) -> Result<()> {
        let mut rivals = Rivals::default();
        let is_majority =
            || quorums_are_majorities(&members(&self.raft.latest_metrics()), &self.constant.peers);
        loop {
            if self.gate.check().is_err() || !is_majority() {
                let probes = self.caller.fork().probe_all(&self.others()).await;
                let own = self.report_with_ancestors().await;
                match rivals.judge(&own, is_majority(), &probes) {
                    Verdict::Serve if self.gate.set(None).is_some() => {
                        tracing::info!("this node serves clients again");
                    }
                    Verdict::Serve => {}
                    Verdict::Suspend(reason) => {
                        if self.gate.set(Some(reason.clone())).as_ref() != Some(&reason) {
                            tracing::warn!("{reason}");
                        }
                    }
                    Verdict::Superseded(successor) => {
                        let failure = fencing::mark_fenced(&self.data_dir, &successor);
                        self.gate.set(Some(failure.text.clone()));
                        return Err(failure);
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Adds the targets of the other members to `targets`, so that fencing outlasts the node that was restored or recovered.
    /// Resolves once the leader has responded, and returns whether there are new ones.
    pub(in crate::node) async fn inherit(&self, targets: &mut Targets) -> bool {
        let count = targets.nodes.len();
        loop {
            if is_current(&self.raft).await {
                let metrics = self.raft.latest_metrics();
                let membership = &metrics.membership.membership;
                let others = membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
                let others: Vec<String> = others.map(|(_, address)| address.clone()).collect();
                let probes = self.caller.fork().probe_all(&others).await;
                for probe in probes.values() {
                    if let Probe::Up(report) = probe
                        && report.cluster_id == format_id(membership.cluster())
                    {
                        let ancestors = report.ancestors.iter();
                        targets.nodes.extend(
                            ancestors.filter_map(|old| {
                                Some((parse_id(&old.cluster_id).ok()?, old.address.clone()))
                            }),
                        );
                    }
                }
                let leader = metrics.leader.and_then(|id| probes.get(membership.node(id)?));
                if !matches!(leader, Some(Probe::Down(_) | Probe::Silent(_))) {
                    return count < targets.nodes.len();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            tokio::time::sleep(INTERVAL / 10).await;
        }
    }
}
