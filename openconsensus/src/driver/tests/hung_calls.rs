//! Calls of a store that never return: the node goes on without them, or its health names them.

use super::failures::{lag_until, leader_without_cache};
use super::*;
use crate::monitoring::health::HealthFault;

fn fault(node: &Node) -> Option<HealthFault> {
    node.metrics();
    node.raft.metrics().health().own().fault
}

fn has_sent_first_entry(node: &Node) -> bool {
    node.network.with(|state| {
        let mut sent = state.sent.iter().filter(|(peer, _)| *peer == 3);
        sent.any(|(_, message)| matches!(&message.body, Body::Append { entries, .. } if entries.range().start == 1))
    })
}

#[test]
fn hung_log_read_is_reported_and_repeated() {
    let node = leader_without_cache();
    node.log.with(|state| state.hung_reads = [true, true].into());
    node.network.with(|state| state.sent.clear());
    lag_until(&node, || fault(&node) == Some(HealthFault::LogReadStalled));
    assert!(!has_sent_first_entry(&node));
    lag_until(&node, || has_sent_first_entry(&node));
    assert_eq!(node.metrics().purged, LogId::ZERO);
}

#[test]
fn one_reader_serves_a_catch_up_also_after_another_has_hung() {
    for hangs in [false, true] {
        let node = leader_without_cache();
        node.log.with(|state| (state.reads, state.readers, state.hung_reads) = (0, 0, [hangs].into()));
        lag_until(&node, || 3 <= node.log.with(|state| state.reads));
        assert_eq!(node.log.with(|state| state.readers), 1);
    }
}

/// On a disk that serves one read at a time, each repeat would delay the next read beyond the stall timeout
/// too.
#[test]
fn read_after_a_slow_one_is_repeated_later() {
    let node = leader_without_cache();
    node.log.with(|state| (state.hung_reads, state.hole) = ([true, false, true, true].into(), Some(2)));
    node.network.with(|state| state.sent.clear());
    lag_until(&node, || has_sent_first_entry(&node));
    lag_until(&node, || fault(&node).is_none());
    lag_until(&node, || fault(&node) == Some(HealthFault::LogReadStalled));
    assert_eq!(node.log.with(|state| state.hung_reads.len()), 1);
}

#[test]
fn hung_build_is_reported() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.build_fault = Some(Fault::Hangs));
    let mut build = Box::pin(node.raft.snapshot());
    assert!(node.runtime.run_until(build.as_mut()).is_none());
    for (seconds, expected) in [(290, None), (20, Some(HealthFault::SnapshotStalled))] {
        node.runtime.advance(Duration::from_secs(seconds));
        node.runtime.run();
        assert_eq!(fault(&node), expected);
    }
}
