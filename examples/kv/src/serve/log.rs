//! `Log`: dispatches to either log store.

use std::io;
use std::ops::Range;

use openconsensus::{
    CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState, MembershipAt, PostcardCodec,
    RaftLogReader, RaftLogStorage,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::RedbLog;
use openconsensus_wal::WalLog;

/// The log of a node. An enum instead of a type parameter, so that the driver is compiled only once.
pub enum Log {
    Wal(WalLog<Kv, PostcardCodec>),
    Redb(RedbLog<Kv>),
}

#[deny(clippy::missing_trait_methods)]
impl RaftLogStorage<Kv> for Log {
    type Reader = LogReader;

    fn reader(&self) -> LogReader {
        match self {
            Self::Wal(log) => LogReader::Wal(log.reader()),
            Self::Redb(log) => LogReader::Redb(log.reader()),
        }
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        match self {
            Self::Wal(log) => log.owner(),
            Self::Redb(log) => log.owner(),
        }
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        match self {
            Self::Wal(log) => log.command_guard(),
            Self::Redb(log) => log.command_guard(),
        }
    }

    fn free_space(&self) -> Option<FreeSpace> {
        match self {
            Self::Wal(log) => log.free_space(),
            Self::Redb(log) => log.free_space(),
        }
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        match self {
            Self::Wal(log) => log.load().await,
            Self::Redb(log) => log.load().await,
        }
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        match self {
            Self::Wal(log) => log.save_hard_state(state).await,
            Self::Redb(log) => log.save_hard_state(state).await,
        }
    }

    async fn append(&mut self, entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        match self {
            Self::Wal(log) => log.append(entries, commit).await,
            Self::Redb(log) => log.append(entries, commit).await,
        }
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        match self {
            Self::Wal(log) => log.truncate(from).await,
            Self::Redb(log) => log.truncate(from).await,
        }
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        match self {
            Self::Wal(log) => log.purge(upto).await,
            Self::Redb(log) => log.purge(upto).await,
        }
    }
}

/// Reads the log of a node.
#[derive(Clone)]
pub enum LogReader {
    Wal(<WalLog<Kv, PostcardCodec> as RaftLogStorage<Kv>>::Reader),
    Redb(<RedbLog<Kv> as RaftLogStorage<Kv>>::Reader),
}

#[deny(clippy::missing_trait_methods)]
impl RaftLogReader<Kv> for LogReader {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<Kv>> {
        match self {
            Self::Wal(reader) => reader.read(range, bytes_max).await,
            Self::Redb(reader) => reader.read(range, bytes_max).await,
        }
    }

    async fn memberships(&mut self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<Kv>>>> {
        match self {
            Self::Wal(reader) => reader.memberships(range).await,
            Self::Redb(reader) => reader.memberships(range).await,
        }
    }
}
