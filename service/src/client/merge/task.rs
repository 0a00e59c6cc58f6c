//! The task that owns a merger's stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use openconsensus::SessionWrite;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::backlog::{Backlog, Room};
use super::{Responses, WriteProtocol};
use crate::client::errors::is_broken;
use crate::client::lease::Lease;
use crate::client::routing::{Outcome, Waiting};
use crate::client::{Connection, Safety, Target};
use crate::proto::failure::Kind;
use crate::proto::{Fallible, Session};

/// Maximum requests in flight. Commands that arrive meanwhile form the next request, so merging needs no
/// timer.
pub(super) const REQUESTS_MAX: usize = 2;

/// Maximum commands in a request.
const COMMANDS_MAX: usize = 1024;

/// Maximum queued commands, including those of cancelled calls. Further callers wait.
const QUEUED_MAX: usize = 16 * COMMANDS_MAX;

/// The stream is closed after this long without a write, or without a response that a caller waits for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A command that waits to be sent.
pub(super) struct Queued<P: WriteProtocol> {
    pub(super) command: P::Command,
    pub(super) write: SessionWrite,
    pub(super) responder: Responder<P>,
    /// Its [`round_trips`].
    pub(super) length: f64,
    /// When the call began, and how long it may take.
    pub(super) since: Instant,
    pub(super) timeout: Duration,
    /// Set by the task before it sends the command, or by a caller that stops waiting. The first to set it
    /// decides.
    pub(super) is_taken: Arc<AtomicBool>,
}

/// Delivers the result to the caller. Dropping it means that the outcome is unknown.
type Responder<P> = oneshot::Sender<Result<<P as WriteProtocol>::Output, NotApplied>>;

/// The command was not applied, possibly because of another command in its request.
#[derive(Clone, Copy, Debug)]
pub(super) enum NotApplied {
    Rejected,
    Busy,
    /// It was not sent, because its caller would time out.
    TooLate,
}

/// The fraction of a round trip that `command` takes when the requests are full.
pub(super) fn round_trips<P: WriteProtocol>(command: &P::Command) -> f64 {
    let of_bytes = P::size_bytes(command) as f64 / P::REQUEST_BYTES_MAX as f64;
    of_bytes.clamp(1.0 / COMMANDS_MAX as f64, 1.0) / REQUESTS_MAX as f64
}

/// Starts a task that sends the commands of the returned queue.
pub(super) fn spawn<P: WriteProtocol>(
    connection: Connection,
    backlog: Arc<Backlog>,
) -> mpsc::Sender<Queued<P>> {
    let (queue, commands) = mpsc::channel(QUEUED_MAX);
    tokio::spawn(Task { connection, backlog, commands, next: Vec::new() }.run());
    queue
}

struct Task<P: WriteProtocol> {
    connection: Connection,
    backlog: Arc<Backlog>,
    commands: mpsc::Receiver<Queued<P>>,
    /// Commands that were dequeued but not yet sent.
    next: Vec<Queued<P>>,
}

/// Each request gets one response, in order.
struct OpenStream<P: WriteProtocol> {
    lease: Lease,
    /// The leader to which the stream asks to be proxied.
    forward: Option<String>,
    since: Instant,
    requests: mpsc::Sender<P::Request>,
    responses: Responses<P::Response>,
    in_flight: VecDeque<Sent<P>>,
}

/// A request in flight.
struct Sent<P: WriteProtocol> {
    since: Instant,
    callers: Vec<Responder<P>>,
    /// The sum of its commands' [`round_trips`].
    length: f64,
    /// The commands and the length of the requests that were in flight before it.
    commands_ahead: usize,
    length_ahead: f64,
}

impl<P: WriteProtocol> Task<P> {
    /// Serves one stream. The callers that it leaves make unary calls, which find the leader, and later
    /// callers start another task.
    async fn run(mut self) {
        if let Some(open) = self.open().await {
            self.drive(open).await;
        }
        self.backlog.on_stream_closed();
        self.commands.close();
        while 0 < self.commands.recv_many(&mut self.next, COMMANDS_MAX).await {}
        report_not_applied::<P>(self.next.into_iter().map(|queued| queued.responder), NotApplied::Rejected);
    }

    async fn open(&self) -> Option<OpenStream<P>> {
        let address = self.connection.address_for(Target::Leader)?;
        let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
        let lease = self.connection.lease(&address, Target::Leader);
        let opening = async {
            let plan = self.connection.plan(Target::Leader, Safety::IdempotentWrite);
            let (node, forward) = match self.connection.open(&lease, plan).await? {
                Ok(opened) => opened,
                Err(status) => return Some(Err(status)),
            };
            let responses = tokio::select! {
                responses = P::stream(node, ReceiverStream::new(outgoing)) => responses,
                () = abandoned(&lease, forward.as_deref(), Instant::now()) => return None,
            };
            Some(responses.map(|responses| (responses, forward)))
        };
        // After this timeout, the callers make calls of their own.
        match timeout(self.connection.options().attempt_timeout, opening).await.ok()?? {
            Ok((responses, forward)) => {
                let (since, in_flight) = (Instant::now(), VecDeque::new());
                Some(OpenStream { lease, forward, since, requests, responses, in_flight })
            }
            Err(status) => {
                lease.report(failed(&status));
                None
            }
        }
    }

    /// Sends requests until the stream is idle or old, breaks, or leads to a node that the router leaves.
    async fn drive(&mut self, mut open: OpenStream<P>) {
        let mut is_usable = true;
        loop {
            is_usable &= !self.connection.is_old(open.since);
            let may_send = is_usable && open.in_flight.len() < REQUESTS_MAX;
            if may_send && !self.next.is_empty() {
                self.send_next(&mut open);
                continue;
            }
            let oldest = open.in_flight.front().map(|sent| sent.since);
            if oldest.is_none() && !is_usable {
                return;
            }
            tokio::select! {
                biased;
                // Polled even with nothing in flight, to detect a closed stream at once.
                response = open.responses.next() => match response {
                    Some(Ok(response)) => is_usable &= self.deliver(&mut open, response),
                    Some(Err(status)) => {
                        open.lease.report(failed(&status));
                        return;
                    }
                    None => return,
                },
                count = self.commands.recv_many(&mut self.next, COMMANDS_MAX), if may_send => is_usable = 0 < count,
                () = abandoned(&open.lease, open.forward.as_deref(), oldest.unwrap_or(open.since)), if oldest.is_some() => return,
                () = sleep(IDLE_TIMEOUT) => {
                    if open.in_flight.iter().flat_map(|sent| &sent.callers).all(Responder::<P>::is_closed) {
                        return;
                    }
                }
            }
        }
    }

    /// Fills `next` with commands whose callers will wait for a response.
    fn refill(&mut self, room: &Room) {
        let now = Instant::now();
        let is_useless = |queued: &Queued<P>| {
            queued.responder.is_closed() || room.is_too_late(now - queued.since, queued.timeout)
        };
        let useless = self.next.extract_if(.., |queued| is_useless(queued));
        report_not_applied::<P>(useless.map(|queued| queued.responder), NotApplied::TooLate);
        while self.next.len() < COMMANDS_MAX
            && let Ok(queued) = self.commands.try_recv()
        {
            if is_useless(&queued) {
                report_not_applied::<P>([queued.responder], NotApplied::TooLate);
            } else {
                self.next.push(queued);
            }
        }
    }

    /// Sends as many commands of one session as fit into a request. Skips those whose caller has gone.
    fn send_next(&mut self, open: &mut OpenStream<P>) {
        let room = self.backlog.room();
        self.refill(&room);
        let Some(first) = self.next.first().map(|queued| queued.write) else { return };
        let mut session = Session::from(first);
        let mut length = 0.0;
        let fitting = self.next.iter().take_while(|queued| {
            length += queued.length;
            length <= room.length && queued.write.session == first.session
        });
        let count = fitting.count().max(1);
        let (mut numbers, mut commands, mut responders) = (Vec::new(), Vec::new(), Vec::new());
        let mut length = 0.0;
        for queued in self.next.drain(..count) {
            if queued.responder.is_closed() || queued.is_taken.swap(true, Ordering::Relaxed) {
                continue;
            }
            session.oldest_open = session.oldest_open.max(queued.write.oldest_open);
            length += queued.length;
            numbers.push(queued.write.number);
            commands.push(queued.command);
            responders.push(queued.responder);
        }
        if responders.is_empty() {
            return;
        }
        // The channel has capacity for all requests in flight, so this fails only if the stream is closed.
        match open.requests.try_send(P::request(session, numbers, commands)) {
            Ok(()) => open.in_flight.push_back(Sent {
                since: Instant::now(),
                callers: responders,
                length,
                commands_ahead: open.in_flight.iter().map(|sent| sent.callers.len()).sum(),
                length_ahead: open.in_flight.iter().map(|sent| sent.length).sum(),
            }),
            Err(_) => report_not_applied::<P>(responders, NotApplied::Rejected),
        }
    }

    /// Delivers the response to the oldest request. Returns whether the stream is still usable.
    fn deliver(&self, open: &mut OpenStream<P>, mut response: P::Response) -> bool {
        let Some(sent) = open.in_flight.pop_front() else { return false };
        let waiting = sent.callers;
        let round_trip = sent.since.elapsed();
        self.backlog.on_response(round_trip);
        if let Some(failure) = response.take_failure() {
            let kind = failure.kind();
            if !matches!(kind, Kind::Unknown | Kind::Unspecified) {
                report_not_applied::<P>(
                    waiting,
                    if kind == Kind::Busy { NotApplied::Busy } else { NotApplied::Rejected },
                );
            }
            let is_usable = matches!(kind, Kind::Refused | Kind::TooLarge | Kind::SessionOver | Kind::Busy);
            open.lease.report(if is_usable {
                Outcome::Responded
            } else {
                Outcome::Rejected(failure.leader_address)
            });
            return is_usable;
        }
        open.lease.report(Outcome::Served);
        self.backlog.on_success(
            sent.commands_ahead + waiting.len(),
            sent.length_ahead + sent.length,
            round_trip,
        );
        let outputs = P::outputs(response);
        if outputs.len() != waiting.len() {
            return false;
        }
        for (responder, output) in waiting.into_iter().zip(outputs) {
            // The caller may have timed out.
            let _ = responder.send(Ok(output));
        }
        true
    }
}

async fn abandoned(lease: &Lease, forward: Option<&str>, since: Instant) {
    lease.abandoned(Waiting { is_small: true, ..lease.waiting(forward.map(str::to_owned), since) }).await;
}

fn failed(status: &Status) -> Outcome {
    if is_broken(status) { Outcome::Broken } else { Outcome::Rejected(None) }
}

fn report_not_applied<P: WriteProtocol>(waiting: impl IntoIterator<Item = Responder<P>>, why: NotApplied) {
    for responder in waiting {
        let _ = responder.send(Err(why));
    }
}
