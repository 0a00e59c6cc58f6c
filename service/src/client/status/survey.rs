//! Asks each member for its status, and finds out why one does not respond at its address.

use std::time::Duration;

use futures::future::join_all;

#[cfg(any(feature = "cli", feature = "dashboard"))]
use super::clocks::offset_ms;
use super::report::{Cause, MemberReport, Problem};
use crate::address::for_clients;
use crate::client::{Admin, ClientError};
#[cfg(any(feature = "cli", feature = "dashboard"))]
use crate::metrics::clock::now_ms;
use crate::proto::{Member, NodeStatus};

#[cfg(any(feature = "cli", feature = "dashboard"))]
impl super::Report {
    /// Gets the status and the diagnosis of all members. Each call has `timeout`.
    ///
    /// # Errors
    ///
    /// No endpoint responds, or the endpoints belong to different clusters.
    pub(crate) async fn collect(client: &Admin, timeout: Duration) -> Result<Self, ClientError> {
        let hasty = &client.with_timeout(timeout);
        let ((), mut members) = tokio::try_join!(hasty.check_slow_endpoints(), members(client, timeout))?;
        let diagnoses = members.iter_mut().map(|one| async move {
            let Some(status) = &one.status else { return };
            let address =
                if one.cause() == Some(Cause::Moved) { &status.address } else { &one.member.address };
            let member = Member { address: address.clone(), ..one.member.clone() };
            let sent_ms = now_ms();
            if let Some(mut diagnosis) = hasty.member_diagnosis(&member).await {
                one.clock_offset_ms = Some(offset_ms(diagnosis.clock_ms, sent_ms, now_ms()));
                one.status = diagnosis.status.take();
                one.diagnosis = Some(diagnosis);
            }
        });
        join_all(diagnoses).await;
        let mut report = Self::new(members);
        report.add_clock_faults();
        Ok(report)
    }
}

/// Gets the membership from any node, and then the status of all members concurrently. They are ordered by id.
pub(super) async fn members(client: &Admin, timeout: Duration) -> Result<Vec<MemberReport>, ClientError> {
    let first = client.any_status().await?;
    let mut members = first.membership.unwrap_or_default().members;
    if members.is_empty() {
        // The node belongs to no cluster yet, so it is the only one to show.
        members.push(Member { id: first.id, address: first.address, kind: "no member yet".into() });
    }
    let (client, cluster) = (client.with_timeout(timeout), first.cluster_id.as_deref());
    let mut all = join_all(members.into_iter().map(|member| fetch_status(&client, member, cluster))).await;
    if all.iter().any(|one| one.status.is_none()) {
        find_moved(&client, &mut all, cluster).await;
    }
    all.sort_by_key(|one| one.member.id);
    Ok(all)
}

/// Gets the status of `member`, and checks that the responder is that node of `cluster`.
async fn fetch_status(client: &Admin, member: Member, cluster: Option<&str>) -> MemberReport {
    // A node without a cluster may be a member that has lost its data.
    let is_ours = |status: &NodeStatus| status.cluster_id.as_deref().is_none_or(|id| Some(id) == cluster);
    let problem = match client.member_status(&member).await {
        Ok(status) if status.id == member.id && is_ours(&status) => {
            // A member has forwarded the call, or the node has another name.
            let text = (status.address != member.address).then(|| moved(client, &member, &status.address));
            return MemberReport::new(
                member,
                Some(status),
                text.map(|text| Problem { cause: Cause::Moved, text }),
            );
        }
        Ok(status) => wrong_node(&member.address, status, cluster),
        Err(ClientError::Unavailable { last, .. }) => {
            Problem { cause: Cause::Unreachable, text: format!("unreachable: {last}") }
        }
        Err(error) => Problem { cause: Cause::Other, text: error.to_string() },
    };
    MemberReport::new(member, None, Some(problem))
}

/// Describes the node that responds at `address` in place of a member of the cluster `ours`.
fn wrong_node(address: &str, status: NodeStatus, ours: Option<&str>) -> Problem {
    let NodeStatus { id, cluster: name, cluster_id, .. } = status;
    let (cause, detail) = match cluster_id.as_deref() {
        None => (Cause::EmptyNode, "an empty node has taken its place".into()),
        theirs if theirs == ours => (
            Cause::OtherMember,
            format!("it runs on the data directory of node {id}, or the membership has the wrong address"),
        ),
        Some(_) => (Cause::OtherCluster, "that is another cluster, whose data may still be needed".into()),
    };
    let cluster = [Some(name), cluster_id].into_iter().flatten().collect::<Vec<_>>().join(" ");
    Problem {
        cause,
        text: format!("wrong node: {address} responds as node {id} of cluster {cluster}; {detail}"),
    }
}

fn moved(client: &Admin, Member { id, address: known, .. }: &Member, address: &str) -> String {
    format!(
        "it runs at {address}, but the membership has {known}: run `{} member address {id}={address}`; if there is no leader, \
         first restart the nodes with --peer-via",
        client.profile().name
    )
}

/// Searches the endpoints for members that now advertise another address.
async fn find_moved(client: &Admin, all: &mut [MemberReport], cluster: Option<&str>) {
    let mut endpoints = client.endpoints().to_vec();
    endpoints
        .retain(|endpoint| all.iter().all(|one| for_clients(&one.member.address) != for_clients(endpoint)));
    let found = join_all(endpoints.iter().map(|endpoint| client.status(endpoint))).await;
    for status in found.into_iter().flatten().filter(|status| status.cluster_id.as_deref() == cluster) {
        let NodeStatus { id, address, .. } = &status;
        let member = all.iter_mut().find(|one| one.member.id == *id);
        if let Some(one) = member.filter(|one| one.member.address != *address) {
            let other = match one.problem.take() {
                Some(Problem {
                    cause: Cause::EmptyNode | Cause::OtherMember | Cause::OtherCluster,
                    text,
                }) => text + "; ",
                Some(Problem { cause: Cause::Unreachable | Cause::Moved | Cause::Other, .. }) | None => {
                    String::new()
                }
            };
            let text = other + &moved(client, &one.member, address);
            one.problem = Some(Problem { cause: Cause::Moved, text });
            one.status = Some(status);
        }
    }
}
