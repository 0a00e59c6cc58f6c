//! A slow disk.

use std::io;
use std::time::Duration;

use openconsensus::{
    CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState, Owner, RaftLogStorage, TypeConfig,
};

/// An artificial delay for store calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// The fixed delay per call.
    pub call: Duration,
    /// The throughput limit, if any.
    pub bytes_per_second: Option<u64>,
}

impl Pace {
    /// Waits for as long as a call with `bytes` takes.
    pub async fn delay(self, bytes: u64) {
        let transfer = self
            .bytes_per_second
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(bytes as f64 / rate as f64));
        let pause = self.call + transfer;
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// A log whose appends are delayed by `pace`.
pub struct Paced<L> {
    /// The log that stores the entries.
    pub log: L,
    /// The delay of each append.
    pub pace: Pace,
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, L: RaftLogStorage<C> + Send> RaftLogStorage<C> for Paced<L> {
    type Reader = L::Reader;

    fn reader(&self) -> L::Reader {
        self.log.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<C>> {
        self.log.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        self.log.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<C>, commit: Index) -> io::Result<()> {
        self.pace.delay(entries.size_bytes()).await;
        self.log.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.log.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(upto).await
    }

    fn owner(&self) -> Option<Owner> {
        self.log.owner()
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.log.command_guard()
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.log.free_space()
    }
}
