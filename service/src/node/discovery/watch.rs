//! Probes the list and the members of a running node, and applies the guards' verdicts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;

use super::guards::{Action, Finding, Verdict, other_members};
use super::proto::Report;
use super::rivals::{Rivals, find_copy, quorums_are_majorities};
use super::rules::{Probe, Probes, responses};
use super::{Discovery, last_peers, members};
use crate::node::fencing;
use crate::node::fencing::history_file::HistoryFile;
use crate::node::readiness::is_current;
use crate::process::outcome::{Failure, Result};

const INTERVAL: Duration = Duration::from_secs(1);

impl Discovery {
    /// Opens and closes the gate. Fails when the node must exit.
    ///
    /// After the first round, a cluster whose voters are the expected addresses needs no probes. A node that
    /// has moved keeps probing its former address, because the original may start later.
    pub(in crate::node) async fn watch_rivals(self: Arc<Self>) -> Result<()> {
        let peers = &self.constant.peers;
        let mut last_peers = last_peers::load(&self.data_dir);
        let mut rivals = Rivals {
            is_list_new: *peers != last_peers,
            is_pinned: self.required_cluster.is_some(),
            ..Rivals::resume(HistoryFile::load(&self.data_dir)?.foreign, peers)
        };
        let mut reported = BTreeSet::new();
        loop {
            let known = members(&self.raft.latest_metrics());
            let former = known.nodes.get(&self.constant.id).filter(|at| **at != self.constant.address);
            let listed =
                if peers.is_empty() && known.voters.len() == 1 { &self.sibling_addresses } else { peers };
            if former.is_none() && listed.is_empty() {
                self.enforce(None)?;
                return Ok(());
            }
            if former.is_some() || self.gate.check().is_err() || !quorums_are_majorities(&known, peers) {
                let saved = rivals.foreign.clone();
                let (own, probes) = self.probe_round(listed.iter().chain(former).cloned().collect()).await;
                let verdict = rivals.judge(&own, &members(&self.raft.latest_metrics()), &probes);
                if rivals.foreign != saved {
                    HistoryFile::save_foreign(&self.data_dir, &rivals.foreign);
                }
                for (address, (cluster, _)) in &rivals.seen {
                    if verdict.is_none() && reported.insert((address.clone(), cluster.clone())) {
                        tracing::warn!(
                            "{address} is in --peers, but runs the separate cluster {cluster}. If this node should join \
                             that cluster, move its directory aside, and restart it with an empty one. Otherwise take that \
                             address out of --peers, and out of the clients' endpoints"
                        );
                    }
                }
                let is_misplaced = verdict
                    .as_ref()
                    .is_some_and(|it| matches!(it.finding, Finding::Rival | Finding::ForeignList));
                self.enforce(verdict)?;
                if is_misplaced && own.is_leader && 1 < own.voters.len() {
                    // The other members send their clients to the leader. The next round repeats a failed
                    // transfer.
                    drop(self.raft.transfer_leadership(None).await);
                }
                if rivals.has_served && last_peers != *peers {
                    last_peers.clone_from(peers);
                    if let Err(error) = last_peers::save(&self.data_dir, peers) {
                        tracing::warn!("cannot record --peers in {}: {error}", self.data_dir.display());
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Ends as soon as it finds the original: while it waits for a silent address, a copy could vote a second
    /// time.
    async fn probe_round(&self, addresses: Vec<String>) -> (Report, Probes) {
        let caller = &self.caller.fork();
        let probes = addresses.into_iter().map(|address| async move {
            let probe = caller.probe_all(&[address]).await;
            let own = self.report(&self.raft.latest_metrics());
            let copy = responses(&probe).find_map(|(at, other)| find_copy(&own, other, at));
            if matches!(copy, Some((Finding::Original, _))) { Err((own, probe)) } else { Ok(probe) }
        });
        match try_join_all(probes).await {
            Ok(probes) => (self.report_with_ancestors().await, probes.into_iter().flatten().collect()),
            Err(early) => early,
        }
    }

    fn enforce(&self, verdict: Option<Verdict>) -> Result<()> {
        let Some(Verdict { action, finding, detail }) = verdict else {
            self.gate.set(None).inspect(|_| tracing::info!("this node serves clients again"));
            return Ok(());
        };
        let fenced = (finding == Finding::Successor).then(|| fencing::mark_fenced(&self.data_dir, &detail));
        let failure = fenced.unwrap_or_else(|| Failure::refused(detail));
        let is_new = self.gate.set(Some(failure.text.clone())).as_ref() != Some(&failure.text);
        if is_new && action == Action::Wait {
            tracing::warn!("{}", failure.text);
        }
        if action == Action::Exit { Err(failure) } else { Ok(()) }
    }

    /// The reports of the other members, once the leader has responded.
    pub(in crate::node) async fn member_reports(&self) -> Vec<Report> {
        loop {
            if is_current(&self.raft).await {
                let metrics = self.raft.latest_metrics();
                let (own, mut nodes) = (self.report(&metrics), members(&metrics).nodes);
                nodes.remove(&own.id);
                let probes = self.caller.fork().probe_all(&Vec::from_iter(nodes.into_values())).await;
                let leader = own.leader.as_ref().and_then(|address| probes.get(address));
                if !matches!(leader, Some(Probe::Down(_) | Probe::Silent(_))) {
                    return other_members(&own, &probes).cloned().collect();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            tokio::time::sleep(INTERVAL / 10).await;
        }
    }
}
