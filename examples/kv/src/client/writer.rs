//! `Writer`: batches the commands of many callers on one stream.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::OptionFuture;
use openconsensus::SessionWrite;
use openconsensus_service::client::Target;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Client, ClientError, Command, Response, generated};
use crate::proto;
use crate::proto::failure::Kind;

/// Maximum requests in flight. Commands that arrive meanwhile form the next batch, so batching needs no timer.
const REQUESTS_MAX: usize = 2;

/// Maximum commands in a request.
const COMMANDS_MAX: usize = 1024;

/// Maximum bytes in a request, unless it has a single command.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// Maximum queued commands. Further callers wait.
const QUEUE_COMMANDS_MAX: usize = 16_384;

/// Batches the commands of concurrent callers on one stream to the leader, which amortizes the cost of a request. A
/// single sequential caller gains nothing over [`Client`].
///
/// Each command is a separate write with its own outcome. Clones share the stream. Needs a tokio runtime.
#[derive(Clone, Debug)]
pub struct Writer {
    client: Client,
    queue: mpsc::Sender<Queued>,
}

impl Client {
    /// A writer that shares the connections of this client. Connects when the first command is written.
    pub fn writer(&self) -> Writer {
        let (queue, commands) = mpsc::channel(QUEUE_COMMANDS_MAX);
        // The task ends when the last clone of the writer is dropped.
        tokio::spawn(Task { client: self.clone(), commands, next: Vec::new() }.run());
        Writer { client: self.clone(), queue }
    }
}

impl Writer {
    /// As [`Client::apply`].
    ///
    /// # Errors
    ///
    /// As [`Client::apply`].
    pub async fn apply(&self, command: Command) -> Result<Response, ClientError> {
        let deadline = Instant::now() + self.client.timeout();
        let session = self.client.session().await?;
        let write = session.begin();
        let (responder, result) = oneshot::channel();
        let queued = Queued { command: command.clone(), write: write.name(), responder };
        let through_stream = async {
            self.queue.send(queued).await.ok()?;
            result.await.ok()
        };
        let result = tokio::time::timeout(self.client.attempt_timeout(), through_stream).await;
        let is_in_doubt = match result {
            Ok(Some(Ok(response))) => return Ok(response),
            Ok(Some(Err(NotApplied))) => false,
            Ok(None) | Err(_) => true,
        };
        // Retry the command as a unary call, which finds the leader, retries until the deadline, and returns an error
        // that is specific to this command.
        let unary = Client::from(self.client.until(deadline));
        let command = proto::Command::from(command);
        let applied = match unary.timeout() {
            Duration::ZERO => {
                Err(ClientError::Unavailable { waited_ms: 0, last: "no response in time".into() })
            }
            _ => unary.apply_numbered(write, &command).await,
        };
        match applied {
            Ok(Some(mut responses)) => {
                responses.pop().ok_or_else(|| ClientError::Failed("the response is empty".into()))
            }
            // Neither result says whether the attempt on the stream was applied.
            Ok(None) if is_in_doubt => Err(ClientError::Unknown { reason: "the session has expired".into() }),
            Err(error) if is_in_doubt => Err(ClientError::Unknown { reason: error.to_string() }),
            Ok(None) => {
                let responses =
                    Client::from(self.client.until(deadline)).apply_in_session(vec![command], false).await;
                responses.map(|mut responses| responses.remove(0))
            }
            Err(error) => Err(error),
        }
    }
}

/// A command that waits to be sent.
#[derive(Debug)]
struct Queued {
    command: Command,
    write: SessionWrite,
    responder: Responder,
}

/// Delivers the result to the caller. Dropping it means that the outcome is unknown.
type Responder = oneshot::Sender<Result<Response, NotApplied>>;

/// The command was not applied, possibly because of another command in its request.
#[derive(Clone, Copy, Debug)]
struct NotApplied;

/// Owns the stream.
struct Task {
    client: Client,
    commands: mpsc::Receiver<Queued>,
    /// Commands that were dequeued but not yet sent.
    next: Vec<Queued>,
}

/// An open stream. Each request gets one response, in order.
struct OpenStream {
    address: String,
    since: Instant,
    requests: mpsc::Sender<proto::ApplyRequest>,
    responses: Streaming<proto::ApplyResponse>,
    in_flight: VecDeque<InFlight>,
}

/// The send time of a request, and the callers of its commands.
struct InFlight {
    since: Instant,
    waiting: Vec<Responder>,
}

enum Event {
    Queued(usize),
    /// The oldest request has exceeded the attempt timeout.
    TimedOut,
    Response(Result<Option<proto::ApplyResponse>, tonic::Status>),
}

impl Task {
    /// Opens a stream when there are commands to send, and reopens it after it ends.
    async fn run(mut self) {
        while !self.next.is_empty() || 0 < self.commands.recv_many(&mut self.next, COMMANDS_MAX).await {
            match self.open().await {
                Some(open) => self.drive(open).await,
                None => report_not_applied(self.next.drain(..).map(|queued| queued.responder)),
            }
        }
    }

    /// Returns `None` if no stream could be opened, in which case nothing was sent.
    async fn open(&self) -> Option<OpenStream> {
        let address = self.client.address_for(Target::Leader)?;
        let opening = async {
            let mut node = generated(self.client.stub(&address, Target::Leader).await.ok()?);
            let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
            let responses = node.apply_stream(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
            Some((requests, responses))
        };
        let opened = tokio::time::timeout(self.client.options().connect_timeout, opening).await;
        let Ok(Some((requests, responses))) = opened else {
            self.client.avoid(&address);
            return None;
        };
        Some(OpenStream { address, since: Instant::now(), requests, responses, in_flight: VecDeque::new() })
    }

    /// Sends batches until the stream breaks, its node is not the leader, or all writers are dropped.
    async fn drive(&mut self, mut open: OpenStream) {
        let mut is_usable = true;
        loop {
            is_usable &= !self.client.is_old(open.since);
            if is_usable && open.in_flight.len() < REQUESTS_MAX && !self.next.is_empty() {
                let (request, waiting) = self.next_request();
                if !waiting.is_empty() {
                    open.in_flight.push_back(InFlight { since: Instant::now(), waiting });
                    // The channel has capacity for all requests in flight. A closed stream is detected below.
                    let _ = open.requests.try_send(request);
                }
                continue;
            }
            let may_take = is_usable && self.next.is_empty() && open.in_flight.len() < REQUESTS_MAX;
            let oldest = open.in_flight.front().map(|request| request.since);
            if !may_take && oldest.is_none() {
                return;
            }
            let timeout = self.client.attempt_timeout();
            let timed_out = OptionFuture::from(oldest.map(|since| tokio::time::sleep_until(since + timeout)));
            // The responses are polled even with nothing in flight, to detect a closed stream at once.
            let taken =
                OptionFuture::from(may_take.then(|| self.commands.recv_many(&mut self.next, COMMANDS_MAX)));
            let event = tokio::select! {
                biased;
                response = open.responses.message() => Event::Response(response),
                Some(count) = taken => Event::Queued(count),
                Some(()) = timed_out => Event::TimedOut,
            };
            match event {
                Event::Queued(0) if open.in_flight.is_empty() => return,
                // All writers are dropped: only wait for the remaining responses.
                Event::Queued(0) => is_usable = false,
                Event::Queued(_) => {}
                Event::Response(Ok(Some(response))) => is_usable &= self.handle_response(&mut open, response),
                // The outcome of the requests in flight is unknown.
                Event::Response(Ok(None) | Err(_)) | Event::TimedOut => {
                    return self.client.avoid(&open.address);
                }
            }
        }
    }

    /// Builds a request from as many commands of one session as fit. Skips those whose caller has gone.
    fn next_request(&mut self) -> (proto::ApplyRequest, Vec<Responder>) {
        let session = self.next.first().map(|first| first.write.session);
        let mut bytes = 0;
        let fitting = self.next.iter().take_while(|queued| {
            bytes += queued.command.size_bytes();
            bytes <= REQUEST_BYTES_MAX && Some(queued.write.session) == session
        });
        let count = fitting.count().max(1);
        let wanted = self.next.drain(..count).filter(|queued| !queued.responder.is_closed());
        let mut request = proto::ApplyRequest::default();
        let mut responders = Vec::new();
        for Queued { command, write, responder } in wanted {
            let session = request.session.get_or_insert_with(|| write.into());
            session.oldest_open = session.oldest_open.max(write.oldest_open);
            request.numbers.push(write.number);
            request.commands.push(command.into());
            responders.push(responder);
        }
        (request, responders)
    }

    /// Delivers the response to the oldest request. Returns whether the stream is still usable.
    fn handle_response(&self, open: &mut OpenStream, mut batch: proto::ApplyResponse) -> bool {
        let Some(InFlight { waiting, .. }) = open.in_flight.pop_front() else { return false };
        if let Some(failure) = proto::Answer::take_failure(&mut batch) {
            if failure.kind() != Kind::Unknown {
                report_not_applied(waiting);
            }
            match failure.leader_address {
                Some(leader) if leader != open.address => self.client.remember_leader(&leader),
                Some(_) | None => self.client.avoid(&open.address),
            }
            return false;
        }
        self.client.remember_leader(&open.address);
        if batch.responses.len() != waiting.len() {
            return false;
        }
        for (responder, response) in waiting.into_iter().zip(batch.responses) {
            // The caller may have timed out.
            let _ = Response::try_from(response).map(|response| responder.send(Ok(response)));
        }
        true
    }
}

fn report_not_applied(waiting: impl IntoIterator<Item = Responder>) {
    for responder in waiting {
        let _ = responder.send(Err(NotApplied));
    }
}
