//! One queue for all writes: nobody in it holds up others, whatever its caller does.

use futures::StreamExt;

use super::backpressure::{WRITE_BYTES, leader_admitting};
use super::*;

/// The peers answer whatever they are sent, until `future` resolves.
fn run_to_end<T>(node: &Node, future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    for _ in 0..300 {
        if let Some(answer) = node.runtime.run_until(future.as_mut()) {
            return answer;
        }
        node.hear_matched(node.metrics().last.index);
    }
    panic!("it is held up: {:?}", node.metrics().queues);
}

/// A `write` had to wait for room, and its future was kept and never polled again: it was given the room all the same, and
/// kept it. Then somebody wrote more than the whole limit, which waited for all room there is, and everybody behind it waited
/// too, for ever.
#[test]
fn a_write_that_is_polled_once_and_kept_holds_nobody_up() {
    let node = leader_admitting(4);
    let under_way = node.pending_writes(4);
    let kept = node.pending_writes(1);
    let mut many = Box::pin(node.raft.write_many(vec![1; 12]));
    assert!(node.runtime.run_until(many.as_mut()).is_none());
    assert!(run_to_end(&node, node.raft.write(1)).is_ok());
    assert!(run_to_end(&node, many).is_ok());
    drop((under_way, kept));
}

/// One client wrote a stream and did not read its answers. The stream had room for its next command and nobody polled it:
/// with that, one client stopped all writes of a leader.
#[test]
fn answers_that_nobody_reads_hold_nobody_up() {
    let node = leader_admitting(4);
    let mut unread = Box::pin(node.raft.write_stream(0..100));
    assert!(node.runtime.run_until(unread.next()).is_none());
    let mut others = node.pending_writes(1);
    node.hear_matched(node.metrics().last.index);
    assert!(run_to_end(&node, unread.next()).is_some_and(|outcome| outcome.is_ok()));
    for _ in 0..10 {
        assert!(run_to_end(&node, node.raft.write_many(vec![1; 4])).is_ok());
        assert!(run_to_end(&node, node.raft.write(1)).is_ok());
    }
    assert!(run_to_end(&node, others.remove(0)).is_ok());
}

/// Clients that lose patience and come again, while nothing is committed: what they have asked for must neither be kept nor
/// be carried out later.
#[test]
fn a_caller_that_gives_up_while_it_is_queued_leaves_nothing_behind() {
    let node = leader_admitting(4);
    let before = node.metrics().last.index;
    let under_way = node.pending_writes(4);
    let patient = node.pending_writes(1);
    for _ in 0..100 {
        drop(node.pending_writes(3));
        let mut many = Box::pin(node.raft.write_many(vec![7; 3]));
        assert!(node.runtime.run_until(many.as_mut()).is_none());
        let mut stream = Box::pin(node.raft.write_stream([7, 7]));
        assert!(node.runtime.run_until(stream.next()).is_none());
    }
    let queues = node.metrics().queues;
    assert_eq!((queues.admitted_bytes, queues.writers_waiting), (4 * WRITE_BYTES, 1));
    for write in under_way.into_iter().chain(patient) {
        assert!(run_to_end(&node, write).is_ok());
    }
    assert_eq!(node.metrics().last.index, before + 5, "nobody else's command is in the log");
}

/// An import of 512 MiB in one call put 64 MiB at a time in front of everybody else, whose small writes took a third of a
/// second.
#[test]
fn a_small_write_waits_behind_one_part_of_a_huge_call_and_not_behind_all_of_it() {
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
    node.hear_matched(before + 11);
    assert_eq!(node.runtime.run_until(small.as_mut()), Some(Ok(45)));
    let responses = run_to_end(&node, import).unwrap();
    assert_eq!((responses.len(), responses[999]), (1000, 999 * 1000 / 2), "in order, and all of them");
}

/// A leader with as much under way as it may have was deposed. Whoever had queued behind that was told who leads now only when
/// nobody waited any more for what becomes of the others, two seconds later.
#[test]
fn who_is_queued_behind_the_writes_of_a_lost_leadership_is_sent_away_at_once() {
    let node = leader_admitting(4);
    let mut under_way = node.pending_writes(4);
    let mut queued = node.pending_writes(1).remove(0);
    node.hear_leader(node.metrics().term + 1);
    let answer = node.runtime.run_until(queued.as_mut());
    assert!(matches!(answer, Some(Err(WriteError::NotLeader { .. }))), "{answer:?}");
    assert!(node.runtime.run_until(under_way.remove(0)).is_none(), "what becomes of these is open");
    assert_eq!(node.metrics().queues.admitted_bytes, 0);
}
