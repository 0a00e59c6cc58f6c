//! The warnings in a node's status.

use openconsensus::wire::Recipient;
use openconsensus::{ClusterId, Health, RaftMetrics, RoleName, Standing, StoreId};
use openconsensus_network_grpc::RefusedCalls;
use openconsensus_store_common::reserve::{Reserve, Room};

use super::disk::DISK_TIMEOUT;
use super::members;
use crate::NodeTypes;
use crate::proto::Condition;
use crate::proto::condition::Kind;
use crate::server::NetworkStatus;
use crate::tls::Tls;

/// Those that follow from the metrics, the reserve and the transport.
pub(super) fn conditions<C: NodeTypes>(
    metrics: &RaftMetrics<C>,
    reserve: &Reserve,
    network: &dyn NetworkStatus,
) -> Vec<Condition> {
    let flags = [
        (metrics.elections_paused, Kind::ElectionsPaused, "its elections are paused"),
        (metrics.heartbeats_paused, Kind::Other, "its heartbeats are paused"),
        (metrics.disk_stalled, Kind::Other, "its disk is stalled"),
        (metrics.is_building_snapshot, Kind::InProgress, "it is building a snapshot"),
        (metrics.is_installing_snapshot, Kind::InProgress, "it is installing a snapshot"),
        (metrics.standing == Standing::Removed, Kind::Other, "it was removed from the cluster"),
    ];
    let holds = flags.into_iter().filter(|(holds, ..)| *holds).map(|(_, kind, text)| condition(kind, text));
    let transfer = metrics.transfer_to.map(|to| format!("it is transferring leadership to node {to}"));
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
        .chain(transfer.map(|text| condition(Kind::InProgress, text)))
        .chain(low_space.map(|text| condition(Kind::DiskFull, text)))
        .chain(wrong_peers(metrics))
        .chain(rejected_messages(metrics).map(other))
        .chain(refused_calls(network, &|id| metrics.is_removed(id)).map(other))
        .collect()
}

/// Why each voter with a higher priority than this leader does not lead. A fault has a warning of its own.
pub(super) fn preferred_voters<C: NodeTypes>(health: &Health<C>) -> impl Iterator<Item = Condition> {
    health.peers().filter_map(|(id, _)| {
        let reason = health.condition(id)?.priority_wait()?;
        Some(condition(
            Kind::InProgress,
            format!("node {id} has a higher priority, but does not lead: {reason}"),
        ))
    })
}

/// Warns before a snapshot is needed that it may not fit. A full disk has a warning of its own.
pub(super) fn snapshot_space(reserve: &Reserve, free_bytes: u64, state_bytes: u64) -> Option<Condition> {
    let usable = free_bytes.saturating_sub(reserve.free_bytes_min().unwrap_or(0));
    (usable < state_bytes && reserve.room() == Room::Enough).then(|| {
        other(format!(
            "a snapshot may need {} MiB, but only {} MiB are free for it, so this node may fail to catch a peer up or to \
             make a backup: enlarge its disk",
            state_bytes.div_ceil(1 << 20),
            usable >> 20
        ))
    })
}

/// What is wrong with the node's own certificate, key or CA file.
pub(in crate::server) async fn tls_conditions(tls: Option<&Tls>) -> Vec<Condition> {
    let Some(tls) = tls else { return Vec::new() };
    let Ok(status) = tokio::time::timeout(DISK_TIMEOUT, tls.status()).await else { return Vec::new() };
    let invalid = status.error.map(|error| format!("its TLS files are invalid: {error}"));
    let stale =
        status.reload_error.map(|error| format!("TLS reload failed, so it uses the previous files: {error}"));
    invalid.into_iter().chain(stale).map(other).collect()
}

fn condition(kind: Kind, text: impl Into<String>) -> Condition {
    Condition { kind: kind.into(), text: text.into() }
}

pub(super) fn other(text: String) -> Condition {
    condition(Kind::Other, text)
}

/// The last call that the transport has rejected, and the count of such calls.
///
/// Peers call the previous node at this address until it is replaced. That needs no action afterwards.
fn refused_calls(network: &dyn NetworkStatus, is_removed: &dyn Fn(u64) -> bool) -> Option<String> {
    let RefusedCalls { count, last, last_recipient, .. } = network.refused_calls();
    if last_recipient.and_then(|id| id.parse().ok()).is_some_and(is_removed) {
        return None;
    }
    Some(format!("{} ({count} such calls since its start)", last?))
}

/// The peers of this leader that belong to another cluster or have lost data.
///
/// Only this advises replacing a node, because a leader has every committed write.
fn wrong_peers<C: NodeTypes>(metrics: &RaftMetrics<C>) -> impl Iterator<Item = Condition> {
    members(metrics).filter_map(|(id, peer)| match peer.other_cluster {
        Some(cluster) => Some(other(format!(
            "a node of cluster {cluster} responds at the address of node {id}: correct the address{}",
            id_mismatch(cluster, metrics.membership.membership.cluster())
        ))),
        None => peer.replaced.then(|| {
            let text = format!(
                "node {id} has lost its data, or some of it: restart it on the right volume if that still exists; \
                 otherwise replace it, under a new id, or remove it and add it again empty"
            );
            condition(Kind::DataLost, text)
        }),
    })
}

fn rejected_messages<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Option<String> {
    let ours = metrics.membership.membership.cluster();
    let sender = metrics.stranger.as_ref()?;
    let why = describe_rejection(
        (sender.id, sender.recipient, sender.is_impossible),
        ours,
        metrics.store,
        metrics.standing,
    )?;
    Some(format!("it has rejected {} messages, the last one from {why}", metrics.counters.messages_refused))
}

/// Why a node of cluster `ours` rejects the messages of `sender`, and the remedy. `None` if nothing is wrong.
///
/// A rejected message does not show which side is wrong, so no remedy discards data.
fn describe_rejection(
    (id, recipient, is_impossible): (u64, Recipient, bool),
    ours: ClusterId,
    store: StoreId,
    standing: Standing,
) -> Option<String> {
    let theirs = recipient.cluster;
    let is_our_store = recipient.store == store || recipient.store.is_none();
    let is_other_cluster = !ours.is_none() && !theirs.is_none() && theirs != ours;
    if is_impossible {
        Some(format!("node {id}, with values that no cluster can reach: stop that node"))
    } else if is_our_store && (!is_other_cluster || standing == Standing::Outsider) {
        // A joining node rejects responses while it replays the log of a cluster from before a recovery.
        None
    } else if is_other_cluster {
        Some(format!(
            "node {id} of cluster {theirs}, which takes this node for one of its own: correct the address there, or stop \
             that cluster if this one has taken its place{}",
            id_mismatch(theirs, ours)
        ))
    } else {
        Some(format!(
            "node {id}, addressed to data that this node does not have: check this node's data directory, and its address \
             in the sender's membership"
        ))
    }
}

/// Both ids in full: a mistyped one may differ only in its last digits.
fn id_mismatch(theirs: ClusterId, ours: ClusterId) -> String {
    format!(
        " (cluster id {:032x} is not {:032x}; after a migration, check --cluster-id)",
        theirs.bits(),
        ours.bits()
    )
}

#[cfg(test)]
mod tests {

    use super::*;

    const OURS: ClusterId = ClusterId::new(7 << 96);
    const THEIRS: ClusterId = ClusterId::new(8 << 96);

    /// What store 1 says about a message to `store` of `cluster`.
    fn describe(cluster: ClusterId, store: u128, ours: ClusterId, standing: Standing) -> Option<String> {
        let recipient = Recipient { cluster, store: StoreId::new(store), group: 0 };
        describe_rejection((3, recipient, false), ours, StoreId::new(1), standing)
    }

    #[test]
    fn warns_while_a_copy_of_the_state_would_not_fit() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::open_with(dir.path(), 1 << 20, |_| Ok(1 << 30)).unwrap();
        let warning =
            |mib: u64| snapshot_space(&reserve, (mib << 20) + reserve.free_bytes_min().unwrap(), 150 << 20);
        assert_eq!(warning(150), None);
        assert!(warning(149).unwrap().text.contains("150 MiB, but only 149 MiB"));
    }

    #[test]
    fn each_rejection_has_its_own_remedy_and_none_discards_data() {
        let impossible = (3, Recipient::default(), true);
        let foreign = "node 3 of cluster 00000008, which takes this node for one of its own";
        for (text, expected) in [
            (describe_rejection(impossible, OURS, StoreId::new(1), Standing::Voter), "stop that node"),
            (describe(OURS, 2, OURS, Standing::Voter), "check this node's data directory"),
            (describe(THEIRS, 2, ClusterId::NONE, Standing::Outsider), "check this node's data directory"),
            (describe(THEIRS, 2, OURS, Standing::Voter), foreign),
            // A recovered node keeps its store.
            (describe(THEIRS, 1, OURS, Standing::Voter), foreign),
        ] {
            let text = text.unwrap();
            assert!(text.contains(expected) && !text.contains("replace"), "{text}");
        }
    }

    #[test]
    fn rejections_while_joining_a_recovered_cluster_are_no_warning() {
        assert_eq!(describe(OURS, 1, THEIRS, Standing::Outsider), None, "while it replays the old log");
        assert_eq!(describe(OURS, 1, OURS, Standing::Voter), None, "once it has joined");
    }
}
