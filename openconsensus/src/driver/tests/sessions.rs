//! The outcomes that session writes report on one node.

use std::assert_matches;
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
    node.deliver(2, term, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    let result = node.runtime.run_until(Box::pin(session.write(&5)).as_mut());
    assert_matches!(result, Some(Err(WriteError::NotLeader { leader: Some(_) })));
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
    assert_matches!(result, Some(Err(WriteError::Unknown { .. })));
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
    assert_matches!(write(&[3]), Err(WriteError::Outdated { .. }));
    assert_matches!(write(&[2, 3]), Err(WriteError::Unknown { .. }));
    assert_eq!(node.state_machine.with(|state| state.sum), 10);
}

/// The sessions and numbers of the writes in the node's log.
fn logged_writes(node: &Node) -> Vec<(crate::SessionId, u64)> {
    let name = |entry: &Entry<U64>| match &entry.payload {
        Payload::InSession(command) => Some((command.write.session, command.write.number)),
        Payload::Blank | Payload::Command(_) | Payload::Membership(_) => None,
    };
    node.log.with(|state| state.entries.values().filter_map(name).collect())
}

#[test]
fn handle_for_each_request_continues_a_recent_session() {
    let node = Node::leader(Config::default());
    let write = |session: &crate::Session<U64>| node.runtime.run_until(session.write(&1)).unwrap().unwrap();
    assert_eq!([(); 3].map(|()| write(&node.raft.session())), [1, 2, 3]);
    let [held, concurrent] = [(); 2].map(|()| node.raft.session());
    assert_eq!([write(&held), write(&concurrent)], [4, 5]);
    node.runtime.advance(Duration::from_secs(1));
    drop((held, concurrent));
    assert_eq!(write(&node.raft.session()), 6);
    let (sessions, numbers): (BTreeSet<_>, Vec<_>) = logged_writes(&node).into_iter().unzip();
    assert_eq!((sessions.len(), numbers), (3, vec![1, 2, 3, 4, 1, 1]));
}

/// The next handle must not take the abandoned write's number, or it would get that write's response.
#[test]
fn abandoned_write_does_not_answer_the_next_handle() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    assert!(node.runtime.run_until(node.raft.session().write(&5)).is_none());
    node.state_machine.release();
    assert_eq!(node.runtime.run_until(node.raft.session().write(&7)), Some(Ok(12)));
}
