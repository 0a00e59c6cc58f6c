//! Backpressure, write streams and leadership events.

use std::assert_matches;

use futures::{Stream, StreamExt};

use super::*;
use crate::config::WRITE_OVERHEAD_BYTES;
use crate::entries::Entries;
use crate::message::WriteResult;
use crate::monitoring::leadership::LeadershipEvent;

/// The bytes that each command of these tests counts against the limit.
pub(super) const WRITE_BYTES: u64 = WRITE_OVERHEAD_BYTES + 8;

/// A leader of three whose limit allows this many writes in flight.
pub(super) fn leader_admitting(writes: u64) -> Node {
    let limit = writes * WRITE_BYTES;
    Node::leader_of_three(Config {
        uncommitted_bytes_max: limit,
        command_bytes_max: 100,
        forward_writes: false,
        ..Config::default()
    })
}

/// Takes all outcomes that are ready.
fn taken<T>(node: &Node, stream: &mut (impl Stream<Item = T> + Unpin)) -> Vec<T> {
    let mut taken = Vec::new();
    while let Some(Some(outcome)) = node.runtime.run_until(stream.next()) {
        taken.push(outcome);
    }
    taken
}

#[test]
fn try_write_over_limit_is_rejected_and_never_appended() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let limit = 4 * WRITE_BYTES;
    let writes = node.pending_writes(3);
    assert_eq!(node.metrics().last.index, before + 3);
    // Two commands exceed the limit, but one fits.
    let busy = Err(WriteError::Busy { bytes: 5 * WRITE_BYTES, limit });
    assert_eq!(node.runtime.run_until(node.raft.try_write_many(vec![7, 7])).unwrap(), busy);
    let mut last = Box::pin(node.raft.try_write(1));
    assert!(node.runtime.run_until(last.as_mut()).is_none(), "it waits for its outcome");
    let busy = Err(WriteError::Busy { bytes: 5 * WRITE_BYTES, limit });
    assert_eq!(node.runtime.run_until(node.raft.try_write(7)).unwrap(), busy);
    let queues = node.metrics().queues;
    assert_eq!((queues.admitted_bytes, queues.writers_waiting), (limit, 0));
    assert_eq!(node.metrics().last.index, before + 4);

    node.ack(before + 4);
    assert_eq!(node.runtime.run_until(last.as_mut()), Some(Ok(4)));
    for write in writes {
        assert!(node.runtime.run_until(write).unwrap().is_ok());
    }
    assert_eq!(node.metrics().queues.admitted_bytes, 0);
    assert_eq!(node.metrics().last.index, before + 4, "rejected commands are not in the log");
    let too_many = node.runtime.run_until(node.raft.try_write_many(vec![7; 5])).unwrap();
    assert_eq!(too_many, Err(WriteError::BatchTooLarge { bytes: 5 * WRITE_BYTES, limit }));
    assert!(!too_many.unwrap_err().is_retryable());
    assert_eq!(node.runtime.run_until(node.raft.try_write_many(vec![])).unwrap(), Ok(vec![]));
}

#[test]
fn try_write_does_not_overtake_queued_writes() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let first = node.pending_writes(3);
    let mut waiting = Box::pin(node.raft.write_many(vec![1, 1]));
    assert!(node.runtime.run_until(waiting.as_mut()).is_none());
    assert_eq!(node.metrics().queues.writers_waiting, 2);
    // This command alone would fit.
    let rejected = node.runtime.run_until(node.raft.try_write(1)).unwrap();
    assert_eq!(rejected, Err(WriteError::Busy { bytes: 6 * WRITE_BYTES, limit: 4 * WRITE_BYTES }));
    node.ack(before + 3);
    drop(first);
    assert!(node.runtime.run_until(waiting.as_mut()).is_none());
    node.ack(before + 5);
    assert!(node.runtime.run_until(waiting.as_mut()).unwrap().is_ok());
}

#[test]
fn transfer_holds_writes_and_rejects_try_writes() {
    let config =
        Config { tuning: Tuning { transfer_timeout_ms: 100, ..Tuning::default() }, ..Config::default() };
    let node = Node::leader_of_three(config);
    let before = node.metrics().last.index;
    let mut transfer = Box::pin(node.raft.transfer_leadership(Some(3)));
    assert!(node.runtime.run_until(transfer.as_mut()).is_none());
    let mut waiting = Box::pin(node.raft.write(1));
    assert!(node.runtime.run_until(waiting.as_mut()).is_none());
    let result = node.runtime.run_until(node.raft.try_write(7)).unwrap();
    assert_eq!(result, Err(WriteError::Transferring));
    let result = node.runtime.run_until(node.raft.try_write_many(vec![7, 7])).unwrap();
    assert_eq!(result, Err(WriteError::Transferring));
    assert_eq!(node.metrics().last.index, before);
    // The transfer times out. The leader appends the held write, but not the rejected ones.
    node.runtime.advance(Duration::from_millis(200));
    assert_matches!(node.runtime.run_until(transfer.as_mut()), Some(Err(_)));
    node.ack(before + 1);
    assert_eq!(node.runtime.run_until(waiting.as_mut()), Some(Ok(1)));
    assert_eq!(node.metrics().last.index, before + 1);
}

#[test]
fn write_stream_yields_outcomes_promptly_in_order() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let consumed = std::cell::Cell::new(0);
    let commands = (1..=8_u64).inspect(|command| consumed.set(*command));
    let mut stream = Box::pin(node.raft.write_stream(commands));
    assert_eq!(consumed.get(), 0, "the stream is lazy");
    assert_eq!(taken(&node, &mut stream), []);
    // Four commands are admitted, and no more are read from the input.
    assert_eq!((node.metrics().last.index, consumed.get()), (before + 4, 4));
    node.ack(before + 2);
    assert_eq!(taken(&node, &mut stream), [Ok(1), Ok(3)]);
    assert_eq!(node.metrics().last.index, before + 6);
    node.ack(before + 6);
    assert_eq!(taken(&node, &mut stream), [Ok(6), Ok(10), Ok(15), Ok(21)]);
    node.ack(before + 8);
    assert_eq!(taken(&node, &mut stream), [Ok(28), Ok(36)]);
    assert_eq!(node.runtime.run_until(stream.next()), Some(None));
    assert_eq!(node.metrics().queues.admitted_bytes, 0);
}

#[test]
fn dropping_write_stream_keeps_appended_writes() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let mut stream = Box::pin(node.raft.write_stream([1, 2, 3, 4, 5]));
    assert_eq!(taken(&node, &mut stream), []);
    drop(stream);
    node.ack(before + 4);
    assert_eq!(node.metrics().last.index, before + 4, "the fifth command is never appended");
    assert_eq!(node.metrics().queues.admitted_bytes, 0);
    let mut write = Box::pin(node.raft.write(10));
    assert!(node.runtime.run_until(write.as_mut()).is_none());
    node.ack(before + 5);
    assert_eq!(node.runtime.run_until(write), Some(Ok(20)), "the first four commands are applied");
}

#[test]
fn write_stream_limits_read_ahead() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let mut stream = Box::pin(node.raft.write_stream(0..100));
    assert!(node.runtime.run_until(stream.next()).is_none());
    for _ in 0..10 {
        node.ack(node.metrics().last.index);
    }
    assert_eq!(node.metrics().last.index, before + 4);
    // Each consumed outcome admits one more command.
    assert_eq!(node.runtime.run_until(stream.next()), Some(Some(Ok(0))));
    assert_eq!(node.runtime.run_until(stream.next()), Some(Some(Ok(1))));
    node.runtime.run();
    assert_eq!(node.metrics().last.index, before + 5, "the next poll admits the sixth");
}

#[test]
fn write_stream_yields_an_error_for_each_rejected_command() {
    let config = Config { command_bytes_max: 7, ..Config::default() };
    let node = Node::leader(config);
    let too_large = Err(WriteError::TooLarge { bytes: 8, limit: 7 });
    let mut stream = Box::pin(node.raft.write_stream([1, 2]));
    assert_eq!(taken(&node, &mut stream), [too_large.clone(), too_large]);
    let node = Node::leader(Config::default());
    let mut stream = Box::pin(node.raft.write_stream([1, 2]));
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    let stopped = || Err(WriteError::Fatal(Fatal::Stopped));
    assert_eq!(taken(&node, &mut stream), [stopped(), stopped()]);
}

/// Uncommitted entries of an earlier term still count after their writes have failed. Otherwise a leader
/// without a quorum would accept more in each new term.
#[test]
fn entries_of_earlier_term_count_as_uncommitted() {
    let node = leader_admitting(4);
    let mut writes = node.pending_writes(3);
    let term = node.metrics().term;
    // In the new term, the writes fail as `Unknown` and their entries stay in the log.
    node.deliver(
        3,
        term + 1,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
    );
    node.runtime.advance(Duration::from_secs(3));
    node.runtime.run();
    for write in &mut writes {
        let outcome = node.runtime.run_until(write.as_mut());
        assert_matches!(outcome, Some(Err(WriteError::Unknown { .. })));
    }
    let queues = node.metrics().queues;
    assert_eq!(queues.admitted_bytes, 0);
    assert!(0 < queues.uncommitted_bytes);
}

#[test]
fn abandoned_calls_do_not_grow_the_backlog() {
    let config =
        Config { tuning: Tuning { receive_bytes_max: 1 << 10, ..Tuning::default() }, ..Config::default() };
    let node = Node::start_with(config, &FakeLog::default(), &FakeStateMachine::default());
    // The worker does not run, so the messages stay in the inbox.
    for round in 1..100 {
        let heartbeat = Body::Heartbeat { round, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
        drop(node.raft.receive(2, vec![node.message(1, heartbeat)]).now_or_never());
    }
    node.runtime.run();
    assert_eq!(node.metrics().counters.received.bytes, 1536);
}

#[test]
fn receive_backpressure_delays_no_heartbeat() {
    let config =
        Config { tuning: Tuning { receive_bytes_max: 1 << 10, ..Tuning::default() }, ..Config::default() };
    let node = Node::start_with(config, &FakeLog::default(), &FakeStateMachine::default());
    let message = |body| vec![node.message(1, body)];
    let append = || Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 };
    // The worker does not run, so the messages stay in the inbox.
    let mut waiting = loop {
        let mut receiving = Box::pin(node.raft.receive(2, message(append())));
        if (&mut receiving).now_or_never().is_none() {
            break receiving;
        }
    };
    // The heartbeat is queued even though its `receive` call waits.
    let heartbeat =
        message(Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    drop(node.raft.receive(2, heartbeat).now_or_never());
    node.runtime.run();
    let heartbeat_responses = node.network.with(|state| {
        state
            .sent
            .iter()
            .filter(|(_, message)| matches!(message.body, Body::HeartbeatResponse { .. }))
            .count()
    });
    assert_eq!((node.metrics().leader, heartbeat_responses), (Some(2), 1));
    assert!(node.runtime.run_until(waiting.as_mut()).is_some());
    assert_eq!(node.metrics().queues.received_bytes, 0);
    // A shutdown releases the waiting call.
    let mut waiting = loop {
        let mut receiving = Box::pin(node.raft.receive(2, message(append())));
        if (&mut receiving).now_or_never().is_none() {
            break receiving;
        }
    };
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    assert!(node.runtime.run_until(waiting.as_mut()).is_some());
}

/// If unpolled reads held permits, enough of them would block all other reads.
#[test]
fn unpolled_reads_block_nothing_and_expire() {
    let node = Node::leader(Config::default());
    let unpolled: Vec<_> = (0..1000)
        .map(|_| {
            let mut read = Box::pin(node.raft.read());
            assert!((&mut read).now_or_never().is_none());
            read
        })
        .collect();
    assert!(node.runtime.run_until(node.raft.read()).unwrap().is_ok());
    drop(unpolled);
    assert_eq!(node.metrics().queues.pending_reads, 0);
    let node = Node::leader_of_three(Config::default());
    assert!(node.runtime.run_until(node.raft.read()).is_none());
    assert_eq!(node.metrics().queues.pending_reads, 1);
    node.runtime.advance(Duration::from_secs(6));
    assert_eq!(node.metrics().queues.pending_reads, 0);
}

#[test]
fn cancelled_admin_request_counts_until_engine_replies() {
    let config =
        Config { tuning: Tuning { transfer_timeout_ms: 100, ..Tuning::default() }, ..Config::default() };
    let node = Node::leader_of_three(config);
    let learner = crate::MembershipChange::AddLearners(BTreeMap::from([(4, ())]));
    let mut change = Box::pin(node.raft.change_membership(learner, None));
    assert!(node.runtime.run_until(change.as_mut()).is_none());
    let mut transfer = Box::pin(node.raft.transfer_leadership(Some(3)));
    assert!(node.runtime.run_until(transfer.as_mut()).is_none());
    drop((change, transfer));
    assert_eq!(node.metrics().queues.pending_requests, 2);
    node.runtime.advance(Duration::from_millis(200));
    node.runtime.run();
    assert_eq!(node.metrics().queues.pending_requests, 1);
}

#[test]
fn leadership_watch_reports_start_and_stop() {
    let node = Node::leader_of_three(Config::default());
    let mut watch = node.raft.leadership();
    let term = node.metrics().term;
    let mut events = Vec::new();
    let mut collect = |events: &mut Vec<_>| {
        while let Some(event) = watch.next().now_or_never() {
            events.push(event);
            if event.is_none() {
                break;
            }
        }
    };
    collect(&mut events);
    let ready_at = node.metrics().last.index;
    assert_eq!(
        events,
        [Some(LeadershipEvent::Started { term, ready_at }), Some(LeadershipEvent::Ready { term })]
    );
    events.clear();
    node.deliver(
        3,
        term + 1,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
    );
    collect(&mut events);
    assert_eq!(events, [Some(LeadershipEvent::Stopped { term })]);
    events.clear();
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    collect(&mut events);
    assert_eq!(events, [None]);
}

#[test]
fn log_error_reports_end_of_leadership() {
    let node = Node::leader(Config::default());
    let mut watch = node.raft.leadership();
    let term = node.metrics().term;
    while let Some(event) = watch.next().now_or_never() {
        assert!(event.is_some(), "it still leads");
    }
    node.log.fail_at("append 3..4 commit 2");
    assert!(node.write(1).is_err());
    assert_eq!(watch.next().now_or_never(), Some(Some(LeadershipEvent::Stopped { term })));
    assert_eq!(watch.next().now_or_never(), Some(None));
    assert_eq!(watch.missed(), 0);
}

/// Otherwise the client of a follower with a stalled disk would wait forever for a write that the cluster has
/// applied.
#[test]
fn forwarded_write_times_out() {
    let node = Node::leader_of_three(Config::default());
    let term = node.metrics().term + 1;
    node.deliver(2, term, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    let mut write = Box::pin(node.raft.write(5));
    assert_eq!(node.runtime.run_until(write.as_mut()), None);
    let first = LogId::new(term, 9);
    report_appended(&node, first);
    for _ in 0..10 {
        // The leader stays healthy throughout.
        assert_eq!(node.runtime.run_until(write.as_mut()), None);
        node.runtime.advance(Duration::from_millis(500));
        node.deliver(
            2,
            term,
            Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
        );
    }
    assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Unknown { log_id: first })));
}

/// An idle cluster may never apply another entry at the write's index.
#[test]
fn forwarded_write_is_dropped_once_a_later_term_commits_before_its_index() {
    let node = Node::leader_of_three(Config::default());
    let (term, prev) = (node.metrics().term + 1, node.metrics().last);
    node.deliver_heartbeat(term);
    let mut write = Box::pin(node.raft.write(5));
    assert_eq!(node.runtime.run_until(write.as_mut()), None);
    report_appended(&node, LogId::new(term, prev.index + 5));
    let entries = crate::driver::fakes::entries(term + 1, prev.index + 1..prev.index + 2);
    node.deliver(3, term + 1, Body::Append { prev, entries: entries.clone(), commit: prev.index });
    assert_eq!(node.runtime.run_until(write.as_mut()), None, "node 2 may still lead again and commit it");
    node.deliver(3, term + 1, Body::Append { prev, entries, commit: prev.index + 1 });
    assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Dropped)));
}

/// Responds as node 2 to the write that was forwarded to it.
fn report_appended(node: &Node, first: LogId) {
    let number = node.network.with(|state| {
        state.sent.iter().find_map(|(to, message)| match message.body {
            Body::WriteRequest { number, .. } => Some((*to, number)),
            _ => None,
        })
    });
    let Some((2, number)) = number else { panic!("{number:?}") };
    node.deliver(2, first.term, Body::WriteResponse { number, answer: WriteResult::Appended { first } });
}
