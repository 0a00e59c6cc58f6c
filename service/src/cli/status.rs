//! `status`: prints the status of every member.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use comfy_table::{LineStyle, Table, TableStyle};
use openconsensus_network_grpc::cluster::format_id;

use super::member::list;
use super::zones::Zones;
use super::{ClientArgs, Run};
use crate::Program;
use crate::client::Admin;
use crate::client::status::{ClusterStatus, MemberStatus, cluster_status};
use crate::process::outcome::{Exit, Result, say};
use crate::proto::{Losses, NodeStatus};

/// How long each member may take to respond.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// `status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// Print the full status of every node as JSON
    #[arg(long)]
    json: bool,
}

/// Prints the status of every member. The result is negative if no leader responds, a witness is stuck, or
/// another cluster keeps a member from serving.
///
/// # Errors
///
/// No endpoint responds, or the endpoints belong to different clusters.
pub async fn status<P: Program>(args: StatusArgs<P>) -> Result<Exit> {
    print(args.client.admin()?, args.json).await
}

fn print(client: Admin, is_json: bool) -> Run {
    Box::pin(async move {
        let timeout = client.timeout().min(MEMBER_TIMEOUT);
        let cluster = cluster_status(&client, timeout).await?;
        // A client's pin says nothing about a node that waits to join.
        let has_member = cluster.members.iter().any(|one| one.member.kind != "no member yet");
        let cluster_id = client.cluster_id().filter(|_| has_member).map(format_id);
        let zones = match Zones::now(&cluster) {
            None if cluster.only_non_member().is_some() => None,
            None => client.with_timeout(timeout).try_zones().await.map(Zones::if_healthy),
            now => now,
        };
        let zones = zones.filter(|zones| !zones.response.zones.is_empty());
        if is_json {
            let mut json = cluster.to_json();
            json["cluster_id"] = cluster_id.into();
            if let Some(zones) = zones {
                json["zones"] = zones.to_json();
            }
            say!("{json}")?;
        } else {
            let advice =
                cluster.only_non_member().map_or("", |_| "; to see a cluster, ask one of its members");
            for node in &cluster.non_members {
                say!("{node}{advice}\n")?;
            }
            say!("{}", member_table(&cluster).trim_fmt())?;
            if let Some(id) = cluster_id {
                say!("\ncluster id: {id}\n{}", pin_line(&cluster))?;
            }
            if let Some(losses) = cluster.losses() {
                say!("\n{}", loss_lines(losses))?;
            }
            if let Some(zones) = &zones {
                say!("\n{}", zones.describe())?;
            }
            if let Some(status) = cluster.leader_status() {
                if !status.latencies.is_empty() {
                    say!("\n{}\n", latency_table(status).trim_fmt())?;
                }
                say!("{}", queue_line(status))?;
            }
            for remark in cluster.remarks() {
                say!("{remark}")?;
            }
        }
        Ok(if cluster.is_serving() { Exit::Done } else { Exit::Negative })
    })
}

/// A table style whose only rule is under the header.
pub(super) const UNDER_HEADER: TableStyle =
    TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

/// The status table, with one row per member.
fn member_table(cluster: &ClusterStatus) -> Table {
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
        "version",
        "health",
    ]);
    let last = cluster.leader_status().map(|status| status.last_index);
    let lag = |applied| last.map_or("?".into(), |last| last.saturating_sub(applied).to_string());
    for one @ MemberStatus { member, status, .. } in &cluster.members {
        let size = |bytes| match bytes {
            _ if one.is_unmeasured() => "?".into(),
            // There is no such file.
            0 => "-".into(),
            _ => format_bytes(bytes),
        };
        let start = [member.id.to_string(), member.address.clone(), member.kind.clone()];
        let rest = match status {
            None => {
                let peer = cluster.peer(member.id).filter(|peer| peer.active);
                let reported = peer.and_then(|peer| peer.health.as_ref()?.applied_index);
                let [applied, lag] =
                    reported.map_or(["-".into(), "-".into()], |applied| [applied.to_string(), lag(applied)]);
                ["unreachable", "-", "-", "-", &applied, &lag, "-", "-", "-", "-"].map(str::to_owned)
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
                s.version.clone(),
            ],
        };
        let health = cluster.health(one).unwrap_or("-");
        table.add_row(start.into_iter().chain(rest).chain([health.to_owned()]));
    }
    table
}

/// Which of the members that have responded are pinned to their cluster. A member with another pin does not
/// run.
fn pin_line(cluster: &ClusterStatus) -> String {
    let members = cluster
        .members
        .iter()
        .filter_map(|one| one.status.as_ref())
        .filter(|status| status.cluster_id.is_some());
    let (pinned, unpinned): (Vec<_>, Vec<_>) =
        members.partition(|status| status.required_cluster_id.is_some());
    let ids = |nodes: &[&NodeStatus]| match nodes {
        [] => "no node".into(),
        [node] => format!("node {}", node.id),
        _ => format!("nodes {}", list(&Vec::from_iter(nodes.iter().map(|node| node.id)))),
    };
    match (pinned.len(), unpinned.len()) {
        (all, _) if all == cluster.members.len() => "pinned to it: all nodes".into(),
        (_, 0) => format!("pinned to it: {}", ids(&pinned)),
        _ => format!("pinned to it: {}; without --require-cluster-id: {}", ids(&pinned), ids(&unpinned)),
    }
}

/// One line for each outcome that the loss of a node would have.
fn loss_lines(losses: &Losses) -> String {
    let mut outcomes = BTreeMap::<_, Vec<u64>>::new();
    losses.nodes.iter().for_each(|node| outcomes.entry(&node.description).or_default().push(node.id));
    let lines = outcomes.iter().map(|(outcome, ids)| match &ids[..] {
        [id] => format!("if node {id} is lost, {outcome}"),
        _ => format!("if one of the nodes {} is lost, {outcome}", list(ids)),
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The leader's latency by stage, which shows where writes are slow.
fn latency_table(status: &NodeStatus) -> Table {
    let mut table = Table::new();
    table.load_style(UNDER_HEADER);
    let title = format!("node {} since its start", status.id);
    table.set_header([title.as_str(), "count", "mean", "p50", "p99", "max"]);
    for latency in &status.latencies {
        let times = [latency.mean_ns, latency.p50_ns, latency.p99_ns, latency.max_ns].map(format_duration);
        table.add_row([latency.what.clone(), latency.count.to_string()].into_iter().chain(times));
    }
    table
}

/// The leader's queue depths.
fn queue_line(status: &NodeStatus) -> String {
    let queues = status.queues.unwrap_or_default();
    format!(
        "waiting on node {}: {} admitted, {} uncommitted, {} received, {} to apply; {} writers, {} readers",
        status.id,
        format_bytes(queues.admitted_bytes),
        format_bytes(queues.uncommitted_bytes),
        format_bytes(queues.received_bytes),
        format_bytes(queues.apply_backlog_bytes),
        queues.writers_waiting,
        queues.reads_under_way,
    )
}

fn format_duration(ns: u64) -> String {
    let (unit, name) = match ns {
        0..1_000 => return format!("{ns} ns"),
        1_000..1_000_000 => (1e3, "µs"),
        1_000_000..1_000_000_000 => (1e6, "ms"),
        _ => (1e9, "s"),
    };
    format!("{:.1} {name}", ns as f64 / unit)
}

fn format_bytes(bytes: u64) -> String {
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
    use crate::proto::{Fault, Member, PeerStatus};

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
        MemberStatus::new(member, Some(status))
    }

    #[test]
    fn lag_is_counted_from_the_leaders_last_entry() {
        let mut down = member(3, "follower", 0, 0, 0);
        down.status = None;
        let mut cluster =
            ClusterStatus::new(vec![member(1, "leader", 2, 10, 10), member(2, "follower", 2, 9, 7), down]);
        let rows: Vec<Vec<String>> = member_table(&cluster)
            .row_iter()
            .map(|row| row.cell_iter().map(|cell| cell.content()).collect())
            .collect();
        assert_eq!(rows[0][8], "0");
        assert_eq!(rows[1][8], "3");
        assert_eq!(rows[2][3], "unreachable");

        let leader = cluster.members[0].status.as_mut().unwrap();
        leader.peers = vec![PeerStatus { id: 2, ..PeerStatus::default() }];
        assert_eq!(cluster.remarks(), ["node 2 does not respond to the leader"]);
    }

    #[test]
    fn unknown_size_is_not_zero_and_stopped_node_is_not_ok() {
        let mut report = ClusterStatus::new(vec![member(1, "leader", 2, 10, 10)]);
        report.members[0].status.as_mut().unwrap().version = "1.2.3".into();
        report.members[0].details.disk_bytes = Some(0);
        let cells = |report: &ClusterStatus| -> Vec<String> {
            member_table(report).row(0).unwrap().cell_iter().skip(10).map(|cell| cell.content()).collect()
        };
        assert_eq!(cells(&report), ["-", "-", "1.2.3", "ok"]);

        report.members[0].details.disk_bytes = None;
        report.members[0].status.as_mut().unwrap().fatal = Some("its disk has failed".into());
        assert_eq!(cells(&report), ["?", "?", "1.2.3", "stopped"]);
        assert!(report.to_json()["members"][0]["status"]["log_bytes"].is_null());
    }

    #[test]
    fn leader_that_yields_to_another_cluster_is_not_serving() {
        let mut report = ClusterStatus::new(vec![member(1, "leader", 2, 10, 10)]);
        assert!(report.is_serving());
        report.members[0].details.faults.push(Fault { name: "other_cluster".into(), ..Fault::default() });
        assert!(!report.is_serving());
    }

    #[test]
    fn witness_that_no_full_voter_can_follow_is_named() {
        for (role, committed, is_stuck) in [("follower", 5, true), ("leader", 5, true), ("leader", 20, false)]
        {
            let (mut full, mut witness) =
                (member(2, "follower", 2, committed, committed), member(3, role, 2, 50, 50));
            full.status.as_mut().unwrap().committed_index = committed;
            (witness.member.kind, witness.status.as_mut().unwrap().purged_index) = ("witness".into(), 20);
            let cluster = ClusterStatus::new(vec![full, witness]);
            assert_eq!(
                cluster.remarks().concat().contains("the witness 3 is stuck"),
                is_stuck,
                "{cluster:?}"
            );
            assert_eq!(cluster.is_serving(), !is_stuck);
        }
    }

    #[test]
    fn durations_are_scaled_to_a_readable_unit() {
        assert_eq!(
            [0, 999, 1_000, 15_360, 5_300_000, 2_000_000_000].map(format_duration),
            ["0 ns", "999 ns", "1.0 µs", "15.4 µs", "5.3 ms", "2.0 s"]
        );
    }

    #[test]
    fn sizes_are_scaled_to_a_readable_unit() {
        let sizes = [0, 1023, 1536, 5 << 20, 3 << 30, 7 << 40].map(format_bytes);
        assert_eq!(sizes, ["0 B", "1023 B", "1.50 KiB", "5.00 MiB", "3.00 GiB", "7.00 TiB"]);
    }

    #[test]
    fn missing_leader_is_reported() {
        let cluster = ClusterStatus::new(vec![member(1, "follower", 2, 10, 10)]);
        assert_eq!(cluster.remarks(), ["no leader has responded"]);
        assert!(member_table(&cluster).to_string().contains('?'));
    }
}
