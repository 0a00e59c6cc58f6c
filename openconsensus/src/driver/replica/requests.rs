//! Who waits for which reply of the engine, and which readers wait for which entry to be applied.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use tracing::Span;
use tracing::field::Empty;

use crate::driver::state::event::{Reader, Request};
use crate::driver::write::responders::Waiting;
use crate::engine::{Input, Reply, RequestId};
use crate::entry::{Index, LogId};
use crate::error::{ReadError, WriteError};
use crate::metrics::{Recorder, record};
use crate::runtime::SnapshotStream;
use crate::type_config::TypeConfig;

/// Readers who have asked in one turn.
pub(super) struct Readers<C: TypeConfig> {
    pub(super) readers: Vec<Reader<C>>,
    /// When the first of them has asked.
    pub(super) since: Instant,
    /// Whether a lease will do.
    pub(super) by_lease: bool,
}

/// Who waits for the reply to one request.
pub(super) enum Asker<C: TypeConfig> {
    /// All writers whose commands were handed over in one turn, and when the first of them has asked.
    Write(Vec<Waiting<C>>, Instant),
    /// All readers of one turn.
    Read(Readers<C>),
    /// An operator, or a leader that sends a snapshot.
    Other { reply: oneshot::Sender<Reply<C>>, data: Option<SnapshotStream>, span: Span },
}

/// Commands that were appended one behind the other, from `first` on.
pub(super) struct Appended<C: TypeConfig> {
    pub(super) first: LogId,
    pub(super) writers: Vec<Waiting<C>>,
    /// When the first of them has asked.
    pub(super) since: Instant,
}

/// All who wait for a reply of the engine.
pub(super) struct Requests<C: TypeConfig> {
    node: C::NodeId,
    last: RequestId,
    /// In the order in which they have asked.
    askers: VecDeque<(RequestId, Asker<C>)>,
    /// Readers who wait for an index to be applied, and until when, in the order in which they began to. Nobody overtakes.
    readers: VecDeque<(Index, Instant, Readers<C>)>,
    /// Readers who have named the entry that they need, and until when they wait for it.
    entry_readers: Vec<(Index, Instant, Reader<C>)>,
    /// Replies to administrative requests, until [`release_replies`](Self::release_replies).
    replies: Vec<(oneshot::Sender<Reply<C>>, Reply<C>)>,
    /// Entries up to here are applied.
    applied: Index,
}

impl<C: TypeConfig> Requests<C> {
    pub(super) fn new(node: C::NodeId, applied: Index) -> Self {
        Self {
            node,
            last: RequestId(0),
            askers: VecDeque::new(),
            readers: VecDeque::new(),
            entry_readers: Vec::new(),
            replies: Vec::new(),
            applied,
        }
    }

    pub(super) fn shrink(&mut self) {
        self.askers.shrink_to_fit();
        self.readers.shrink_to_fit();
        self.entry_readers.shrink_to_fit();
    }

    /// Names a new request.
    pub(super) fn add(&mut self, asker: Asker<C>) -> RequestId {
        self.last.0 += 1;
        self.askers.push_back((self.last, asker));
        self.last
    }

    /// What the engine is to be told of a request.
    pub(super) fn input(&mut self, request: Request<C>) -> Input<C> {
        let Request { mut input, data, reply } = request;
        let span = span_of(self.node, &input);
        let name = self.add(Asker::Other { reply, data, span });
        match &mut input {
            Input::Initialize { request, .. }
            | Input::ChangeMembership { request, .. }
            | Input::TransferLeadership { request, .. }
            | Input::HandOver { request }
            | Input::ForgetLeader { request }
            | Input::BuildSnapshot { request }
            | Input::PurgeLog { request, .. }
            | Input::InstallSnapshot { request, .. } => *request = name,
            other => panic!("nobody waits for a reply to {other:?}"),
        }
        input
    }

    /// The stream that came with a request to install a snapshot.
    pub(super) fn take_stream(&mut self, request: RequestId) -> Option<SnapshotStream> {
        let place = self.place_of(request)?;
        match &mut self.askers.get_mut(place)?.1 {
            Asker::Other { data, .. } => data.take(),
            Asker::Write(..) | Asker::Read(_) => None,
        }
    }

    fn place_of(&self, request: RequestId) -> Option<usize> {
        self.askers.binary_search_by_key(&request, |(request, _)| *request).ok()
    }

    /// Passes a reply on. Writers whose commands were appended are returned: they wait for their entries now. Readers whose
    /// index is not applied yet wait for that for `read_timeout`.
    ///
    /// Who does not listen any more does not want to know, so a failed send is no error.
    pub(super) fn answer(
        &mut self,
        request: RequestId,
        reply: Reply<C>,
        now: Instant,
        read_timeout: Duration,
        times: &mut Recorder,
    ) -> Option<Appended<C>> {
        let asker = self.place_of(request).and_then(|place| self.askers.remove(place));
        let Some((_, asker)) = asker else {
            panic!("the engine has answered {request:?} twice, or nobody has asked: {reply:?}");
        };
        match (asker, reply) {
            (Asker::Write(writers, since), Reply::Appended { first }) => {
                return Some(Appended { first, writers, since });
            }
            (Asker::Write(writers, _), Reply::NotLeader { leader }) => {
                fail_writers(writers, &WriteError::NotLeader { leader });
            }
            (Asker::Write(writers, _), Reply::Busy { bytes, limit }) => {
                fail_writers(writers, &WriteError::Busy { bytes, limit });
            }
            (Asker::Write(writers, _), Reply::Outdated { term, last }) => {
                fail_writers(writers, &WriteError::Outdated { term, last });
            }
            (Asker::Write(writers, _), Reply::SchemaUnsupported { version, reason }) => {
                fail_writers(writers, &WriteError::SchemaUnsupported { version, reason });
            }
            // Dropping them tells them that the outcome is unknown.
            (Asker::Write(writers, _), Reply::WriteUnanswered) => drop(writers),
            (Asker::Read(readers), Reply::ReadReady { index }) if index <= self.applied => {
                self.serve(readers, now, times);
            }
            (Asker::Read(readers), Reply::ReadReady { index }) => {
                self.readers.push_back((index, now + read_timeout, readers));
            }
            (Asker::Read(readers), Reply::ReadFailed { leader }) => {
                answer_all(readers.readers, &Err(ReadError::NotConfirmed { leader }));
            }
            (Asker::Other { reply: asker, span, .. }, reply) => {
                record_outcome(&span, &reply);
                self.replies.push((asker, reply));
            }
            (_, reply) => panic!("the engine has given {request:?} an answer of another kind: {reply:?}"),
        }
        None
    }

    /// Called after publishing, so that a caller finds its new membership or leader in the metrics.
    #[inline]
    pub(super) fn release_replies(&mut self) {
        if !self.replies.is_empty() {
            std::mem::take(&mut self.replies).into_iter().for_each(|(asker, reply)| drop(asker.send(reply)));
        }
    }

    fn serve(&self, Readers { readers, since, by_lease }: Readers<C>, now: Instant, times: &mut Recorder) {
        let times = if by_lease { &mut times.by_lease } else { &mut times.by_round };
        record(times, since, now, readers.len() as u64);
        answer_all(readers, &Ok(self.applied));
    }

    /// Somebody reads as soon as this entry is applied, and waits for that until `deadline`.
    pub(super) fn read_entry(&mut self, index: Index, deadline: Instant, reader: Reader<C>) {
        if index <= self.applied {
            answer_all(vec![reader], &Ok(self.applied));
        } else {
            self.entry_readers.push((index, deadline, reader));
        }
    }

    /// How many readers, and how many others, have no answer.
    pub(super) fn under_way(&self) -> (u64, u64) {
        let confirmed = self.readers.iter().map(|(.., waiting)| waiting.readers.len());
        let mut readers = self.entry_readers.len() + confirmed.sum::<usize>();
        let mut others = 0;
        for (_, asker) in &self.askers {
            match asker {
                Asker::Write(..) => {}
                Asker::Read(asking) => readers += asking.readers.len(),
                Asker::Other { .. } => others += 1,
            }
        }
        (readers as u64, others)
    }

    /// The state machine has come to `applied`: readers that have waited for it may read.
    pub(super) fn applied(&mut self, now: Instant, applied: Index, times: &mut Recorder) {
        self.applied = applied;
        if !self.readers.is_empty() || !self.entry_readers.is_empty() {
            self.expire(now, times);
        }
    }

    /// When [`expire`](Self::expire) is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let entries = self.entry_readers.iter().map(|(_, deadline, _)| *deadline);
        entries.chain(self.readers.front().map(|(_, deadline, _)| *deadline)).min()
    }

    /// Lets readers go whose index is applied, and sends those away who have waited too long for that.
    pub(super) fn expire(&mut self, now: Instant, times: &mut Recorder) {
        let applied = self.applied;
        while let Some((needed, deadline, _)) = self.readers.front()
            && (*needed <= applied || *deadline <= now)
            && let Some((needed, _, waiting)) = self.readers.pop_front()
        {
            if needed <= applied {
                self.serve(waiting, now, times);
            } else {
                answer_all(waiting.readers, &Err(ReadError::Behind { needed, applied }));
            }
        }
        let is_over =
            |(needed, deadline, _): &mut (Index, Instant, _)| *needed <= applied || *deadline <= now;
        for (needed, _, reader) in self.entry_readers.extract_if(.., is_over) {
            let behind = ReadError::Behind { needed, applied };
            answer_all(vec![reader], &if needed <= applied { Ok(applied) } else { Err(behind) });
        }
    }

    /// The node stops: nobody gets a reply any more. All learn it when they are dropped. For writers that means that the outcome is
    /// unknown: the leader may have appended what was passed on to it, or this node what it had when it panicked.
    pub(super) fn end(&mut self) {
        self.release_replies();
        self.askers.clear();
        self.readers.clear();
        self.entry_readers.clear();
    }
}

/// The span of a request that goes through several stages of which each may take long.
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

fn fail_writers<C: TypeConfig>(writers: Vec<Waiting<C>>, error: &WriteError<C>) {
    writers.into_iter().for_each(|mut waiting| waiting.fail(error));
}

/// Who does not listen any more does not want to know.
fn answer_all<C: TypeConfig>(readers: Vec<Reader<C>>, answer: &Result<Index, ReadError<C>>) {
    readers.into_iter().for_each(|reader| drop(reader.send(answer.clone())));
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::driver::write::queue::tests::{answers, writers};
    use crate::testing::{U64, start};

    type ReadReply = oneshot::Receiver<Result<Index, ReadError<U64>>>;

    fn ask_to_read(requests: &mut Requests<U64>, index: Index, deadline: Instant) -> ReadReply {
        let (reply, receiver) = oneshot::channel();
        let readers = vec![reply];
        let request = requests.add(Asker::Read(Readers { readers, since: deadline, by_lease: false }));
        assert!(
            requests
                .answer(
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
    fn a_reader_is_answered_when_its_index_is_applied_and_not_before() {
        let mut requests = Requests::<U64>::new(1, 3);
        let now = start();
        let later = now + Duration::from_secs(1);
        assert_eq!(block_on(ask_to_read(&mut requests, 3, later)), Ok(Ok(3)));
        let mut fifth = ask_to_read(&mut requests, 5, later);
        let mut seventh = ask_to_read(&mut requests, 7, later);
        requests.applied(now, 4, &mut Recorder::default());
        assert_eq!(fifth.try_recv(), Ok(None));
        requests.applied(now, 6, &mut Recorder::default());
        assert_eq!(fifth.try_recv(), Ok(Some(Ok(6))));
        assert_eq!(seventh.try_recv(), Ok(None));
        requests.end();
        assert!(block_on(seventh).is_err(), "the handle says why");
    }

    #[test]
    fn a_reader_does_not_wait_for_ever_for_a_state_machine_that_does_not_come_so_far() {
        let mut requests = Requests::<U64>::new(1, 3);
        let now = start();
        let later = now + Duration::from_secs(1);
        let ninth = ask_to_read(&mut requests, 9, now);
        let mut fifth = ask_to_read(&mut requests, 5, later);
        let mut sixth = ask_to_read(&mut requests, 6, later);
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
    fn a_stop_answers_everybody_who_waits_for_a_reply() {
        let mut requests = Requests::<U64>::new(1, 0);
        let (waiting, mut write) = writers(1);
        requests.add(Asker::Write(waiting, start()));
        let (reply, snapshot) = oneshot::channel();
        requests.input(Request { input: Input::BuildSnapshot { request: RequestId(0) }, data: None, reply });
        requests.end();
        assert_eq!(answers(&mut write), [Some(Err(WriteError::Unknown { log_id: LogId::ZERO }))]);
        assert!(block_on(snapshot).is_err(), "the handle says why");
    }
}
