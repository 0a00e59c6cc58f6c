//! A log store that simulates a disk stall.

use std::io;

use openconsensus::{
    CommandGuard, Entries, FreeSpace, HardState, Index, LogId, LogState, Owner, RaftLogStorage,
};
use openconsensus_memstore::kv::Kv;
use tokio::sync::watch;

/// Blocks new writes while `hangs` is true.
pub(crate) struct Stalling<L> {
    log: L,
    hangs: watch::Receiver<bool>,
}

impl<L> Stalling<L> {
    pub(crate) fn new(log: L, hangs: watch::Receiver<bool>) -> Self {
        Self { log, hangs }
    }

    async fn wait_while_stalled(&mut self) {
        if *self.hangs.borrow() {
            // An error means that the sender was dropped, so the stall could never end.
            let _ = self.hangs.wait_for(|hangs| !hangs).await;
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<L: RaftLogStorage<Kv> + Sync> RaftLogStorage<Kv> for Stalling<L> {
    type Reader = L::Reader;

    fn reader(&self) -> L::Reader {
        self.log.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        self.log.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        self.wait_while_stalled().await;
        self.log.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        self.wait_while_stalled().await;
        self.log.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.wait_while_stalled().await;
        self.log.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.wait_while_stalled().await;
        self.log.purge(upto).await
    }

    fn owner(&self) -> Option<Owner> {
        self.log.owner()
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        self.log.command_guard()
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.log.free_space()
    }
}
