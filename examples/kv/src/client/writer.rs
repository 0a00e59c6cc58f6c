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

/// So many requests are under way at a time. Commands that come meanwhile gather for the next one: that is where their
/// number comes from, no timer is waited for.
const REQUESTS_MAX: usize = 2;

/// A request has at most so many commands,
const COMMANDS_MAX: usize = 1024;

/// and about so many bytes.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// So many commands wait for a request at a time; then callers wait.
const QUEUE_COMMANDS_MAX: usize = 16_384;

/// Carries the commands of many callers over one stream to the leader: what costs most of a single write, its request,
/// is shared by all who write at the same time. For one caller that writes one command after the other it is as good as
/// the client.
///
/// Each command is a write of its own, with an outcome of its own. Clones share the stream. It needs a tokio runtime.
#[derive(Clone, Debug)]
pub struct Writer {
    client: Client,
    queue: mpsc::Sender<Queued>,
}

impl Client {
    /// A writer that shares the connections of this client. Connects when the first command is written.
    pub fn writer(&self) -> Writer {
        let (queue, commands) = mpsc::channel(QUEUE_COMMANDS_MAX);
        // It ends with the last clone of the writer.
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
        let (answer, answered) = oneshot::channel();
        let queued = Queued { command: command.clone(), write: write.name(), answer };
        let through_stream = async {
            self.queue.send(queued).await.ok()?;
            answered.await.ok()
        };
        let answered = tokio::time::timeout(self.client.attempt_timeout(), through_stream).await;
        let is_open = match answered {
            Ok(Some(Ok(response))) => return Ok(response),
            Ok(Some(Err(NothingHappened))) => false,
            Ok(None) | Err(_) => true,
        };
        // Alone it finds the leader, is sent again for as long as there is time, and learns its own fault.
        let alone = Client::from(self.client.until(deadline));
        let command = proto::Command::from(command);
        let applied = match alone.timeout() {
            Duration::ZERO => {
                Err(ClientError::Unavailable { waited_ms: 0, last: "no response in time".into() })
            }
            _ => alone.apply_numbered(write, &command).await,
        };
        match applied {
            Ok(Some(mut responses)) => {
                responses.pop().ok_or_else(|| ClientError::Failed("the response is empty".into()))
            }
            // None of them says what has become of the command in the stream.
            Ok(None) if is_open => Err(ClientError::Unknown { reason: "the session is over".into() }),
            Err(error) if is_open => Err(ClientError::Unknown { reason: error.to_string() }),
            Ok(None) => {
                let responses =
                    Client::from(self.client.until(deadline)).apply_in_session(vec![command], false).await;
                responses.map(|mut responses| responses.remove(0))
            }
            Err(error) => Err(error),
        }
    }
}

/// A command, and who waits for its outcome.
#[derive(Debug)]
struct Queued {
    command: Command,
    write: SessionWrite,
    answer: Answer,
}

/// Gets the response. Dropped, it says that nobody knows what became of the command.
type Answer = oneshot::Sender<Result<Response, NothingHappened>>;

/// Why a command has no response: it was not carried out, and others in its request may be the reason.
#[derive(Clone, Copy, Debug)]
struct NothingHappened;

/// Owns the stream.
struct Task {
    client: Client,
    commands: mpsc::Receiver<Queued>,
    /// Taken from the queue, and in no request yet.
    next: Vec<Queued>,
}

/// A stream that is open. Requests that were handed over have one answer each, in order.
struct Open {
    address: String,
    since: Instant,
    requests: mpsc::Sender<proto::ApplyRequest>,
    answers: Streaming<proto::ApplyResponse>,
    under_way: VecDeque<UnderWay>,
}

/// The callers whose commands are in one request, and when that was handed over.
struct UnderWay {
    since: Instant,
    waiting: Vec<Answer>,
}

/// What happens next.
enum Event {
    Queued(usize),
    /// The oldest request has waited as long as its callers do.
    Silent,
    Answered(Result<Option<proto::ApplyResponse>, tonic::Status>),
}

impl Task {
    /// Opens a stream when there is something to write, and another one when that is over.
    async fn run(mut self) {
        while !self.next.is_empty() || 0 < self.commands.recv_many(&mut self.next, COMMANDS_MAX).await {
            match self.open().await {
                Some(open) => self.carry(open).await,
                None => nothing_happened(self.next.drain(..).map(|queued| queued.answer)),
            }
        }
    }

    /// Nothing has been sent when there is no stream.
    async fn open(&self) -> Option<Open> {
        let address = self.client.address_for(Target::Leader)?;
        let opening = async {
            let mut node = generated(self.client.stub(&address, Target::Leader).await.ok()?);
            let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
            let answers = node.apply_stream(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
            Some((requests, answers))
        };
        let opened = tokio::time::timeout(self.client.options().connect_timeout, opening).await;
        let Ok(Some((requests, answers))) = opened else {
            self.client.avoid(&address);
            return None;
        };
        Some(Open { address, since: Instant::now(), requests, answers, under_way: VecDeque::new() })
    }

    /// Writes until the stream breaks, its node does not lead, or nobody is left who writes.
    async fn carry(&mut self, mut open: Open) {
        let mut is_good = true;
        loop {
            is_good &= !self.client.is_old(open.since);
            if is_good && open.under_way.len() < REQUESTS_MAX && !self.next.is_empty() {
                let (request, waiting) = self.next_request();
                if !waiting.is_empty() {
                    open.under_way.push_back(UnderWay { since: Instant::now(), waiting });
                    // Never full: it has room for all that may be under way. A stream that has ended says so below.
                    let _ = open.requests.try_send(request);
                }
                continue;
            }
            let may_take = is_good && self.next.is_empty() && open.under_way.len() < REQUESTS_MAX;
            let oldest = open.under_way.front().map(|request| request.since);
            if !may_take && oldest.is_none() {
                return;
            }
            let patience = self.client.attempt_timeout();
            let silent = OptionFuture::from(oldest.map(|since| tokio::time::sleep_until(since + patience)));
            // Polled while nothing is due too, so that the end of the stream is seen at once.
            let taken =
                OptionFuture::from(may_take.then(|| self.commands.recv_many(&mut self.next, COMMANDS_MAX)));
            let event = tokio::select! {
                biased;
                answer = open.answers.message() => Event::Answered(answer),
                Some(count) = taken => Event::Queued(count),
                Some(()) = silent => Event::Silent,
            };
            match event {
                Event::Queued(0) if open.under_way.is_empty() => return,
                // Nobody writes any more: only answers are due.
                Event::Queued(0) => is_good = false,
                Event::Queued(_) => {}
                Event::Answered(Ok(Some(answer))) => is_good &= self.take_answer(&mut open, answer),
                // Of what was under way nobody knows what became.
                Event::Answered(Ok(None) | Err(_)) | Event::Silent => {
                    return self.client.avoid(&open.address);
                }
            }
        }
    }

    /// As many commands of one session as fit into one request. Those that nobody waits for any more are left out.
    fn next_request(&mut self) -> (proto::ApplyRequest, Vec<Answer>) {
        let session = self.next.first().map(|first| first.write.session);
        let mut bytes = 0;
        let fitting = self.next.iter().take_while(|queued| {
            bytes += queued.command.size_bytes();
            bytes <= REQUEST_BYTES_MAX && Some(queued.write.session) == session
        });
        let count = fitting.count().max(1);
        let wanted = self.next.drain(..count).filter(|queued| !queued.answer.is_closed());
        let mut request = proto::ApplyRequest::default();
        let mut answers = Vec::new();
        for Queued { command, write, answer } in wanted {
            let session = request.session.get_or_insert_with(|| write.into());
            session.oldest_open = session.oldest_open.max(write.oldest_open);
            request.numbers.push(write.number);
            request.commands.push(command.into());
            answers.push(answer);
        }
        (request, answers)
    }

    /// Whether the stream can be used further.
    fn take_answer(&self, open: &mut Open, mut answer: proto::ApplyResponse) -> bool {
        let Some(UnderWay { waiting, .. }) = open.under_way.pop_front() else { return false };
        if let Some(failure) = proto::Answer::take_failure(&mut answer) {
            if failure.kind() != Kind::Unknown {
                nothing_happened(waiting);
            }
            match failure.leader_address {
                Some(leader) if leader != open.address => self.client.remember_leader(&leader),
                Some(_) | None => self.client.avoid(&open.address),
            }
            return false;
        }
        self.client.remember_leader(&open.address);
        if answer.responses.len() != waiting.len() {
            return false;
        }
        for (answer, response) in waiting.into_iter().zip(answer.responses) {
            // Nobody may be waiting any more.
            let _ = Response::try_from(response).map(|response| answer.send(Ok(response)));
        }
        true
    }
}

fn nothing_happened(waiting: impl IntoIterator<Item = Answer>) {
    for answer in waiting {
        let _ = answer.send(Err(NothingHappened));
    }
}
