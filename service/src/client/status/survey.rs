//! Asks each member for its status, and finds out why one does not respond at its address.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use openconsensus_network_grpc::cluster::format_id;

use super::clocks::offset_ms;
use super::non_members::{NonMember, is_member};
use super::report::{Cause, ClusterStatus, MemberStatus, Problem};
use crate::address::for_clients;
use crate::client::call::{Safety, Target};
use crate::client::{Admin, ClientError};
use crate::metrics::clock::now_ms;
use crate::proto::{Member, NodeStatus};

/// Gets the membership from any node, and then the status of all members concurrently. Each has `timeout` to
/// respond.
///
/// # Errors
///
/// No endpoint responds, or the endpoints belong to different clusters.
pub async fn cluster_status(client: &Admin, timeout: Duration) -> Result<ClusterStatus, ClientError> {
    let hasty = &client.with_timeout(timeout);
    let report = async {
        let first = tokio::select! {
            biased;
            first = client.any_status() => first?,
            Some(first) = waiting_node(hasty) => first,
        };
        Ok(survey(hasty, first).await)
    };
    let endpoints = join_all(
        client
            .endpoints()
            .iter()
            .map(|endpoint| async move { Admin::from(hasty.unpinned()).status(endpoint).await.ok() }),
    );
    let ((), mut report, endpoints) =
        tokio::try_join!(hasty.check_slow_endpoints(), report, endpoints.map(Ok))?;
    report.add_non_members(&Vec::from_iter(endpoints.into_iter().flatten()));
    Ok(report)
}

/// What the node at `endpoint` knows: the status of its cluster if it is a member, and otherwise only its
/// own. Unlike with [`cluster_status`], members that hang cost the client's timeout only once.
#[cfg(feature = "dashboard")]
pub(crate) async fn cluster_status_at(client: &Admin, endpoint: &str) -> Result<ClusterStatus, ClientError> {
    let response = client.status_at(client.plan(Target::Only(endpoint), Safety::Read)).await?;
    let own = response.status.unwrap_or_default();
    if is_member(&own) {
        let report = survey(client, own.clone()).await;
        if !report.has_removed(&own) {
            return Ok(report);
        }
    }
    Ok(non_member(client, own).await)
}

/// The status of an endpoint that belongs to no cluster yet, if none does. Such a node rejects a client that
/// names a cluster.
async fn waiting_node(client: &Admin) -> Option<NodeStatus> {
    let anyone = client.has_explicit_id().then(|| Admin::from(client.unpinned()))?;
    let found = join_all(client.endpoints().iter().map(|endpoint| anyone.status(endpoint))).await;
    let mut found: Vec<_> = found.into_iter().flatten().collect();
    if found.iter().any(|status| status.cluster_id.is_some()) {
        return None;
    }
    found.pop()
}

/// Asks the members that `first` lists, and then those that a more up-to-date member lists, until there are
/// no others.
async fn survey(client: &Admin, first: NodeStatus) -> ClusterStatus {
    // A node that is joining may be replaying the memberships of any cluster.
    let Some(cluster) = first.cluster_id.as_deref() else { return non_member(client, first).await };
    let (mut latest, mut all) = (first.clone(), Vec::new());
    loop {
        all = fetch_members(client, &latest, all).await;
        let statuses = all.iter().filter_map(|one| one.status.as_ref());
        let position = |status: &NodeStatus| (status.last_term, status.last_index);
        let newer = statuses
            .filter(|status| status.cluster_id.is_some() && position(&latest) < position(status))
            .max_by_key(|status| position(status));
        match newer.filter(|newer| newer.membership != latest.membership) {
            Some(newer) => latest = newer.clone(),
            None => break,
        }
    }
    if all.iter().any(|one| one.status.is_none()) {
        find_moved(client, &mut all, Some(cluster)).await;
    }
    // The cluster may have replaced all nodes that a removed one knows.
    if !is_member(&first) && !all.iter().filter_map(|one| one.status.as_ref()).any(is_member) {
        return non_member(client, first).await;
    }
    all.sort_by_key(|one| one.member.id);
    let mut report = ClusterStatus::new(all);
    report.add_clock_faults();
    report
}

/// The status of the members that `lister` lists. Those in `asked` are not asked again.
async fn fetch_members(
    client: &Admin,
    lister: &NodeStatus,
    mut asked: Vec<MemberStatus>,
) -> Vec<MemberStatus> {
    let members = lister.membership.iter().flat_map(|membership| membership.members.clone());
    join_all(members.map(|member| {
        let is_same = |one: &MemberStatus| one.member.id == member.id && one.member.address == member.address;
        let known = asked.iter().position(is_same).map(|at| asked.swap_remove(at));
        async move {
            match known {
                Some(known) => MemberStatus { member, ..known },
                None => fetch_status(client, member, lister.cluster_id.as_deref()).await,
            }
        }
    }))
    .await
}

/// A report about only this node, which waits for a cluster or was removed from one.
async fn non_member(client: &Admin, status: NodeStatus) -> ClusterStatus {
    let node = NonMember::of(&status);
    let mut report =
        ClusterStatus::new(vec![fetch_status(client, node.row(), status.cluster_id.as_deref()).await]);
    report.non_members.push(node);
    report
}

/// Gets the status of `member`, and checks that the responder is that node of `cluster`.
async fn fetch_status(client: &Admin, member: Member, cluster: Option<&str>) -> MemberStatus {
    let (sent_ms, silent) = (now_ms(), MemberStatus::new(member.clone(), None));
    let mut details = match client.member_status(&member).await {
        Ok(response) => response,
        Err(ClientError::Unavailable { last, .. }) => {
            return silent.with_problem(Cause::Unreachable, format!("unreachable: {last}"));
        }
        Err(error) => return silent.with_problem(Cause::Other, error.to_string()),
    };
    let Some(status) = details.status.take() else {
        return silent.with_problem(Cause::Other, format!("{} responded without a status", member.address));
    };
    let pin = wrong_pin(client, &status);
    // A node without a cluster may be a member that has lost its data.
    if status.id != member.id || status.cluster_id.as_deref().is_some_and(|id| Some(id) != cluster) {
        let Problem { cause, text } = wrong_node(&member.address, status, cluster);
        return silent
            .with_problem(cause, [Some(text), pin].into_iter().flatten().collect::<Vec<_>>().join("; "));
    }
    // A member has forwarded the call, or the node has another name.
    let has_moved = (status.address != member.address).then(|| moved(client, &member, &status.address));
    let problem = pin.map(|text| Problem { cause: Cause::Other, text });
    MemberStatus {
        problem: problem.or(has_moved.map(|text| Problem { cause: Cause::Moved, text })),
        clock_offset_ms: Some(offset_ms(details.clock_ms, sent_ms, now_ms())),
        member,
        status: Some(status),
        details,
    }
}

/// Why a node that belongs to no cluster cannot join that of `client`, if its pin is the cause.
pub(crate) fn wrong_pin(client: &Admin, status: &NodeStatus) -> Option<String> {
    let (ours, theirs) = (format_id(client.cluster_id()?), status.required_cluster_id.as_ref()?);
    (status.cluster_id.is_none() && *theirs != ours).then(|| {
        format!("it cannot join cluster {ours}, because its --require-cluster-id is {theirs}: restart it with the right id")
    })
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
async fn find_moved(client: &Admin, all: &mut [MemberStatus], cluster: Option<&str>) {
    let mut endpoints = client.endpoints().to_vec();
    endpoints
        .retain(|endpoint| all.iter().all(|one| for_clients(&one.member.address) != for_clients(endpoint)));
    let found = join_all(endpoints.iter().map(|endpoint| async move {
        let sent_ms = now_ms();
        let response = client.status_at(client.plan(Target::Once(endpoint), Safety::Read)).await.ok()?;
        Some((offset_ms(response.clock_ms, sent_ms, now_ms()), response))
    }));
    for (clock_offset_ms, mut details) in found.await.into_iter().flatten() {
        let Some(status) = details.status.take().filter(|status| status.cluster_id.as_deref() == cluster)
        else {
            continue;
        };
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
            (one.status, one.details, one.clock_offset_ms) = (Some(status), details, Some(clock_offset_ms));
        }
    }
}
