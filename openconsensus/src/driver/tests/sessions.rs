//! Writes of a session on one node: whatever happens, the client is told the truth.

use std::time::Duration;

use super::*;
use crate::driver::fakes::Fault;
use crate::error::WriteError;

/// The session asked this node for ever, which could only say where to ask.
#[test]
fn a_session_ends_where_another_node_leads() {
    let node = Node::leader_of_three(Config { forward_writes: false, ..Config::default() });
    let session = node.raft.session();
    let term = node.metrics().term + 1;
    node.hear(2, term, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO });
    let answer = node.runtime.run_until(Box::pin(session.write(&5)).as_mut());
    assert!(matches!(answer, Some(Err(WriteError::NotLeader { leader: Some(_) }))), "{answer:?}");
}

/// It said that the node had stopped before the command was appended, which was true for the second attempt only.
#[test]
fn a_session_does_not_forget_an_unknown_outcome() {
    let node = Node::leader(Config::default());
    let session = node.raft.session();
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Panic));
    let mut write = Box::pin(session.write(&5));
    let mut answer = None;
    while answer.is_none() {
        answer = node.runtime.run_until(write.as_mut());
        node.runtime.advance(Duration::from_millis(100));
    }
    assert!(matches!(answer, Some(Err(WriteError::Unknown { .. }))), "{answer:?}");
}

#[test]
fn a_retry_that_fails_its_condition_gets_the_first_response() {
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
