//! How requests complete on a single node, also when something fails.

use std::assert_matches;

use super::*;

#[test]
fn single_node_writes_reads_and_snapshots() {
    let node = Node::leader(Config::default());
    assert_eq!(node.write(5), Ok(5));
    let many = node.runtime.run_until(node.raft.write_many(vec![1, 2, 3])).unwrap();
    assert_eq!(many, Ok(vec![6, 8, 11]));
    let read = node.runtime.run_until(node.raft.read()).unwrap().unwrap();
    let metrics = node.metrics();
    assert_eq!((read, metrics.committed), (metrics.last.index, metrics.last.index));
    let meta = node.runtime.run_until(node.raft.snapshot()).unwrap().unwrap();
    assert_eq!(meta.last, metrics.last);
    assert_eq!(node.runtime.run_until(node.raft.write_many(Vec::new())).unwrap(), Ok(Vec::new()));
}

#[test]
fn concurrent_writes_share_one_append() {
    let node = Node::leader(Config::default());
    // Earlier writes open the window.
    node.runtime.run_until(node.raft.write_many(vec![0; 10])).unwrap().unwrap();
    let before = node.log.calls().len();
    let writes = (0..100).map(|command| node.raft.write(command));
    let responses = node.runtime.run_until(futures::future::join_all(writes)).unwrap();
    assert!(responses.iter().all(Result::is_ok));
    let appends: Vec<_> = node.log.calls().split_off(before);
    assert_eq!(appends.len(), 1, "{appends:?}");
}

#[test]
fn oversized_batch_is_written_in_parts() {
    let limit = 1 << 10;
    let config = Config { uncommitted_bytes_max: limit, command_bytes_max: limit, ..Config::default() };
    let node = Node::leader(config);
    let commands: Vec<u64> = (0..100).collect();
    let responses = node.runtime.run_until(node.raft.write_many(commands)).unwrap().unwrap();
    assert_eq!(responses.len(), 100);
    assert_eq!(responses[99], 99 * 100 / 2);
    let appends = node.log.calls().iter().filter(|call| call.starts_with("append")).count();
    assert!(5 < appends, "{:?}", node.log.calls());
}

#[test]
fn oversized_command_is_rejected() {
    let node = Node::leader(Config { command_bytes_max: 7, ..Config::default() });
    let rejected = Err(WriteError::TooLarge { bytes: 8, limit: 7 });
    assert_eq!(node.write(1), rejected);
    let many = node.runtime.run_until(node.raft.write_many(vec![1])).unwrap();
    assert_eq!(many.map(|_| 0), rejected);
}

#[test]
fn leaderless_follower_rejects_writes() {
    let node = Node::start_with(Config::default(), &FakeLog::default(), &FakeStateMachine::default());
    assert_eq!(node.write(1), Err(WriteError::NotLeader { leader: None }));
}

#[test]
fn log_error_stops_node_with_unknown_outcome() {
    let node = Node::leader(Config::default());
    let last = node.metrics().last;
    node.log.fail_at(&format!("append {}..{} commit {}", last.index + 1, last.index + 2, last.index));
    let log_id = LogId::new(last.term, last.index + 1);
    assert_eq!(node.write(1), Err(WriteError::Unknown { log_id }));
    let reason = node.raft.metrics().latest().fatal.clone().unwrap();
    assert_matches!(&reason, Fatal::LogStorage(error) if error.to_string().contains("no space left"));
    node.check_stopped(&reason);
}

#[test]
fn apply_panic_stops_node_with_unknown_outcome() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Panic));
    let Err(WriteError::Unknown { log_id }) = node.write(1) else { panic!("the outcome must be unknown") };
    node.check_stopped(&Fatal::Panicked(format!("a bug in apply while: applying entry {}", log_id.index)));
}

#[test]
fn log_panic_stops_node_with_unknown_outcome() {
    let node = Node::leader(Config::default());
    node.log.with(|state| state.panic_at_append = true);
    assert_matches!(node.write(1), Err(WriteError::Unknown { .. }));
    node.check_stopped(&Fatal::Panicked("a bug in append".to_owned()));
}

#[test]
fn network_panic_fails_only_its_call() {
    let node = Node::leader_without_peers();
    node.network.with(|state| state.panics = true);
    node.write(1).unwrap();
    node.runtime.advance(Duration::from_millis(100));
    let schemas = node.runtime.run_until(node.raft.member_schemas()).unwrap();
    assert!(format!("{:?}", schemas.unwrap()).contains("a bug in peer_schema"));
    node.network.with(|state| (state.panics, state.sent) = (false, Vec::new()));
    node.runtime.advance(Duration::from_millis(100));
    node.write(2).unwrap();
    assert!(node.network.with(|state| !state.sent.is_empty()));
}

#[test]
fn shutdown_completes_pending_requests() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let mut write = Box::pin(node.raft.write(1));
    assert!(node.runtime.run_until(write.as_mut()).is_none());
    let mut read = Box::pin(node.raft.read());
    assert!(node.runtime.run_until(read.as_mut()).is_none());
    // The shutdown waits for the state machine call in flight.
    let mut shutdown = Box::pin(node.raft.shutdown());
    assert!(node.runtime.run_until(shutdown.as_mut()).is_none());
    assert_eq!(node.runtime.run_until(read).unwrap(), Err(ReadError::Fatal(Fatal::Stopped)));
    node.state_machine.release();
    node.runtime.run_until(shutdown).expect("all tasks have ended");
    let outcome = node.runtime.run_until(write).unwrap();
    assert_matches!(outcome, Ok(1) | Err(WriteError::Unknown { .. }));
    node.check_stopped(&Fatal::Stopped);
}

#[test]
fn shutdown_completes_queued_writes() {
    let limit = 1 << 10;
    let config = Config { uncommitted_bytes_max: limit, command_bytes_max: limit, ..Config::default() };
    let node = Node::leader(config);
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let mut writes: Vec<_> = (0..50).map(|command| Box::pin(node.raft.write(command))).collect();
    for write in &mut writes {
        assert!(node.runtime.run_until(write.as_mut()).is_none());
    }
    let last = node.metrics().last.index;
    assert!(last < 40, "{last} entries were admitted");
    let _ = node.raft.shutdown().now_or_never();
    node.state_machine.release();
    for write in writes {
        let outcome = node.runtime.run_until(write).expect("the call completes");
        let fatal = Err(WriteError::Fatal(Fatal::Stopped));
        assert!(outcome.is_ok() || outcome == fatal || matches!(outcome, Err(WriteError::Unknown { .. })));
    }
}

#[test]
fn dropping_last_handle_stops_node() {
    let node = Node::leader(Config::default());
    let (second, mut watch) = (node.raft.clone(), node.raft.metrics());
    let weak = node.raft.downgrade();
    let Node { runtime, raft, log, .. } = node;
    drop(raft);
    runtime.run();
    assert_eq!(watch.latest().fatal, None);
    assert!(weak.upgrade().is_some());
    drop(second);
    runtime.run();
    assert_eq!(watch.latest().fatal, Some(Fatal::Stopped));
    assert!(weak.upgrade().is_none());
    assert_eq!(watch.changed().now_or_never().unwrap().fatal, Some(Fatal::Stopped));
    // The stopped node has dropped the log.
    assert_eq!(log.owners(), 1);
}

#[test]
fn executor_shutdown_fails_pending_requests() {
    let node = Node::leader(Config::default());
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let mut write = Box::pin(node.raft.write(1));
    assert!(node.runtime.run_until(write.as_mut()).is_none());
    node.runtime.drop_tasks();
    assert_matches!(node.runtime.run_until(write).unwrap(), Err(WriteError::Unknown { .. }));
    node.check_stopped(&Fatal::Stopped);
}

#[test]
fn restart_keeps_acknowledged_writes() {
    let node = Node::leader(Config::default());
    assert_eq!(node.write(5), Ok(5));
    node.runtime.run_until(node.raft.shutdown()).unwrap();
    // Restart with an empty, volatile state machine.
    let node = Node::start_with(Config::default(), &node.log, &FakeStateMachine::default());
    node.elect();
    assert_eq!(node.write(6), Ok(11));
    let read = node.runtime.run_until(node.raft.read()).unwrap().unwrap();
    assert_eq!(read, node.metrics().last.index);
}

#[test]
fn metrics_are_rate_limited_but_eventually_published() {
    let node = Node::leader(Config {
        tuning: Tuning { metrics_interval_ms: 100, ..Tuning::default() },
        ..Config::default()
    });
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
    let mut watch = node.raft.metrics();
    drop(watch.changed().now_or_never());
    for command in 0..10 {
        assert!(node.write(command).is_ok());
    }
    let published = std::iter::from_fn(|| watch.changed().now_or_never()).count();
    assert!(published <= 1, "published {published} times");
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
    let metrics = watch.latest();
    assert_eq!(metrics.applied, metrics.last);
}

#[test]
fn wait_timeout_reports_last_metrics() {
    let node = Node::leader(Config::default());
    let wait = node.raft.wait(Duration::from_millis(30));
    let mut waiting = Box::pin(wait.applied(1000));
    assert!(node.runtime.run_until(waiting.as_mut()).is_none());
    node.runtime.advance(Duration::from_millis(30));
    let error = node.runtime.run_until(waiting).unwrap().unwrap_err().to_string();
    assert!(error.contains("still waiting for entry 1000 to be applied after 30 ms"), "{error}");
    assert!(error.contains("node 1 is leader in term 2, leader 1"), "{error}");
}

/// A timer that fires early must not make a wait, such as that of `initialize`, time out.
#[test]
fn wait_ignores_early_timer() {
    let node = Node::leader(Config::default());
    node.runtime.fire_next_timer_early();
    let wait = node.raft.wait(Duration::from_millis(30));
    let mut waiting = Box::pin(wait.applied(1000));
    assert!(node.runtime.run_until(waiting.as_mut()).is_none());
    node.runtime.advance(Duration::from_millis(30));
    assert!(node.runtime.run_until(waiting).unwrap().is_err());
}

#[test]
fn unresponsive_learner_is_still_catching_up() {
    let node = Node::leader_without_peers();
    let mut adding = Box::pin(node.raft.wait_for_learner(2, Duration::from_millis(200)));
    assert!(node.runtime.run_until(adding.as_mut()).is_none());
    node.runtime.advance(Duration::from_millis(200));
    let error = node.runtime.run_until(adding).unwrap().unwrap_err();
    let last = node.metrics().last.index;
    assert_eq!(error, ChangeMembershipError::StillCatchingUp { id: 2, matched: 0, last });
    // A repeated call succeeds only once the node has shown that it still has its store.
    let mut again = Box::pin(node.raft.add_learner(2, (), None));
    assert!(node.runtime.run_until(again.as_mut()).is_none());
    node.runtime.advance(Duration::from_secs(10));
    let silent = JoinError::Silent { nodes: BTreeSet::from([2]), reason: None };
    assert_eq!(node.runtime.run_until(again), Some(Err(ChangeMembershipError::Join(silent))));
}

/// The node may be running and reject the connection, for example because of another cluster name. The
/// operator needs that reason.
#[test]
fn join_error_includes_network_failure() {
    let node = Node::leader(Config::default());
    let cause = || AnyError::error("because");
    let silent = |reason: Option<&str>| {
        let reason = reason.map(str::to_owned);
        JoinError::Silent { nodes: BTreeSet::from([2]), reason }
    };
    for (number, (failure, expected)) in (1..).zip([
        (None, silent(None)),
        (Some(NetworkError::Unreachable(cause())), silent(Some("peer cannot be reached: because"))),
        (Some(NetworkError::Refused(cause())), JoinError::Refused { id: 2, reason: "because".into() }),
    ]) {
        node.network.with(|state| state.failure = failure);
        let mut adding = Box::pin(node.raft.add_learner(2, (), None));
        assert!(node.runtime.run_until(adding.as_mut()).is_none());
        node.runtime.advance(Duration::from_secs(10));
        let expected = ChangeMembershipError::Join(expected);
        assert_eq!(node.runtime.run_until(adding), Some(Err(expected.clone())));
        // A follower that forwards the request gets the same error.
        let change = Box::new(crate::MembershipChange::AddLearners([(2, ())].into()));
        let request = Body::ChangeRequest { process: 1, number, change, expected: None };
        node.deliver(3, node.metrics().term, request);
        node.runtime.advance(Duration::from_secs(10));
        node.runtime.run();
        let answer = node.network.with(|state| match state.sent.pop() {
            Some((3, Message { body: Body::ChangeResponse { answer, .. }, .. })) => answer,
            other => panic!("node 3 got no response: {other:?}"),
        });
        assert_eq!(answer, Err(Box::new(expected)));
    }
}

#[test]
fn removed_node_keeps_its_address() {
    let node = Node::leader_without_peers();
    let removing = node.raft.change_membership(crate::MembershipChange::Remove(BTreeSet::from([2])), None);
    node.runtime.run_until(removing).unwrap().unwrap();
    assert!(!node.metrics().membership.membership.is_member(2));
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
    assert_eq!(node.network.with(|state| state.without_address.clone()), [0_u64; 0]);
}

/// A voter that has moved must get the responses to its vote requests, although its recorded address is
/// outdated.
#[test]
fn unreachable_peer_gets_copies_on_inbound_route() {
    let node = Node::leader_of_three(Config::default());
    let without_address = || node.network.with(|state| std::mem::take(&mut state.without_address));
    without_address();
    node.raft.report_unreachable(2);
    node.runtime.advance(Duration::from_millis(100));
    node.runtime.run();
    assert_eq!(BTreeSet::from_iter(without_address()), BTreeSet::from([2]));
    // The report expires unless the network repeats it.
    node.runtime.advance(Duration::from_secs(2));
    node.runtime.run();
    without_address();
    node.runtime.advance(Duration::from_secs(1));
    node.runtime.run();
    assert_eq!(without_address(), [0_u64; 0]);
}

/// A joining node may have only a prefix of the log, with an outdated address of the leader.
#[test]
fn non_member_responds_on_inbound_route() {
    let log = FakeLog::default();
    let (cluster, stores) = (ClusterId::new(7), BTreeMap::from([(2, StoreId::new(2))]));
    let founded = Membership::founded(cluster, 2, BTreeMap::from([(2, ())]), stores);
    log.with(|state| {
        state.hard_state.term = 1;
        state.entries.insert(1, Entry::new(LogId::new(1, 1), Payload::Membership(founded)));
    });
    let node = Node::start_with(Config::default(), &log, &FakeStateMachine::default());
    node.deliver(2, 2, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    // The heartbeat response and a health report, in one batch.
    assert_eq!(node.network.with(|state| (state.sent.len(), state.without_address.clone())), (2, vec![2]));
}

#[test]
fn orphaned_write_is_unknown_only_after_timeout() {
    let node = Node::leader_of_three(Config {
        tuning: Tuning { write_outcome_timeout_ms: 1000, ..Tuning::default() },
        ..Config::default()
    });
    let metrics = node.metrics();
    let mut writes = node.pending_writes(1);
    node.deliver(
        2,
        metrics.term + 1,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
    );
    assert_eq!(node.raft.metrics().latest().role, RoleName::Follower);
    node.runtime.advance(Duration::from_millis(999));
    assert_eq!(node.runtime.run_until(writes[0].as_mut()), None);
    node.runtime.advance(Duration::from_millis(1));
    let log_id = LogId::new(metrics.term, metrics.last.index + 1);
    assert_eq!(node.runtime.run_until(writes[0].as_mut()), Some(Err(WriteError::Unknown { log_id })));
}

#[test]
fn superseded_entry_drops_later_writes() {
    let node = Node::leader_of_three(Config::default());
    let (term, prev) = (node.metrics().term, node.metrics().last);
    let mut writes = node.pending_writes(3);
    let entries = crate::driver::fakes::entries(term + 1, prev.index + 1..prev.index + 2);
    node.deliver(2, term + 1, Body::Append { prev, entries: entries.clone(), commit: prev.index });
    // The truncation decides nothing: another leader may still have the entries.
    for write in &mut writes {
        assert_eq!(node.runtime.run_until(write.as_mut()), None);
    }
    node.deliver(2, term + 1, Body::Append { prev, entries, commit: prev.index + 1 });
    for write in writes {
        assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Dropped)));
    }
}

#[test]
fn writes_covered_by_snapshot_are_unknown() {
    let node = Node::leader_of_three(Config::default());
    let metrics = node.metrics();
    let writes = node.pending_writes(2);
    let last = LogId::new(metrics.term + 1, metrics.last.index + 5);
    let meta = SnapshotMeta {
        last,
        time: Default::default(),
        membership: metrics.membership.clone(),
        size_bytes: Some(8),
    };
    let request = InstallSnapshot {
        recipient: recipient_of(&node.raft),
        term: metrics.term + 1,
        leader: 2,
        meta,
        part: Default::default(),
    };
    let bytes = Bytes::copy_from_slice(&50_u64.to_be_bytes());
    let data = snapshot_stream(futures::stream::iter([Ok(bytes)]));
    let installed = node.runtime.run_until(node.raft.receive_snapshot(request, data)).unwrap().unwrap();
    assert_eq!(installed.installed, Some(last.index));
    for (write, index) in writes.into_iter().zip(metrics.last.index + 1..) {
        let log_id = LogId::new(metrics.term, index);
        assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Unknown { log_id })));
    }
    assert_eq!(node.state_machine.with(|state| state.sum), 50);
    assert_eq!(node.metrics().applied, last);
}

#[test]
fn writes_resume_after_failed_transfer() {
    let node = Node::leader_of_three(Config {
        tuning: Tuning { transfer_timeout_ms: 100, ..Tuning::default() },
        ..Config::default()
    });
    let last = node.metrics().last.index;
    let mut transfer = Box::pin(node.raft.transfer_leadership(Some(2)));
    assert_eq!(node.runtime.run_until(transfer.as_mut()), None);
    let mut writes = node.pending_writes(1);
    assert_eq!(node.metrics().last.index, last, "the write is held");
    node.runtime.advance(Duration::from_millis(100));
    let timed_out = Err(TransferError::TimedOut { target: 2 });
    assert_eq!(node.runtime.run_until(transfer), Some(timed_out));
    assert_eq!(node.metrics().last.index, last + 1);
    node.ack(last + 1);
    assert_eq!(node.runtime.run_until(writes.remove(0)), Some(Ok(0)));
}

#[test]
fn shutdown_waits_for_append_in_flight() {
    let node = Node::leader(Config::default());
    let before = node.metrics().last.index;
    node.log.with(|state| state.hang_at_append = true);
    let mut writes = node.pending_writes(1);
    let mut shutdown = Box::pin(node.raft.shutdown());
    assert!(node.runtime.run_until(shutdown.as_mut()).is_none());
    node.log.release();
    node.runtime.run_until(shutdown).expect("all tasks have ended");
    assert!(node.log.with(|state| state.entries.contains_key(&(before + 1))), "the append was cancelled");
    assert_matches!(node.runtime.run_until(writes.remove(0)), Some(Err(WriteError::Unknown { .. })));
    node.check_stopped(&Fatal::Stopped);
}
