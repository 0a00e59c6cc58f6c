//! A log in memory, with fault injection.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use futures::future::poll_fn;

use crate::codec::CommandGuard;
use crate::entries::Entries;
use crate::storage::{LogState, RaftLogReader, RaftLogStorage};
use crate::sync::lock;
use crate::testing::U64;
use crate::types::{Entry, HardState, Index, LogId, MembershipAt};

/// An in-memory log that records its calls. Clones share the log. The flag tells whether this one has read.
#[derive(Default)]
pub(crate) struct FakeLog(Arc<Mutex<FakeLogState>>, bool);

impl Clone for FakeLog {
    fn clone(&self) -> Self {
        Self(self.0.clone(), false)
    }
}

#[derive(Default)]
pub(crate) struct FakeLogState {
    pub(crate) hard_state: HardState<U64>,
    pub(crate) purged: LogId,
    pub(crate) entries: BTreeMap<Index, Entry<U64>>,
    calls: Vec<String>,
    fail_at: Option<String>,
    pub(crate) panic_at_append: bool,
    pub(crate) hang_at_append: bool,
    hanging: Option<Waker>,
    /// Overrides the last log id that `load` reports.
    pub(crate) claimed_last: Option<LogId>,
    /// Reads stop short at this index.
    pub(crate) hole: Option<Index>,
    /// Reads that include this index fail with this error.
    pub(crate) unreadable: Option<(Index, io::ErrorKind)>,
    pub(crate) guard: Option<CommandGuard<U64>>,
    /// For each of the next reads, whether it never returns.
    pub(crate) hung_reads: std::collections::VecDeque<bool>,
    /// The number of reads so far.
    pub(crate) reads: usize,
    /// The number of clones that have read, each of which might have had to connect.
    pub(crate) readers: usize,
    /// The result of `RaftLogReader::memberships`.
    pub(crate) known_memberships: Option<Vec<MembershipAt<U64>>>,
}

impl FakeLog {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeLogState) -> T) -> T {
        change(&mut lock(&self.0))
    }

    pub(crate) fn add(&self, entries: &Entries<U64>) {
        self.with(|state| {
            state.entries.extend(entries.iter().map(|entry| (entry.log_id.index, entry.clone())));
            if let Some(last) = entries.last() {
                state.hard_state.term = last.term;
            }
        });
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.with(|state| state.calls.clone())
    }

    /// Unblocks a hung append.
    pub(crate) fn release(&self) {
        let hanging = self.with(|state| {
            state.hang_at_append = false;
            state.hanging.take()
        });
        hanging.into_iter().for_each(Waker::wake);
    }

    /// The number of references to this log, including readers.
    pub(crate) fn owners(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    /// Makes the call fail that is recorded as `call`.
    pub(crate) fn fail_at(&self, call: &str) {
        self.with(|state| state.fail_at = Some(call.to_owned()));
    }

    fn call(&self, call: String, change: impl FnOnce(&mut FakeLogState)) -> io::Result<()> {
        self.with(|state| {
            let fails = state.fail_at.as_ref() == Some(&call);
            state.calls.push(call);
            if fails {
                return Err(io::Error::other("no space left"));
            }
            change(state);
            Ok(())
        })
    }
}

impl RaftLogStorage<U64> for FakeLog {
    type Reader = Self;

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        self.with(|state| state.guard)
    }

    fn reader(&self) -> Self {
        self.clone()
    }

    async fn load(&mut self) -> io::Result<LogState<U64>> {
        Ok(self.with(|state| LogState {
            hard_state: state.hard_state,
            purged: state.purged,
            last: state
                .claimed_last
                .unwrap_or_else(|| state.entries.values().last().map_or(state.purged, |entry| entry.log_id)),
        }))
    }

    async fn save_hard_state(&mut self, hard_state: HardState<U64>) -> io::Result<()> {
        self.call(format!("save_hard_state term {}", hard_state.term), |state| state.hard_state = hard_state)
    }

    async fn append(&mut self, entries: Entries<U64>, commit: Index) -> io::Result<()> {
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if !state.hang_at_append {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        let range = entries.range();
        self.call(format!("append {}..{} commit {commit}", range.start, range.end), |state| {
            assert!(!state.panic_at_append, "a bug in append");
            state.entries.extend(entries.iter().map(|entry| (entry.log_id.index, entry.clone())));
        })
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.call(format!("truncate {from}"), |state| drop(state.entries.split_off(&from)))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.call(format!("purge {upto}"), |state| {
            state.entries = state.entries.split_off(&(upto.index + 1));
            state.purged = upto;
        })
    }
}

impl RaftLogReader<U64> for FakeLog {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<U64>> {
        if self.with(|state| state.hung_reads.pop_front()) == Some(true) {
            std::future::pending::<()>().await;
        }
        let is_first = !std::mem::replace(&mut self.1, true);
        self.with(|state| {
            state.reads += 1;
            state.readers += usize::from(is_first);
            if let Some((unreadable, kind)) = state.unreadable
                && range.contains(&unreadable)
            {
                return Err(kind.into());
            }
            let end = state.hole.filter(|hole| range.contains(hole)).unwrap_or(range.end);
            let found: Vec<_> =
                state.entries.range(range.start..end).map(|(_, entry)| entry.clone()).collect();
            Ok(Entries::from(found).limit_bytes(bytes_max))
        })
    }

    async fn memberships(&mut self, _range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<U64>>>> {
        Ok(self.with(|state| state.known_memberships.clone()))
    }
}
