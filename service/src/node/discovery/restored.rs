//! Keeps a restored or recovered node from starting beside a cluster that serves.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::ancestors;
use super::calls::Caller;
use super::proto::Report;
use super::rivals::{Evidence, find_serving};
use super::rules::Probe;
use crate::node::fencing::check_file::{self, Check, CheckFile};
use crate::node::fencing::{NO_ADDRESS, Targets};
use crate::node::plan::Plan;
use crate::process::outcome::{Failure, Result};

const INTERVAL: Duration = Duration::from_millis(250);
/// After how many election timeouts a cluster with a quorum has a leader, and one without has forgotten its last.
const LEADER_TIMEOUTS: u64 = 4;

/// Fails if another cluster serves at the expected addresses, or an ancestor at those of `targets`. Otherwise it returns the
/// record to save once the node has its stores, with which later starts at the same addresses skip this check.
/// At other addresses, they look only for a cluster that this node could stop.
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
        match &file.last_check {
            Check::Passed(addresses) if *addresses == checked => return Ok(None),
            Check::Refused(addresses) if *addresses == checked => {
                let finding = "an earlier start has found that another cluster is serving at its addresses";
                return Err(refusal(plan, finding));
            }
            Check::Pending | Check::Passed(_) | Check::Refused(_) => {}
        }

        let has_served = matches!(file.last_check, Check::Passed(_));
        let has_cleared_addresses = matches!(&file.last_check, Check::Passed(at) if !at.is_empty());
        let cluster_id = file.cluster_id.clone();
        let own = Report {
            cluster_id,
            address: address.to_owned(),
            // A node that has joined looks only for ancestors, or a stray could keep every member from restarting.
            peers: if file.has_joined() { Vec::new() } else { peers.clone() },
            ancestors: ancestors(targets),
            ..Report::default()
        };
        let old = targets.nodes.iter().map(|(_, at)| at).chain(&file.former_members);
        let all: BTreeSet<_> = peers.iter().chain(old).collect();
        let addresses = Vec::from_iter(all.into_iter().filter(|at| *at != NO_ADDRESS).cloned());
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
                    // The first node, once it has served, still starts unchecked with its former addresses.
                    if !has_cleared_addresses || file.has_joined() {
                        file.last_check = Check::Refused(checked);
                        file.save_in(&plan.data_dir)?;
                    }
                    return Err(refusal(plan, &format!("cluster {} is serving at {at}", node.cluster_id)));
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

fn refusal(plan: &Plan, finding: &str) -> Failure {
    Failure::refused(format!(
        "this directory was restored or recovered, but {finding}, and stays untouched. To replace a damaged node or to \
         join that cluster, move this directory aside, and start with an empty one. A rehearsal needs --no-fence, an \
         address of its own, and no live node in --peers. To give up that cluster and the writes that only it has, \
         delete {}, which has the effect of --replace-live",
        plan.data_dir.join(check_file::NAME).display()
    ))
}
