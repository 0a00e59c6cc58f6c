//! Builds the status that a node reports about itself.

use std::fs;
use std::path::Path;
use std::time::Duration;

use openconsensus::{ClusterId, Histograms, PeerMetrics, RaftMetrics, RoleName, Standing, Stranger};
use openconsensus_network_grpc::RefusedCalls;
use openconsensus_store_common::reserve::{Reserve, Room};
use openconsensus_store_common::room::free_bytes;
use openconsensus_store_state::StoreKind;

use super::{NetworkStatus, NodeInfo};
use crate::NodeTypes;
use crate::Profile;
use crate::proto::{
    Counters, Latency, Member, Membership, NodeStatus, PeerError, PeerStatus, Queues, Zone, ZonesResponse,
};
use crate::tls::Tls;

/// Everything but the health, which `HealthTracker` adds.
pub(super) fn node_status<C: NodeTypes>(
    metrics: &RaftMetrics<C>,
    info: &NodeInfo,
    profile: &Profile,
    network: &dyn NetworkStatus,
    disk: DiskBytes,
) -> NodeStatus {
    NodeStatus {
        id: metrics.id,
        cluster: info.cluster.clone(),
        address: info.address.clone(),
        version: profile.version.into(),
        uptime_ms: u64::try_from(info.started.elapsed().as_millis()).unwrap_or(u64::MAX),
        role: metrics.role.to_string(),
        term: metrics.term,
        voted_for: metrics.voted_for,
        leader: metrics.leader,
        last_index: metrics.last.index,
        last_term: metrics.last.term,
        stable_index: metrics.stable,
        committed_index: metrics.committed,
        applied_index: metrics.applied.index,
        snapshot_index: metrics.snapshot.index,
        purged_index: metrics.purged.index,
        membership: Some(membership(metrics)),
        peers: peers(metrics),
        tail_bytes: metrics.tail_bytes,
        log_bytes: disk.log,
        state_bytes: disk.state,
        snapshot_bytes: disk.snapshots,
        counters: Some(counters(metrics)),
        fatal: metrics.fatal.as_ref().map(ToString::to_string),
        peer_errors: peer_errors(metrics, network),
        latencies: latencies(metrics),
        queues: Some(queues(metrics)),
        quorum_contact_ms: metrics.quorum_contact_ms,
        leader_contact_ms: metrics.leader_contact_ms,
        standing: metrics.standing.to_string(),
        conditions: conditions(metrics, &info.reserve, network),
        lease_ms: metrics.lease_ms,
        stranger: metrics.stranger.map(|stranger| stranger.id),
        // A joining node may be replaying the log of a cluster from before a recovery, whose id would mislead.
        cluster_id: (metrics.standing != Standing::Outsider)
            .then(|| metrics.membership.membership.cluster().to_string()),
        health: None,
    }
}

/// The human-readable warnings in a node's status.
fn conditions<C: NodeTypes>(
    metrics: &RaftMetrics<C>,
    reserve: &Reserve,
    network: &dyn NetworkStatus,
) -> Vec<String> {
    let conditions = [
        (metrics.elections_paused, "its elections are paused"),
        (metrics.heartbeats_paused, "its heartbeats are paused"),
        (metrics.disk_stalled, "its disk is stalled"),
        (metrics.is_building_snapshot, "it is building a snapshot"),
        (metrics.is_installing_snapshot, "it is installing a snapshot"),
        (metrics.standing == Standing::Removed, "it was removed from the cluster"),
    ];
    let holds = conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, what)| what.to_owned());
    let low_space = (reserve.room() != Room::Enough).then(|| reserve.to_string());
    // Only the leader can reject client writes.
    let leads = metrics.role == RoleName::Leader;
    let low_space = low_space.map(|text| match leads {
        true => text,
        false => format!(
            "{text}; the leader may have more room and keep accepting writes, until this node has none left and stops"
        ),
    });
    holds
        .chain(metrics.transfer_to.map(|to| format!("it is transferring leadership to node {to}")))
        .chain(low_space)
        .chain(unreachable_zones(metrics).filter(|_| leads))
        .chain(identity_faults(metrics))
        .chain(refused_calls(network))
        .collect()
}

/// The zones in which no member responds to this leader, if writes need several.
fn unreachable_zones<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Option<String> {
    let membership = &metrics.membership.membership;
    let responsive = members(metrics).filter(|(_, peer)| peer.active).map(|(id, _)| *id).chain([metrics.id]);
    let down = &membership.zones() - &responsive.filter_map(|id| membership.zone(id)).collect();
    let (required, down) = (membership.commit_zones(), Vec::from_iter(down).join(", "));
    (1 < required && !down.is_empty()).then(|| format!("no member responds in zone {down}, and a write needs {required} zones: if writes fail, lower that with `zones require`"))
}

/// What is wrong with the node's own certificate, key or CA file.
pub(super) async fn tls_faults(tls: Option<&Tls>) -> Vec<String> {
    let Some(tls) = tls else { return Vec::new() };
    let Ok(status) = tokio::time::timeout(DISK_TIMEOUT, tls.status()).await else { return Vec::new() };
    let invalid = status.error.map(|error| format!("its TLS files are invalid: {error}"));
    let stale =
        status.reload_error.map(|error| format!("TLS reload failed, so it uses the previous files: {error}"));
    invalid.into_iter().chain(stale).collect()
}

/// The last call that the transport has rejected, and the count of such calls.
fn refused_calls(network: &dyn NetworkStatus) -> Option<String> {
    let RefusedCalls { count, last, .. } = network.refused_calls();
    Some(format!("{} ({count} such calls since its start)", last?))
}

/// The peers and senders that belong to another cluster or have lost data. Each needs an operator.
fn identity_faults<C: NodeTypes>(metrics: &RaftMetrics<C>) -> impl Iterator<Item = String> {
    let peers = members(metrics).filter_map(|(id, peer)| match peer.other_cluster {
        Some(cluster) => Some(format!(
            "a node of cluster {cluster} responds at the address of node {id}: correct the address{}",
            id_mismatch(cluster, metrics.membership.membership.cluster())
        )),
        None => peer.replaced.then(|| format!("node {id} has lost its data, or some of it: {REPLACE}")),
    });
    let rejections = metrics.stranger.map(|sender| {
        let why = describe_rejection(&sender, metrics.membership.membership.cluster());
        format!("it has rejected {} messages, the last one from {why}", metrics.counters.messages_refused)
    });
    peers.chain(rejections)
}

/// Both ids in full: a mistyped one may differ only in its last digits.
fn id_mismatch(theirs: ClusterId, ours: ClusterId) -> String {
    format!(
        " (cluster id {:032x} is not {:032x}; after a migration, check --cluster-id)",
        theirs.bits(),
        ours.bits()
    )
}

/// Why this node of cluster `ours` rejects the messages of `sender`, and the remedy.
fn describe_rejection<C: NodeTypes>(sender: &Stranger<C>, ours: ClusterId) -> String {
    let Stranger { id, recipient, is_impossible } = sender;
    let theirs = recipient.cluster;
    if *is_impossible {
        format!("node {id}, with values that no cluster can reach: stop that node")
    } else if ours.is_none() || theirs.is_none() || theirs == ours {
        format!("node {id}, addressed to data that this node does not have: {REPLACE}")
    } else {
        format!(
            "node {id} of cluster {theirs}, which takes this node for one of its own: correct the address there, or stop \
             that cluster if this one has taken its place{}",
            id_mismatch(theirs, ours)
        )
    }
}

const REPLACE: &str = "replace it, under a new id";

fn membership<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Membership {
    let membership = &metrics.membership.membership;
    let kind = |id: u64| match (
        membership.voters().contains(&id),
        membership.outgoing_voters().contains(&id),
        membership.is_witness(id),
    ) {
        (true, _, false) => "voter",
        (false, true, false) => "voter (leaving)",
        (false, false, false) => "learner",
        (true, _, true) => "witness",
        (false, true, true) => "witness (leaving)",
        (false, false, true) => "witness (learner)",
    };
    Membership {
        index: metrics.membership.log_id.index,
        joint: membership.is_joint(),
        members: membership
            .nodes()
            .iter()
            .map(|(id, address)| Member { id: *id, address: address.clone(), kind: kind(*id).into() })
            .collect(),
    }
}

pub(super) fn zones<C: NodeTypes>(membership: &openconsensus::Membership<C>) -> ZonesResponse {
    let members =
        |zone| membership.nodes().keys().copied().filter(|id| membership.zone(*id) == zone).collect();
    let zones = membership.zones().into_iter().map(|name| {
        let loss = membership.zone_loss(name);
        Zone {
            name: name.into(),
            members: members(Some(name)),
            loss: loss.name().into(),
            description: loss.to_string(),
        }
    });
    ZonesResponse {
        commit_zones: membership.commit_zones(),
        zones: zones.collect(),
        unassigned: members(None),
    }
}

/// The leader's peers, except removed ones, which it tracks only to notify them of their removal.
fn members<C: NodeTypes>(metrics: &RaftMetrics<C>) -> impl Iterator<Item = (&u64, &PeerMetrics)> {
    metrics.peers.iter().filter(|(id, _)| metrics.membership.membership.is_member(**id))
}

fn peers<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Vec<PeerStatus> {
    members(metrics)
        .map(|(id, peer)| PeerStatus {
            id: *id,
            progress: peer.progress.to_string(),
            matched_index: peer.matched,
            next_index: peer.next,
            lag_entries: peer.lag_entries,
            inflight_appends: peer.inflight_appends,
            active: peer.active,
            lag_bytes: peer.lag_bytes,
            inflight_bytes: peer.inflight_bytes,
            contact_ms: peer.contact_ms,
            replaced: peer.replaced,
            health: None,
        })
        .collect()
}

fn latencies<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Vec<Latency> {
    let Histograms { writes, reads, disk, apply } = &*metrics.histograms;
    let all = [
        ("write.queued", &writes.queued),
        ("write.stable", &writes.stable),
        ("write.committed", &writes.committed),
        ("write.applied", &writes.applied),
        ("write.whole", &writes.whole),
        ("read.by_round", &reads.by_round),
        ("read.by_lease", &reads.by_lease),
        ("disk.save_hard_state", &disk.save_hard_state),
        ("disk.append", &disk.append),
        ("disk.truncate", &disk.truncate),
        ("disk.purge", &disk.purge),
        ("apply", &apply.call),
    ];
    let sampled = all.into_iter().filter(|(_, histogram)| 0 < histogram.count());
    sampled
        .map(|(what, histogram)| Latency {
            what: what.into(),
            count: histogram.count(),
            mean_ns: histogram.mean(),
            p50_ns: histogram.p50(),
            p99_ns: histogram.p99(),
            max_ns: histogram.max(),
            sum_ns: histogram.sum(),
        })
        .collect()
}

fn queues<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Queues {
    let queues = &metrics.queues;
    Queues {
        admitted_bytes: queues.admitted_bytes,
        writers_waiting: queues.writers_waiting,
        uncommitted_bytes: queues.uncommitted_bytes,
        received_bytes: queues.received_bytes,
        apply_backlog_bytes: queues.apply_backlog_bytes,
        reads_under_way: queues.reads_under_way,
        requests_under_way: queues.requests_under_way,
    }
}

/// The last connection error of each member. Errors of former members are omitted.
fn peer_errors<C: NodeTypes>(metrics: &RaftMetrics<C>, network: &dyn NetworkStatus) -> Vec<PeerError> {
    let members = metrics.membership.membership.nodes().keys();
    members.filter_map(|id| Some(PeerError { id: *id, text: network.last_error(*id)? })).collect()
}

fn counters<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Counters {
    let counters = &metrics.counters;
    Counters {
        elections_started: counters.elections_started,
        elections_won: counters.elections_won,
        truncations: counters.truncations,
        snapshots_built: counters.snapshots_built,
        snapshots_installed: counters.snapshots_installed,
        snapshots_sent: counters.snapshots_sent,
        commands_appended: counters.commands_appended,
        catch_up_reads: counters.catch_up_reads,
        messages_refused: counters.messages_refused,
    }
}

/// How long the status waits for the disk. A node with a stalled disk must still be able to report that.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

/// The sizes of a node's files. They are 0 if the disk does not respond in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskBytes {
    /// The log.
    pub log: u64,
    /// The state machine.
    pub state: u64,
    /// The snapshots.
    pub snapshots: u64,
    /// The free space on the data directory's disk, excluding the reserve. `None` if it is unknown.
    pub free: Option<u64>,
}

impl DiskBytes {
    /// Measures the files on a blocking thread, so that a stalled disk cannot delay heartbeats.
    pub async fn of(info: &NodeInfo) -> Self {
        let info = info.clone();
        let measuring = tokio::task::spawn_blocking(move || Self::measure(&info));
        match tokio::time::timeout(DISK_TIMEOUT, measuring).await {
            Ok(found) => found.unwrap_or_default(),
            Err(_) => Self::default(),
        }
    }

    fn measure(info: &NodeInfo) -> Self {
        Self {
            log: tree_bytes(&info.log),
            state: STATE_MARKERS.iter().map(|name| tree_bytes(&info.data_dir.join(name))).sum(),
            snapshots: tree_bytes(&info.data_dir.join("snapshots")),
            free: free_bytes(&info.data_dir).ok(),
        }
    }
}

/// The file or directory that holds the state, for each supplied store.
pub(crate) const STATE_MARKERS: [&str; 3] =
    [StoreKind::Redb.marker(), StoreKind::Fjall.marker(), StoreKind::Snapshot.marker()];

/// The size of a file, or of all files below a directory. Missing and unreadable ones count as 0.
fn tree_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return fs::metadata(path).map_or(0, |meta| meta.len()) };
    let entries = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink()));
    entries.map(|entry| tree_bytes(&entry.path())).sum()
}

#[cfg(test)]
mod tests {
    use openconsensus::{Recipient, StoreId};
    use openconsensus_memstore::kv::Kv;

    use super::*;

    /// An impossible term is the sender's fault, so the status must not advise replacing the node that rejected it.
    #[test]
    fn each_rejection_reason_has_its_own_remedy() {
        let (ours, theirs, store) = (ClusterId::new(7 << 96), ClusterId::new(8 << 96), StoreId::new(1));
        let of = |cluster, is_impossible| Stranger::<Kv> {
            id: 3,
            recipient: Recipient { cluster, store, group: 0 },
            is_impossible,
        };
        for (stranger, ours, expected) in [
            (of(ours, true), ours, "stop that node"),
            (of(ours, false), ours, "replace it, under a new id"),
            (of(theirs, false), ClusterId::NONE, "replace it, under a new id"),
            (of(theirs, false), ours, "node 3 of cluster 00000008, which takes this node for one of its own"),
        ] {
            let text = describe_rejection(&stranger, ours);
            assert!(text.contains(expected), "{stranger:?}: {text}");
        }
    }
}
