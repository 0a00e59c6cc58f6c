//! Tests of `RequestNetwork` in virtual time.

use std::io;
use std::time::Duration;

use anyerror::AnyError;
use futures::channel::oneshot;

use super::call::Call;
use super::delivery::backoff;
use super::late::{LATE_CALLS_MAX, LateCalls};
use super::*;
use crate::codec::CommandGuard;
use crate::driver::fakes::{FakeRuntime, entries};
use crate::message::Body;
use crate::network::panics::{Contained, contain};
use crate::testing::U64;
use crate::types::LogId;

/// A transport whose requests the test completes.
#[derive(Clone, Default)]
struct Requests(Arc<Mutex<Vec<Request>>>);

struct Request {
    peer: u64,
    /// `h5` is the heartbeat of round 5; `a5` is an append that follows entry 5.
    messages: Vec<String>,
    end: oneshot::Sender<Result<(), NetworkError>>,
}

impl RequestTransport<U64> for Requests {
    async fn deliver(&self, peer: u64, _node: &(), messages: Vec<Message<U64>>) -> Result<(), NetworkError> {
        let name = |message: &Message<U64>| match &message.body {
            Body::Heartbeat { round, .. } => format!("h{round}"),
            Body::Append { prev, .. } => format!("a{}", prev.index),
            other => format!("{other:?}"),
        };
        let (end, ended) = oneshot::channel();
        let messages = messages.iter().map(name).collect();
        lock(&self.0).push(Request { peer, messages, end });
        ended.await.expect("a request completes or is dropped")
    }

    async fn deliver_snapshot(
        &self,
        _peer: u64,
        _node: &(),
        request: InstallSnapshot<U64>,
        _data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        Ok(InstallSnapshotResponse { term: request.term, installed: None, received: None })
    }

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        None
    }
}

struct Fixture {
    runtime: FakeRuntime,
    requests: Requests,
    reports: Arc<Mutex<Vec<u64>>>,
    network: RequestNetwork<U64, FakeRuntime, Requests>,
}

impl Fixture {
    fn new(limits: RequestNetworkLimits) -> Self {
        let (runtime, requests, reports) =
            (FakeRuntime::new(), Requests::default(), Arc::<Mutex<Vec<u64>>>::default());
        let network = RequestNetwork::new(runtime.clone(), requests.clone(), limits);
        let reported = reports.clone();
        network.report_to(move |peer| lock(&reported).push(peer));
        Self { runtime, requests, reports, network }
    }

    fn send(&self, messages: impl IntoIterator<Item = Message<U64>>) {
        self.network.send(2, Some(&()), messages.into_iter().collect());
        self.runtime.run();
    }

    /// The requests in flight, oldest first.
    fn in_flight(&self) -> Vec<Vec<String>> {
        lock(&self.requests.0).iter().map(|request| request.messages.clone()).collect()
    }

    fn complete_first(&self, result: Result<(), NetworkError>) {
        let request = lock(&self.requests.0).remove(0);
        assert_eq!(request.peer, 2);
        drop(request.end.send(result));
        self.runtime.run();
    }

    fn advance(&self, ms: u64) {
        self.runtime.advance(Duration::from_millis(ms));
        self.runtime.run();
    }
}

fn heartbeat(round: u64) -> Message<U64> {
    Message::new(1, Body::Heartbeat { round, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 })
}

fn append(prev: u64) -> Message<U64> {
    let entries = entries(1, prev + 1..prev + 2);
    Message::new(1, Body::Append { prev: LogId::new(1, prev), entries, commit: 0 })
}

fn unreachable() -> Result<(), NetworkError> {
    Err(NetworkError::Unreachable(AnyError::new(&io::Error::other("down"))))
}

#[test]
fn queued_messages_are_batched_in_order() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.send([append(1)]);
    fixture.send([append(2)]);
    fixture.send([append(3), append(4)]);
    assert_eq!(fixture.in_flight(), [["a1"]]);
    fixture.complete_first(Ok(()));
    assert_eq!(fixture.in_flight(), [["a2", "a3", "a4"]]);
}

#[test]
fn small_messages_overtake_bulk_data() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.send([append(1), heartbeat(1), append(2)]);
    assert_eq!(fixture.in_flight(), [vec!["h1"], vec!["a1", "a2"]]);
    fixture.complete_first(Ok(()));
    fixture.send([heartbeat(2), append(3)]);
    assert_eq!(fixture.in_flight(), [vec!["a1", "a2"], vec!["h2"]]);
}

#[test]
fn request_respects_byte_limit_but_has_one_message() {
    let one = append(1).size_bytes();
    let limits = RequestNetworkLimits { request_bytes_max: 2 * one, ..RequestNetworkLimits::default() };
    let fixture = Fixture::new(limits);
    fixture.send((1..6).map(append));
    assert_eq!(fixture.in_flight(), [["a1", "a2"]]);
    fixture.complete_first(Ok(()));
    assert_eq!(fixture.in_flight(), [["a3", "a4"]]);
    let fixture =
        Fixture::new(RequestNetworkLimits { request_bytes_max: 1, ..RequestNetworkLimits::default() });
    fixture.send((1..3).map(append));
    assert_eq!(fixture.in_flight(), [["a1"]]);
}

#[test]
fn a_full_queue_drops_messages() {
    let one = append(1).size_bytes();
    let limits = RequestNetworkLimits { queue_bytes_max: 2 * one, ..RequestNetworkLimits::default() };
    let fixture = Fixture::new(limits);
    fixture.send([append(1)]);
    fixture.send((2..9).map(append));
    fixture.complete_first(Ok(()));
    assert_eq!(fixture.in_flight(), [["a2", "a3"]]);
    fixture.complete_first(Ok(()));
    assert!(fixture.in_flight().is_empty());
}

#[test]
fn failures_are_reported_and_back_off_exponentially() {
    let limits =
        RequestNetworkLimits { backoff_ms_min: 100, backoff_ms_max: 400, ..RequestNetworkLimits::default() };
    let fixture = Fixture::new(limits.clone());
    fixture.send([heartbeat(0)]);
    for (failures, longest) in [(1, 100), (2, 200), (3, 400), (4, 400)] {
        fixture.complete_first(unreachable());
        assert_eq!(lock(&fixture.reports).len(), failures);
        assert_eq!(fixture.network.failure(2), unreachable().err());
        fixture.send([heartbeat(7)]);
        fixture.advance(longest / 2 - 1);
        assert!(fixture.in_flight().is_empty(), "retried too early after {failures} failures");
        fixture.advance(longest / 2 + 1);
        assert_eq!(fixture.in_flight(), [["h7"]], "retried too late after {failures} failures");
    }
    fixture.complete_first(Ok(()));
    assert_eq!(fixture.network.failure(2), None);
    fixture.send([heartbeat(8)]);
    fixture.complete_first(unreachable());
    fixture.send([heartbeat(9)]);
    fixture.advance(100);
    assert_eq!(fixture.in_flight(), [["h9"]], "a success resets the backoff");
    let pauses: std::collections::BTreeSet<_> =
        (0..10).map(|random: u64| backoff(&limits, 1, random << 60)).collect();
    assert_eq!(pauses.len(), 10, "the backoff has jitter");
}

#[test]
fn a_failure_after_a_success_causes_no_backoff_and_is_reported_only_if_it_loses_entries() {
    for (message, reports) in [(heartbeat as fn(u64) -> _, 0), (append, 1)] {
        let fixture = Fixture::new(RequestNetworkLimits::default());
        for result in [Ok(()), unreachable()] {
            fixture.send([message(1)]);
            fixture.complete_first(result);
        }
        assert_eq!(
            (lock(&fixture.reports).len(), fixture.network.failure(2)),
            (reports, unreachable().err())
        );
        fixture.send([message(1)]);
        fixture.complete_first(unreachable());
        fixture.send([message(1)]);
        assert_eq!((lock(&fixture.reports).len(), fixture.in_flight().len()), (reports + 1, 0));
    }
}

#[test]
fn hung_request_times_out() {
    let fixture =
        Fixture::new(RequestNetworkLimits { request_timeout_ms: 50, ..RequestNetworkLimits::default() });
    fixture.runtime.fire_next_timer_early();
    fixture.send([heartbeat(1)]);
    fixture.advance(49);
    assert!(lock(&fixture.reports).is_empty());
    fixture.advance(1);
    assert_eq!(*lock(&fixture.reports), [2]);
}

#[test]
fn late_calls_are_bounded_and_the_oldest_gets_the_whole_timeout() {
    let (mut late, start, timeout) =
        (LateCalls::<U64>::default(), crate::testing::start(), Duration::from_secs(5));
    let ends = Vec::from_iter((0..40).map(|ms| {
        let (end, ended) = oneshot::channel();
        let call = Call::new(
            start + Duration::from_millis(ms),
            (),
            64,
            Contained::begin(2, || Box::pin(async { ended.await.unwrap() })),
        );
        late.push(call.began, call, Duration::ZERO);
        end
    }));
    assert_eq!(ends.iter().filter(|end| !end.is_canceled()).count(), LATE_CALLS_MAX);
    assert_eq!(late.expire(start + timeout / 2, timeout), Some(start + timeout));
    late.expire(start + timeout, timeout);
    assert!(ends[0].is_canceled() && !ends[39].is_canceled());
}

/// The timeouts of a long outage at which a lane cancels a late call.
fn cancellations(is_connected: bool) -> Vec<u32> {
    let (mut late, start) = (LateCalls::<U64>::default(), crate::testing::start());
    late.push(
        start,
        Call::new(start, (), 64, Contained::begin(2, || Box::pin(std::future::pending()))),
        Duration::ZERO,
    );
    late.on_return(is_connected);
    (1..=1000).filter(|_| late.on_timeout(start).is_some()).collect()
}

#[test]
fn a_pause_prolongs_an_outage_by_at_most_a_quarter() {
    for [before, after] in cancellations(true).array_windows() {
        assert!(after - before <= (before / 4).clamp(2, 32), "{before}, {after}");
    }
}

#[test]
fn a_connect_gets_a_pause_within_ten_times_its_length_and_at_once_if_it_is_expected() {
    let ends_at = |is_connected, length| {
        cancellations(is_connected).windows(2).find(|pair| length <= pair[1] - pair[0]).unwrap()[1]
    };
    for length in 1..=32 {
        assert!(ends_at(true, length) <= 10 * length, "{length}");
    }
    assert_eq!(ends_at(false, 8), 2 + 8);
}

#[test]
fn non_member_is_reached_at_remembered_address() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.network.send(2, None, vec![heartbeat(1)]);
    fixture.runtime.run();
    assert!(fixture.in_flight().is_empty());
    fixture.network.remember(2, ());
    fixture.network.send(2, None, vec![heartbeat(2)]);
    fixture.runtime.run();
    assert_eq!(fixture.in_flight(), [["h2"]]);
}

#[test]
fn copies_of_appends_are_dropped_while_the_originals_wait_for_the_same_address() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.network.remember(2, ());
    fixture.send([append(1)]);
    fixture.send([append(2)]);
    fixture.network.send(2, None, vec![append(2), heartbeat(1)]);
    fixture.runtime.run();
    assert_eq!(fixture.in_flight(), [["a1"], ["h1"]]);
}

#[test]
fn dropping_the_network_ends_its_tasks() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.send([heartbeat(1), append(1)]);
    // One task is backing off, one has a request in flight, and one expires addresses.
    fixture.complete_first(unreachable());
    assert_eq!(fixture.runtime.tasks(), 3);
    drop(fixture.network);
    fixture.runtime.run();
    assert_eq!(fixture.runtime.tasks(), 0);
}

#[test]
fn idle_lanes_end_their_tasks_and_start_again() {
    let fixture = Fixture::new(RequestNetworkLimits::default());
    fixture.send([heartbeat(1), append(1)]);
    fixture.complete_first(unreachable());
    fixture.complete_first(Ok(()));
    fixture.advance(10_000);
    fixture.advance(60_000);
    assert_eq!(fixture.runtime.tasks(), 0);
    fixture.send([heartbeat(2)]);
    assert_eq!(fixture.in_flight(), [["h2"]]);
}

#[test]
fn panics_outside_calls_end_no_task() {
    struct Panicking(Arc<Mutex<Vec<&'static str>>>);
    impl Panicking {
        fn fail(&self, method: &'static str) -> ! {
            lock(&self.0).push(method);
            panic!("a bug in {method}")
        }
    }
    impl RequestTransport<U64> for Panicking {
        async fn deliver(&self, _: u64, _: &(), _: Vec<Message<U64>>) -> Result<(), NetworkError> {
            self.fail("deliver")
        }
        async fn deliver_snapshot(
            &self,
            _: u64,
            _: &(),
            _: InstallSnapshot<U64>,
            _: SnapshotStream,
        ) -> Result<InstallSnapshotResponse, NetworkError> {
            self.fail("deliver_snapshot")
        }
        fn forget(&self, _: u64, _: &()) {
            self.fail("forget")
        }
        fn message_bytes_max(&self) -> Option<u64> {
            if lock(&self.0).is_empty() { self.fail("message_bytes_max") } else { None }
        }

        fn command_guard(&self) -> Option<CommandGuard<U64>> {
            None
        }
    }
    let (runtime, calls) = (FakeRuntime::new(), Arc::<Mutex<Vec<_>>>::default());
    let network =
        RequestNetwork::new(runtime.clone(), Panicking(calls.clone()), RequestNetworkLimits::default());
    network.report_to(|_| panic!("a bug in the callback"));
    for round in 0..3 {
        // As the node does.
        let _ = contain(2, || network.send(2, Some(&()), vec![heartbeat(round)]));
        for _ in 0..4 {
            runtime.run();
            runtime.advance(Duration::from_secs(10));
        }
    }
    assert_eq!(*lock(&calls), ["message_bytes_max", "deliver", "forget", "deliver", "forget"]);
}
