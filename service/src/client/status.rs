//! The status of a whole cluster, from the status of each member.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::HealthFault;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::address::for_clients;
use crate::client::{Admin, ClientError};
use crate::proto::{Fault, Member, NodeStatus, PeerStatus};

const WRONG_NODE: &str = "wrong node";
const EMPTY_NODE: &str = "an empty node has taken its place";

const MAJORITY_LOST: &str = "no leader has responded, and a majority of the voters is replaced by empty nodes: bring their data back, \
                             or run `recover` on a node that has data";

/// A member, and the status that it reports.
#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    /// Its entry in the membership.
    pub member: Member,
    /// Its status, if it has responded.
    pub status: Option<NodeStatus>,
    /// What is wrong: it does not respond, another node responds at its address, or it has moved.
    pub error: Option<String>,
}

/// The status of all members.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterStatus {
    /// The leader, if it has responded.
    pub leader: Option<u64>,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
}

/// A fault of a member.
#[cfg(any(feature = "cli", feature = "dashboard"))]
#[derive(Debug, Serialize)]
pub(crate) struct MemberFault<'a> {
    node: u64,
    #[serde(flatten)]
    fault: &'a Fault,
}

impl ClusterStatus {
    /// The warnings and remedies that `status` prints below its table, and that the dashboard shows.
    pub fn remarks(&self) -> Vec<String> {
        let known: BTreeMap<u64, &NodeStatus> =
            self.members.iter().filter_map(|one| Some((one.member.id, one.status.as_ref()?))).collect();
        let mut remarks: Vec<_> = self.members.iter().flat_map(|one| health_remarks(self, one)).collect();
        for (id, status) in &known {
            if let Some(fatal) = &status.fatal {
                remarks.push(format!("node {id} has stopped: {fatal}"));
            }
            remarks.extend(status.conditions.iter().map(|condition| format!("node {id}: {condition}")));
        }
        match self.leader_status() {
            None if self.has_lost_majority() => remarks.push(MAJORITY_LOST.into()),
            None => remarks.push("no leader has responded".into()),
            Some(leader) if leader.membership.as_ref().is_some_and(|membership| membership.joint) => {
                remarks.push("a membership change is in progress".into());
            }
            Some(_) => {}
        }
        remarks
    }

    fn has_lost_majority(&self) -> bool {
        let voters = || self.members.iter().filter(|one| matches!(&*one.member.kind, "voter" | "witness"));
        // A member that has moved has a status.
        let missing = voters().filter(|one| one.status.is_none());
        let lost =
            missing.filter(|one| one.error.as_ref().is_some_and(|error| error.contains(EMPTY_NODE))).count();
        0 < lost && voters().count() <= 2 * lost
    }

    /// The faults of all members.
    #[cfg(any(feature = "cli", feature = "dashboard"))]
    pub(crate) fn faults(&self) -> Vec<MemberFault<'_>> {
        let members = self.members.iter();
        members
            .flat_map(|one| self.faults_of(one).map(|fault| MemberFault { node: one.member.id, fault }))
            .collect()
    }

    /// The member's own fault, and the one that the leader sees if that differs.
    pub(crate) fn faults_of<'a>(&'a self, one: &'a MemberStatus) -> impl Iterator<Item = &'a Fault> {
        let own = one.status.as_ref().and_then(|status| status.health.as_ref()?.fault.as_ref());
        let seen = self.peer(one.member.id).and_then(|peer| peer.health.as_ref()?.fault.as_ref());
        own.into_iter().chain(seen.filter(|seen| own.is_none_or(|own| own.name != seen.name)))
    }

    pub(crate) fn leader_status(&self) -> Option<&NodeStatus> {
        self.members.iter().find(|one| Some(one.member.id) == self.leader)?.status.as_ref()
    }

    /// The leader's view of member `id`.
    pub(crate) fn peer(&self, id: u64) -> Option<&PeerStatus> {
        self.leader_status()?.peers.iter().find(|peer| peer.id == id)
    }
}

/// Gets the membership from any node, and then the status of all members concurrently. Each has `timeout` to respond.
///
/// # Errors
///
/// No endpoint responds.
pub async fn cluster_status(client: &Admin, timeout: Duration) -> Result<ClusterStatus, ClientError> {
    let first = client.any_status().await?;
    let mut members = first.membership.clone().unwrap_or_default().members;
    if members.is_empty() {
        // The node belongs to no cluster yet, so it is the only one to show.
        members.push(Member { id: first.id, address: first.address.clone(), kind: "no member yet".into() });
    }
    let mut calls = JoinSet::new();
    for member in members {
        let (client, cluster) = (client.with_timeout(timeout), first.cluster_id.clone());
        calls.spawn(async move { fetch_status(&client, member, cluster).await });
    }
    let mut all: Vec<MemberStatus> = calls.join_all().await;
    if all.iter().any(|one| one.status.is_none()) {
        find_moved(&client.with_timeout(timeout), &mut all, first.cluster_id.as_deref()).await;
    }
    all.sort_by_key(|one| one.member.id);
    // If two nodes claim to lead, the one with the lower term is deposed.
    let leads = |one: &&MemberStatus| one.status.as_ref().is_some_and(|status| status.role == "leader");
    let leader = all
        .iter()
        .filter(leads)
        .max_by_key(|one| one.status.as_ref().map(|status| status.term))
        .map(|one| one.member.id);
    Ok(ClusterStatus { leader, members: all })
}

/// Searches the endpoints for members that now advertise another address.
async fn find_moved(client: &Admin, all: &mut [MemberStatus], cluster: Option<&str>) {
    let name = client.profile().name;
    let mut endpoints = client.endpoints().to_vec();
    endpoints
        .retain(|endpoint| all.iter().all(|one| for_clients(&one.member.address) != for_clients(endpoint)));
    let found = join_all(endpoints.iter().map(|endpoint| client.status(endpoint))).await;
    for status in found.into_iter().flatten().filter(|status| status.cluster_id.as_deref() == cluster) {
        let NodeStatus { id, address, .. } = &status;
        let member = all.iter_mut().find(|one| one.member.id == *id);
        if let Some(one) = member.filter(|one| one.member.address != *address) {
            let other = one.error.take().filter(|error| error.starts_with(WRONG_NODE));
            let other = other.map_or_else(String::new, |error| error + "; ");
            one.error = Some(format!(
                "{other}it runs at {address}, but the membership has {}: run `{name} member address {id}={address}`; \
                 if there is no leader, first restart the nodes with --peer-via",
                one.member.address
            ));
            one.status = Some(status);
        }
    }
}

/// Gets the status of `member`, and checks that the responder is that node of `cluster`.
async fn fetch_status(client: &Admin, member: Member, cluster: Option<String>) -> MemberStatus {
    // A node without a cluster may be a member that has lost its data.
    let is_ours = |theirs: &Option<String>| theirs.is_none() || *theirs == cluster;
    match client.member_status(&member).await {
        Ok(status) if status.id == member.id && is_ours(&status.cluster_id) => {
            MemberStatus { member, status: Some(status), error: None }
        }
        Ok(NodeStatus { id, cluster: name, cluster_id, .. }) => {
            let cause = match &cluster_id {
                None => format!("; {EMPTY_NODE}"),
                Some(_) if cluster_id == cluster => {
                    format!(
                        "; it runs on the data directory of node {id}, or the membership has the wrong address"
                    )
                }
                Some(_) => String::new(),
            };
            let cluster = [Some(name), cluster_id].into_iter().flatten().collect::<Vec<_>>().join(" ");
            let error =
                format!("{WRONG_NODE}: {} responds as node {id} of cluster {cluster}{cause}", member.address);
            MemberStatus { member, status: None, error: Some(error) }
        }
        Err(ClientError::Unavailable { last, .. }) => {
            MemberStatus { member, status: None, error: Some(format!("unreachable: {last}")) }
        }
        Err(error) => MemberStatus { member, status: None, error: Some(error.to_string()) },
    }
}

/// Whether the leader and this client reach a member, and its faults with their remedies.
fn health_remarks(cluster: &ClusterStatus, one: &MemberStatus) -> Vec<String> {
    let (id, is_active) = (one.member.id, cluster.peer(one.member.id).map(|peer| peer.active));
    let mut contact = match (is_active, &one.error) {
        (Some(false), Some(error)) => Some(format!("node {id} does not respond to the leader: {error}")),
        (Some(false), None) => Some(format!("node {id} does not respond to the leader")),
        (Some(true), Some(error)) if error.starts_with("unreachable") => {
            Some(format!("node {id} responds to the leader, but not to this client: {error}"))
        }
        (_, Some(error)) => Some(format!("node {id}: {error}")),
        (_, None) => None,
    };
    let mut faults = Vec::new();
    for Fault { name, cause, remedy } in cluster.faults_of(one) {
        // The leader's conditions explain these in more detail.
        if [HealthFault::DataLost.name(), HealthFault::WrongAddress.name()].contains(&name.as_str()) {
            continue;
        }
        match &mut contact {
            Some(contact) if is_active == Some(false) && name == HealthFault::Unreachable.name() => {
                // Another node at its address is cause enough.
                if !contact.contains(WRONG_NODE) {
                    *contact = format!("{contact}; {remedy}");
                }
            }
            _ => faults.push(format!("node {id} is unhealthy: {cause}; {remedy}")),
        }
    }
    contact.into_iter().chain(faults).collect()
}
