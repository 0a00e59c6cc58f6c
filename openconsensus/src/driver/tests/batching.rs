//! When a follower applies a stream of writes.

use super::*;
use crate::Freshness;
use crate::driver::fakes::entries;

/// A follower of node 2, which has just applied entry 2.
fn follower(config: Config) -> Node {
    let (runtime, network) = (FakeRuntime::new(), FakeNetwork::default());
    let (log, state_machine) = (FakeLog::default(), FakeStateMachine::default());
    let payload = Payload::Membership(Membership::of_voters([(1, ()), (2, ()), (3, ())].into()));
    log.with(|state| {
        state.hard_state.term = 1;
        state.entries.insert(1, Entry::new(LogId::new(1, 1), payload));
    });
    let starting =
        Raft::start(1, config, runtime.clone(), network.clone(), log.clone(), state_machine.clone());
    let node =
        Node { raft: runtime.run_until(starting).unwrap().unwrap(), runtime, log, state_machine, network };
    node.append(2..3, 2);
    assert_eq!(node.take_batches().concat(), [2]);
    node
}

impl Node {
    fn append(&self, range: std::ops::Range<u64>, commit: u64) {
        let prev = LogId::new(1, range.start - 1);
        self.deliver(2, 1, Body::Append { prev, entries: entries(1, range), commit });
    }

    fn take_batches(&self) -> Vec<Vec<u64>> {
        self.state_machine.with(|state| std::mem::take(&mut state.batches))
    }
}

#[test]
fn stream_is_applied_once_per_window_and_a_write_after_a_pause_at_once() {
    let node = follower(Config::default());
    for index in 3..8 {
        node.advance_ms(1);
        node.append(index..index + 1, index);
    }
    assert!(node.take_batches().is_empty());
    node.advance_ms(1);
    assert_eq!(node.take_batches(), [[3, 4, 5, 6, 7]]);
    node.advance_ms(6);
    node.append(8..9, 8);
    assert_eq!(node.take_batches(), [[8]]);
}

#[test]
fn reader_commit_message_and_large_batch_end_the_wait() {
    let node = follower(Config::default());
    node.append(3..4, 3);
    assert_eq!(node.runtime.run_until(node.raft.read_with(Freshness::Entry(3))), Some(Ok(3)));
    node.append(4..6, 4);
    node.deliver(2, 1, Body::Commit { commit: LogId::new(1, 5) });
    assert_eq!(node.take_batches(), [vec![3], vec![4, 5]]);
    node.append(6..70, 69);
    assert_eq!(node.take_batches().concat().len(), 64);
}

#[test]
fn entries_beyond_the_apply_limit_wait_for_one_window_only() {
    let config = Config { tuning: Tuning { apply_entries_max: 1, ..Tuning::default() }, ..Config::default() };
    let node = follower(config);
    node.append(3..20, 19);
    node.advance_ms(6);
    assert_eq!(node.take_batches().len(), 17);
}

#[test]
fn forwarded_write_does_not_wait() {
    let node = follower(Config { forward_writes: true, ..Config::default() });
    let mut writes = node.pending_writes(1);
    let number = node.network.with(|state| {
        state.sent.iter().find_map(|(_, message)| match message.body {
            Body::WriteRequest { number, .. } => Some(number),
            _ => None,
        })
    });
    let answer = crate::wire::WriteResult::Appended { first: LogId::new(1, 3) };
    node.deliver(2, 1, Body::WriteResponse { number: number.unwrap(), answer });
    node.append(3..4, 3);
    assert_eq!(node.runtime.run_until(writes.remove(0)), Some(Ok(2 + 3)));
}

#[test]
fn window_can_be_disabled_and_stays_below_the_timeouts() {
    for (option_ms, write_stall_timeout_ms, window_ms) in [(0, 5000, 0), (u64::MAX, 5000, 15), (6, 12, 3)] {
        let config =
            Config { tuning: Tuning { write_stall_timeout_ms, ..Tuning::default() }, ..Config::default() };
        let tuning = Tuning { follower_batching_ms: Some(option_ms), ..config.tuning };
        let node = follower(Config { tuning, ..config });
        node.append(3..4, 3);
        for _ in 0..window_ms {
            assert!(node.take_batches().is_empty());
            node.advance_ms(1);
        }
        assert_eq!(node.take_batches(), [[3]]);
    }
}
