//! `FaultyLog`: a log storage that fails on demand.

use std::io;
use std::ops::Range;

use openconsensus::{
    CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState, MaybeSync, MembershipAt, Owner,
    RaftLogReader, RaftLogStorage, TypeConfig,
};

use crate::store_faults::StoreFaults;

/// Wraps a log store, and fails, stalls or delays its writes as its [`StoreFaults`] direct. Loads and reads
/// always succeed.
#[derive(Clone, Debug)]
pub struct FaultyLog<L> {
    inner: L,
    faults: StoreFaults,
    free_space: Option<FreeSpace>,
}

impl<L> FaultyLog<L> {
    /// Wraps `inner`, applying `faults` to every write.
    pub fn new(inner: L, faults: StoreFaults) -> Self {
        Self { inner, faults, free_space: None }
    }

    /// Wraps `inner` without faults, and reports `free_space` for it.
    #[doc(hidden)]
    pub fn gauged(inner: L, free_space: FreeSpace) -> Self {
        Self { inner, faults: StoreFaults::new(), free_space: Some(free_space) }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, L: RaftLogStorage<C> + MaybeSync> RaftLogStorage<C> for FaultyLog<L> {
    type Reader = FaultyLogReader<L::Reader>;

    fn reader(&self) -> Self::Reader {
        FaultyLogReader { inner: self.inner.reader() }
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        self.inner.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        let vote = state.voted_for.map_or("no vote".into(), |id| format!("vote {id}"));
        let what = format!("term {}, {vote}, commit {}", state.term, state.commit);
        let number = self.faults.before_write(&what).await?;
        self.inner.save_hard_state(state).await?;
        self.faults.after_write(number, &what).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        let range = entries.range();
        let what = format!("append {}..{}", range.start, range.end);
        let number = self.faults.before_write(&what).await?;
        match self.faults.tear(entries.len()) {
            None => self.inner.append(entries, commit).await?,
            Some(prefix_len) => {
                let middle = range.start + prefix_len as Index;
                self.inner.append(entries.slice(range.start..middle), commit.min(middle - 1)).await?;
                self.faults.take_time().await;
                self.inner.append(entries.slice(middle..range.end), commit).await?;
            }
        }
        self.faults.after_write(number, &what).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        let what = format!("truncate {from}");
        let number = self.faults.before_write(&what).await?;
        self.inner.truncate(from).await?;
        self.faults.after_write(number, &what).await
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.inner.command_guard()
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let what = format!("purge {upto}");
        let number = self.faults.before_write(&what).await?;
        self.inner.purge(upto).await?;
        self.faults.after_write(number, &what).await
    }

    fn owner(&self) -> Option<Owner> {
        self.inner.owner()
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.free_space.clone().or_else(|| self.inner.free_space())
    }
}

/// The reader of a [`FaultyLog`].
#[derive(Clone, Debug)]
pub struct FaultyLogReader<R> {
    inner: R,
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, R: RaftLogReader<C>> RaftLogReader<C> for FaultyLogReader<R> {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        self.inner.read(range, bytes_max).await
    }

    async fn memberships(&mut self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<C>>>> {
        self.inner.memberships(range).await
    }
}
