//! Races with a stopping node, and unreadable log entries.

use std::cell::RefCell;
use std::rc::Rc;
use std::{assert_matches, io};

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::*;
use crate::monitoring::metrics::ProgressName;
use crate::runtime::BoxFuture;

thread_local! {
    /// The callback of [`AtFirstEvent`]. It is not a field, because a subscriber must be `Send` and
    /// single-threaded nodes are not.
    static FIRST: RefCell<Option<Box<dyn FnOnce()>>> = RefCell::default();
}

/// Runs a callback at the first tracing event, which is the one that a stopping node logs.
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
        if let Some(callback) = FIRST.take() {
            callback();
        }
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The write arrives after the worker has failed all requests, while it waits for the hung disk. The queue
/// must already be closed, because the worker never checks it again.
#[test]
fn write_during_shutdown_fails_despite_hung_disk() {
    let node = Node::leader(Config::default());
    node.log.with(|state| state.hang_at_append = true);
    let in_flight = node.pending_writes(1);
    let late = Rc::new(RefCell::new(None));
    FIRST.set(Some(Box::new({
        let (raft, runtime, late) = (node.raft.clone(), node.runtime.clone(), late.clone());
        move || {
            runtime.run();
            let mut write: BoxFuture<'static, _> = Box::pin(async move { raft.write(7).await });
            let response = runtime.run_until(write.as_mut());
            late.replace(Some(match response {
                Some(response) => Box::pin(std::future::ready(response)),
                None => write,
            }));
        }
    })));
    tracing::subscriber::with_default(AtFirstEvent, || node.raft.shutdown().now_or_never());
    let late = late.take().expect("the node logged that it stopped");
    assert_eq!(node.runtime.run_until(late), Some(Err(WriteError::Fatal(Fatal::Stopped))));
    drop(in_flight);
}

/// The worker takes the read in the same visit as a message that makes the engine panic.
#[test]
fn panic_fails_read_despite_hung_disk() {
    let node = Node::leader_of_three(Config::default());
    node.log.with(|state| state.hang_at_append = true);
    let in_flight = node.pending_writes(1);
    let term = node.metrics().term;
    let mut read = Box::pin(node.raft.read());
    assert!(read.as_mut().now_or_never().is_none());
    // A second leader in the same term violates an invariant.
    node.deliver(2, term, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    let response = node.runtime.run_until(read);
    assert_matches!(response, Some(Err(ReadError::Fatal(_))));
    drop(in_flight);
}

/// A leader of three that keeps no entries in memory, and has committed some.
pub(super) fn leader_without_cache() -> Node {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let node = Node::leader_of_three(Config { tuning, ..Config::default() });
    let mut writes = node.pending_writes(5);
    node.ack(node.metrics().last.index);
    assert!(writes.iter_mut().all(|write| node.runtime.run_until(write.as_mut()).is_some()));
    drop(writes);
    node
}

/// It cannot read entry 2.
fn leader_that_cannot_read(kind: io::ErrorKind) -> Node {
    let node = leader_without_cache();
    node.log.with(|state| state.unreadable = Some((2, kind)));
    node.network.with(|state| state.reads_snapshots = true);
    node
}

/// Node 3 responds as a follower with an empty log until `is_done`.
pub(super) fn lag_until(node: &Node, is_done: impl Fn() -> bool) {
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
            node.deliver(
                peer,
                term,
                Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0, log_time: None },
            );
        }
        let result = match sent {
            Some(rejected) if 0 < rejected => AppendResult::Conflict { rejected, hint: LogId::ZERO },
            _ => AppendResult::Matched { matched: 0 },
        };
        node.deliver(3, term, Body::AppendResponse { result });
        node.runtime.advance(Duration::from_millis(30));
        node.runtime.run();
        if is_done() {
            return;
        }
    }
    panic!("{:?}", node.metrics());
}

/// A corrupt entry that only a lagging follower needs must not stop the leader, nor the next leader that has
/// the same corruption.
#[test]
fn unreadable_entry_falls_back_to_snapshot() {
    // `InvalidData` is permanent. Other errors count as permanent only if they repeat.
    for kind in [io::ErrorKind::InvalidData, io::ErrorKind::Other] {
        let node = leader_that_cannot_read(kind);
        lag_until(&node, || {
            node.metrics().peers.get(&3).is_some_and(|peer| peer.progress == ProgressName::Snapshot)
        });
    }
}

/// For example, the process briefly runs out of file descriptors. Purging the log would make every lagging
/// follower need a snapshot.
#[test]
fn transient_read_error_is_retried_without_snapshot() {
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

/// The build may take minutes. If it blocked reads for other followers, commits that depend on them would
/// stall.
#[test]
fn snapshot_build_does_not_block_catch_up_of_other_followers() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let node = Node::leader_of_three(Config { tuning, ..Config::default() });
    let writes = node.pending_writes(5);
    let (term, last) = (node.metrics().term, node.metrics().last.index);
    node.log.with(|state| state.unreadable = Some((2, io::ErrorKind::InvalidData)));
    node.state_machine.with(|state| state.build_fault = Some(Fault::Hangs));
    let response = |peer, result| node.deliver(peer, term, Body::AppendResponse { result });
    response(3, AppendResult::Conflict { rejected: 1, hint: LogId::ZERO });
    response(3, AppendResult::Matched { matched: 0 });
    response(2, AppendResult::Conflict { rejected: last, hint: LogId::new(term, 3) });
    node.network.with(|state| state.sent.clear());
    response(2, AppendResult::Matched { matched: 3 });
    let has_suffix = node.network.with(|state| {
        state.sent.iter().any(|(peer, message)| {
            *peer == 2
                && matches!(&message.body, Body::Append { entries, .. } if entries.range() == (4..last + 1))
        })
    });
    assert!(has_suffix && node.metrics().is_building_snapshot, "{:?}", node.metrics());
    drop(writes);
}

/// Otherwise dashboards would show two leaders indefinitely.
#[test]
fn stopped_leader_reports_follower_role() {
    let node = Node::leader(Config::default());
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    let metrics = node.raft.metrics().latest();
    assert_eq!((metrics.role, metrics.leader), (RoleName::Follower, None));
}

/// The leader may still have a route to an earlier node with that id, which would hide a wrong address.
#[test]
fn handshake_with_an_unreachable_newcomer_uses_only_its_address() {
    let node = Node::leader(Config::default());
    let mut adding = Box::pin(node.raft.add_learner(2, (), None));
    assert!(node.runtime.run_until(adding.as_mut()).is_none());
    node.raft.report_unreachable(2);
    node.runtime.run();
    node.network.with(|state| state.sent.clear());
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
    node.network.with(|state| assert!(!state.sent.is_empty() && state.without_address.is_empty()));
}
