//! The single writer of a node's log. Writes that queue up during a call share the next one (group commit).

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use anyerror::AnyError;
use futures::channel::oneshot;

use crate::driver::shared::task::guarded;
use crate::engine::{LogWrite, Period, WriteId};
use crate::entries::Entries;
use crate::error::Fatal;
use crate::monitoring::metrics::{Histogram, Recorder, record};
use crate::runtime::{BoxFuture, MaybeSend};
use crate::storage::{LogState, RaftLogStorage};
use crate::types::prefetch::prefetch;
use crate::types::{HardState, Index, LogId, TypeConfig};

use super::fifo::Fifo;
use super::log_check::{Check, Extent, LogCheck};

/// One call of the storage.
enum Call<C: TypeConfig> {
    SaveHardState(Box<HardState<C>>),
    Truncate(Index),
    Purge(LogId),
    /// `more` holds the merged appends that follow `entries`.
    Append {
        entries: Entries<C>,
        more: Vec<Entries<C>>,
        commit: Index,
    },
    /// Only the check of the log at the end of an install.
    Check(oneshot::Sender<()>),
}

type CallFuture<C> = BoxFuture<'static, (Box<dyn Store<C>>, io::Result<()>)>;

trait Store<C: TypeConfig>: MaybeSend {
    fn call(self: Box<Self>, call: Call<C>) -> CallFuture<C>;
}

impl<C: TypeConfig, L: RaftLogStorage<C>> Store<C> for L {
    fn call(mut self: Box<Self>, call: Call<C>) -> CallFuture<C> {
        Box::pin(async move {
            let result = match call {
                Call::SaveHardState(state) => self.save_hard_state(*state).await,
                Call::Truncate(from) => self.truncate(from).await,
                Call::Purge(upto) => self.purge(upto).await,
                Call::Append { entries, commit, .. } => self.append(entries, commit).await,
                Call::Check(reply) => reply.send(()).or(Ok(())),
            };
            (self as Box<dyn Store<C>>, result)
        })
    }
}

struct InFlight<C: TypeConfig> {
    future: CallFuture<C>,
    /// The last write that is durable once this call succeeds.
    completes: WriteId,
    began: Instant,
    bytes: u64,
    /// For the error message.
    action: &'static str,
    /// `None` if nothing is written.
    histogram: Option<HistogramOf>,
}

type HistogramOf = fn(&mut Recorder) -> &mut Histogram;

pub(crate) struct LogWriter<C: TypeConfig> {
    /// `None` during a call, and after a panic.
    store: Option<Box<dyn Store<C>>>,
    in_flight: Option<InFlight<C>>,
    /// Each call with the last write that is durable once it succeeds.
    queued: Fifo<(Call<C>, WriteId)>,
    pushed: WriteId,
    durable: WriteId,
    reported: WriteId,
    has_failed: bool,
    /// As of the last write that was pushed, with the latest commit hint.
    hard_state: HardState<C>,
    /// As of the last call that has begun.
    extent: Extent,
    guard: Option<Box<LogCheck<C>>>,
    pub(crate) period: Period,
    /// How long the latest call took.
    pub(crate) latest_nanos: u64,
}

impl<C: TypeConfig> LogWriter<C> {
    pub(crate) fn new(log: impl RaftLogStorage<C>, stored: LogState<C>) -> Self {
        Self {
            store: Some(Box::new(log)),
            in_flight: None,
            queued: Fifo::new(),
            pushed: WriteId::default(),
            durable: WriteId::default(),
            reported: WriteId::default(),
            has_failed: false,
            hard_state: stored.hard_state,
            extent: Extent::new(stored.purged, stored.last),
            guard: None,
            period: Period::default(),
            latest_nanos: 0,
        }
    }

    /// Queues a write. Adjacent calls of one kind are merged.
    #[inline]
    pub(crate) fn push(&mut self, write: LogWrite<C>) {
        let (queued, previous) = (&mut self.queued, self.pushed);
        if let Some(state) = write.hard_state {
            self.hard_state = state;
            match queued.back_mut() {
                Some((Call::SaveHardState(last), _)) => **last = state,
                _ => queued.push_back((Call::SaveHardState(Box::new(state)), previous)),
            }
        }
        if let Some(from) = write.truncate {
            queued.push_back((Call::Truncate(from), previous));
        }
        if let Some(upto) = write.purge {
            match queued.back_mut() {
                Some((Call::Purge(last), _)) => *last = upto,
                _ => queued.push_back((Call::Purge(upto), previous)),
            }
        }
        if !write.append.is_empty() {
            self.hard_state.commit = self.hard_state.commit.max(write.commit);
            if let Some((Call::Append { more, commit, .. }, _)) = queued.back_mut() {
                more.push(write.append);
                *commit = write.commit;
            } else {
                let append = Call::Append { entries: write.append, more: Vec::new(), commit: write.commit };
                queued.push_back((append, previous));
            }
        }
        self.pushed = write.id;
        match (queued.back_mut(), &mut self.in_flight) {
            (Some((_, completes)), _) | (None, Some(InFlight { completes, .. })) => *completes = write.id,
            (None, None) => self.durable = write.id,
        }
    }

    /// Checks the log around each call, until [`end_install`](Self::end_install). The check before a write
    /// keeps this node's id out of a foreign log, so that a restart rejects that too. The one after it defers
    /// the response.
    pub(crate) fn begin_install(&mut self, guard: LogCheck<C>) {
        self.guard = Some(guard.into());
    }

    /// Checks the log once more, and replies if it is still this node's.
    pub(crate) fn end_install(&mut self, reply: oneshot::Sender<()>) {
        self.queued.push_back((Call::Check(reply), self.pushed));
    }

    /// Repairs the one replacement of the log that a [`LogCheck`] cannot see.
    pub(crate) fn save_hard_state_again(&mut self) {
        self.queued.push_back((Call::SaveHardState(self.hard_state.into()), self.pushed));
    }

    /// Whether [`poll`](Self::poll) has work that no waker will announce.
    #[inline]
    pub(crate) fn can_start(&self) -> bool {
        self.in_flight.is_none() && (self.reported != self.pushed || !self.queued.is_empty())
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Makes calls until one is pending, and returns the last write that has become durable. Must not be
    /// called after an error.
    pub(crate) fn poll(
        &mut self,
        waker: &Waker,
        now: Instant,
        times: &mut Recorder,
    ) -> Result<Option<WriteId>, Box<Fatal>> {
        if let Err(error) = guarded(|| self.advance(waker, now, times)).flatten() {
            self.has_failed = true;
            return Err(error);
        }
        let is_new = std::mem::replace(&mut self.reported, self.durable) != self.durable;
        Ok(is_new.then_some(self.durable))
    }

    fn advance(&mut self, waker: &Waker, now: Instant, times: &mut Recorder) -> Result<(), Box<Fatal>> {
        loop {
            if let Some(call) = &mut self.in_flight {
                let Poll::Ready((store, result)) = call.future.as_mut().poll(&mut Context::from_waker(waker))
                else {
                    return Ok(());
                };
                self.store = Some(store);
                result
                    .map_err(|error| Fatal::LogStorage(AnyError::new(&error).add_context(|| call.action)))?;
                if let Some(histogram) = call.histogram {
                    self.latest_nanos = record(histogram(times), call.began, now, 1);
                    self.period.add(call.bytes, self.latest_nanos);
                }
                self.durable = call.completes;
                self.in_flight = None;
            }
            let Some((call, completes)) = self.queued.pop_front() else { return Ok(()) };
            self.start(call, completes, now, times);
        }
    }

    fn start(&mut self, mut call: Call<C>, completes: WriteId, began: Instant, times: &mut Recorder) {
        let mut bytes = 0;
        let before = self.check();
        let (action, histogram): (_, Option<HistogramOf>) = match &mut call {
            Call::SaveHardState(_) => ("saving the hard state", Some(|times| &mut times.save_hard_state)),
            Call::Truncate(from) => {
                self.extent.truncate(*from);
                ("truncating the log", Some(|times| &mut times.truncate))
            }
            Call::Purge(upto) => {
                self.extent.purge(upto.index);
                ("purging the log", Some(|times| &mut times.purge))
            }
            Call::Append { entries, more, .. } => {
                if !more.is_empty() {
                    *entries =
                        Entries::concat(std::iter::once(std::mem::take(entries)).chain(more.drain(..)));
                }
                times.append_entries.record(entries.len() as u64);
                bytes = entries.size_bytes();
                times.append_bytes.record(bytes);
                entries.last().into_iter().for_each(|last| self.extent.append(last));
                ("appending entries", Some(|times| &mut times.append))
            }
            Call::Check(_) => {
                self.guard = None;
                ("installing a snapshot", None)
            }
        };
        let store = self.store.take().expect("no call is in flight");
        let future = match before {
            None => store.call(call),
            Some(before) => checked(before, store, call, self.check()),
        };
        self.in_flight = Some(InFlight { future, completes, began, bytes, action, histogram });
    }

    fn check(&self) -> Option<Check> {
        Some(self.guard.as_ref()?.check(self.extent))
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self) {
        self.store.as_deref().into_iter().for_each(prefetch);
    }

    pub(crate) fn shrink(&mut self) {
        self.queued.shrink_to_fit();
    }

    /// Finishes the queued writes, which are never cancelled, and drops the store.
    pub(crate) async fn close(mut self, now: Instant) -> Self {
        poll_fn(|cx| {
            let has_failed = self.has_failed || self.poll(cx.waker(), now, &mut Recorder::default()).is_err();
            if has_failed || self.in_flight.is_none() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        self
    }
}

#[cold]
fn checked<C: TypeConfig>(
    before: Check,
    store: Box<dyn Store<C>>,
    call: Call<C>,
    after: Option<Check>,
) -> CallFuture<C> {
    Box::pin(async move {
        if let Err(error) = before.await {
            return (store, Err(error));
        }
        match (store.call(call).await, after) {
            ((store, Ok(())), Some(after)) => (store, after.await),
            (outcome, _) => outcome,
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::driver::fakes::{FakeLog, entries};
    use crate::testing::{U64, start};

    fn write(id: u64) -> LogWrite<U64> {
        LogWrite {
            id: WriteId(id),
            hard_state: None,
            truncate: None,
            append: Entries::empty(),
            commit: id,
            purge: None,
        }
    }

    fn append(id: u64, range: std::ops::Range<Index>) -> LogWrite<U64> {
        LogWrite { append: entries(1, range), ..write(id) }
    }

    /// Returns the result, the calls that the storage received, and the last write reported as durable.
    fn run(log: FakeLog, writes: Vec<LogWrite<U64>>) -> (Result<(), Fatal>, Vec<String>, Option<u64>) {
        let mut writer = LogWriter::new(log.clone(), LogState::default());
        writes.into_iter().for_each(|write| writer.push(write));
        let result = writer.poll(Waker::noop(), start(), &mut Recorder::default()).map_err(|error| *error);
        block_on(writer.close(start()));
        (result.clone().map(drop), log.calls(), result.ok().flatten().map(|id| id.0))
    }

    #[test]
    fn write_is_durable_only_after_its_last_call() {
        let log = FakeLog::default();
        log.with(|state| state.hang_at_append = true);
        let mut writer = LogWriter::new(log, LogState::default());
        let hard_state = Some(HardState { term: 1, ..HardState::default() });
        writer.push(LogWrite { hard_state, ..write(1) });
        writer.push(LogWrite { hard_state, ..append(2, 1..2) });
        let mut times = Recorder::default();
        assert_eq!(writer.poll(Waker::noop(), start(), &mut times), Ok(Some(WriteId(1))));
        writer.push(write(3));
        assert_eq!(writer.poll(Waker::noop(), start(), &mut times), Ok(None));
    }

    #[test]
    fn adjacent_appends_merge_with_latest_commit_index() {
        let state = HardState { term: 1, voted_for: None, commit: 0, ..HardState::default() };
        let first = LogWrite { hard_state: Some(state), ..append(1, 1..3) };
        let (result, calls, done) = run(FakeLog::default(), vec![first, append(2, 3..4), append(3, 4..9)]);
        assert_eq!(result, Ok(()));
        assert_eq!(calls, ["save_hard_state term 1", "append 1..9 commit 3"]);
        assert_eq!(done, Some(3));
    }

    #[test]
    fn appends_do_not_overtake_other_calls() {
        let state = HardState { term: 2, voted_for: Some(2), commit: 1, ..HardState::default() };
        let writes = vec![
            append(1, 1..4),
            LogWrite { truncate: Some(2), append: entries(2, 2..3), ..write(2) },
            LogWrite { purge: Some(LogId::new(1, 1)), ..append(3, 3..4) },
            append(4, 4..5),
            LogWrite { hard_state: Some(state), ..append(5, 5..6) },
        ];
        let mut writes = writes;
        for write in &mut writes[2..] {
            let range = write.append.range();
            write.append = entries(2, range);
        }
        let (result, calls, done) = run(FakeLog::default(), writes);
        assert_eq!(result, Ok(()));
        assert_eq!(
            calls,
            [
                "append 1..4 commit 1",
                "truncate 2",
                "append 2..3 commit 2",
                "purge 1(t1)",
                "append 3..5 commit 4",
                "save_hard_state term 2",
                "append 5..6 commit 5",
            ]
        );
        assert_eq!(done, Some(5));
    }

    #[test]
    fn failed_call_stops_the_writer() {
        let log = FakeLog::default();
        log.fail_at("append 1..3 commit 1");
        let writes = vec![append(1, 1..3), LogWrite { purge: Some(LogId::new(1, 1)), ..write(2) }];
        let (result, calls, done) = run(log, writes);
        let error = result.unwrap_err().to_string();
        assert!(error.ends_with(" while: appending entries"), "{error}");
        assert_eq!(calls, ["append 1..3 commit 1"]);
        assert_eq!(done, None);
    }
}
