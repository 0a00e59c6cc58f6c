//! The outcomes that session writes report on one node.

use std::time::Duration;

use super::*;
use crate::driver::fakes::Fault;
use crate::error::WriteError;

/// Without forwarding, retrying on this node could never succeed.
#[test]
fn session_without_forwarding_returns_not_leader() {
    let node = Node::leader_of_three(Config { forward_writes: false, ..Config::default() });
    let session = node.raft.session();
    let term = node.metrics().term + 1;
    node.deliver(
        2,
        term,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, forfeited_ms: 0 },
    );
    let result = node.runtime.run_until(Box::pin(session.write(&5)).as_mut());
    assert!(matches!(result, Some(Err(WriteError::NotLeader { leader: Some(_) }))), "{result:?}");
}

/// The retry fails with `Fatal`, which alone would imply that the command was never appended.
#[test]
fn session_keeps_unknown_outcome_of_earlier_attempt() {
    let node = Node::leader(Config::default());
    let session = node.raft.session();
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Panic));
    let mut write = Box::pin(session.write(&5));
    let mut result = None;
    while result.is_none() {
        result = node.runtime.run_until(write.as_mut());
        node.runtime.advance(Duration::from_millis(100));
    }
    assert!(matches!(result, Some(Err(WriteError::Unknown { .. }))), "{result:?}");
}

#[test]
fn retry_failing_its_condition_gets_first_response() {
    let node = Node::leader(Config::default());
    let index = node.runtime.run_until(node.raft.read()).unwrap().unwrap();
    let session = crate::SessionId { after: index, random: 1 };
    let write = |numbers: &[u64]| {
        let mut commands = crate::Commands::default().only_if(crate::Condition::NothingAfter(index));
        for &number in numbers {
            commands.push(5, Some(crate::SessionWrite { session, number, oldest_open: 1 }));
        }
        node.runtime.run_until(node.raft.write_many(commands)).unwrap()
    };
    assert_eq!(write(&[1, 2]), Ok(vec![5, 10]));
    assert_eq!(write(&[1, 2]), Ok(vec![5, 10]));
    assert!(matches!(write(&[3]), Err(WriteError::Outdated { .. })));
    assert!(matches!(write(&[2, 3]), Err(WriteError::Unknown { .. })));
    assert_eq!(node.state_machine.with(|state| state.sum), 10);
}
