//! Builds the status that a node reports about itself.

mod conditions;
mod disk;
mod faults;
mod losses;

use std::collections::BTreeMap;

use openconsensus::monitoring::{Histograms, PeerMetrics};
use openconsensus::{RaftMetrics, Standing};

use super::health::HealthTracker;
use super::{AnyRaft, NetworkStatus, NodeInfo};
use crate::metrics::clock;
use crate::proto::{
    Counters, Latency, Member, Membership, NodeStatus, PeerError, PeerStatus, Queues, StatusResponse,
};
use crate::tls::Tls;
use crate::{NodeTypes, Profile};
use conditions::{conditions, snapshot_space, tls_conditions};
pub use disk::DiskBytes;
pub(super) use disk::Layout;
use disk::Unmeasured;
pub(super) use losses::zones;

/// The parts of a node that its status describes.
pub(super) struct Sources<'a> {
    pub(super) raft: &'a AnyRaft,
    pub(super) health: &'a HealthTracker,
    pub(super) info: &'a NodeInfo,
    pub(super) layout: Layout,
    pub(super) profile: &'a Profile,
    pub(super) network: &'a dyn NetworkStatus,
    pub(super) tls: Option<&'a Tls>,
    pub(super) findings: Findings,
}

/// What a node knows from discovery and from its flags.
#[derive(Default)]
pub(crate) struct Findings {
    /// Why the node serves no clients, if it sees another cluster.
    pub(crate) other_cluster: Option<String>,
    /// The peers that have stopped, because their committed entries conflict with this leader's.
    pub(crate) conflicts: Vec<u64>,
    /// What keeps the node from bootstrapping or joining a cluster, or from leading alone.
    pub(crate) waits_for: Option<String>,
    /// The id of the cluster to which the node is pinned.
    pub(crate) required_cluster: Option<String>,
    /// The election priority of each member.
    pub(crate) priorities: BTreeMap<u64, u32>,
}

pub(super) async fn status(sources: Sources<'_>) -> StatusResponse {
    let Sources { raft, health, info, layout, profile, network, tls, findings } = sources;
    let (disk, of_tls) = tokio::join!(layout.measure(info), tls_conditions(tls));
    let (metrics, has_diverged) = (raft.latest_metrics(), raft.has_diverged());
    let (membership, of_peers) = (&metrics.membership.membership, raft.health());
    let mut conditions =
        [conditions(&metrics, &info.reserve, network), losses::conditions(membership, &of_peers), of_tls]
            .concat();
    if let Ok(disk @ DiskBytes { free: Some(free), .. }) = disk {
        conditions.extend(snapshot_space(
            &info.reserve,
            free,
            layout.state_bytes(disk, metrics.snapshot_bytes),
        ));
    }
    conditions.extend(findings.waits_for.map(conditions::other));
    conditions.extend(conditions::preferred_voters(&of_peers));
    let losses = losses::losses(membership, &of_peers);
    let mut status = node_status(&metrics, info, profile, network);
    status.conditions = conditions.iter().map(|condition| condition.text.clone()).collect();
    status.required_cluster_id = findings.required_cluster;
    health.add_to(&mut status);
    for peer in status.peers.iter_mut().filter(|peer| findings.conflicts.contains(&peer.id)) {
        peer.health.get_or_insert_default().fault = Some(faults::history_conflict());
    }

    let mut faults = Vec::from_iter(findings.other_cluster.map(faults::other_cluster));
    faults.extend((has_diverged == Some(true)).then(|| faults::diverged(profile)));
    match &disk {
        Ok(disk) => {
            status.log_bytes = disk.log;
            status.state_bytes = layout.state_bytes(*disk, metrics.snapshot_bytes);
            status.snapshot_bytes = disk.snapshots;
        }
        Err(Unmeasured::Unreadable(error)) => faults.push(faults::files_unreadable(error)),
        // A busy machine is enough for that. The library reports a stalled disk.
        Err(Unmeasured::TimedOut) => {}
    }
    let own = status.health.get_or_insert_default();
    faults.extend(own.fault.take().filter(|fault| fault.name != openconsensus::HealthFault::Diverged.name()));
    let clock_skew_ms = raft.clock_skew_ms();
    faults.extend(clock_skew_ms.and_then(faults::clock_ahead));
    own.fault = faults.first().cloned();

    let (disk_bytes, clock_ms) = (disk.ok().map(|disk| disk.total()), clock::now_ms());
    StatusResponse {
        status: Some(status),
        faults,
        conditions,
        has_diverged,
        clock_skew_ms,
        disk_bytes,
        clock_ms,
        losses,
        priorities: findings.priorities,
    }
}

/// Everything but the sizes of the files, the conditions, the health and the pin.
fn node_status<C: NodeTypes>(
    metrics: &RaftMetrics<C>,
    info: &NodeInfo,
    profile: &Profile,
    network: &dyn NetworkStatus,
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
        log_bytes: 0,
        state_bytes: 0,
        snapshot_bytes: 0,
        counters: Some(counters(metrics)),
        fatal: metrics.fatal.as_ref().map(ToString::to_string),
        peer_errors: peer_errors(metrics, network),
        latencies: latencies(metrics),
        queues: Some(queues(metrics)),
        quorum_contact_ms: metrics.quorum_contact_ms,
        leader_contact_ms: metrics.leader_contact_ms,
        standing: metrics.standing.to_string(),
        conditions: Vec::new(),
        lease_ms: metrics.lease_ms,
        stranger: metrics.stranger.map(|stranger| stranger.id),
        // A joining node may be replaying the log of a cluster from before a recovery, whose id would
        // mislead.
        cluster_id: (metrics.standing != Standing::Outsider)
            .then(|| metrics.membership.membership.cluster().to_string()),
        health: None,
        required_cluster_id: None,
    }
}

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
            is_inbound_only: false,
        })
        .collect()
}

fn latencies<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Vec<Latency> {
    let Histograms { writes, reads, disk, apply, .. } = &*metrics.histograms;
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
        reads_under_way: queues.pending_reads,
        requests_under_way: queues.pending_requests,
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
