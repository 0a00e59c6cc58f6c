//! A leader whose disk stalls or fails while its followers are healthy.

use std::{assert_matches, io};

use super::*;

fn timeout_now_targets(node: &Node) -> Vec<u64> {
    node.network.with(|state| {
        let sent = state.sent.iter().filter(|(_, message)| matches!(message.body, Body::TimeoutNow));
        sent.map(|(peer, _)| *peer).collect()
    })
}

/// The driver must still send the engine's last `TimeoutNow`, or the followers wait for an election timeout.
#[test]
fn log_error_transfers_leadership_before_stopping() {
    let node = Node::leader_of_three(Config::default());
    let metrics = node.metrics();
    let next = metrics.last.index + 1;
    node.log.fail_at(&format!("append {next}..{} commit {}", next + 1, metrics.committed));
    assert!(node.write(1).is_err());
    assert_eq!(timeout_now_targets(&node), [2]);
    assert_matches!(node.raft.force_campaign(), Err(Fatal::LogStorage(_)));
}

#[test]
fn stalled_leader_steps_down_and_recovers_with_its_disk() {
    let config =
        Config { tuning: Tuning { write_stall_timeout_ms: 100, ..Tuning::default() }, ..Config::default() };
    let node = Node::leader_of_three(config);
    node.raft.pause_heartbeats(true).unwrap();
    node.log.with(|state| state.hang_at_append = true);
    let writes = node.pending_writes(1);
    node.runtime.advance(Duration::from_millis(99));
    node.runtime.run();
    assert_eq!((node.raft.metrics().latest().role, timeout_now_targets(&node)), (RoleName::Leader, vec![]));
    // The next tick detects the stall.
    node.runtime.advance(Duration::from_millis(1 + Config::default().heartbeat_interval_ms()));
    node.runtime.run();
    assert_eq!(timeout_now_targets(&node), [2]);
    let metrics = node.metrics();
    assert!(metrics.role == RoleName::Follower && metrics.disk_stalled, "{metrics:?}");
    // It ignores both a forced campaign and a leadership transfer.
    node.raft.force_campaign().unwrap();
    node.deliver(2, metrics.term, Body::TimeoutNow);
    assert_eq!(node.metrics().term, metrics.term);
    node.log.release();
    node.runtime.run();
    assert!(!node.metrics().disk_stalled);
    drop(writes);
    node.raft.force_campaign().unwrap();
    assert_eq!(node.metrics().term, metrics.term + 1);
}

/// For example, a store's background fsync fails. The node must not appear healthy until the next write.
#[test]
fn background_failure_stops_idle_node() {
    let node = Node::leader(Config::default());
    assert_eq!(node.write(5), Ok(5));
    let failing = node.state_machine.with(|state| state.failing.take()).expect("`failed` is called at start");
    failing.send(io::Error::other("the state cannot be synced")).unwrap();
    node.runtime.run();
    let fatal = node.raft.metrics().latest().fatal.clone().expect("the node has stopped");
    assert_matches!(fatal, Fatal::StateMachine(_));
    assert!(fatal.to_string().contains("the state cannot be synced"), "{fatal}");
    node.check_stopped(&fatal);
}
