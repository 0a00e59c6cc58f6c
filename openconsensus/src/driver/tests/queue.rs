//! Fairness of the write queue: no caller can block the others.

use std::assert_matches;

use futures::StreamExt;

use super::backpressure::{WRITE_BYTES, leader_admitting};
use super::*;

/// Acknowledges all appends until `future` resolves.
fn run_to_end<T>(node: &Node, future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    for _ in 0..300 {
        if let Some(result) = node.runtime.run_until(future.as_mut()) {
            return result;
        }
        node.ack(node.metrics().last.index);
    }
    panic!("the future is blocked: {:?}", node.metrics().queues);
}

/// If an unpolled future could hold capacity, a batch that needs the whole limit would wait forever, and so
/// would all later writes.
#[test]
fn unpolled_write_blocks_no_other_write() {
    let node = leader_admitting(4);
    let in_flight = node.pending_writes(4);
    let unpolled = node.pending_writes(1);
    let mut many = Box::pin(node.raft.write_many(vec![1; 12]));
    assert!(node.runtime.run_until(many.as_mut()).is_none());
    assert!(run_to_end(&node, node.raft.write(1)).is_ok());
    assert!(run_to_end(&node, many).is_ok());
    drop((in_flight, unpolled));
}

/// A client that stops reading its write stream must not hold capacity, or it could stop all writes of the
/// leader.
#[test]
fn unread_stream_blocks_no_other_write() {
    let node = leader_admitting(4);
    let mut unread = Box::pin(node.raft.write_stream(0..100));
    assert!(node.runtime.run_until(unread.next()).is_none());
    let mut others = node.pending_writes(1);
    node.ack(node.metrics().last.index);
    assert!(run_to_end(&node, unread.next()).is_some_and(|outcome| outcome.is_ok()));
    for _ in 0..10 {
        assert!(run_to_end(&node, node.raft.write_many(vec![1; 4])).is_ok());
        assert!(run_to_end(&node, node.raft.write(1)).is_ok());
    }
    assert!(run_to_end(&node, others.remove(0)).is_ok());
}

/// Clients time out and retry while nothing commits. Their cancelled commands must neither accumulate nor be
/// applied later.
#[test]
fn cancelled_queued_writes_are_removed() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let in_flight = node.pending_writes(4);
    let queued = node.pending_writes(1);
    for _ in 0..100 {
        drop(node.pending_writes(3));
        let mut many = Box::pin(node.raft.write_many(vec![7; 3]));
        assert!(node.runtime.run_until(many.as_mut()).is_none());
        let mut stream = Box::pin(node.raft.write_stream([7, 7]));
        assert!(node.runtime.run_until(stream.next()).is_none());
    }
    let queues = node.metrics().queues;
    assert_eq!((queues.admitted_bytes, queues.writers_waiting), (4 * WRITE_BYTES, 1));
    for write in in_flight.into_iter().chain(queued) {
        assert!(run_to_end(&node, write).is_ok());
    }
    assert_eq!(node.metrics().last.index, before + 5, "no cancelled command is in the log");
}

/// If a bulk import could fill the whole limit, concurrent small writes would wait for all of it.
#[test]
fn small_write_waits_for_one_part_of_large_batch() {
    let config = Config {
        tuning: Tuning { append_bytes_max: 10 * WRITE_BYTES, ..Tuning::default() },
        ..Config::default()
    };
    let node = Node::leader_of_three(config);
    let before = node.metrics().last.index;
    let mut import = Box::pin(node.raft.write_many((0..1000).collect::<Vec<_>>()));
    assert!(node.runtime.run_until(import.as_mut()).is_none());
    let mut small = node.pending_writes(1).remove(0);
    assert_eq!(node.metrics().last.index, before + 10 + 1);
    node.ack(before + 11);
    assert_eq!(node.runtime.run_until(small.as_mut()), Some(Ok(45)));
    let responses = run_to_end(&node, import).unwrap();
    assert_eq!(
        (responses.len(), responses[999]),
        (1000, 999 * 1000 / 2),
        "all commands are applied in order"
    );
}

/// A deposed leader's writes fill the limit. Queued writes must be redirected at once, not after those have
/// timed out.
#[test]
fn losing_leadership_rejects_queued_writes_at_once() {
    let node = leader_admitting(4);
    let mut in_flight = node.pending_writes(4);
    let mut queued = node.pending_writes(1).remove(0);
    node.deliver_heartbeat(node.metrics().term + 1);
    let result = node.runtime.run_until(queued.as_mut());
    assert_matches!(result, Some(Err(WriteError::NotLeader { .. })));
    assert!(node.runtime.run_until(in_flight.remove(0)).is_none(), "appended writes stay undecided");
    assert_eq!(node.metrics().queues.admitted_bytes, 0);
}

/// Lets time pass in which the leader keeps its quorum, but commits nothing.
fn stall(node: &Node, ms: u64) {
    for _ in 0..ms / 50 {
        node.advance_ms(50);
        node.ack(node.metrics().applied.index);
    }
}

/// Starts `calls` at once, and drops them after 300 ms of a stall.
fn time_out<F: Future>(node: &Node, calls: impl IntoIterator<Item = F>) {
    let mut calls = Vec::from_iter(calls.into_iter().map(Box::pin));
    calls.iter_mut().for_each(|call| drop(node.runtime.run_until(call.as_mut())));
    stall(node, 300);
}

fn is_rejected(node: &Node) -> bool {
    matches!(node.runtime.run_until(node.raft.write(1)), Some(Err(WriteError::Busy { .. })))
}

#[test]
fn timeouts_of_one_caller_reject_no_other() {
    let cases: [(_, fn(&Node)); 3] = [
        ("batch", |node| time_out(node, [node.raft.write_many(vec![1; 4])])),
        ("stream", |node| time_out(node, [node.raft.write_stream([1; 4]).count()])),
        ("retries", |node| (0..6).for_each(|_| time_out(node, [node.raft.write(1)]))),
    ];
    let rejecting = cases.into_iter().filter(|(_, give_up)| {
        let node = leader_admitting(4);
        let _patient = node.pending_writes(20);
        give_up(&node);
        stall(&node, 600);
        is_rejected(&node)
    });
    assert_eq!(Vec::from_iter(rejecting.map(|(name, _)| name)), [""; 0]);
}

/// So few calls end that no half second has two of them, and far more commands complete than callers give up.
#[test]
fn timeouts_of_several_large_batches_shorten_the_queue() {
    let node = leader_admitting(20);
    let mut calls = Vec::from_iter((0..20).map(|_| Box::pin(node.raft.write_many(vec![1; 20]))));
    calls.iter_mut().for_each(|call| assert!(node.runtime.run_until(call.as_mut()).is_none()));
    for _ in 0..3 {
        node.ack(node.metrics().last.index);
        calls.pop();
        stall(&node, 600);
    }
    let outcome = node.runtime.run_until(calls.swap_remove(10));
    assert_matches!(outcome, Some(Err(WriteError::Busy { .. })));
}

/// A stream keeps the queue long until it ends, however many other writes are rejected.
#[test]
fn stream_takes_no_place_in_the_short_queue() {
    let node = leader_admitting(8);
    let _in_flight = node.pending_writes(8);
    let mut stream = Box::pin(node.raft.write_stream([1; 100]));
    assert!(node.runtime.run_until(stream.next()).is_none());
    time_out(&node, (0..5).map(|_| node.raft.write(1)));
    stall(&node, 600);
    assert!(!is_rejected(&node));
    let mut others = Vec::from_iter((0..8).map(|_| Box::pin(node.raft.write(1))));
    others.iter_mut().for_each(|write| drop(node.runtime.run_until(write.as_mut())));
    assert!(is_rejected(&node), "the other writes still fill it");
}
