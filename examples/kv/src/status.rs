//! `kv status`: asks every member, and shows what each says of itself.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use comfy_table::{LineStyle, Table, TableStyle};
use futures::future::join_all;
use openconsensus::HealthFault;
use openconsensus_network_grpc::cluster::format_id;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::address::for_clients;
use crate::cli::ClientArgs;
use crate::client::{Client, ClientError, Member, NodeStatus, PeerStatus};
use crate::outcome::{Exit, Result, say};
use crate::proto::Fault;

/// `kv status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Print the full status of every node as JSON
    #[arg(long)]
    json: bool,
}

/// One member, and what it says of itself.
#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    /// The member as the membership names it.
    pub member: Member,
    /// What the node at its address says.
    pub status: Option<NodeStatus>,
    /// Why that is not known or not to be trusted: it does not answer, or another node does.
    pub error: Option<String>,
}

/// All members.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterStatus {
    /// The leader, if a node that leads has answered.
    pub leader: Option<u64>,
    /// In the order of their ids.
    pub members: Vec<MemberStatus>,
}

/// A fault of a member.
#[derive(Debug, Serialize)]
pub(crate) struct MemberFault<'a> {
    node: u64,
    #[serde(flatten)]
    fault: &'a Fault,
}

impl ClusterStatus {
    /// The faults of all members.
    pub(crate) fn faults(&self) -> Vec<MemberFault<'_>> {
        let members = self.members.iter();
        members
            .flat_map(|one| self.faults_of(one).map(|fault| MemberFault { node: one.member.id, fault }))
            .collect()
    }

    /// The member's own fault, and the one that the leader sees if that differs.
    fn faults_of<'a>(&'a self, one: &'a MemberStatus) -> impl Iterator<Item = &'a Fault> {
        let own = one.status.as_ref().and_then(|status| status.health.as_ref()?.fault.as_ref());
        let seen = self.peer(one.member.id).and_then(|peer| peer.health.as_ref()?.fault.as_ref());
        own.into_iter().chain(seen.filter(|seen| own.is_none_or(|own| own.name != seen.name)))
    }

    fn leader_status(&self) -> Option<&NodeStatus> {
        self.members.iter().find(|one| Some(one.member.id) == self.leader)?.status.as_ref()
    }

    /// The leader's view of member `id`.
    fn peer(&self, id: u64) -> Option<&PeerStatus> {
        self.leader_status()?.peers.iter().find(|peer| peer.id == id)
    }
}

/// Asks a node for the membership, and then every member at the same time. A node has `patience` to answer.
///
/// # Errors
///
/// When no endpoint of the client answers.
pub async fn cluster_status(client: &Client, patience: Duration) -> Result<ClusterStatus, ClientError> {
    let first = client.any_status().await?;
    let mut members = first.membership.clone().unwrap_or_default().members;
    if members.is_empty() {
        // It belongs to no cluster yet, and is all there is to show.
        members.push(Member { id: first.id, address: first.address.clone(), kind: "no member yet".into() });
    }
    let mut asked = JoinSet::new();
    for member in members {
        let (client, cluster) = (client.with_timeout(patience), first.cluster_id.clone());
        asked.spawn(async move { ask(&client, member, cluster).await });
    }
    let mut all: Vec<MemberStatus> = asked.join_all().await;
    if all.iter().any(|one| one.status.is_none()) {
        find_moved(&client.with_timeout(patience), &mut all, first.cluster_id.as_deref()).await;
    }
    all.sort_by_key(|one| one.member.id);
    // Of two that believe to lead, the one with the higher term is right.
    let leads = |one: &&MemberStatus| one.status.as_ref().is_some_and(|status| status.role == "leader");
    let leader = all
        .iter()
        .filter(leads)
        .max_by_key(|one| one.status.as_ref().map(|status| status.term))
        .map(|one| one.member.id);
    Ok(ClusterStatus { leader, members: all })
}

/// Looks among the endpoints for members that now advertise another address.
async fn find_moved(client: &Client, all: &mut [MemberStatus], cluster: Option<&str>) {
    let mut endpoints = client.endpoints().to_vec();
    endpoints
        .retain(|endpoint| all.iter().all(|one| for_clients(&one.member.address) != for_clients(endpoint)));
    let found = join_all(endpoints.iter().map(|endpoint| client.status(endpoint))).await;
    for status in found.into_iter().flatten().filter(|status| status.cluster_id.as_deref() == cluster) {
        let NodeStatus { id, address, .. } = &status;
        let member = all.iter_mut().find(|one| one.member.id == *id);
        if let Some(one) = member.filter(|one| one.member.address != *address) {
            let other = one.error.take().filter(|error| error.starts_with("wrong node"));
            let other = other.map_or_else(String::new, |error| error + "; ");
            one.error = Some(format!(
                "{other}it runs at {address}, but the membership has {}: run `kv member address {id}={address}`; \
                 if there is no leader, first restart the nodes with --peer-via",
                one.member.address
            ));
            one.status = Some(status);
        }
    }
}

/// Asks a member of the cluster with the id `cluster`.
async fn ask(client: &Client, member: Member, cluster: Option<String>) -> MemberStatus {
    // One that belongs to no cluster may have lost its data.
    let is_ours = |theirs: &Option<String>| theirs.is_none() || *theirs == cluster;
    match client.member_status(&member).await {
        Ok(status) if status.id == member.id && is_ours(&status.cluster_id) => {
            MemberStatus { member, status: Some(status), error: None }
        }
        Ok(NodeStatus { id, cluster, cluster_id, .. }) => {
            let cluster = [Some(cluster), cluster_id].into_iter().flatten().collect::<Vec<_>>().join(" ");
            let error = format!("wrong node: {} responds as node {id} of cluster {cluster}", member.address);
            MemberStatus { member, status: None, error: Some(error) }
        }
        Err(ClientError::Unavailable { last, .. }) => {
            MemberStatus { member, status: None, error: Some(format!("unreachable: {last}")) }
        }
        Err(error) => MemberStatus { member, status: None, error: Some(error.to_string()) },
    }
}

/// Shows the members.
///
/// # Errors
///
/// When no endpoint answers.
pub async fn run(args: StatusArgs) -> Result<Exit> {
    let client = args.client.client()?;
    let patience = client.timeout().min(Duration::from_secs(2));
    let cluster = cluster_status(&client, patience).await?;
    let cluster_id = client.cluster_id().map(format_id);
    if args.json {
        let mut json = crate::legacy::with_queue_keys(serde_json::json!(cluster));
        json["cluster_id"] = cluster_id.into();
        json["faults"] = serde_json::json!(cluster.faults());
        say!("{json}")?;
    } else {
        say!("{}", table(&cluster).trim_fmt())?;
        if let Some(id) = cluster_id {
            say!("\ncluster id: {id}")?;
        }
        if let Some(status) = cluster.leader_status() {
            if !status.latencies.is_empty() {
                say!("\n{}\n", latency_table(status).trim_fmt())?;
            }
            say!("{}", queue_line(status))?;
        }
        for line in remarks(&cluster) {
            say!("{line}")?;
        }
    }
    // Without a leader the cluster takes no writes: worth a code of its own to a script.
    Ok(if cluster.leader.is_some() { Exit::Done } else { Exit::Negative })
}

/// A line under the header, and no other.
const UNDER_HEADER: TableStyle =
    TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

/// A row for each member.
pub fn table(cluster: &ClusterStatus) -> Table {
    let mut table = Table::new();
    table.load_style(UNDER_HEADER);
    table.set_header([
        "node",
        "address",
        "member",
        "role",
        "term",
        "last",
        "committed",
        "applied",
        "lag",
        "snapshot",
        "log",
        "state",
        "health",
    ]);
    let last = cluster.leader_status().map(|status| status.last_index);
    let lag = |applied| last.map_or("?".into(), |last| last.saturating_sub(applied).to_string());
    for one @ MemberStatus { member, status, error: _ } in &cluster.members {
        let start = [member.id.to_string(), member.address.clone(), member.kind.clone()];
        let rest = match status {
            None => {
                let peer = cluster.peer(member.id).filter(|peer| peer.active);
                let reported = peer.and_then(|peer| peer.health.as_ref()?.applied_index);
                let [applied, lag] =
                    reported.map_or(["-".into(), "-".into()], |applied| [applied.to_string(), lag(applied)]);
                ["unreachable", "-", "-", "-", &applied, &lag, "-", "-", "-"].map(str::to_owned)
            }
            Some(s) => [
                s.role.clone(),
                s.term.to_string(),
                s.last_index.to_string(),
                s.committed_index.to_string(),
                s.applied_index.to_string(),
                lag(s.applied_index),
                s.snapshot_index.to_string(),
                size(s.log_bytes),
                size(s.state_bytes),
            ],
        };
        let is_known = status.as_ref().is_some_and(|status| status.health.is_some());
        let health =
            cluster.faults_of(one).next().map_or(if is_known { "ok" } else { "-" }, |fault| &fault.name);
        table.add_row(start.into_iter().chain(rest).chain([health.to_owned()]));
    }
    table
}

/// How long things take on the leader, from which it can be seen where writes are slow.
fn latency_table(status: &NodeStatus) -> Table {
    let mut table = Table::new();
    table.load_style(UNDER_HEADER);
    let of = format!("node {} since its start", status.id);
    table.set_header([of.as_str(), "count", "mean", "p50", "p99", "max"]);
    for latency in &status.latencies {
        let times = [latency.mean_ns, latency.p50_ns, latency.p99_ns, latency.max_ns].map(time);
        table.add_row([latency.what.clone(), latency.count.to_string()].into_iter().chain(times));
    }
    table
}

/// What waits on the leader.
fn queue_line(status: &NodeStatus) -> String {
    let queues = status.queues.unwrap_or_default();
    format!(
        "waiting on node {}: {} admitted, {} uncommitted, {} received, {} to apply; {} writers, {} readers",
        status.id,
        size(queues.admitted_bytes),
        size(queues.uncommitted_bytes),
        size(queues.received_bytes),
        size(queues.apply_backlog_bytes),
        queues.writers_waiting,
        queues.reads_under_way,
    )
}

fn time(ns: u64) -> String {
    let (unit, name) = match ns {
        0..1_000 => return format!("{ns} ns"),
        1_000..1_000_000 => (1e3, "µs"),
        1_000_000..1_000_000_000 => (1e6, "ms"),
        _ => (1e9, "s"),
    };
    format!("{:.1} {name}", ns as f64 / unit)
}

/// What does not fit into the table.
pub(crate) fn remarks(cluster: &ClusterStatus) -> Vec<String> {
    let known: BTreeMap<u64, &NodeStatus> =
        cluster.members.iter().filter_map(|one| Some((one.member.id, one.status.as_ref()?))).collect();
    let mut remarks: Vec<_> = cluster.members.iter().flat_map(|one| health_remarks(cluster, one)).collect();
    for (id, status) in &known {
        if let Some(fatal) = &status.fatal {
            remarks.push(format!("node {id} has stopped: {fatal}"));
        }
        remarks.extend(status.conditions.iter().map(|condition| format!("node {id}: {condition}")));
    }
    match cluster.leader_status() {
        None => remarks.push("no leader has responded".into()),
        Some(leader) if leader.membership.as_ref().is_some_and(|membership| membership.joint) => {
            remarks.push("a membership change is in progress".into());
        }
        Some(_) => {}
    }
    remarks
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
                *contact = format!("{contact}; {remedy}");
            }
            _ => faults.push(format!("node {id} is unhealthy: {cause}; {remedy}")),
        }
    }
    contact.into_iter().chain(faults).collect()
}

fn size(bytes: u64) -> String {
    let (unit, name) = match bytes {
        0..0x400 => return format!("{bytes} B"),
        0x400..0x10_0000 => (1 << 10, "KiB"),
        0x10_0000..0x4000_0000 => (1 << 20, "MiB"),
        0x4000_0000..0x100_0000_0000 => (1 << 30, "GiB"),
        _ => (1_u64 << 40, "TiB"),
    };
    format!("{:.2} {name}", bytes as f64 / unit as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, role: &str, term: u64, last: u64, applied: u64) -> MemberStatus {
        let status = NodeStatus {
            id,
            role: role.into(),
            term,
            last_index: last,
            applied_index: applied,
            ..NodeStatus::default()
        };
        let member = Member { id, address: format!("h:{id}"), kind: "voter".into() };
        MemberStatus { member, status: Some(status), error: None }
    }

    #[test]
    fn lag_is_counted_from_the_leaders_last_entry() {
        let mut down = member(3, "follower", 0, 0, 0);
        down.status = None;
        down.error = Some("unreachable: connection refused".into());
        let cluster = ClusterStatus {
            leader: Some(1),
            members: vec![member(1, "leader", 2, 10, 10), member(2, "follower", 2, 9, 7), down],
        };
        let rows: Vec<Vec<String>> = table(&cluster)
            .row_iter()
            .map(|row| row.cell_iter().map(|cell| cell.content()).collect())
            .collect();
        assert_eq!(rows[0][8], "0");
        assert_eq!(rows[1][8], "3");
        assert_eq!(rows[2][3], "unreachable");
        assert_eq!(remarks(&cluster), ["node 3: unreachable: connection refused"]);

        let mut cluster = cluster;
        let leader = cluster.members[0].status.as_mut().unwrap();
        leader.peers = [2, 3].map(|id| PeerStatus { id, ..PeerStatus::default() }).to_vec();
        assert_eq!(
            remarks(&cluster),
            [
                "node 2 does not respond to the leader",
                "node 3 does not respond to the leader: unreachable: connection refused",
            ]
        );
    }

    #[test]
    fn times_are_told_in_the_unit_that_suits_them() {
        assert_eq!(
            [0, 999, 1_000, 15_360, 5_300_000, 2_000_000_000].map(time),
            ["0 ns", "999 ns", "1.0 µs", "15.4 µs", "5.3 ms", "2.0 s"]
        );
    }

    #[test]
    fn sizes_are_told_in_the_unit_that_suits_them() {
        let sizes = [0, 1023, 1536, 5 << 20, 3 << 30, 7 << 40].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.50 KiB", "5.00 MiB", "3.00 GiB", "7.00 TiB"]);
    }

    #[test]
    fn a_cluster_without_a_leader_says_so() {
        let cluster = ClusterStatus { leader: None, members: vec![member(1, "follower", 2, 10, 10)] };
        assert_eq!(remarks(&cluster), ["no leader has responded"]);
        assert!(table(&cluster).to_string().contains('?'));
    }
}
