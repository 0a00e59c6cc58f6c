//! Checks a restored or recovered node before it opens its ports.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus_network_grpc::cluster::format_id;
use tokio::time::Instant;

use super::calls::Caller;
use super::guards::{Action, Verdict};
use super::proto::Report;
use super::rules::{self, Members, Probe, Probes};
use super::startup::Startup;
use super::{ancestors, members};
use crate::node::fencing::check_file::{self, Check, CheckFile};
use crate::node::fencing::history_file::HistoryFile;
use crate::node::fencing::{NO_ADDRESS, Targets};
use crate::node::plan::{Origin, Plan};
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;

const INTERVAL: Duration = Duration::from_millis(250);
/// After how many election timeouts a cluster with a quorum has a leader, and one without has forgotten its
/// last.
const LEADER_TIMEOUTS: u64 = 4;

/// Fails if the node must not start. Otherwise returns the record to save once it has its ports, if that is
/// new. It sets the addresses that the running node probes in `plan`.
pub(in crate::node) async fn check_restored(
    plan: &mut Plan,
    address: &str,
    targets: &Targets,
    raft: &AnyRaft,
) -> Result<Option<CheckFile>> {
    let (file, metrics) = (CheckFile::load(&plan.data_dir)?, raft.latest_metrics());
    let former_members = former_members(plan, file.as_ref());
    let is_sole_voter = metrics.membership.membership.voters().iter().eq([&metrics.id]);
    let has_replaced_member = is_sole_voter && former_members.iter().any(|at| at == address);
    if has_replaced_member && plan.peers().is_empty() && plan.required_cluster.is_none() {
        plan.sibling_addresses = former_members.iter().filter(|at| *at != address).cloned().collect();
    }
    let Some(mut file) = file else { return Ok(None) };
    let mut history = HistoryFile::load(&plan.data_dir)?;
    let checked = [vec![address.to_owned()], plan.peers()].concat();
    // A node that rejoins is empty at first, and may then replay an ancestor's log.
    let is_member = format_id(metrics.membership.membership.cluster()) == file.cluster_id;
    let members = if is_member { members(&metrics) } else { Members::default() };
    let own = Report {
        id: metrics.id,
        cluster_id: file.cluster_id.clone(),
        address: address.to_owned(),
        peers: plan.peers(),
        voters: members.voters.iter().copied().collect(),
        ancestors: ancestors(targets),
        sources: history.sources.iter().cloned().collect(),
        ..Report::default()
    };
    let refused = Check::Refused(checked.clone());
    let was_refused = history.refused.contains(&checked) || file.last_check == refused;
    let (passed, is_pinned) = (file.passed(), plan.required_cluster.is_some());
    let startup = Startup { own, members, passed, was_refused, former_members, is_pinned };
    let (verdict, probes) = probe(plan, &startup).await;
    let Some(Verdict { finding, detail, .. }) = verdict else {
        return Ok(file.pass(is_conclusive(&startup, &probes).then_some(checked), targets));
    };
    history.refused.extend(startup.is_final(finding).then_some(checked));
    // Even an empty history is saved, or deleting `fence-check` would not waive the check.
    history.save_in(&plan.data_dir)?;
    if startup.passed.is_none() {
        file.last_check = refused;
        file.save_in(&plan.data_dir)?;
    }
    let list = startup.list_despite_verdict(&probes).ok_or_else(|| refusal(plan, &history, &detail))?;
    if list != startup.own.peers {
        tracing::warn!(
            "this node ignores the new addresses in --peers, so that it does not fence them: {detail}. It runs with {}. \
             To fence them, delete {}, and restart the node",
            list.join(","),
            plan.data_dir.join(check_file::NAME).display()
        );
        plan.origin = Origin::Peers(list);
    }
    Ok(None)
}

/// The addresses of the old members, and those of `--init`, which names the machines after a restore onto
/// other ones.
fn former_members(plan: &Plan, file: Option<&CheckFile>) -> Vec<String> {
    let mut addresses = BTreeSet::from_iter(file.iter().flat_map(|file| &file.former_members));
    if let Origin::First(list) = &plan.origin {
        addresses.extend(list.0.values());
    }
    addresses.into_iter().cloned().collect()
}

async fn probe(plan: &Plan, startup: &Startup) -> (Option<Verdict>, Probes) {
    let Startup { own, members, .. } = startup;
    let addresses = Vec::from_iter(startup.addresses_to_probe().into_iter().filter(|at| at != NO_ADDRESS));
    // `restore --address` may spell the address as the old cluster does, and `serve` otherwise.
    let restored_at = members.nodes.get(&own.id).filter(|_| startup.passed.is_none());
    let names = [&own.address, restored_at.unwrap_or(&own.address)];
    let patience = Duration::from_millis(plan.config.election_timeout_ms.saturating_mul(LEADER_TIMEOUTS));
    let (caller, started) = (Caller::new(plan), Instant::now());
    loop {
        let (probes, mut claimants) = (caller.probe_all(&addresses).await, Vec::new());
        for (at, _) in rules::responses(&probes).filter(|(_, node)| node.cluster_id != own.cluster_id) {
            claimants.extend(caller.may_have_member(at, &names).await.then_some(at));
        }
        match startup.judge(&probes, &claimants, patience <= started.elapsed()) {
            Some(Verdict { action: Action::Wait, .. }) => tokio::time::sleep(INTERVAL).await,
            verdict => return (verdict, probes),
        }
    }
}

/// A node that rejects this one's certificate may accept that of the next start. A proxy may accept calls for
/// this one.
fn is_conclusive(startup: &Startup, probes: &Probes) -> bool {
    let Startup { own, former_members, .. } = startup;
    let mut checked = startup.new_addresses(probes);
    if !own.ancestors.is_empty() && former_members.contains(&own.address) {
        checked.extend(former_members.iter().cloned());
    }
    checked.remove(&own.address);
    !checked.iter().any(|at| matches!(probes.get(at), Some(Probe::Silent(_) | Probe::Rejected(_))))
}

fn refusal(plan: &Plan, history: &HistoryFile, finding: &str) -> Failure {
    let waiver = if history.sources.is_empty() {
        "To give up that cluster and the writes that only it has, as --replace-live does"
    } else {
        "If that cluster is gone for good"
    };
    Failure::refused(format!(
        "this directory was restored or recovered, but {finding}, and stays untouched. To replace a damaged node or to \
         join that cluster, move this directory aside, and start with an empty one. A rehearsal needs --no-fence, an \
         address of its own, and no live node in --peers. {waiver}, delete {}",
        plan.data_dir.join(check_file::NAME).display()
    ))
}
