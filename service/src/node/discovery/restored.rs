//! Keeps a restored or recovered node from starting beside a cluster that serves.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use openconsensus_network_grpc::cluster::format_id;
use tokio::time::Instant;

use super::ancestors;
use super::calls::Caller;
use super::proto::Report;
use super::rivals::{Evidence, descends_from, find_serving};
use super::rules::{self, Probe};
use crate::node::fencing::check_file::{self, Check, CheckFile};
use crate::node::fencing::history_file::HistoryFile;
use crate::node::fencing::{self, NO_ADDRESS, Targets};
use crate::node::plan::Plan;
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;

const INTERVAL: Duration = Duration::from_millis(250);
/// After how many election timeouts a cluster with a quorum has a leader, and one without has forgotten its last.
const LEADER_TIMEOUTS: u64 = 4;

/// Fails if another cluster serves at the expected addresses, or an ancestor at those of `targets`. Otherwise it returns the
/// record to save once the node has its stores, with which later starts at the same addresses skip this check.
/// At other addresses, they look only for a cluster that this node could harm.
///
/// A failure is final for these addresses too. Otherwise a restart loop would fence that cluster at its next outage.
pub(in crate::node) fn check_restored<'a>(
    plan: &'a Plan,
    address: Option<&'a str>,
    targets: &'a Targets,
) -> BoxFuture<'a, Result<Option<CheckFile>>> {
    Box::pin(async move {
        let (address, peers) = (address.unwrap_or(&plan.listen), plan.peers());
        let checked = [&[address.to_owned()], &peers[..]].concat();
        let Some(mut file) = CheckFile::load(&plan.data_dir)? else { return Ok(None) };
        if file.last_check == Check::Passed(checked.clone()) {
            return Ok(None);
        }
        let mut history = HistoryFile::load(&plan.data_dir)?;
        if history.refused.contains(&checked) || file.last_check == Check::Refused(checked.clone()) {
            let finding = "an earlier start has found that another cluster is serving at its addresses";
            return refuse(plan, &history, finding);
        }

        let has_served = matches!(file.last_check, Check::Passed(_));
        let has_cleared_addresses = matches!(&file.last_check, Check::Passed(at) if !at.is_empty());
        let own = Report {
            cluster_id: file.cluster_id.clone(),
            address: address.to_owned(),
            // A node that has joined looks only for ancestors, or a stray could keep every member from restarting.
            peers: if file.has_joined() { Vec::new() } else { peers.clone() },
            ancestors: ancestors(targets),
            sources: history.sources.iter().cloned().collect(),
            ..Report::default()
        };
        let addresses = addresses_to_probe(address, &peers, targets, &file);
        // A node that rejects this one's certificate may accept that of the next start. A proxy may accept calls for this one.
        let is_unknown = |(at, probe): (&String, &Probe)| {
            at != address && matches!(probe, Probe::Silent(_) | Probe::Rejected(_))
        };
        let patience = Duration::from_millis(plan.config.election_timeout_ms.saturating_mul(LEADER_TIMEOUTS));
        let (caller, started) = (Caller::new(plan), Instant::now());
        loop {
            let probes = caller.probe_all(&addresses).await;
            match find_serving(&own, has_served, &probes) {
                Some((Evidence::Member | Evidence::Leader, ..)) if started.elapsed() < patience => {
                    tokio::time::sleep(INTERVAL).await;
                }
                Some((Evidence::Leader | Evidence::Quorum, at, node)) => {
                    if rules::responses(&probes).any(|(_, other)| descends_from(&own, other)) {
                        history.refused.insert(checked.clone());
                    }
                    // A node that has served still starts unchecked with its former addresses.
                    if !has_cleared_addresses {
                        file.last_check = Check::Refused(checked);
                        file.save_in(&plan.data_dir)?;
                    }
                    return refuse(
                        plan,
                        &history,
                        &format!("cluster {} is serving at {at}", node.cluster_id),
                    );
                }
                Some((Evidence::Member, ..)) | None => {
                    let is_conclusive = !probes.iter().any(is_unknown);
                    file.last_check = Check::Passed(if is_conclusive { checked } else { Vec::new() });
                    return Ok((is_conclusive || !has_served).then_some(file));
                }
            }
        }
    })
}

/// Checks a node that an earlier release has left with `targets` and no record of its list, and stops it if
/// that fails. The addresses of its members stand in for that list, so this needs a running `raft`.
pub(in crate::node) async fn check_unrecorded(
    raft: &AnyRaft,
    plan: &Plan,
    address: Option<&str>,
    targets: &Targets,
) -> Result<()> {
    let membership = raft.latest_metrics().membership.membership.clone();
    let cluster = membership.cluster();
    // A node that rejoins is empty at first, and may then replay an ancestor's log.
    let is_rejoining = cluster.is_none() || targets.nodes.iter().any(|(old, _)| *old == cluster);
    if targets.nodes.is_empty() || is_rejoining || !fencing::is_unrecorded(&plan.data_dir) {
        return Ok(());
    }
    let peers = plan.peers();
    let lists_only_members = peers.iter().all(|peer| membership.nodes().values().any(|at| at == peer));
    let own = address.unwrap_or(&plan.listen).to_owned();
    let passed = if lists_only_members { [vec![own], peers].concat() } else { Vec::new() };
    let check = async {
        CheckFile::joined(format_id(cluster), passed).save_in(&plan.data_dir)?;
        if let Some(file) = check_restored(plan, address, targets).await? {
            file.save_in(&plan.data_dir)?;
        }
        Ok(())
    };
    let result = check.await;
    if result.is_err() {
        raft.shutdown().await;
    }
    result
}

fn addresses_to_probe(own: &str, peers: &[String], targets: &Targets, file: &CheckFile) -> Vec<String> {
    let mut all: BTreeSet<_> = peers.iter().collect();
    // A rehearsal may run on a retired machine that its backup still names.
    if !targets.nodes.is_empty() {
        all.extend(targets.nodes.iter().map(|(_, at)| at).chain(&file.former_members));
    }
    // In `check_unrecorded`, the node's own port is open and would not respond.
    all.retain(|at| !file.has_joined() || *at != own);
    all.into_iter().filter(|at| *at != NO_ADDRESS).cloned().collect()
}

/// Saves even an empty `history`, without which deleting `fence-check` would not waive the check.
fn refuse(plan: &Plan, history: &HistoryFile, finding: &str) -> Result<Option<CheckFile>> {
    history.save_in(&plan.data_dir)?;
    let waiver = if history.sources.is_empty() {
        "To give up that cluster and the writes that only it has, as --replace-live does"
    } else {
        "If that cluster is gone for good"
    };
    Err(Failure::refused(format!(
        "this directory was restored or recovered, but {finding}, and stays untouched. To replace a damaged node or to \
         join that cluster, move this directory aside, and start with an empty one. A rehearsal needs --no-fence, an \
         address of its own, and no live node in --peers. {waiver}, delete {}",
        plan.data_dir.join(check_file::NAME).display()
    )))
}
