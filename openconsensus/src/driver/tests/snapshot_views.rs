//! Snapshots of another entry than the one at which they were requested.

use std::assert_matches;

use super::*;
use crate::SnapshotPolicy;
use crate::storage::AppliedState;
use crate::types::MembershipAt;

fn write(node: &Node, count: u64) {
    for _ in 0..count {
        node.runtime.run_until(node.raft.write(1)).unwrap().unwrap();
    }
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
}

/// Makes all later builds capture the current state. Returns its last entry.
fn flush(node: &Node) -> LogId {
    node.state_machine.with(|state| state.view.insert((state.applied.clone(), state.sum)).0.last_applied)
}

#[test]
fn snapshot_of_last_flush_keeps_later_entries_and_is_not_rebuilt_at_once() {
    let node = Node::leader(Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(20),
        log_keep_entries: 0,
        ..Config::default()
    });
    write(&node, 3);
    for round in 1..=2 {
        let flushed = flush(&node);
        write(&node, 100);
        let metrics = node.metrics();
        assert_eq!((metrics.snapshot, metrics.purged), (flushed, flushed));
        assert!(metrics.counters.snapshots_built <= 7 * round, "{:?}", metrics.counters);
    }
    assert_eq!(node.raft.metrics().health().own().fault, None);
}

#[test]
fn snapshot_from_before_the_purged_entry_does_not_replace_a_lost_one() {
    let node = Node::leader(Config::default());
    write(&node, 3);
    let old = node.state_machine.with(|state| (state.applied.clone(), state.sum));
    write(&node, 3);
    let last = node.runtime.run_until(node.raft.snapshot()).unwrap().unwrap().last;
    node.runtime.run_until(node.raft.purge_log(last.index)).unwrap().unwrap();
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    node.state_machine.with(|state| (state.snapshot, state.view) = (None, Some(old)));

    let node = Node::start_with(Config::default(), &node.log, &node.state_machine);
    let error = node.runtime.run_until(node.raft.snapshot()).unwrap().unwrap_err();
    assert!(error.to_string().contains("flush the state"), "{error}");
    let flushed = flush(&node);
    node.runtime.advance(Duration::from_secs(10));
    node.runtime.run();
    assert!(last <= flushed);
    assert_eq!(node.metrics().snapshot, flushed);
}

#[test]
fn snapshot_of_a_state_that_never_was_stops_the_node() {
    let forgeries: [fn(&mut AppliedState<U64>); 5] = [
        |applied| applied.last_applied.index += 1,
        |applied| applied.last_applied.term += 1,
        |applied| applied.last_applied = LogId::ZERO,
        |applied| applied.membership = MembershipAt::default(),
        |applied| applied.membership.log_id = applied.last_applied,
    ];
    for forge in forgeries {
        let node = Node::leader(Config::default());
        write(&node, 3);
        flush(&node);
        node.state_machine.with(|state| forge(&mut state.view.as_mut().unwrap().0));
        let result = node.runtime.run_until(node.raft.snapshot()).unwrap();
        assert_matches!(result, Err(SnapshotError::Fatal(Fatal::StateMachine(_))));
    }
}
