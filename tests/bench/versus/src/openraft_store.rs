//! Stores for openraft that are as minimal as those for openconsensus: a mutex-protected queue and a counter.

use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, TryStreamExt};
use openraft::alias::{
    DefaultEntryOf, EntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::{
    EntryPayload, OptionalSend, RaftLogReader, RaftSnapshotBuilder, RaftTypeConfig, Snapshot, SnapshotMeta,
};

use crate::load::{Checksum, Payload};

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

/// Invariant: the entries are consecutive, and start right after `purged`.
#[derive(Default)]
struct Data<C: RaftTypeConfig> {
    entries: VecDeque<EntryOf<C>>,
    purged: Option<LogIdOf<C>>,
    vote: Option<VoteOf<C>>,
}

impl<C: RaftTypeConfig> Data<C> {
    /// The index of the first entry.
    fn first(&self) -> u64 {
        self.purged.as_ref().map_or(0, |purged| purged.index + 1)
    }

    fn last(&self) -> Option<LogIdOf<C>> {
        self.entries.back().map(RaftEntry::log_id).or(self.purged.clone())
    }
}

/// The log, which is also its own reader.
#[derive(Clone, Default)]
pub struct Log<C: RaftTypeConfig = Types> {
    data: Arc<Mutex<Data<C>>>,
}

impl<C: RaftTypeConfig> Log<C> {
    fn data(&self) -> MutexGuard<'_, Data<C>> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogReader<C> for Log<C> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<C::Entry>, io::Error> {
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

    async fn read_vote(&mut self) -> Result<Option<VoteOf<C>>, io::Error> {
        Ok(self.data().vote.clone())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogStorage<C> for Log<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        let data = self.data();
        Ok(LogState { last_purged_log_id: data.purged.clone(), last_log_id: data.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), io::Error> {
        self.data().vote = Some(vote.clone());
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.data().entries.extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        let mut data = self.data();
        let kept = last.map_or(0, |last| last.index + 1).saturating_sub(data.first());
        data.entries.truncate(kept as usize);
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<C>) -> Result<(), io::Error> {
        let mut data = self.data();
        let purged = ((upto.index + 1).saturating_sub(data.first()) as usize).min(data.entries.len());
        data.entries.drain(..purged);
        data.purged = Some(upto);
        Ok(())
    }
}

/// Counts commands.
#[derive(Clone, Default)]
pub struct Counter<C: RaftTypeConfig = Types> {
    applied: Option<LogIdOf<C>>,
    membership: StoredMembershipOf<C>,
    /// This state machine is the only writer.
    count: Arc<AtomicU64>,
    checksum: Option<Arc<AtomicU64>>,
}

impl<C: RaftTypeConfig> Counter<C> {
    /// Creates a state machine that adds to `count`.
    pub fn adding_to(count: Arc<AtomicU64>) -> Self {
        Self { count, ..Self::default() }
    }

    /// Also adds the [checksum](Checksum) of each command to `sum`.
    #[must_use]
    pub fn with_checksum(self, sum: Arc<AtomicU64>) -> Self {
        Self { checksum: Some(sum), ..self }
    }

    fn meta(&self) -> SnapshotMetaOf<C> {
        SnapshotMeta { last_log_id: self.applied.clone(), last_membership: self.membership.clone() }
    }
}

impl<C: RaftTypeConfig> RaftSnapshotBuilder<C> for Counter<C> {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<C, ()>, io::Error> {
        Ok(Snapshot { meta: self.meta(), snapshot: () })
    }
}

impl<C> RaftStateMachine<C> for Counter<C>
where
    C: RaftTypeConfig<D: Checksum, R = u64, Payload = EntryPayloadOf<C>, Entry = DefaultEntryOf<C>>,
{
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>), io::Error> {
        Ok((self.applied.clone(), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        let mut count = self.count.load(Ordering::Relaxed);
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id.clone());
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => {
                    count += 1;
                    if let Some(sum) = &self.checksum {
                        sum.fetch_add(command.checksum(), Ordering::Relaxed);
                    }
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembershipOf::<C>::new(Some(entry.log_id), membership);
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

    async fn install_snapshot(&mut self, _meta: &SnapshotMetaOf<C>, _snapshot: ()) -> Result<(), io::Error> {
        Err(io::Error::other("this benchmark sends no snapshots"))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<C, ()>>, io::Error> {
        Ok(self.applied.as_ref().map(|_| Snapshot { meta: self.meta(), snapshot: () }))
    }
}
