//! Limits of the stores.

/// Limits of the stores. The defaults need a few hundred MiB of memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The page cache of the redb log. The node serves recent entries from its own memory, so it can be
    /// small. Default 32 MiB.
    pub log_cache_bytes: usize,
    /// The page cache of the state. Default 256 MiB.
    pub state_cache_bytes: usize,
    /// Fsyncs the state after this many applied entries, or [earlier](crate#durability). A lower value
    /// shortens replay after a crash, but each fsync writes all dirty pages. Default 100,000.
    pub state_sync_entries_max: u64,
    /// Fsyncs the state after this many bytes of applied commands. Default 128 MiB.
    pub state_sync_bytes_max: u64,
    /// Fsyncs the state after this idle time. Default 200.
    pub state_sync_idle_ms: u64,
    /// How many snapshot files to keep, including the current one. With 0, or the default of 1, the state is
    /// [stored once](openconsensus::guide::sizing#a-state-that-is-stored-once), except in a group. With more,
    /// the node also builds snapshots to compact its log. Older ones are for operators; the store never reads
    /// them.
    pub snapshots_kept: usize,
    /// Disk space to leave for the log, which stops the node if it runs out. The store builds, receives and
    /// installs no snapshot that would use this space, and postpones an fsync of the state that would leave
    /// less than a quarter of it. A group may build a snapshot of up to 4 MiB under that rule too. Default 64
    /// MiB.
    pub free_bytes_min: u64,
    /// Whether opening verifies every page of the state, which reads the whole file. If false, corruption
    /// that precedes the first read of a page goes undetected, and can reach readers, snapshots and backups.
    /// The log is always verified. Default true.
    ///
    /// If false, opening reads little even after a crash. redb still scans the file if the last fsync before
    /// the crash came from a compaction or a repair, and always in a debug build.
    pub check_state_at_open: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            log_cache_bytes: 32 << 20,
            state_cache_bytes: 256 << 20,
            state_sync_entries_max: 100_000,
            state_sync_bytes_max: 128 << 20,
            state_sync_idle_ms: 200,
            snapshots_kept: 1,
            free_bytes_min: 64 << 20,
            check_state_at_open: true,
        }
    }
}
