//! `GroupsOptions`: the limits of a host's stores.

use openconsensus_wal::WalOptions;

use crate::options::Options;

/// Options for [`RedbGroups::open_with`](crate::RedbGroups::open_with).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupsOptions {
    pub(super) wal: WalOptions,
    pub(super) state: Options,
    pub(super) snapshot_threads: usize,
}

impl Default for GroupsOptions {
    fn default() -> Self {
        Self { wal: WalOptions::default(), state: Options::default(), snapshot_threads: 4 }
    }
}

impl GroupsOptions {
    /// Sets the limits of the log.
    #[must_use]
    pub fn wal(mut self, wal: WalOptions) -> Self {
        self.wal = wal;
        self
    }

    /// Sets the limits of the database. They cover all groups together, except for
    /// [`snapshots_kept`](Options::snapshots_kept).
    #[must_use]
    pub fn state(mut self, state: Options) -> Self {
        self.state = state;
        self
    }

    /// Sets how many snapshots are built or installed at once; the others wait. Each buffers about 1 MiB. 0
    /// means 1; the default is 4.
    #[must_use]
    pub fn snapshot_threads(mut self, threads: usize) -> Self {
        self.snapshot_threads = threads.max(1);
        self
    }
}
