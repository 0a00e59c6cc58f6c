//! Latency histograms and message counters. Time is virtual, so every delay is exact.

use super::*;
use crate::monitoring::metrics::{Histogram, Histograms};

impl Node {
    fn histograms(&self) -> Arc<Histograms> {
        self.raft.metrics().latest().histograms.clone()
    }

    /// A peer acknowledges the whole log. Unlike `ack`, this does not advance the clock.
    fn ack_all(&self, from: u64) {
        let metrics = self.raft.metrics().latest();
        let result = AppendResult::Matched { matched: metrics.last.index };
        self.deliver(from, metrics.term, Body::AppendResponse { result });
    }
}

/// Publishes the metrics on every visit.
fn eager_metrics(config: Config) -> Config {
    Config { tuning: Tuning { metrics_interval_ms: 0, ..config.tuning }, ..config }
}

/// The number of values recorded since `before`, and their sum in milliseconds.
fn since(now: &Histogram, before: &Histogram) -> (u64, u64) {
    let new = now.since(before);
    // Buckets have a precision of 1/16, but the sum is exact.
    assert_eq!(new.sum() % 1_000_000, 0);
    (new.count(), new.sum() / 1_000_000)
}

#[test]
fn write_stages_are_timed_exactly() {
    let node = Node::leader_of_three(eager_metrics(Config::default()));
    let before = node.histograms();
    node.log.with(|state| state.hang_at_append = true);
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let mut writes: Vec<PendingWrite<'_>> =
        (0..3).map(|n| -> PendingWrite<'_> { Box::pin(node.raft.write(n)) }).collect();
    for write in &mut writes {
        assert!(write.as_mut().now_or_never().is_none());
    }
    // The writes spend this long in the queue before the worker runs.
    node.runtime.advance(Duration::from_millis(2));
    node.runtime.run();
    node.advance_ms(3);
    // The followers form a quorum without the leader.
    node.ack_all(2);
    node.ack_all(3);
    node.advance_ms(2);
    node.log.release();
    node.runtime.run();
    node.advance_ms(4);
    node.state_machine.release();
    node.runtime.run();
    assert!(writes.into_iter().all(|write| node.runtime.run_until(write).unwrap().is_ok()));
    // Recording a histogram value does not wake the worker.
    node.advance_ms(1);

    let now = node.histograms();
    assert_eq!(since(&now.writes.queued, &before.writes.queued), (3, 3 * 2));
    assert_eq!(since(&now.writes.committed, &before.writes.committed), (3, 3 * 3));
    assert_eq!(since(&now.writes.stable, &before.writes.stable), (3, 3 * 5));
    assert_eq!(since(&now.writes.applied, &before.writes.applied), (3, 3 * (2 + 4)));
    assert_eq!(since(&now.writes.whole, &before.writes.whole), (3, 3 * 11));
    assert_eq!(since(&now.disk.append, &before.disk.append), (1, 5));
    assert_eq!(since(&now.apply.call, &before.apply.call), (1, 4));
    assert_eq!(now.disk.append_entries.max(), 3);
    assert_eq!(now.apply.entries.max(), 3);
    // Quantiles are accurate to 1/16.
    let p99 = now.writes.stable.since(&before.writes.stable).p99();
    assert!((5_000_000..=5_000_000 + 5_000_000 / 16).contains(&p99), "{p99}");
}

#[test]
fn backpressure_counts_as_queue_time() {
    let config = Config { uncommitted_bytes_max: 1024, command_bytes_max: 1024, ..Config::default() };
    let node = Node::leader_of_three(eager_metrics(config));
    let mut writes = node.pending_writes(100);
    node.advance_ms(7);
    for _ in 0..100 {
        node.ack_all(2);
        writes.retain_mut(|write| node.runtime.run_until(write.as_mut()).is_none());
    }
    assert!(writes.is_empty(), "{} writes are pending", writes.len());
    let queued = &node.histograms().writes.queued;
    assert_eq!((queued.count(), queued.sum()), (100, (100 - 3) * 7_000_000), "three writes did not wait");
}

#[test]
fn read_latency_includes_confirmation() {
    let node = Node::leader_of_three(eager_metrics(Config::default()));
    let term = node.raft.metrics().latest().term;
    node.advance_ms(30);
    let mut reads: Vec<_> = (0..4).map(|_| Box::pin(node.raft.read())).collect();
    for read in &mut reads {
        assert!(node.runtime.run_until(read.as_mut()).is_none());
    }
    node.advance_ms(6);
    for round in 0..10 {
        node.deliver(
            2,
            term,
            Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        );
    }
    assert!(reads.into_iter().all(|read| node.runtime.run_until(read).unwrap().is_ok()));
    let histograms = node.histograms();
    assert_eq!(since(&histograms.reads.by_round, &Histogram::default()), (4, 4 * 6));
    assert_eq!(histograms.reads.by_lease.count(), 0);
}

#[test]
fn messages_are_counted_by_kind_with_their_bytes() {
    let node = Node::leader_of_three(eager_metrics(Config::default()));
    node.ack_all(2);
    let before = node.raft.metrics().latest().counters;
    let mut write = node.pending_writes(1);
    node.ack_all(2);
    assert!(node.runtime.run_until(write.remove(0)).unwrap().is_ok());
    let now = node.raft.metrics().latest().counters;
    // Only one of the two peers has responded, so only that one gets the append and the commit message.
    let bytes = 8 + Entry::<U64>::OVERHEAD_BYTES;
    assert_eq!(now.sent.appends - before.sent.appends, 1);
    assert_eq!(now.sent.entries - before.sent.entries, 1);
    assert_eq!(now.sent.commits - before.sent.commits, 1);
    assert_eq!(now.sent.bytes - before.sent.bytes, 64 + bytes + 64);
    assert_eq!(now.received.append_responses - before.received.append_responses, 1);
    assert_eq!(now.received.messages() - before.received.messages(), 1);
    assert_eq!(now.received.bytes - before.received.bytes, 64);
}

#[test]
fn commit_message_is_delayed_only_for_steady_writes() {
    let node = Node::leader_of_three(eager_metrics(Config::default()));
    node.ack_all(2);
    let commits = || node.raft.metrics().latest().counters.sent.commits;
    let before = commits();
    for _ in 0..2 {
        let _write = node.pending_writes(1);
        node.ack_all(2);
        assert_eq!(commits(), before + 1);
    }
    node.advance_ms(2);
    assert_eq!(commits(), before + 1);
    node.advance_ms(1);
    assert_eq!(commits(), before + 2);
}

#[test]
fn apply_that_ends_within_its_round_is_timed() {
    let machine = FakeStateMachine::default();
    machine.with(|state| state.is_inline = true);
    let node = Node::start_with(eager_metrics(Config::default()), &FakeLog::default(), &machine);
    node.runtime.run_until(node.raft.initialize(BTreeMap::from([(1, ())]))).unwrap().unwrap();
    node.elect();
    let before = node.histograms();
    machine.with(|state| state.apply_time = Some((node.runtime.clone(), Duration::from_millis(3))));
    node.runtime.run_until(node.raft.write(1)).unwrap().unwrap();
    node.advance_ms(1);
    let now = node.histograms();
    assert_eq!(since(&now.writes.applied, &before.writes.applied), (1, 3));
    assert_eq!(since(&now.writes.whole, &before.writes.whole), (1, 3));
}
