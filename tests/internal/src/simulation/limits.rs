//! The oracle for disk and memory: each quantity that a sick node could inflate, with the settings that bound
//! it.

use openconsensus::{Entry, RaftMetrics};

use super::plan::Plan;
use crate::engines::Test;

/// A quantity, its value and its limit.
pub(super) type Usage = (&'static str, u64, u64);

/// The first quantity that exceeds its limit on a node, which has seen up to `leaders` leaders since the
/// faults began.
///
/// A sick node may have `backlog` entries in addition: those that arrive before it pauses its log or hands
/// over leadership.
pub(super) fn exceeded(
    plan: &Plan,
    metrics: &RaftMetrics<Test>,
    backlog: Option<u64>,
    leaders: u64,
) -> Option<Usage> {
    let (config, tuning) = (&plan.config, &plan.config.tuning);
    // A limit in bytes admits one more entry, and the cache evicts whole appends.
    let entry = Entry::<Test>::OVERHEAD_BYTES + plan.command_bytes_max;
    let window = tuning.inflight_bytes_max + entry;
    let uncommitted = config.uncommitted_bytes_max + entry;
    let inflight = metrics.peers.values().map(|peer| peer.inflight_bytes).max().unwrap_or(0);
    let memory = [
        // Each leader may send one window of entries that a stalled disk never writes.
        (
            "bytes of entries in memory",
            metrics.tail_bytes,
            tuning.tail_bytes_max + uncommitted + leaders * window,
        ),
        ("bytes queued for apply", metrics.queues.apply_backlog_bytes, tuning.apply_bytes_max + entry),
        ("bytes in flight to a peer", inflight, window),
    ];
    let unsnapshotted = metrics.log_bytes_since_snapshot;
    let snapshot_interval = config.snapshot_after_entries.expect("these plans build snapshots") * entry;
    let held_entries = metrics.snapshot.index.saturating_sub(metrics.purged.index);
    let held_bytes = metrics.log_bytes.saturating_sub(unsnapshotted);
    let hold_bytes_max = plan.log_hold_bytes_max.expect("these plans limit the held log");
    let unsnapshotted_max = snapshot_interval + uncommitted;
    let is_witness = metrics.membership.membership.is_witness(metrics.id);
    let kept = if is_witness { tuning.log_hold_entries_max } else { config.log_keep_entries };
    let held_max = hold_bytes_max + (kept + 1) * entry;
    let log = match backlog {
        None => vec![
            ("log bytes after the snapshot", unsnapshotted, unsnapshotted_max),
            ("log entries held for peers", held_entries, tuning.log_hold_entries_max),
            ("log bytes held for peers", held_bytes, held_max),
        ],
        // It purges nothing during an installation, so only the total is bounded.
        Some(entries) => {
            vec![("log bytes", metrics.log_bytes, unsnapshotted_max + held_max + entries * entry)]
        }
    };
    memory.into_iter().chain(log).find(|(_, value, limit)| limit < value)
}
