//! What a node does and says when it, its disk or its log comes to an end.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::*;
use crate::metrics::ProgressName;
use crate::runtime::BoxFuture;

thread_local! {
    /// What [`AtFirstEvent`] does. Not in it: a subscriber must be `Send`, and nodes of one thread are not.
    static FIRST: RefCell<Option<Box<dyn FnOnce()>>> = RefCell::default();
}

/// Does something at the first event, which is the one by which a node says that it stops.
struct AtFirstEvent;

impl Subscriber for AtFirstEvent {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {
        if let Some(what) = FIRST.take() {
            what();
        }
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// A node was told to stop, and its worker had answered everybody and waited for a disk that hung, when one more write
/// came: its queue was not closed yet, and nobody looked into it any more.
#[test]
fn a_write_that_comes_while_the_node_stops_is_answered_although_the_disk_hangs() {
    let node = Node::leader(Config::default());
    node.log.with(|state| state.hang_at_append = true);
    let under_way = node.pending_writes(1);
    let late = Rc::new(RefCell::new(None));
    FIRST.set(Some(Box::new({
        let (raft, runtime, late) = (node.raft.clone(), node.runtime.clone(), late.clone());
        move || {
            runtime.run();
            let mut write: BoxFuture<'static, _> = Box::pin(async move { raft.write(7).await });
            let answer = runtime.run_until(write.as_mut());
            late.replace(Some(match answer {
                Some(answer) => Box::pin(std::future::ready(answer)),
                None => write,
            }));
        }
    })));
    tracing::subscriber::with_default(AtFirstEvent, || node.raft.shutdown().now_or_never());
    let late = late.take().expect("the node has said that it stops");
    assert_eq!(node.runtime.run_until(late), Some(Err(WriteError::Fatal(Fatal::Stopped))));
    drop(under_way);
}

/// A reader was looked at in the same turn as a message that stopped the node, and was forgotten until the disk went on.
#[test]
fn a_reader_is_answered_when_the_node_panics_although_the_disk_hangs() {
    let node = Node::leader_of_three(Config::default());
    node.log.with(|state| state.hang_at_append = true);
    let under_way = node.pending_writes(1);
    let term = node.metrics().term;
    let mut read = Box::pin(node.raft.read());
    assert!(read.as_mut().now_or_never().is_none());
    // Two leaders in one term.
    node.hear(2, term, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO });
    let answer = node.runtime.run_until(read);
    assert!(matches!(answer, Some(Err(ReadError::Fatal(_)))), "{answer:?}");
    drop(under_way);
}

/// A leader of three that keeps no old entries in memory, has committed some, and cannot read the second one.
fn leader_that_cannot_read(kind: io::ErrorKind) -> Node {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let node = Node::leader_of_three(Config { tuning, ..Config::default() });
    let mut writes = node.pending_writes(5);
    node.hear_matched(node.metrics().last.index);
    assert!(writes.iter_mut().all(|write| node.runtime.run_until(write.as_mut()).is_some()));
    drop(writes);
    node.log.with(|state| state.unreadable = Some((2, kind)));
    node.network.with(|state| state.takes_snapshots = true);
    node
}

/// Node 3 answers that it has nothing, whatever it is sent, until `is_over`.
fn lag_until(node: &Node, is_over: impl Fn() -> bool) {
    for _ in 0..200 {
        let term = node.metrics().term;
        let (mut sent, mut round) = (None, 0);
        node.network.with(|state| {
            for (_, message) in state.sent.iter().filter(|(peer, _)| *peer == 3) {
                match message.body {
                    Body::Append { prev, .. } => sent = Some(prev.index),
                    Body::Heartbeat { round: latest, .. } => round = latest,
                    _ => {}
                }
            }
        });
        for peer in [2, 3] {
            node.hear(peer, term, Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0 });
        }
        let result = match sent {
            Some(rejected) if 0 < rejected => AppendResult::Conflict { rejected, hint: LogId::ZERO },
            _ => AppendResult::Matched { matched: 0 },
        };
        node.hear(3, term, Body::AppendResponse { result });
        node.runtime.advance(Duration::from_millis(30));
        node.runtime.run();
        if is_over() {
            return;
        }
    }
    panic!("{:?}", node.metrics());
}

/// An old entry was damaged on the leader's disk, long applied everywhere but on one follower that lagged. The leader stopped
/// when it read it for that follower, and so did the next one that had the same damage.
#[test]
fn a_leader_that_cannot_read_an_old_entry_for_a_peer_sends_it_a_snapshot() {
    // Some errors say that it will never be read. Others are believed only if they do not go away.
    for kind in [io::ErrorKind::InvalidData, io::ErrorKind::Other] {
        let node = leader_that_cannot_read(kind);
        lag_until(&node, || {
            node.metrics().peers.get(&3).is_some_and(|peer| peer.progress == ProgressName::Snapshot)
        });
    }
}

/// One read of an old entry failed because the process had too many files open. The leader built a snapshot of all its data,
/// and purged its log up to it, so that every follower that lagged needed the snapshot too.
#[test]
fn a_read_that_fails_for_a_moment_is_done_again_and_costs_the_leader_no_snapshot() {
    let node = leader_that_cannot_read(io::ErrorKind::Other);
    let reads = node.log.with(|state| state.reads);
    lag_until(&node, || reads < node.log.with(|state| state.reads));
    node.log.with(|state| state.unreadable = None);
    lag_until(&node, || {
        node.network.with(|state| {
            let mut sent = state.sent.iter().filter(|(peer, _)| *peer == 3);
            sent.any(|(_, message)| matches!(&message.body, Body::Append { entries, .. } if entries.range().start == 1))
        })
    });
    let metrics = node.metrics();
    assert!(!metrics.is_building_snapshot && metrics.snapshot == LogId::ZERO, "{metrics:?}");
    assert_eq!(metrics.purged, LogId::ZERO);
}

/// While a snapshot was built for a follower whose entries could not be read, which takes minutes where there is much data, no
/// other follower was sent any old entry, and nothing was committed where these were needed.
#[test]
fn followers_catch_up_while_a_snapshot_is_built_for_another_one() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let node = Node::leader_of_three(Config { tuning, ..Config::default() });
    let writes = node.pending_writes(5);
    let (term, last) = (node.metrics().term, node.metrics().last.index);
    node.log.with(|state| state.unreadable = Some((2, io::ErrorKind::InvalidData)));
    node.state_machine.with(|state| state.build_fault = Some(Fault::Hangs));
    let answer = |peer, result| node.hear(peer, term, Body::AppendResponse { result });
    answer(3, AppendResult::Conflict { rejected: 1, hint: LogId::ZERO });
    answer(3, AppendResult::Matched { matched: 0 });
    answer(2, AppendResult::Conflict { rejected: last, hint: LogId::new(term, 3) });
    node.network.with(|state| state.sent.clear());
    answer(2, AppendResult::Matched { matched: 3 });
    let has_rest = node.network.with(|state| {
        state.sent.iter().any(|(peer, message)| {
            *peer == 2
                && matches!(&message.body, Body::Append { entries, .. } if entries.range() == (4..last + 1))
        })
    });
    assert!(has_rest && node.metrics().is_building_snapshot, "{:?}", node.metrics());
    drop(writes);
}

/// The last metrics of a leader that was shut down said that it led, for ever: two leaders on every dashboard.
#[test]
fn a_node_that_has_stopped_does_not_say_that_it_leads() {
    let node = Node::leader(Config::default());
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    let metrics = node.raft.metrics().latest();
    assert_eq!((metrics.role, metrics.leader), (RoleName::Follower, None));
}
