//! The bounds on a node's memory.

use openconsensus::{Config, RaftMetrics, TypeConfig};

/// Checks that a node's queues are within `limits`, as they must be however slow its disks and peers are.
///
/// # Errors
///
/// Names the node and the first queue that exceeds its bound.
pub fn check_memory<C: TypeConfig>(metrics: &RaftMetrics<C>, limits: &Config) -> Result<(), String> {
    let queues = &metrics.queues;
    // A single command is always admitted, whatever its size. Entries received as a follower were bounded by
    // the in-flight limit.
    let largest = limits.command_bytes_max + 256;
    let append = limits.tuning.append_bytes_max.max(largest);
    let admitted = limits.uncommitted_bytes_max.max(largest);
    let in_log = admitted + admitted.max(limits.tuning.inflight_bytes_max + append) + append;
    let inflight = metrics.peers.values().map(|peer| peer.inflight_bytes).max().unwrap_or(0);
    let bounds = [
        ("admitted bytes", queues.admitted_bytes, admitted),
        ("uncommitted bytes", queues.uncommitted_bytes, in_log),
        (
            "bytes waiting to be applied",
            queues.apply_backlog_bytes,
            limits.tuning.apply_bytes_max.max(largest),
        ),
        // Messages that were in flight when the limit was reached still arrive.
        (
            "received bytes",
            queues.received_bytes,
            limits.tuning.receive_bytes_max + limits.tuning.inflight_bytes_max + append,
        ),
        ("bytes in flight", inflight, limits.tuning.inflight_bytes_max + append),
        ("bytes in memory", metrics.tail_bytes, limits.tuning.tail_bytes_max + in_log),
    ];
    match bounds.into_iter().find(|(_, bytes, bound)| bound < bytes) {
        Some((what, bytes, bound)) => {
            Err(format!("node {}: {bytes} {what}, at most {bound} are allowed", metrics.id))
        }
        None => Ok(()),
    }
}
