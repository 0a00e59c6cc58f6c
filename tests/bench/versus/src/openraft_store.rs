//! Stores for openraft that are as minimal as those for openconsensus: a mutex-protected queue and a counter.

use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, TryStreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta};

use crate::load::Payload;

openraft::declare_raft_types!(
    /// Commands are bytes, and the response is a running count of commands.
    pub Types:
        D = Payload,
        R = u64,
        Node = openraft::EmptyNode,
);

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

type Entry = <Types as openraft::RaftTypeConfig>::Entry;

/// Invariant: the entries are consecutive, and start right after `purged`.
#[derive(Default)]
struct Data {
    entries: VecDeque<Entry>,
    purged: Option<LogIdOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl Data {
    /// The index of the first entry.
    fn first(&self) -> u64 {
        self.purged.as_ref().map_or(0, |purged| purged.index + 1)
    }

    fn last(&self) -> Option<LogIdOf<Types>> {
        self.entries.back().map(RaftEntry::log_id).or(self.purged)
    }
}

/// The log, which is also its own reader.
#[derive(Clone, Default)]
pub struct Log {
    data: Arc<Mutex<Data>>,
}

impl Log {
    fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let data = self.data();
        let offset = |index: u64| (index.saturating_sub(data.first()) as usize).min(data.entries.len());
        let start = match range.start_bound() {
            Bound::Included(index) => offset(*index),
            Bound::Excluded(index) => offset(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => offset(index + 1),
            Bound::Excluded(index) => offset(*index),
            Bound::Unbounded => data.entries.len(),
        };
        Ok(data.entries.range(start..end.max(start)).cloned().collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.data().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let data = self.data();
        Ok(LogState { last_purged_log_id: data.purged, last_log_id: data.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        self.data().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.data().entries.extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        let mut data = self.data();
        let kept = last.map_or(0, |last| last.index + 1).saturating_sub(data.first());
        data.entries.truncate(kept as usize);
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> Result<(), io::Error> {
        let mut data = self.data();
        let purged = ((upto.index + 1).saturating_sub(data.first()) as usize).min(data.entries.len());
        data.entries.drain(..purged);
        data.purged = Some(upto);
        Ok(())
    }
}

/// Counts commands.
#[derive(Clone, Default)]
pub struct Counter {
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    /// This state machine is the only writer.
    count: Arc<AtomicU64>,
    checksum: Option<Arc<AtomicU64>>,
}

impl Counter {
    /// Creates a state machine that adds to `count`.
    pub fn adding_to(count: Arc<AtomicU64>) -> Self {
        Self { count, ..Self::default() }
    }

    /// Also adds the [checksum](Payload::checksum) of each command to `sum`.
    #[must_use]
    pub fn with_checksum(self, sum: Arc<AtomicU64>) -> Self {
        Self { checksum: Some(sum), ..self }
    }

    fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

impl RaftSnapshotBuilder<Types> for Counter {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, ()>, io::Error> {
        Ok(Snapshot { meta: self.meta(), snapshot: () })
    }
}

impl RaftStateMachine<Types> for Counter {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut count = self.count.load(Ordering::Relaxed);
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => {
                    count += 1;
                    if let Some(sum) = &self.checksum {
                        sum.fetch_add(command.checksum(), Ordering::Relaxed);
                    }
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(count);
            }
        }
        self.count.store(count, Ordering::Relaxed);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<Types>,
        _snapshot: (),
    ) -> Result<(), io::Error> {
        Err(io::Error::other("this benchmark sends no snapshots"))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, ()>>, io::Error> {
        Ok(self.applied.map(|_| Snapshot { meta: self.meta(), snapshot: () }))
    }
}
