//! `Delivery`: the task that turns the queue of one lane into calls.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use anyerror::AnyError;

use crate::message::Message;
use crate::network::NetworkError;
use crate::network::panics::{Contained, contain};
use crate::sync::clock::Timer;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::RequestNetworkLimits;
use super::call::Call;
use super::lane::{Key, Kind, Lane};
use super::lanes::{Batch, Capacity, Position, Progress, Shared};
use super::late::LateCalls;
use super::timeout::Timeout;
use super::window::{BYTES_MIN, Window};

/// A lane without messages for this long is removed. Its peer may have left the cluster.
pub(super) const IDLE_MAX: Duration = Duration::from_mins(1);

/// How often a message that cannot be split must fail, between smaller ones that arrive, to count as too
/// large.
const OVERSIZED_FAILURES: u32 = 3;

/// Small batches of bulk data get `round trip / CALL_INTERVAL` calls in flight, and at least one. More calls
/// would cost CPU time and save little latency.
const CALL_INTERVAL: Duration = Duration::from_micros(500);

/// A batch of this size gains nothing from growing.
const FULL_BATCH_BYTES: u64 = 256 << 10;

/// A late call is spared for twice the time of the network's first call, and at most for this long.
const CONNECT_MAX: Duration = Duration::from_millis(1500);

pub(super) struct Delivery<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    key: Key<C::NodeId>,
    capacity: Capacity,
    id: u64,
    next_number: u64,
    /// The calls that the lane waits for, oldest first.
    calls: VecDeque<Call<C>>,
    late: LateCalls<C>,
    progress: Arc<Mutex<Progress>>,
    timeout: Timeout,
    window: Window,
    /// The number of consecutive failures, without a stray error (see [`Window`]).
    failures: u32,
    /// The size of a message that exceeds the window, and how often it has failed.
    oversized: (u64, u32),
    backoff_until: Option<Instant>,
}

enum Event<C: TypeConfig> {
    /// The oldest call has returned.
    Returned(Result<(), NetworkError>),
    ReturnedLate(Call<C>, Result<(), NetworkError>),
    Taken(C::Node, Vec<Message<C>>),
    OutageEnded(Instant),
    CancelBefore(Instant),
    Deadline,
    Closed,
}

impl<C: TypeConfig> Delivery<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, key: Key<C::NodeId>) -> Self {
        Self {
            key,
            capacity: shared.carrier.capacity(),
            // 32 bits keep each call small, and are enough for the few lanes between two nodes.
            id: (shared.executor.random_bits() as u32).into(),
            next_number: 0,
            calls: VecDeque::new(),
            late: LateCalls::default(),
            progress: Arc::new(Mutex::new(Progress { at: shared.executor.now(), next_number: 0 })),
            timeout: Timeout::new(key.kind),
            window: Window::new(),
            failures: 0,
            oversized: (0, 0),
            backoff_until: None,
            shared,
        }
    }

    /// Runs until the lane is idle or the network is dropped.
    pub(super) async fn run(mut self) {
        let clock = self.shared.executor.clone();
        let mut timer = Timer::new(clock.clone());
        loop {
            let now = clock.now();
            let own = self.deadline().unwrap_or(now + IDLE_MAX);
            let deadline = self.late.expire(now, self.request_timeout()).map_or(own, |late| late.min(own));
            let next = poll_fn(|cx| match self.poll_event(cx) {
                Some(event) => Poll::Ready(event),
                None => timer.poll_reached(deadline, cx).map(|()| Event::Deadline),
            });
            match (next.await, clock.now()) {
                (Event::Returned(Ok(())), now) => {
                    let call = self.calls.pop_front().expect("a call has returned");
                    self.on_response(now, &call);
                }
                (Event::Returned(Err(error)), now) => self.on_error(now, error),
                (Event::ReturnedLate(call, Ok(())), now) => self.on_response(now, &call),
                // It has counted as a failure already, but its error says more.
                (Event::ReturnedLate(_, Err(error)), now) => {
                    self.update_lane(|lane| lane.failure = lane.failure.as_ref().map(|_| (now, error)));
                }
                (Event::Taken(node, messages), now) => self.call(now, node, messages),
                (Event::OutageEnded(at), _) => {
                    self.calls.iter_mut().for_each(|call| call.is_suspect |= call.began < at);
                    self.timeout.reset();
                }
                (Event::CancelBefore(time), _) => self.late.cancel_before(time),
                (Event::Deadline, now) if now < self.deadline().unwrap_or(own) => {}
                (Event::Deadline, now) if !self.calls.is_empty() => self.on_timeout(now),
                (Event::Deadline, _) => {
                    if self.backoff_until.take().is_none() && self.remove_if_empty() {
                        return;
                    }
                }
                (Event::Closed, _) => return,
            }
        }
    }

    /// When the oldest call is late, or the backoff ends.
    fn deadline(&self) -> Option<Instant> {
        let progress = lock(&self.progress).at;
        self.calls.front().map(|call| call.began.max(progress) + self.timeout_of(call)).or(self.backoff_until)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Option<Event<C>> {
        let clock = &*self.shared.executor;
        if let Some((call, result)) = self.late.poll(clock, cx) {
            return Some(Event::ReturnedLate(call, result));
        }
        self.calls.iter_mut().for_each(|call| call.poll(clock, cx));
        if let Some(result) = self.calls.front_mut().and_then(Call::take_result) {
            return Some(Event::Returned(result));
        }
        let lanes = &mut lock(&self.shared.routes).lanes;
        // Small calls wait for no disk, so they show the distance best.
        let round_trip = [Kind::Small, self.key.kind]
            .iter()
            .filter_map(|kind| lanes.get(&Key { kind: *kind, ..self.key })?.round_trip)
            .min();
        let Some(lane) = lanes.get_mut(&self.key) else { return Some(Event::Closed) };
        lane.task = Some(cx.waker().clone());
        if let Some(at) = lane.outage_end.take() {
            return Some(Event::OutageEnded(at));
        }
        if let Some(time) = lane.cancel_before.take() {
            return Some(Event::CancelBefore(time));
        }
        self.take(lane, round_trip).map(|messages| Event::Taken(lane.node.clone(), messages))
    }

    /// The messages of the next call, if one may begin.
    fn take(&self, lane: &mut Lane<C>, round_trip: Option<Duration>) -> Option<Vec<Message<C>>> {
        let (next, window) = (lane.next_bytes()?, self.window.bytes());
        let free = window.min(self.shared.limits.request_bytes_max).saturating_sub(self.bytes_in_flight());
        let should_grow = self.key.kind == Kind::Bulk
            && lane.bytes() < FULL_BATCH_BYTES.min(self.capacity.batch_bytes_max)
            && round_trip.is_some_and(|time| time < CALL_INTERVAL * (self.calls.len() as u32 + 1));
        let may_begin = if self.calls.is_empty() {
            self.backoff_until.is_none()
        } else {
            self.calls.len() < self.capacity.calls_max
                && !should_grow
                && lock(&self.progress).next_number == self.next_number
                && self.failures == 0
                && next <= free
        };
        may_begin.then(|| {
            let bytes_max = free.min(self.capacity.batch_bytes_max);
            if window.min(self.capacity.append_bytes_max) < next {
                lane.split_next(bytes_max);
            }
            lane.take(bytes_max)
        })
    }

    fn call(&mut self, now: Instant, node: C::Node, messages: Vec<Message<C>>) {
        let bytes = messages.iter().map(Message::size_bytes).sum();
        let position =
            Position { lane: self.id, number: self.next_number, preceding: self.calls.len() as u64 };
        self.next_number += 1;
        let (receiver, progress) = (self.shared.receiver(), self.progress.clone());
        let batch = Batch { peer: self.key.peer, node: node.clone(), position, messages, receiver, progress };
        let carried =
            self.shared.contacts.during(self.key.peer, &node, self.shared.carrier.clone().carry(batch));
        self.calls.push_back(Call::new(
            now,
            node,
            bytes,
            Contained::begin(self.key.peer, || Box::pin(carried)),
        ));
        let load_bytes = self.bytes_in_flight();
        self.calls.iter_mut().for_each(|call| call.load_bytes = call.load_bytes.max(load_bytes));
    }

    fn on_response(&mut self, now: Instant, call: &Call<C>) {
        // A response after the timeout may show a pause, and not the link's latency. So it at most doubles
        // the timeout.
        let latency = call.elapsed.min(call.waited.unwrap_or_else(|| self.timeout_of(call)));
        // If another call has succeeded meanwhile, only this one was slow.
        if call.waited.is_none() || 0 < self.failures {
            self.timeout.on_response(call.load_bytes, latency);
        }
        self.update_lane(|lane| lane.on_response(now, &call.node, call.elapsed));
        self.shared.connect_time.get_or_init(|| call.elapsed);
        self.late.on_return(true);
        self.shared.on_return(now, None);
        // Batches of small messages differ in size only by chance.
        let bytes = if self.key.kind == Kind::Bulk { call.bytes } else { call.bytes.max(BYTES_MIN) };
        self.window.on_response(bytes, call.load_bytes, call.elapsed, self.request_timeout());
        if (1..=call.bytes).contains(&self.oversized.0) {
            self.oversized = (0, 0);
            self.update_lane(|lane| lane.oversized = None);
        }
        // Bulk data also fails for its size.
        if 0 < std::mem::take(&mut self.failures) && self.key.kind != Kind::Bulk {
            self.shared.end_outage(self.key, now);
        }
    }

    fn on_error(&mut self, now: Instant, error: NetworkError) {
        self.shared.on_return(now, Some(&error));
        let is_stray = self.note_failure(now, error, self.calls[0].bytes);
        // The later calls wait for this one at the peer.
        self.calls.clear();
        self.late.on_return(false);
        // A report makes the leader send its entries again, which it must if they were in this lane.
        if !is_stray || self.key.kind == Kind::Bulk {
            self.report();
        }
        if !is_stray {
            self.failures = self.failures.saturating_add(1);
            let random = self.shared.executor.random_bits() as u64;
            self.backoff_until = Some(now + backoff(&self.shared.limits, self.failures, random));
        }
    }

    /// Stops waiting for all calls. The wait has served as the backoff.
    fn on_timeout(&mut self, now: Instant) {
        let Call { began, load_bytes, is_suspect, .. } = self.calls[0];
        let (waited, timeout) = (now - began, self.timeout_of(&self.calls[0]));
        self.timeout.on_expiry(load_bytes);
        let reason = format!("no response within {} ms", waited.as_millis());
        self.note_failure(now, NetworkError::Unreachable(AnyError::error(reason)), load_bytes);
        // Even one late call may mean an outage, in which the other lanes have lost calls too.
        self.failures = self.failures.saturating_add(1);
        self.free_connections(now, timeout);
        self.calls.drain(..).for_each(|call| self.late.push(now, call, timeout));
        // One late call has often arrived, and a report would make the leader send everything again.
        if 1 < self.failures && !is_suspect || self.request_timeout() <= waited {
            self.report();
        } else if BYTES_MIN < load_bytes {
            // The peer would reject the appends after the gap, and they would occupy a thin link.
            self.update_lane(Lane::discard_appends);
        }
    }

    /// Cancels the calls for which others may be waiting, when the oldest has had its `timeout`. See
    /// [`LateCalls`].
    fn free_connections(&mut self, now: Instant, timeout: Duration) {
        let began = self.calls[0].began;
        let scheduled = self.late.on_timeout(began);
        let connect_max =
            self.shared.connect_time.get().map_or(CONNECT_MAX, |time| CONNECT_MAX.min(2 * *time));
        let before = match self.key.kind {
            // Its timeouts double, which leaves the time to connect.
            Kind::Bulk => (1 < self.failures).then_some(began),
            Kind::Small | Kind::Response => scheduled,
        };
        if let Some((before, spared_from)) = before.zip(now.checked_sub(connect_max)) {
            self.shared.cancel_late_calls(self.key, before.min(spared_from));
        }
        // A transport that gets one call at a time often has one connection under a mutex. Waiting for a
        // second timeout would cause an election.
        if self.capacity.calls_max == 1 && self.failures == 1 && connect_max < timeout {
            self.calls.clear();
        }
    }

    /// Notes that the oldest call has failed or is late, perhaps because of `suspect_bytes`. Returns whether
    /// that is stray.
    fn note_failure(&mut self, now: Instant, error: NetworkError, suspect_bytes: u64) -> bool {
        let (peer, &Call { bytes, load_bytes, .. }) = (self.key.peer, &self.calls[0]);
        if self.failures == 0 {
            tracing::info!(name: "raft.network.failed", %peer, %error, "peer not reached");
            if self.window.bytes() < bytes {
                self.on_oversized(now, bytes, &error);
            }
        }
        self.update_lane(|lane| lane.failure = Some((now, error)));
        self.shared.contacts.note_failure(peer, &self.calls[0].node);
        self.window.on_failure(suspect_bytes, load_bytes)
    }

    /// Notes the failure of a message that cannot be split, just after a successful call.
    fn on_oversized(&mut self, now: Instant, bytes: u64, error: &NetworkError) {
        self.oversized = (bytes, self.oversized.1.saturating_add(1));
        let reason = format!(
            "a message of {bytes} bytes keeps failing while smaller ones arrive ({error}); raise the \
             transport's size limit or request_timeout_ms, or lower a ByteTransport's call_bytes_max"
        );
        if self.oversized.1 == OVERSIZED_FAILURES {
            tracing::warn!(name: "raft.network.oversized", peer = %self.key.peer, bytes, "{reason}");
        }
        if OVERSIZED_FAILURES <= self.oversized.1 {
            let error = NetworkError::Aborted(AnyError::error(reason));
            self.update_lane(|lane| lane.oversized = Some((now, error)));
        }
    }

    fn report(&self) {
        // A report would cause more copies for the return address, and so keep a healthy member unreachable
        // for good.
        if self.key.kind == Kind::Response && self.shared.better_address(self.key.peer).is_some() {
            return;
        }
        if let Some(receiver) = self.shared.receiver() {
            self.update_lane(Lane::discard_appends);
            // A report would also slow down the groups that use the working address.
            let (Key { peer, route, kind }, now) = (self.key, self.shared.executor.now());
            if kind == Kind::Response || lock(&self.shared.routes).detour(peer, route, now).is_none() {
                let _ = contain(self.key.peer, || receiver.report_unreachable(self.key.peer));
            }
        }
    }

    fn timeout_of(&self, call: &Call<C>) -> Duration {
        let derived = match self.shared.receiver().and_then(|receiver| receiver.election_timeout()) {
            Some(election_timeout) if call.is_suspect => self.timeout.shortest(election_timeout),
            Some(election_timeout) => self.timeout.of(call.load_bytes, election_timeout),
            None => Duration::MAX,
        };
        derived.min(self.request_timeout())
    }

    fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.limits.request_timeout_ms)
    }

    fn bytes_in_flight(&self) -> u64 {
        self.calls.iter().map(|call| call.bytes).sum()
    }

    fn update_lane(&self, update: impl FnOnce(&mut Lane<C>)) {
        if let Some(lane) = lock(&self.shared.routes).lanes.get_mut(&self.key) {
            update(lane);
        }
    }

    fn remove_if_empty(&self) -> bool {
        let (lanes, key) = (&mut lock(&self.shared.routes).lanes, self.key);
        lanes.get(&key).is_some_and(|lane| lane.next_bytes().is_none()) && lanes.remove(&key).is_some()
    }
}

/// The backoff after `failures` consecutive failures: it doubles each time, and `random` picks a point in its
/// upper half, so that peers that failed together do not retry together.
pub(super) fn backoff(limits: &RequestNetworkLimits, failures: u32, random: u64) -> Duration {
    let doubled = limits.backoff_ms_min.saturating_mul(1 << failures.saturating_sub(1).min(20));
    let longest = Duration::from_millis(doubled.min(limits.backoff_ms_max));
    let half = longest / 2;
    half + half.mul_f64((random >> 11) as f64 / (1_u64 << 53) as f64)
}
