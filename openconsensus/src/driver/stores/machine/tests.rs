//! Tests of the state machine's queue and calls, with in-memory stores.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::oneshot;

use super::*;
use crate::config::{Config, Tuning};
use crate::driver::fakes::{
    FakeLog, FakeNetwork, FakeRuntime, FakeStateMachine, Fault, SnapshotFault, entries, shared,
};
use crate::driver::shared::incoming::Incoming;
use crate::driver::shared::task::spawn;
use crate::driver::shared::throttle::Priority;
use crate::driver::snapshot::Transfer;
use crate::driver::snapshot::source::Source;
use crate::driver::write::queue::tests::poll_each;
use crate::driver::write::responders::tests::appended;
use crate::driver::write::responders::{Responders, ResponseHandle};
use crate::driver::{Event, Shared, snapshot};
use crate::engine::{Apply, Input, SnapshotId};
use crate::error::WriteError;
use crate::message::{InstallSnapshot, SnapshotMeta, SnapshotPart};
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::storage::AppliedState;
use crate::sync::lock;
use crate::testing::U64;
use crate::types::{Index, MembershipAt, Recipient};

struct Fixture {
    runtime: FakeRuntime,
    log: FakeLog,
    state_machine: FakeStateMachine,
    network: FakeNetwork,
    shared: Arc<Shared<U64>>,
    machine: Arc<Mutex<Option<Machine<U64>>>>,
}

impl Fixture {
    fn new(config: Config) -> Self {
        let runtime = FakeRuntime::new();
        let (shared, _guard) = shared(&runtime, config);
        let fixture = Self {
            runtime,
            log: FakeLog::default(),
            state_machine: FakeStateMachine::default(),
            network: FakeNetwork::default(),
            shared,
            machine: Arc::default(),
        };
        let applier = Applier {
            is_row_check_due: false,
            first_flush: None,
            last_build: None,
            state_machine: fixture.state_machine.clone(),
            reader: fixture.log.clone(),
            applied: AppliedState::default(),
            sessions: None,
            runtime: fixture.runtime.clone(),
            shared: fixture.shared.clone(),
        };
        *lock(&fixture.machine) = Some(Machine::new(applier));
        let (machine, shared) = (fixture.machine.clone(), fixture.shared.clone());
        // A minimal substitute for the worker.
        let visits = poll_fn(move |cx| {
            let Some(machine) = &mut *lock(&machine) else { return Poll::Ready(Ok(())) };
            let mut end = machine.poll(cx.waker());
            loop {
                if let Some(Applied { last, .. }) = end.map_err(|error| *error)? {
                    assert!(shared.inbox.push(Event::input(Input::Applied { last })).is_ok());
                }
                if !machine.can_start() {
                    return Poll::Pending;
                }
                end = machine.start(
                    cx.waker(),
                    shared.clock.now(),
                    shared.config().tuning.apply_entries_max,
                    true,
                    &mut Yields::default(),
                );
            }
        });
        spawn(&fixture.runtime, &fixture.shared, visits);
        fixture
    }

    fn push(&self, work: Work<U64>) {
        lock(&self.machine).as_mut().unwrap().push(work);
    }

    fn push_entries(&self, committed: Committed<U64>) {
        lock(&self.machine).as_mut().unwrap().push_entries(committed);
    }

    /// Queues in-memory entries of term 1, and returns a response handle for each.
    fn apply(&self, range: Range<Index>) -> Vec<ResponseHandle<U64>> {
        let (responders, handles) = appended(LogId::new(1, range.start), (range.end - range.start) as usize);
        let apply = Apply { entries: entries(1, range.clone()), range };
        self.push_entries(Committed { apply, responders, keeps_unclaimed: false });
        handles
    }

    fn reported(&self) -> Vec<String> {
        let describe = |event| match event {
            Event::Input(input) => match *input {
                Input::Applied { last } => format!("applied {last}"),
                Input::SnapshotInstalled { id, installed } => format!("installed {} {installed}", id.0),
                Input::SnapshotBuilt { meta, .. } => format!("built {}", meta.last),
                Input::SnapshotBuildFailed { error, .. } => format!("not built: {error}"),
                Input::SnapshotUnreadable { last, .. } => {
                    format!("unreadable {:?}", last.map(|last| last.to_string()))
                }
                Input::SnapshotSent { response, .. } => {
                    format!("sent {:?}", response.and_then(|response| response.installed))
                }
                other => format!("{other:?}"),
            },
            _ => "something else".to_owned(),
        };
        let mut events = Vec::new();
        self.shared.inbox.take_now(&mut events);
        let mut reported = Vec::new();
        for event in events {
            if let Event::CheckLog(reply) = event {
                reply.send(()).unwrap();
                self.runtime.run();
                reported.extend(self.reported());
            } else {
                reported.push(describe(event));
            }
        }
        reported
    }

    fn install(&self, data: SnapshotStream, size_bytes: Option<u64>) -> oneshot::Sender<()> {
        let (sender, cancel) = oneshot::channel();
        let meta = SnapshotMeta {
            last: LogId::new(3, 9),
            time: Default::default(),
            membership: MembershipAt::default(),
            size_bytes,
        };
        let (recipient, part) = (Recipient::default(), SnapshotPart::default());
        let snapshot = InstallSnapshot { recipient, term: 3, leader: 2, meta, part };
        let (incoming, installing) = Incoming::new(&snapshot, data, AsyncRuntime::now(&self.runtime));
        self.push(Work::InstallSnapshot { id: SnapshotId(7), snapshot, incoming, installing, cancel });
        self.runtime.run();
        sender
    }
}

fn eight_bytes() -> SnapshotStream {
    snapshot_stream(futures::stream::iter([Ok(Bytes::copy_from_slice(&500_u64.to_be_bytes()))]))
}

#[test]
fn entries_are_applied_in_order_with_responses() {
    let fixture = Fixture::new(Config::default());
    let mut first = fixture.apply(1..3);
    let mut second = fixture.apply(3..4);
    fixture.runtime.run();
    assert_eq!(poll_each(&mut first), [Some(Ok(1)), Some(Ok(3))]);
    assert_eq!(poll_each(&mut second), [Some(Ok(6))]);
    assert_eq!(fixture.reported(), ["applied 3(t1)"]);
    // Both ranges were merged into one call.
    assert_eq!(fixture.state_machine.with(|state| state.batches.clone()), [vec![1, 2, 3]]);
}

#[test]
fn apply_respects_batch_limit() {
    let fixture = Fixture::new(Config {
        tuning: Tuning { apply_entries_max: 2, ..Tuning::default() },
        ..Config::default()
    });
    let mut handles = fixture.apply(1..6);
    handles.extend(fixture.apply(6..7));
    fixture.runtime.run();
    assert!(poll_each(&mut handles).iter().all(|outcome| matches!(outcome, Some(Ok(_)))));
    assert_eq!(
        fixture.state_machine.with(|state| state.batches.clone()),
        [vec![1, 2], vec![3, 4], vec![5, 6]]
    );
}

#[test]
fn evicted_entries_are_read_from_the_log() {
    let fixture = Fixture::new(Config::default());
    fixture.log.add(&entries(1, 1..9));
    for (in_memory, range) in [(Entries::empty(), 1..5), (entries(1, 5..7), 5..7), (Entries::empty(), 7..9)] {
        let apply = Apply { entries: in_memory, range };
        fixture.push_entries(Committed { apply, responders: Responders::new(), keeps_unclaimed: false });
    }
    fixture.runtime.run();
    let batches = fixture.state_machine.with(|state| state.batches.concat());
    assert_eq!(batches, [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn missing_committed_entry_stops_node() {
    let fixture = Fixture::new(Config::default());
    fixture.log.add(&entries(1, 1..9));
    fixture.log.with(|state| state.hole = Some(3));
    fixture.push_entries(Committed {
        apply: Apply { entries: Entries::empty(), range: 1..7 },
        responders: Responders::new(),
        keeps_unclaimed: false,
    });
    fixture.runtime.run();
    let fatal = fixture.shared.fatal().unwrap().to_string();
    assert!(fatal.contains("entry 3 is committed"), "{fatal}");
}

#[test]
fn apply_faults_stop_node_with_unknown_outcome() {
    let cases = [
        (Fault::Error, " while: applying entries 1 to 2 (if this recurs, restart with"),
        (Fault::Wrong, "apply returned 1 responses for the 2 commands"),
        (Fault::Panic, "the node panicked: a bug in apply while: applying entries 1 to 2 ("),
    ];
    for (fault, expected) in cases {
        let fixture = Fixture::new(Config::default());
        fixture.state_machine.with(|state| state.apply_fault = Some(fault));
        let mut handles = fixture.apply(1..3);
        fixture.runtime.run();
        let fatal = fixture.shared.fatal().unwrap().to_string();
        assert!(fatal.contains(expected), "{fatal}");
        let unknown = |index| Some(Err(WriteError::Unknown { log_id: LogId::new(1, index) }));
        assert_eq!(poll_each(&mut handles), [unknown(1), unknown(2)]);
    }
}

#[test]
fn close_fails_queued_writes() {
    let fixture = Fixture::new(Config::default());
    let mut handles = fixture.apply(1..2);
    let machine = lock(&fixture.machine).take().unwrap();
    fixture.runtime.run_until(machine.close(None)).unwrap();
    fixture.runtime.run();
    assert_eq!(poll_each(&mut handles), [Some(Err(WriteError::Unknown { log_id: LogId::new(1, 1) }))]);
    fixture.runtime.run_until(fixture.shared.tasks.ended()).unwrap();
}

#[test]
fn snapshot_captures_state_at_its_queue_position() {
    let fixture = Fixture::new(Config::default());
    drop(fixture.apply(1..3));
    let (_cancel, cancelled) = oneshot::channel();
    fixture.push(Work::BuildSnapshot { id: SnapshotId(1), cancel: cancelled });
    drop(fixture.apply(3..4));
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["applied 2(t1)", "built 2(t1)", "applied 3(t1)"]);
    assert_eq!(fixture.state_machine.with(|state| state.snapshot.clone()).unwrap().1, 3);
}

#[test]
fn entries_apply_on_top_of_installed_snapshot() {
    let fixture = Fixture::new(Config::default());
    let _cancel = fixture.install(eight_bytes(), Some(8));
    assert_eq!(fixture.reported(), ["installed 7 true"]);
    let apply = Apply { entries: entries(3, 10..11), range: 10..11 };
    fixture.push_entries(Committed { apply, responders: Responders::new(), keeps_unclaimed: false });
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["applied 10(t3)"]);
    assert_eq!(fixture.state_machine.with(|state| state.sum), 510);
}

#[test]
fn broken_stalled_or_cancelled_install_is_not_fatal() {
    let broken = futures::stream::iter([Ok(Bytes::from_static(b"1234")), Err(io::Error::other("cut"))]);
    let fixture = Fixture::new(Config::default());
    let _cancel = fixture.install(snapshot_stream(broken), Some(8));
    assert_eq!(fixture.reported(), ["installed 7 false"]);

    let fixture = Fixture::new(Config {
        tuning: Tuning { snapshot_progress_timeout_ms: 100, ..Tuning::default() },
        ..Config::default()
    });
    let _cancel = fixture.install(snapshot_stream(futures::stream::pending()), None);
    assert!(fixture.reported().is_empty());
    fixture.runtime.advance(Duration::from_millis(100));
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["installed 7 false"]);

    let fixture = Fixture::new(Config::default());
    let cancel = fixture.install(snapshot_stream(futures::stream::pending()), None);
    drop(cancel);
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["installed 7 false"]);
    assert_eq!(fixture.shared.fatal(), None);
    assert_eq!(fixture.state_machine.with(|state| state.applied.last_applied), LogId::ZERO);
}

#[test]
fn failed_install_of_intact_stream_stops_node() {
    let fixture = Fixture::new(Config::default());
    fixture.state_machine.with(|state| state.install_fault = Some(Fault::Error));
    let _cancel = fixture.install(eight_bytes(), Some(8));
    let fatal = fixture.shared.fatal().unwrap().to_string();
    assert!(fatal.contains(" while: installing a snapshot"), "{fatal}");
}

#[test]
fn ignored_stream_error_stops_node() {
    let fixture = Fixture::new(Config::default());
    fixture.state_machine.with(|state| state.install_fault = Some(Fault::Wrong));
    let broken = eight_bytes().chain(futures::stream::iter([Err(io::Error::other("cut"))]));
    let _cancel = fixture.install(snapshot_stream(broken), None);
    let fatal = fixture.shared.fatal().unwrap().to_string();
    assert!(fatal.contains("whose stream had ended in one"), "{fatal}");
}

/// Sends the snapshot of a state machine that has applied two entries.
fn send(fixture: &Fixture) -> oneshot::Sender<()> {
    let (sender, cancel) = oneshot::channel();
    let (id, recipient) = (SnapshotId(2), Recipient::default());
    let transfer = Transfer {
        id,
        peer: 3,
        node: (),
        priority: Priority::VOTER,
        term: 1,
        recipient,
        source: Source::Current,
        cancel,
    };
    let network = Arc::new(fixture.network.clone());
    spawn(&fixture.runtime, &fixture.shared, snapshot::send(transfer, network, fixture.shared.clone()));
    fixture.runtime.run();
    // Forward the request, as the worker would.
    let mut events = Vec::new();
    fixture.shared.inbox.take_now(&mut events);
    let Some(Event::OpenSnapshot(reader, user)) = events.pop() else {
        panic!("expected a request to open the snapshot")
    };
    fixture.push(Work::OpenSnapshot(reader, user));
    fixture.runtime.run();
    sender
}

fn fixture_with_snapshot() -> Fixture {
    let fixture = Fixture::new(Config {
        tuning: Tuning {
            snapshot_progress_timeout_ms: 100,
            snapshot_install_timeout_ms: 1000,
            ..Tuning::default()
        },
        ..Config::default()
    });
    drop(fixture.apply(1..3));
    let (_cancel, cancelled) = oneshot::channel();
    fixture.push(Work::BuildSnapshot { id: SnapshotId(1), cancel: cancelled });
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["applied 2(t1)", "built 2(t1)"]);
    fixture
}

#[test]
fn sent_snapshot_reports_response() {
    let fixture = fixture_with_snapshot();
    fixture.network.with(|state| (state.reads_snapshots, state.responds_to_snapshots) = (true, true));
    let _cancel = send(&fixture);
    assert_eq!(fixture.reported(), ["sent Some(2)"]);
}

#[test]
fn missing_snapshot_is_reported_as_unreadable() {
    let fixture = Fixture::new(Config::default());
    let _cancel = send(&fixture);
    assert_eq!(fixture.reported(), ["unreadable None"]);
}

/// Stopping the leader would not help: the next one may have the same corrupt disk image.
#[test]
fn unreadable_snapshot_is_not_fatal() {
    for (fault, expected) in [
        (SnapshotFault::Open, "unreadable None"),
        (SnapshotFault::Read, r#"unreadable Some("2(t1)")"#),
        (SnapshotFault::Truncated, r#"unreadable Some("2(t1)")"#),
    ] {
        let fixture = fixture_with_snapshot();
        // The peer reads everything and reports success, which must not hide the read error.
        fixture.network.with(|state| (state.reads_snapshots, state.responds_to_snapshots) = (true, true));
        fixture.state_machine.with(|state| state.snapshot_fault = Some(fault));
        let _cancel = send(&fixture);
        assert_eq!(fixture.reported(), [expected]);
        assert_eq!(fixture.shared.fatal(), None);
    }
}

#[test]
fn failed_build_is_not_fatal() {
    let fixture = Fixture::new(Config::default());
    drop(fixture.apply(1..3));
    fixture.state_machine.with(|state| state.build_fault = Some(Fault::Error));
    let (_cancel, cancelled) = oneshot::channel();
    fixture.push(Work::BuildSnapshot { id: SnapshotId(1), cancel: cancelled });
    drop(fixture.apply(3..4));
    fixture.runtime.run();
    let reported = fixture.reported();
    assert_eq!([&reported[0], &reported[2]], ["applied 2(t1)", "applied 3(t1)"]);
    assert!(reported[1].starts_with("not built: "), "{reported:?}");
    assert_eq!(fixture.shared.fatal(), None);
}

/// The state machine blames the snapshot, so the leader must send it again.
#[test]
fn corrupt_incoming_snapshot_is_not_fatal() {
    let fixture = Fixture::new(Config::default());
    fixture.state_machine.with(|state| state.install_fault = Some(Fault::Corrupt));
    let _cancel = fixture.install(eight_bytes(), Some(8));
    assert_eq!(fixture.reported(), ["installed 7 false"]);
    assert_eq!(fixture.shared.fatal(), None);
    assert_eq!(fixture.state_machine.with(|state| state.applied.last_applied), LogId::ZERO);
}

/// A follower that stopped would be restarted, receive the whole snapshot again and stop again, and the
/// cluster would lack a voter meanwhile.
#[test]
fn full_disk_during_install_is_not_fatal() {
    let fixture = Fixture::new(Config::default());
    fixture.state_machine.with(|state| state.install_fault = Some(Fault::Full));
    let _cancel = fixture.install(eight_bytes(), Some(8));
    assert_eq!(fixture.reported(), ["installed 7 false"]);
    assert_eq!(fixture.shared.fatal(), None);
    // Space has been freed.
    fixture.state_machine.with(|state| state.install_fault = None);
    let _cancel = fixture.install(eight_bytes(), Some(8));
    assert_eq!(fixture.reported(), ["installed 7 true"]);
}

#[test]
fn stalled_transfer_fails_after_progress_timeout() {
    let fixture = fixture_with_snapshot();
    let _cancel = send(&fixture);
    fixture.runtime.advance(Duration::from_millis(99));
    fixture.runtime.run();
    assert!(fixture.reported().is_empty());
    fixture.runtime.advance(Duration::from_millis(1));
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["sent None"]);
}

#[test]
fn install_fails_if_peer_ignores_probes_after_install_timeout() {
    let fixture = fixture_with_snapshot();
    fixture.network.with(|state| state.reads_snapshots = true);
    let _cancel = send(&fixture);
    // The install timeout, then all but 1 ms of the progress timeout.
    for ms in [999, 1, 99] {
        fixture.runtime.advance(Duration::from_millis(ms));
        fixture.runtime.run();
        assert!(fixture.reported().is_empty());
    }
    fixture.runtime.advance(Duration::from_millis(1));
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["sent None"]);
}

#[test]
fn cancelled_transfer_is_reported() {
    let fixture = fixture_with_snapshot();
    let cancel = send(&fixture);
    drop(cancel);
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["sent None"]);
}

#[test]
fn install_waits_indefinitely_for_permit() {
    let tuning = Tuning { snapshots_max: 1, snapshot_progress_timeout_ms: 100, ..Tuning::default() };
    let fixture = Fixture::new(Config { tuning, ..Config::default() });
    let other = fixture.shared.throttle.installing.acquire(5, Priority::VOTER, tuning).now_or_never();
    let _cancel = fixture.install(eight_bytes(), Some(8));
    fixture.runtime.advance(Duration::from_secs(9));
    fixture.runtime.run();
    assert!(fixture.reported().is_empty());
    drop(other);
    fixture.runtime.run();
    assert_eq!(fixture.reported(), ["installed 7 true"]);
}
