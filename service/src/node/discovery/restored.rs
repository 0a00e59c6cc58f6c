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
use crate::node::fencing::{NO_ADDRESS, Restored, Targets};
use crate::node::plan::Plan;
use crate::process::outcome::{Failure, Result};

const INTERVAL: Duration = Duration::from_millis(250);
/// After how many election timeouts a cluster with a quorum has a leader, and one without has forgotten its last.
const LEADER_TIMEOUTS: u64 = 4;

/// Fails if another cluster serves at the expected addresses, or an ancestor at those of `targets`. Otherwise it returns the
/// record to save once the node has its stores, with which later starts at the same addresses skip this check.
pub(in crate::node) fn check_restored<'a>(
    plan: &'a Plan,
    address: Option<&'a str>,
    targets: &'a Targets,
) -> BoxFuture<'a, Result<Option<Restored>>> {
    Box::pin(async move {
        let (address, peers) = (address.unwrap_or(&plan.listen), plan.peers());
        let checked = [address, &peers.join(",")].join(" ").trim().to_owned();
        let unchecked = Restored::load(&plan.data_dir)?.filter(|restored| restored.checked != checked);
        let Some(Restored { cluster_id, .. }) = unchecked else { return Ok(None) };

        let own = Report { cluster_id, peers, ancestors: ancestors(targets), ..Report::default() };
        let all: BTreeSet<_> = own.peers.iter().chain(targets.nodes.iter().map(|(_, at)| at)).collect();
        let addresses = Vec::from_iter(all.into_iter().filter(|at| *at != NO_ADDRESS).cloned());
        // A node that rejects this one's certificate may accept that of the next start. A proxy may accept calls for this one.
        let is_unknown = |(at, probe): (&String, &Probe)| {
            at != address && matches!(probe, Probe::Silent(_) | Probe::Rejected(_))
        };
        let patience = Duration::from_millis(plan.config.election_timeout_ms.saturating_mul(LEADER_TIMEOUTS));
        let (caller, started) = (Caller::new(plan), Instant::now());
        loop {
            let probes = caller.probe_all(&addresses).await;
            match find_serving(&own, &probes) {
                Some((Evidence::Member | Evidence::Leader, ..)) if started.elapsed() < patience => {
                    tokio::time::sleep(INTERVAL).await;
                }
                Some((Evidence::Leader | Evidence::Quorum, at, node)) => {
                    return Err(refusal(at, &node.cluster_id));
                }
                Some((Evidence::Member, ..)) | None => {
                    let is_conclusive = !probes.iter().any(is_unknown);
                    return Ok(is_conclusive.then_some(Restored { cluster_id: own.cluster_id, checked }));
                }
            }
        }
    })
}

fn refusal(address: &str, cluster: &str) -> Failure {
    Failure::refused(format!(
        "this directory was restored or recovered, but cluster {cluster} is serving at {address}, and stays untouched. To replace \
         a damaged node or to join that cluster, move this directory aside, and start with an empty one. For a rehearsal, restore \
         or recover with --no-fence, and list no live node in --peers. To give up that cluster and the writes that only it has, \
         stop its nodes first, or restore or recover with --replace-live"
    ))
}
