//! Matches the engine's replies to their callers, and defers those to reads until their index is applied.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use tracing::Span;
use tracing::field::Empty;

use crate::driver::shared::event::{Reader, Request};
use crate::driver::write::responders::{Responders, count_commands};
use crate::engine::driving::pending::write_error;
use crate::engine::{Input, Reply, RequestId};
use crate::error::{ReadError, WriteError};
use crate::monitoring::metrics::{Recorder, record};
use crate::runtime::SnapshotStream;
use crate::types::{Index, LogId, TypeConfig};

/// The reads of one visit, which share one engine request.
pub(super) struct Readers<C: TypeConfig> {
    pub(super) readers: Vec<Reader<C>>,
    /// When the first was issued.
    pub(super) since: Instant,
    /// Whether they accept a lease read.
    pub(super) by_lease: bool,
}

/// The callers of one engine request.
pub(super) enum Requester<C: TypeConfig> {
    /// A batch of writes, and when the first was queued.
    Write(Responders<C>, Instant),
    Read(Readers<C>),
    /// An administrative request, or a leader's request to install a snapshot.
    Other {
        reply: oneshot::Sender<Reply<C>>,
        data: Option<SnapshotStream>,
        span: Span,
    },
}

/// Writes that were appended as consecutive entries, starting at `first`.
pub(super) struct Appended<C: TypeConfig> {
    pub(super) first: LogId,
    pub(super) responders: Responders<C>,
    /// When the first was queued.
    pub(super) since: Instant,
}

impl<C: TypeConfig> Appended<C> {
    pub(super) fn last_index(&self) -> Index {
        self.first.index + count_commands(&self.responders) - 1
    }
}

/// The requests that await a reply from the engine, and the reads that await the state machine.
pub(super) struct Requests<C: TypeConfig> {
    node: C::NodeId,
    last: RequestId,
    /// Sorted by request id.
    requesters: VecDeque<(RequestId, Requester<C>)>,
    /// Confirmed reads, each with its read index and deadline. They are served in FIFO order.
    readers: VecDeque<(Index, Instant, Readers<C>)>,
    /// `Freshness::Entry` reads, each with its index and deadline.
    entry_readers: Vec<(Index, Instant, Reader<C>)>,
    /// Replies to administrative requests, until [`release_replies`](Self::release_replies).
    replies: Vec<(oneshot::Sender<Reply<C>>, Reply<C>)>,
    /// The applied index.
    applied: Index,
}

impl<C: TypeConfig> Requests<C> {
    pub(super) fn new(node: C::NodeId, applied: Index) -> Self {
        Self {
            node,
            last: RequestId(0),
            requesters: VecDeque::new(),
            readers: VecDeque::new(),
            entry_readers: Vec::new(),
            replies: Vec::new(),
            applied,
        }
    }

    pub(super) fn shrink(&mut self) {
        self.requesters.shrink_to_fit();
        self.readers.shrink_to_fit();
        self.entry_readers.shrink_to_fit();
    }

    /// Whether no caller waits for the engine or for an index.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.requesters.is_empty() && self.readers.is_empty() && self.entry_readers.is_empty()
    }

    /// How many commands wait for the leader's response.
    pub(super) fn forwarded_commands(&self) -> u64 {
        let commands = |(_, requester): &(_, Requester<C>)| match requester {
            Requester::Write(responders, _) => count_commands(responders),
            Requester::Read(_) | Requester::Other { .. } => 0,
        };
        self.requesters.iter().map(commands).sum()
    }

    /// When the oldest write and the oldest read began.
    pub(super) fn oldest(&self, read_timeout: Duration) -> (Option<Instant>, Option<Instant>) {
        let requesters = || self.requesters.iter().map(|(_, requester)| requester);
        let write =
            requesters().find_map(|it| if let Requester::Write(_, since) = it { Some(*since) } else { None });
        let read = requesters()
            .find_map(|it| if let Requester::Read(batch) = it { Some(batch.since) } else { None });
        let confirmed = self.readers.front().map(|(.., batch)| batch.since);
        let entry =
            self.entry_readers.first().and_then(|(_, deadline, _)| deadline.checked_sub(read_timeout));
        (write, [read, confirmed, entry].into_iter().flatten().min())
    }

    /// Registers a request and returns its id.
    pub(super) fn add(&mut self, requester: Requester<C>) -> RequestId {
        self.last.0 += 1;
        self.requesters.push_back((self.last, requester));
        self.last
    }

    /// Registers a request, and returns its engine input with the id filled in.
    pub(super) fn input(&mut self, request: Request<C>) -> Input<C> {
        let Request { mut input, data, reply } = request;
        let span = span_of(self.node, &input);
        let id = self.add(Requester::Other { reply, data, span });
        match &mut input {
            Input::Initialize { request, .. }
            | Input::ChangeMembership { request, .. }
            | Input::TransferLeadership { request, .. }
            | Input::HandOver { request }
            | Input::ForgetLeader { request }
            | Input::AdvanceLogTime { request, .. }
            | Input::BuildSnapshot { request }
            | Input::PurgeLog { request, .. }
            | Input::InstallSnapshot { request, .. } => *request = id,
            _ => panic!("the input is not a request"),
        }
        input
    }

    /// Takes the data stream of a request to install a snapshot.
    pub(super) fn take_stream(&mut self, request: RequestId) -> Option<SnapshotStream> {
        let position = self.position_of(request)?;
        match &mut self.requesters.get_mut(position)?.1 {
            Requester::Other { data, .. } => data.take(),
            Requester::Write(..) | Requester::Read(_) => None,
        }
    }

    fn position_of(&self, request: RequestId) -> Option<usize> {
        self.requesters.binary_search_by_key(&request, |(request, _)| *request).ok()
    }

    /// Handles the engine's reply to `request`. Returns appended writes, which now wait for their entries to
    /// be applied. A confirmed read waits up to `read_timeout` for its index.
    pub(super) fn on_reply(
        &mut self,
        request: RequestId,
        reply: Reply<C>,
        now: Instant,
        read_timeout: Duration,
        times: &mut Recorder,
    ) -> Option<Appended<C>> {
        let requester = self.position_of(request).and_then(|position| self.requesters.remove(position));
        let Some((_, requester)) = requester else {
            panic!("the engine replied to the unknown or completed request {request:?}: {reply:?}");
        };
        match (requester, reply) {
            (Requester::Write(responders, since), Reply::Appended { first }) => {
                return Some(Appended { first, responders, since });
            }
            (Requester::Write(responders, _), reply) => fail_writes(responders, &write_error(reply)),
            (Requester::Read(readers), Reply::ReadReady { index }) if index <= self.applied => {
                self.serve(readers, now, times);
            }
            (Requester::Read(readers), Reply::ReadReady { index }) => {
                self.readers.push_back((index, now + read_timeout, readers));
            }
            (Requester::Read(readers), Reply::ReadFailed { leader }) => {
                respond_to_reads(readers.readers, &Err(ReadError::NotConfirmed { leader }));
            }
            (Requester::Other { reply: requester, span, .. }, reply) => {
                record_outcome(&span, &reply);
                self.replies.push((requester, reply));
            }
            (_, reply) => panic!("the engine's reply to {request:?} has the wrong type: {reply:?}"),
        }
        None
    }

    /// Fails a confirmed read that would wait for the entry `needed`.
    pub(super) fn reject_read(&mut self, request: RequestId, needed: Index) {
        let requester = self.position_of(request).and_then(|position| self.requesters.remove(position));
        let Some((_, Requester::Read(readers))) = requester else { panic!("{request:?} is no pending read") };
        respond_to_reads(readers.readers, &Err(ReadError::Behind { needed, applied: self.applied }));
    }

    /// Sends the deferred replies. Call it after publishing, so that a caller finds its new membership or
    /// leader in the metrics.
    #[inline]
    pub(super) fn release_replies(&mut self) {
        if !self.replies.is_empty() {
            std::mem::take(&mut self.replies)
                .into_iter()
                .for_each(|(requester, reply)| drop(requester.send(reply)));
        }
    }

    fn serve(&self, Readers { readers, since, by_lease }: Readers<C>, now: Instant, times: &mut Recorder) {
        let times = if by_lease { &mut times.by_lease } else { &mut times.by_round };
        record(times, since, now, readers.len() as u64);
        respond_to_reads(readers, &Ok(self.applied));
    }

    /// Responds to `reader` once `index` is applied, or fails it at `deadline`.
    pub(super) fn read_entry(&mut self, index: Index, deadline: Instant, reader: Reader<C>) {
        if index <= self.applied {
            respond_to_reads(vec![reader], &Ok(self.applied));
        } else {
            self.entry_readers.push((index, deadline, reader));
        }
    }

    /// The numbers of pending reads and of pending administrative requests.
    pub(super) fn pending_counts(&self) -> (u64, u64) {
        let confirmed = self.readers.iter().map(|(.., batch)| batch.readers.len());
        let mut readers = self.entry_readers.len() + confirmed.sum::<usize>();
        let mut others = 0;
        for (_, requester) in &self.requesters {
            match requester {
                Requester::Write(..) => {}
                Requester::Read(batch) => readers += batch.readers.len(),
                Requester::Other { .. } => others += 1,
            }
        }
        (readers as u64, others)
    }

    /// Records the applied index, and serves the reads that waited for it.
    pub(super) fn applied(&mut self, now: Instant, applied: Index, times: &mut Recorder) {
        self.applied = applied;
        if !self.readers.is_empty() || !self.entry_readers.is_empty() {
            self.expire(now, times);
        }
    }

    /// When [`expire`](Self::expire) is due.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let entries = self.entry_readers.iter().map(|(_, deadline, _)| *deadline);
        entries.chain(self.readers.front().map(|(_, deadline, _)| *deadline)).min()
    }

    /// Serves the reads whose index is applied, and fails those whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant, times: &mut Recorder) {
        let applied = self.applied;
        while let Some((needed, _, batch)) =
            self.readers.pop_front_if(|(needed, deadline, _)| *needed <= applied || *deadline <= now)
        {
            if needed <= applied {
                self.serve(batch, now, times);
            } else {
                respond_to_reads(batch.readers, &Err(ReadError::Behind { needed, applied }));
            }
        }
        let is_finished =
            |(needed, deadline, _): &mut (Index, Instant, _)| *needed <= applied || *deadline <= now;
        for (needed, _, reader) in self.entry_readers.extract_if(.., is_finished) {
            let lagging = ReadError::Behind { needed, applied };
            respond_to_reads(vec![reader], &if needed <= applied { Ok(applied) } else { Err(lagging) });
        }
    }

    /// Drops all pending requests of a stopping node, which fails them. Writes fail as `Unknown`: the leader
    /// may have appended a forwarded write, and this node may have appended one before it panicked.
    pub(super) fn end(&mut self) {
        self.release_replies();
        self.requesters.clear();
        self.readers.clear();
        self.entry_readers.clear();
    }
}

/// A span for the requests that have several stages, each of which may be slow.
fn span_of<C: TypeConfig>(node: C::NodeId, input: &Input<C>) -> Span {
    match input {
        Input::ChangeMembership { .. } => {
            tracing::info_span!("raft.membership.change", %node, outcome = Empty, error = Empty)
        }
        Input::TransferLeadership { .. } | Input::HandOver { .. } => {
            tracing::info_span!("raft.transfer", %node, outcome = Empty, error = Empty)
        }
        _ => Span::none(),
    }
}

fn record_outcome<C: TypeConfig>(span: &Span, reply: &Reply<C>) {
    let error: Option<&dyn std::fmt::Display> = match reply {
        Reply::ChangeMembershipFailed(error) => Some(error),
        Reply::TransferFailed(error) => Some(error),
        _ => None,
    };
    span.record("outcome", if error.is_some() { "failed" } else { "done" });
    if let Some(error) = error {
        span.record("error", tracing::field::display(error));
    }
}

fn fail_writes<C: TypeConfig>(responders: Responders<C>, error: &WriteError<C>) {
    responders.into_iter().for_each(|mut responder| responder.fail(error));
}

/// A failed send means that the caller was cancelled, which is not an error.
pub(super) fn respond_to_reads<C: TypeConfig>(readers: Vec<Reader<C>>, result: &Result<Index, ReadError<C>>) {
    readers.into_iter().for_each(|reader| drop(reader.send(result.clone())));
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::driver::write::queue::tests::{poll_each, single_writes};
    use crate::testing::{U64, start};

    type ReadReply = oneshot::Receiver<Result<Index, ReadError<U64>>>;

    fn confirmed_read(requests: &mut Requests<U64>, index: Index, deadline: Instant) -> ReadReply {
        let (reply, receiver) = oneshot::channel();
        let readers = vec![reply];
        let request = requests.add(Requester::Read(Readers { readers, since: deadline, by_lease: false }));
        assert!(
            requests
                .on_reply(
                    request,
                    Reply::ReadReady { index },
                    deadline,
                    Duration::ZERO,
                    &mut Recorder::default()
                )
                .is_none()
        );
        receiver
    }

    #[test]
    fn read_waits_until_its_index_is_applied() {
        let mut requests = Requests::<U64>::new(1, 3);
        let now = start();
        let later = now + Duration::from_secs(1);
        assert_eq!(block_on(confirmed_read(&mut requests, 3, later)), Ok(Ok(3)));
        let mut fifth = confirmed_read(&mut requests, 5, later);
        let mut seventh = confirmed_read(&mut requests, 7, later);
        requests.applied(now, 4, &mut Recorder::default());
        assert_eq!(fifth.try_recv(), Ok(None));
        requests.applied(now, 6, &mut Recorder::default());
        assert_eq!(fifth.try_recv(), Ok(Some(Ok(6))));
        assert_eq!(seventh.try_recv(), Ok(None));
        requests.end();
        assert!(block_on(seventh).is_err(), "the reply channel is dropped");
    }

    #[test]
    fn read_times_out_if_state_machine_lags() {
        let mut requests = Requests::<U64>::new(1, 3);
        let now = start();
        let later = now + Duration::from_secs(1);
        let ninth = confirmed_read(&mut requests, 9, now);
        let mut fifth = confirmed_read(&mut requests, 5, later);
        let mut sixth = confirmed_read(&mut requests, 6, later);
        assert_eq!(requests.next_deadline(), Some(now));
        requests.expire(now, &mut Recorder::default());
        assert_eq!(block_on(ninth), Ok(Err(ReadError::Behind { needed: 9, applied: 3 })));
        assert_eq!(requests.next_deadline(), Some(later));
        requests.applied(now, 5, &mut Recorder::default());
        assert_eq!(fifth.try_recv(), Ok(Some(Ok(5))));
        assert_eq!(requests.next_deadline(), Some(later));
        requests.expire(later, &mut Recorder::default());
        assert_eq!(sixth.try_recv(), Ok(Some(Err(ReadError::Behind { needed: 6, applied: 5 }))));
        assert_eq!(requests.next_deadline(), None);
    }

    #[test]
    fn stop_fails_all_pending_requests() {
        let mut requests = Requests::<U64>::new(1, 0);
        let (responders, mut write) = single_writes(1);
        requests.add(Requester::Write(responders, start()));
        let (reply, snapshot) = oneshot::channel();
        requests.input(Request { input: Input::BuildSnapshot { request: RequestId(0) }, data: None, reply });
        requests.end();
        assert_eq!(poll_each(&mut write), [Some(Err(WriteError::Unknown { log_id: LogId::ZERO }))]);
        assert!(block_on(snapshot).is_err(), "the reply channel is dropped");
    }
}
