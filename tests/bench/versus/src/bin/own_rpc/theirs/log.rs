//! A memory log for openraft whose writes also go to the journal, if there is one.

use std::io;

use openconsensus_versus::openraft_store;
use openraft::OptionalSend;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};

use super::{Types, encode, encode_with};
use crate::journal::Journal;
use crate::tail::Tail;

/// It omits the optional `save_committed`, which would cost a write for each commit.
pub(super) struct Log {
    memory: openraft_store::Log<Types>,
    tail: Tail<LogIdOf<Types>>,
    journal: Option<Journal>,
}

impl Log {
    pub(super) fn new(journal: Option<Journal>, payload_bytes: u64) -> Self {
        Self { memory: openraft_store::Log::default(), tail: Tail::new(payload_bytes), journal }
    }

    async fn forget(&mut self, upto: Option<LogIdOf<Types>>) -> io::Result<()> {
        let Some(upto) = upto else { return Ok(()) };
        self.memory.purge(upto).await
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = openraft_store::Log<Types>;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.memory.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.memory.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(vote)?).await?;
        }
        self.memory.save_vote(vote).await
    }

    /// Returns before the fsync, so that the leader replicates meanwhile, and later appends share the next
    /// one.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<EntryOf<Types>> = entries.into_iter().collect();
        let old = entries.last().and_then(|last| self.tail.append(last.log_id.index, last.log_id));
        self.forget(old).await?;
        let Some(journal) = &self.journal else { return self.memory.append(entries, callback).await };
        let bytes = encode_with(&entries, &entries)?;
        self.memory.append(entries, IOFlushed::noop()).await?;
        journal.submit(bytes, move |result| callback.io_completed(result))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(&last)?).await?;
        }
        self.memory.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.write(encode(&upto)?).await?;
        }
        let old = self.tail.purge(upto.index);
        self.forget(old).await
    }
}
