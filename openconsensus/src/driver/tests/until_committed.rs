//! Writes that return at their commit.

use crate::driver::fakes::entries;
use crate::message::WriteResult;

use super::*;

#[test]
fn write_returns_before_the_leaders_fsync_and_a_read_waits_for_it() {
    let node = Node::leader_of_three(Config::default());
    let next = LogId::new(node.metrics().term, node.metrics().last.index + 1);
    node.log.with(|state| state.hang_at_append = true);
    let mut write = Box::pin(node.raft.write_until_committed(7));
    assert_eq!(node.runtime.run_until(&mut write), None);
    node.ack(next.index);
    assert_eq!(node.runtime.run_until(&mut write), None, "one disk is no quorum");
    node.deliver(
        3,
        next.term,
        Body::AppendResponse { result: AppendResult::Matched { matched: next.index } },
    );
    assert_eq!(node.runtime.run_until(write), Some(Ok(next)));

    let mut read = Box::pin(node.raft.read());
    assert_eq!(node.runtime.run_until(&mut read), None);
    // The read needs the round after the one in flight.
    for _ in 0..2 {
        let round =
            node.last_sent(|body| if let Body::Heartbeat { round, .. } = body { Some(*round) } else { None });
        node.deliver(
            2,
            next.term,
            Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        );
    }
    assert_eq!(node.runtime.run_until(&mut read), None);
    node.log.release();
    assert_eq!(node.runtime.run_until(read), Some(Ok(next.index)));
    assert_eq!(node.state_machine.with(|state| state.sum), 7);
}

#[test]
fn unapplied_writes_hold_back_further_ones() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let write = || node.runtime.run_until(node.raft.write_until_committed(1));
    let committed = (0..1000).map_while(|_| write()).map(Result::unwrap).count();
    assert!((2..1000).contains(&committed), "{committed}");
    node.state_machine.release();
    write().unwrap().unwrap();
    node.runtime.run();
    assert_eq!(
        node.state_machine.with(|state| state.sum),
        committed as u64 + 1,
        "the queued write is cancelled"
    );
}

#[test]
fn forwarded_write_returns_only_if_its_own_entry_commits() {
    for (term, is_own) in [(5, true), (6, false)] {
        let node = Node::leader_of_three(Config::default());
        let prev = node.metrics().last;
        let first = LogId::new(5, prev.index + 1);
        node.deliver(2, 5, Body::Heartbeat { round: 1, commit: prev, matched: prev, epoch: 0 });
        let mut write = Box::pin(node.raft.write_until_committed(7));
        assert_eq!(node.runtime.run_until(&mut write), None);
        let number =
            node.last_sent(
                |body| if let Body::WriteRequest { number, .. } = body { Some(*number) } else { None },
            );
        node.deliver(2, 5, Body::WriteResponse { number, answer: WriteResult::Appended { first } });
        node.state_machine.with(|state| state.apply_fault = is_own.then_some(Fault::Hangs));
        let entries = entries(term, first.index..first.index + 1);
        node.deliver(2, term, Body::Append { prev, entries, commit: first.index });
        assert_eq!(
            node.runtime.run_until(write),
            Some(if is_own { Ok(first) } else { Err(WriteError::Dropped) })
        );
    }
}

impl Node {
    fn last_sent(&self, field: fn(&Body<U64>) -> Option<u64>) -> u64 {
        self.network
            .with(|state| state.sent.iter().rev().find_map(|(_, message)| field(&message.body)))
            .unwrap()
    }
}
