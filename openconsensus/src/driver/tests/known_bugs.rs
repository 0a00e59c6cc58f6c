//! Driver-level bugs of other Raft implementations. Each test describes the bug and how this driver avoids
//! it.

use std::assert_matches;

use super::*;
use crate::driver::fakes::entries;
use crate::error::StartError;
use crate::monitoring::metrics::ProgressName;
use crate::types::{HardState, MembershipAt};

impl Node {
    /// The number of sent messages that match.
    fn sent(&self, is_wanted: impl Fn(&Body<U64>) -> bool) -> usize {
        self.network.with(|state| state.sent.iter().filter(|(_, message)| is_wanted(&message.body)).count())
    }

    /// Delivers a heartbeat from node 2 as the leader of `term`.
    pub(super) fn deliver_heartbeat(&self, term: u64) {
        self.deliver(
            2,
            term,
            Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
        );
    }

    /// Delivers an append from node 2 as the leader of `term`.
    fn deliver_append(&self, term: u64, prev: LogId, entries: &crate::Entries<U64>, commit: u64) {
        self.deliver(2, term, Body::Append { prev, entries: entries.clone(), commit });
    }

    /// Delivers a snapshot of the state `sum` at `index` from node 2.
    fn install_snapshot(&self, term: u64, index: u64, sum: u64) -> crate::message::InstallSnapshotResponse {
        let received = self.start_install(term, index, sum);
        self.runtime.run_until(received).expect("the call completes")
    }

    fn start_install(
        &self,
        term: u64,
        index: u64,
        sum: u64,
    ) -> impl Future<Output = crate::message::InstallSnapshotResponse> {
        let membership = self.metrics().membership.clone();
        let meta = SnapshotMeta {
            last: LogId::new(term, index),
            time: Default::default(),
            membership,
            size_bytes: Some(8),
        };
        let bytes = Bytes::copy_from_slice(&sum.to_be_bytes());
        let data = snapshot_stream(futures::stream::iter([Ok(bytes)]));
        let raft = self.raft.clone();
        async move {
            let request = InstallSnapshot {
                recipient: recipient_of(&raft),
                term,
                leader: 2,
                meta,
                part: Default::default(),
            };
            raft.receive_snapshot(request, data).await.expect("the node is running")
        }
    }
}

// ---- responses to clients ----

/// RedisLabs/redisraft#23, fluree/db#1839.
///
/// A leader that stepped down failed an already appended write with "no leader", which implies that it had no
/// effect. The next leader had the entry and committed it. Here the write waits for its entry: it gets its
/// response if the next leader commits it, and `Unknown` after a timeout.
#[test]
fn orphaned_write_gets_the_outcome_of_its_entry() {
    for is_committed in [true, false] {
        let node = Node::leader_of_three(Config::default());
        let metrics = node.metrics();
        let log_id = LogId::new(metrics.term, metrics.last.index + 1);
        let mut write = node.pending_writes(1).remove(0);
        node.deliver_heartbeat(metrics.term + 1);
        assert_eq!(node.runtime.run_until(write.as_mut()), None, "the outcome is still undecided");
        if is_committed {
            let nothing = crate::Entries::empty();
            node.deliver_append(metrics.term + 1, log_id, &nothing, log_id.index);
            assert_eq!(node.runtime.run_until(write), Some(Ok(0)));
        } else {
            node.runtime.advance(Duration::from_millis(Config::default().tuning.write_outcome_timeout_ms));
            assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Unknown { log_id })));
        }
    }
}

/// Hoverbear/old-raft-rs#115, sofastack/sofa-jraft#341.
///
/// Another leader's entry was applied at the index that a client waited for, and the client got that entry's
/// response although its write was lost. Here writes are matched by index and term, and this one fails as
/// `Dropped`.
#[test]
fn write_never_gets_response_of_another_entry() {
    for count in [1, 3] {
        let node = Node::leader_of_three(Config::default());
        let (term, prev) = (node.metrics().term, node.metrics().last);
        let writes = node.pending_writes(3);
        let others = entries(term + 1, prev.index + 1..prev.index + 1 + count);
        node.deliver_append(term + 1, prev, &others, prev.index + count);
        let applied = node.state_machine.with(|state| state.batches.concat());
        assert_eq!(applied, (prev.index + 1..prev.index + 1 + count).collect::<Vec<_>>());
        for write in writes {
            assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Dropped)));
        }
    }
}

/// databendlabs/openraft#1761 (#1762) and #500.
///
/// A deposed leader lagged and received a snapshot that covered the index that a client waited for. That
/// index was then neither applied nor truncated, so the client waited forever, or the next entry searched for
/// a client that had been purged. Here a snapshot fails exactly the writes that it covers. It names only its
/// own last entry, so the others are `Unknown`.
#[test]
fn write_covered_by_snapshot_does_not_hang() {
    let node = Node::leader_of_three(Config::default());
    let metrics = node.metrics();
    let mut writes = node.pending_writes(5);
    let covered = metrics.last.index + 3;
    let response = node.install_snapshot(metrics.term + 1, covered, 50);
    assert_eq!(response.installed, Some(covered));
    for (write, index) in writes.iter_mut().zip(metrics.last.index + 1..=covered) {
        let log_id = LogId::new(metrics.term, index);
        let error = if index < covered { WriteError::Unknown { log_id } } else { WriteError::Dropped };
        assert_eq!(node.runtime.run_until(write.as_mut()), Some(Err(error)));
    }
    // The other writes are resolved when their indexes are applied.
    let prev = LogId::new(metrics.term + 1, covered);
    node.deliver_append(
        metrics.term + 1,
        prev,
        &entries(metrics.term + 1, covered + 1..covered + 3),
        covered + 2,
    );
    for write in writes.split_off(3) {
        assert_eq!(node.runtime.run_until(write), Some(Err(WriteError::Dropped)));
    }
    assert_eq!(node.state_machine.with(|state| state.sum), 50 + 2 * covered + 3);
}

/// etcd-io/etcd#5214 and #8975, cockroachdb/cockroach#1677, eBay/HomeStore#745.
///
/// A node without a leader dropped proposals silently, and promises remained unresolved after a shutdown.
/// Here every kind of request completes, at the latest on shutdown.
#[test]
fn no_request_outlives_shutdown() {
    let node = Node::leader_of_three(Config::default());
    let metrics = node.metrics();
    let mut writes = node.pending_writes(2);
    let learners = BTreeMap::from([(9, ())]);
    let mut changing =
        Box::pin(node.raft.change_membership(crate::MembershipChange::AddLearners(learners), None));
    let mut transferring = Box::pin(node.raft.transfer_leadership(Some(3)));
    let mut reading = Box::pin(node.raft.read());
    assert!(node.runtime.run_until(changing.as_mut()).is_none());
    assert!(node.runtime.run_until(transferring.as_mut()).is_none());
    assert!(node.runtime.run_until(reading.as_mut()).is_none());
    // This write is held, because leadership is being transferred.
    let mut held = node.pending_writes(1).remove(0);
    node.runtime.run_until(node.raft.shutdown()).expect("all tasks have ended");
    for (write, index) in writes.iter_mut().zip(metrics.last.index + 1..) {
        let log_id = LogId::new(metrics.term, index);
        assert_eq!(node.runtime.run_until(write.as_mut()), Some(Err(WriteError::Unknown { log_id })));
    }
    let stopped = Err(WriteError::Fatal(Fatal::Stopped));
    assert_eq!(node.runtime.run_until(held.as_mut()), Some(stopped), "certainly not appended");
    assert!(node.runtime.run_until(changing).is_some_and(|result| result.is_err()));
    assert!(node.runtime.run_until(transferring).is_some_and(|result| result.is_err()));
    assert_eq!(node.runtime.run_until(reading), Some(Err(ReadError::Fatal(Fatal::Stopped))));
    node.check_stopped(&Fatal::Stopped);
}

/// scylladb/scylladb#10379, etcd-io/etcd#13464.
///
/// A follower that had to wait for a read index served the read from its older state. Here a read completes
/// once its index is applied, and fails if that takes too long.
#[test]
fn read_waits_for_its_index_to_be_applied() {
    for applies_in_time in [true, false] {
        let node = Node::leader(Config::default());
        node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
        let mut write = node.pending_writes(1).remove(0);
        let mut read = Box::pin(node.raft.read());
        assert!(node.runtime.run_until(read.as_mut()).is_none(), "the write is committed but not applied");
        if applies_in_time {
            node.state_machine.release();
            let last = node.metrics().last.index;
            assert_eq!(node.runtime.run_until(read), Some(Ok(last)));
            assert_eq!(node.runtime.run_until(write), Some(Ok(0)));
        } else {
            node.runtime.advance(Duration::from_millis(Config::default().tuning.read_timeout_ms));
            let result = node.runtime.run_until(read).expect("the call completes");
            assert_matches!(result, Err(ReadError::Behind { needed, applied }) if applied < needed);
            node.state_machine.release();
            assert_eq!(node.runtime.run_until(write.as_mut()), Some(Ok(0)));
        }
    }
}

// ---- limits ----

/// etcd-io/etcd#14633, cockroachdb/cockroach#31689, etcd-io/raft#11.
///
/// The bytes of proposals from an earlier term, or covered by a snapshot, were never released, so eventually
/// every proposal was rejected. Or the count was reset at each election, and memory grew without bound. Here
/// every response releases its write's bytes, whatever the outcome.
#[test]
fn every_outcome_releases_in_flight_bytes() {
    let limit = 1 << 10;
    let config = Config {
        uncommitted_bytes_max: limit,
        command_bytes_max: limit,
        forward_writes: false,
        ..Config::default()
    };
    let node = Node::leader_of_three(config);
    for round in 0..3 {
        let metrics = node.metrics();
        let writes = node.pending_writes(100);
        let last = node.metrics().last.index;
        assert!(last < metrics.last.index + 100, "round {round}: the limit holds in every term");
        match round {
            // The writes time out, are covered by a snapshot, or are superseded.
            0 => {
                node.deliver_heartbeat(metrics.term + 1);
                node.runtime
                    .advance(Duration::from_millis(Config::default().tuning.write_outcome_timeout_ms));
            }
            1 => drop(node.install_snapshot(metrics.term + 1, last + 10, 7)),
            _ => {
                let prev = metrics.last;
                let others = entries(metrics.term + 1, prev.index + 1..last + 1);
                node.deliver_append(metrics.term + 1, prev, &others, last);
            }
        }
        for write in writes {
            let result = node.runtime.run_until(write).expect("the call completes");
            assert!(result.is_err(), "round {round}: {result:?}");
        }
        // Re-elect this node.
        node.network.with(|state| state.sent.clear());
        node.raft.force_campaign().unwrap();
        node.runtime.run();
        let (kind, campaign) = node.network.with(|state| {
            let request = state.sent.iter().rev().find_map(|(_, message)| match message.body {
                Body::VoteRequest { kind, campaign, .. } => Some((kind, campaign)),
                _ => None,
            });
            request.expect("a vote request was sent")
        });
        node.grant_vote(kind, campaign);
        node.ack(node.metrics().last.index);
        let mut write = node.pending_writes(1).remove(0);
        node.ack(node.metrics().last.index);
        assert_matches!(node.runtime.run_until(write.as_mut()), Some(Ok(_)), "round {round}");
    }
}

// ---- concurrency ----

/// camunda/zeebe#8283, async-raft/async-raft#76.
///
/// A new leader applied its first entries, built a snapshot or wrote to disk for seconds on the loop that
/// sends heartbeats. It was deposed, and the next leader fared no better. Here none of these blocks the
/// worker.
#[test]
fn busy_stores_do_not_delay_heartbeats() {
    for busy in ["state machine", "log"] {
        let node = Node::leader_of_three(Config::default());
        match busy {
            "log" => node.log.with(|state| state.hang_at_append = true),
            _ => node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs)),
        }
        let mut writes = node.pending_writes(2);
        node.ack(node.metrics().last.index);
        let is_heartbeat = |body: &Body<U64>| matches!(body, Body::Heartbeat { .. });
        for round in 0..20 {
            let before = node.sent(is_heartbeat);
            node.runtime.advance(Duration::from_millis(Config::default().heartbeat_interval_ms()));
            node.runtime.run();
            assert_eq!(node.sent(is_heartbeat), before + 2, "the {busy} is busy, round {round}");
            // The worker still handles requests.
            node.deliver(3, node.metrics().term, Body::ReadRequest { read: round, by_lease: false });
        }
        assert_eq!(node.metrics().role, RoleName::Leader);
        node.log.release();
        node.state_machine.release();
        assert!(
            writes.iter_mut().all(|write| node.runtime.run_until(write.as_mut()).is_some_and(|w| w.is_ok()))
        );
    }
}

/// databendlabs/openraft (fix eed681d5), eBay/NuRaft#407, RedisLabs/redisraft#449.
///
/// A snapshot was installed while a batch of entries was being applied. The batch then finished on top of the
/// restored state, and the applied index moved back. Here the applier owns the state machine and makes one
/// call at a time.
#[test]
fn snapshot_install_waits_for_apply() {
    let node = Node::leader_of_three(Config::default());
    let metrics = node.metrics();
    node.state_machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let (term, first) = (metrics.term + 1, metrics.last.index + 1);
    node.deliver_append(term, metrics.last, &entries(term, first..first + 10), first + 9);
    let mut receiving = Box::pin(node.start_install(term, first + 20, 5_000));
    assert!(node.runtime.run_until(receiving.as_mut()).is_none(), "the state machine is busy");
    assert_eq!(node.state_machine.with(|state| state.sum), 0);
    node.state_machine.release();
    assert_eq!(node.runtime.run_until(receiving).expect("the call completes").installed, Some(first + 20));
    assert_eq!(
        node.state_machine.with(|state| state.batches.concat()),
        (first..first + 10).collect::<Vec<_>>()
    );
    let state = node.state_machine.with(|state| (state.sum, state.applied.last_applied));
    assert_eq!(state, (5_000, LogId::new(term, first + 20)));
    assert_eq!(node.metrics().applied, LogId::new(term, first + 20));
}

/// databendlabs/openraft#1960 (#1964).
///
/// Write completions went through a channel that keeps only the latest value. That value belonged to an
/// earlier term, so the leader's durable index never advanced. Here the id of the last completed write
/// implies all earlier ones.
#[test]
fn last_write_completion_implies_earlier_ones() {
    let node = Node::leader_of_three(Config::default());
    node.log.with(|state| state.hang_at_append = true);
    // The first append hangs, and the others queue up after it.
    let mut writes = node.pending_writes(3);
    node.log.release();
    node.runtime.run();
    let metrics = node.metrics();
    assert_eq!(metrics.stable, metrics.last.index);
    node.ack(metrics.last.index);
    assert!(writes.iter_mut().all(|write| node.runtime.run_until(write.as_mut()).is_some_and(|w| w.is_ok())));
}

/// hashicorp/raft#717.
///
/// The heartbeat thread saved a higher term after the store had been closed. Here a stopped node accepts no
/// messages and makes no further log calls.
#[test]
fn no_log_writes_after_shutdown() {
    let node = Node::leader_of_three(Config::default());
    let term = node.metrics().term;
    node.runtime.run_until(node.raft.shutdown()).expect("all tasks have ended");
    let calls = node.log.calls();
    let message = node
        .message(term + 5, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    let received = node.runtime.run_until(node.raft.receive(2, vec![message])).expect("the call completes");
    assert_eq!(received, Err(Fatal::Stopped));
    node.runtime.advance(Duration::from_mins(1));
    node.runtime.run();
    assert_eq!(node.log.calls(), calls);
    assert_eq!((node.runtime.tasks(), node.log.owners()), (0, 1), "the store was dropped");
}

/// hashicorp/raft#695 (#701).
///
/// One task read the term for a new entry, and another raised the term before the entry was stored. Here the
/// engine owns both, so an entry has the term in which this node led, and is stored before the higher term.
#[test]
fn write_racing_with_higher_term_keeps_its_term() {
    let node = Node::leader_of_three(Config::default());
    let (term, last) = (node.metrics().term, node.metrics().last.index);
    let before = node.log.calls().len();
    // Both are queued before the worker runs.
    let mut write: PendingWrite<'_> = Box::pin(node.raft.write(7));
    assert!(write.as_mut().now_or_never().is_none());
    let message = node
        .message(term + 1, Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 });
    let received = node.raft.receive(2, vec![message]).now_or_never().expect("the backlog has capacity");
    assert_eq!(received, Ok(()));
    node.runtime.run();
    let calls = node.log.calls().split_off(before);
    let entry = node.log.with(|state| state.entries.get(&(last + 1)).map(|entry| entry.log_id.term));
    // In either order, this node creates no entry of the higher term.
    assert!(entry.is_none_or(|entry| entry == term), "{calls:?}");
    assert_eq!(node.log.with(|state| state.hard_state.term), term + 1);
    let sent = |body: &Body<U64>| matches!(body, Body::Append { entries, .. } if !entries.is_empty());
    let of_later_term = node.network.with(|state| {
        state.sent.iter().filter(|(_, message)| message.term == term + 1 && sent(&message.body)).count()
    });
    assert_eq!(of_later_term, 0);
}

// ---- store failures and recovery ----

/// rabbitmq/ra#557 and #558, lavinmq/lavinmq#2151, tarantool/tarantool#12292.
///
/// A failed truncation was ignored, and the next entries were appended after the stale ones. Or a failed
/// fsync was retried and reported as successful. Here the first error of any log call stops the node, and no
/// later write is acknowledged.
#[test]
fn no_log_call_follows_an_error() {
    for failing in ["truncate", "append", "save_hard_state"] {
        let node = Node::leader_of_three(Config::default());
        let (term, last) = (node.metrics().term, node.metrics().last);
        let _appended = node.pending_writes(2);
        let others = entries(term + 1, last.index + 1..last.index + 2);
        let call = match failing {
            "truncate" => format!("truncate {}", last.index + 1),
            "append" => format!("append {}..{} commit {}", last.index + 1, last.index + 2, last.index),
            _ => format!("save_hard_state term {}", term + 1),
        };
        node.log.fail_at(&call);
        node.network.with(|state| state.sent.clear());
        node.deliver_append(term + 1, last, &others, last.index);
        assert_eq!(node.log.calls().last(), Some(&call));
        let is_acknowledgement =
            |body: &Body<U64>| matches!(body, Body::AppendResponse { result: AppendResult::Matched { .. } });
        assert_eq!(node.sent(is_acknowledgement), 0, "after a failure of {failing}");
        let reason = node.raft.metrics().latest().fatal.clone().expect("the node has stopped");
        assert_matches!(reason, Fatal::LogStorage(_), "{reason}");
        node.check_stopped(&reason);
        assert_eq!(node.log.calls().last(), Some(&call), "no call was retried");
    }
}

/// camunda/zeebe#10202 and #4451, RATIS-2056, rabbitmq/ra#562.
///
/// A node crashed between installing a snapshot and clearing its log, and kept a log that ended before the
/// snapshot, so its next entry left a gap. Here recovery resets the log to start after the snapshot. If the
/// state is ahead of the log for any other reason, or the log starts after the state, data is lost and the
/// node does not start.
#[test]
fn short_log_is_reset_to_snapshot_or_rejected() {
    let start = |log: &FakeLog, applied: LogId, snapshot: Option<LogId>| {
        let state_machine = FakeStateMachine::default();
        state_machine.with(|state| {
            state.applied.last_applied = applied;
            let meta = |last| SnapshotMeta {
                last,
                time: Default::default(),
                membership: MembershipAt::default(),
                size_bytes: Some(8),
            };
            state.snapshot = snapshot.map(|last| (meta(last), 7));
        });
        let (runtime, network) = (FakeRuntime::new(), FakeNetwork::default());
        let starting =
            Raft::start(1, Config::default(), runtime.clone(), network, log.clone(), state_machine);
        runtime.run_until(starting).expect("the start completes").map(|raft| {
            let message = |entries, prev, commit| Message {
                recipient: recipient_of(&raft),
                ..Message::new(5, Body::Append { prev, entries, commit })
            };
            let next = entries(5, applied.index + 1..applied.index + 3);
            let receive = raft.receive(2, vec![message(next, applied, applied.index)]);
            runtime.run_until(receive).unwrap().unwrap();
            runtime.run();
            raft.metrics().latest().last
        })
    };
    let log_to = |last: u64, purged: LogId| {
        let log = FakeLog::default();
        log.add(&entries(3, purged.index + 1..last + 1));
        log.with(|state| {
            state.purged = purged;
            state.hard_state = HardState { term: 3, voted_for: None, commit: 0, ..HardState::default() };
        });
        log
    };
    let end = LogId::new(3, 65);
    let log = log_to(50, LogId::ZERO);
    assert_eq!(start(&log, end, Some(end)).map_err(|error| error.to_string()), Ok(LogId::new(5, 67)));
    assert_eq!(log.with(|state| state.purged), end);
    assert_eq!(log.with(|state| state.entries.keys().copied().collect::<Vec<_>>()), [66, 67]);
    let is_corrupt = |result: Result<LogId, StartError>| matches!(result, Err(StartError::Damaged(_)));
    assert!(
        is_corrupt(start(&log_to(50, LogId::ZERO), end, None)),
        "65 entries were applied, 15 of them are lost"
    );
    assert!(is_corrupt(start(&log_to(50, LogId::ZERO), end, Some(LogId::new(3, 40)))));
    assert!(is_corrupt(start(&log_to(90, LogId::new(3, 70)), end, Some(end))), "66 to 70 are lost");
}

/// dgraph-io/dgraph#2707, tikv/tikv#2341, RedisLabs/raft#162.
///
/// A peer received a whole snapshot and then went silent. The end of the transfer was never reported, and the
/// leader stayed in the snapshot state forever. Here a transfer times out whatever the peer and the network
/// do, and is then restarted.
#[test]
fn unacknowledged_snapshot_transfer_is_restarted() {
    for reads_snapshots in [false, true] {
        let config = Config {
            log_keep_entries: 0,
            tuning: Tuning {
                log_hold_entries_max: 0,
                snapshot_progress_timeout_ms: 1_000,
                snapshot_install_timeout_ms: 2_000,
                ..Tuning::default()
            },
            ..Config::default()
        };
        let node = Node::leader_of_three(config);
        node.network.with(|state| state.reads_snapshots = reads_snapshots);
        node.runtime.run_until(node.raft.snapshot()).unwrap().unwrap();
        let term = node.metrics().term;
        let conflict =
            Body::AppendResponse { result: AppendResult::Conflict { rejected: 1, hint: LogId::ZERO } };
        let latest_round = || {
            let heartbeats = node.network.with(|state| {
                let of = |body: &Body<U64>| match body {
                    Body::Heartbeat { round, .. } => Some(*round),
                    _ => None,
                };
                state.sent.iter().filter_map(|(_, message)| of(&message.body)).max()
            });
            heartbeats.expect("a leader sends heartbeats")
        };
        let mut transfers = 0;
        let mut previous = ProgressName::Probe;
        for _ in 0..200 {
            // Node 3 is alive, and has an empty log.
            node.deliver(
                3,
                term,
                Body::HeartbeatResponse {
                    round: latest_round(),
                    promise_ms: 0,
                    election_timeout_ms: 0,
                    log_time: None,
                },
            );
            node.deliver(3, term, conflict.clone());
            let current = node.metrics().peers[&3].progress;
            transfers += usize::from(previous != current && current == ProgressName::Snapshot);
            previous = current;
            node.runtime.advance(Duration::from_millis(90));
            node.runtime.run();
        }
        assert!(3 <= transfers, "{transfers} transfers were started");
    }
}
