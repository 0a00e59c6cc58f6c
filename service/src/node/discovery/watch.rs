//! The tasks that watch for other clusters and for copies of the node, and that learn the ancestors of the node's own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use openconsensus_network_grpc::cluster::{format_id, parse_id};

use super::foreign::ForeignClusters;
use super::proto::Report;
use super::rivals::{Rivals, Verdict, check_copies, quorums_are_majorities};
use super::rules::{Probe, Probes};
use super::{Discovery, members};
use crate::node::fencing::history_file::HistoryFile;
use crate::node::fencing::{self, Targets};
use crate::node::readiness::is_current;
use crate::process::outcome::{Failure, Result};

const INTERVAL: Duration = Duration::from_secs(1);

impl Discovery {
    /// Opens and closes the gate. Fails when the node must yield to a copy of itself, or to a cluster that was restored or
    /// recovered from its own.
    ///
    /// After the first round, a cluster whose voters are the expected addresses needs no probes. A node that has moved keeps
    /// probing its former address, because the original may start later.
    pub(in crate::node) async fn watch_rivals(self: Arc<Self>) -> Result<()> {
        let (mut rivals, peers) = (Rivals::default(), &self.constant.peers);
        let is_majority = || quorums_are_majorities(&members(&self.raft.latest_metrics()), peers);
        let seen = HistoryFile::load(&self.data_dir)?.foreign;
        let mut until_served = Some(ForeignClusters::resume(seen, peers));
        let mut reported = BTreeMap::new();
        loop {
            let known = self.raft.latest_metrics().membership.membership.node(self.constant.id).cloned();
            let former = known.filter(|known| *known != self.constant.address);
            if former.is_none() && peers.is_empty() {
                return Ok(());
            }
            if former.is_some() || self.gate.check().is_err() || !is_majority() {
                let probes = self.probe_for_copies(peers.iter().cloned().chain(former).collect()).await?;
                let own = self.report_with_ancestors().await;
                let mut verdict = rivals.judge(&own, is_majority(), &probes);
                if verdict == Verdict::Serve
                    && let Some(foreign) = &mut until_served
                    && let Err(reason) = self.check_list(foreign, &own, probes).await
                {
                    verdict = Verdict::Suspend(reason);
                }
                match verdict {
                    Verdict::Serve => {
                        if until_served.take().is_some() {
                            self.save_foreign(BTreeMap::new());
                        }
                        warn_of_new(rivals.harmless(), &reported);
                        reported.clone_from(rivals.harmless());
                        if self.gate.set(None).is_some() {
                            tracing::info!("this node serves clients again");
                        }
                    }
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

    /// Fails if the list of this starting node is that of another cluster.
    async fn check_list(
        &self,
        foreign: &mut ForeignClusters,
        own: &Report,
        mut probes: Probes,
    ) -> Result<(), String> {
        let members = members(&self.raft.latest_metrics());
        if foreign.check(own, &members, &probes).is_ok() {
            return Ok(());
        }
        // Only now, because a silent member would delay every start.
        let unlisted = members.nodes.values().filter(|address| !probes.contains_key(*address));
        let unlisted: Vec<String> = unlisted.cloned().collect();
        probes.extend(self.caller.fork().probe_all(&unlisted).await);
        let result = foreign.check(own, &members, &probes);
        if result.is_err() {
            self.save_foreign(foreign.lasting(&members));
        }
        if result.is_err() && own.is_leader && 1 < members.voters.len() {
            // The other members send their clients to the leader. The next round repeats a failed transfer.
            drop(self.raft.transfer_leadership(None).await);
        }
        result
    }

    /// Without the record, a restart during an outage of those clusters would let this node serve.
    fn save_foreign(&self, foreign: BTreeMap<String, String>) {
        let saved = HistoryFile::load(&self.data_dir).and_then(|mut history| {
            if history.foreign != foreign {
                history.foreign = foreign;
                history.save_in(&self.data_dir)?;
            }
            Ok(())
        });
        if let Err(error) = saved {
            tracing::error!("cannot record the other clusters in {}: {error}", self.data_dir.display());
        }
    }

    /// Checks each response at once: while it waits for a silent address, a copy could vote a second time.
    async fn probe_for_copies(&self, addresses: Vec<String>) -> Result<Probes> {
        let caller = &self.caller.fork();
        let probes = addresses.into_iter().map(|address| async move {
            let probe = caller.probe_all(&[address]).await;
            check_copies(&self.report(&self.raft.latest_metrics()), &probe).map(|()| probe)
        });
        let probes =
            try_join_all(probes).await.inspect_err(|reason| drop(self.gate.set(Some(reason.clone()))));
        Ok(probes.map_err(Failure::refused)?.into_iter().flatten().collect())
    }

    /// Adds the targets of the other members to `targets`, so that fencing outlasts the node that was restored or recovered.
    /// Adds to `sources` those that this node lacks. Resolves once the leader has responded, and returns whether
    /// there is anything new.
    pub(in crate::node) async fn inherit(
        &self,
        targets: &mut Targets,
        sources: &mut BTreeSet<String>,
    ) -> bool {
        let known = self.report_with_ancestors().await.sources;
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
                        sources.extend(report.sources.iter().filter(|id| !known.contains(id)).cloned());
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
                    return count < targets.nodes.len() || !sources.is_empty();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            tokio::time::sleep(INTERVAL / 10).await;
        }
    }
}

/// Both maps have the ids of other clusters, by address.
fn warn_of_new(found: &BTreeMap<String, String>, reported: &BTreeMap<String, String>) {
    for (address, cluster) in found.iter().filter(|(at, cluster)| reported.get(*at) != Some(cluster)) {
        tracing::warn!(
            "{address} is in --peers, but runs the separate cluster {cluster}. If this node should join \
             that cluster, move its directory aside, and restart it with an empty one. Otherwise take that address \
             out of --peers, and out of the clients' endpoints"
        );
    }
}
