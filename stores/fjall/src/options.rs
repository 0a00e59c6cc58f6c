//! Limits of the stores.

use openconsensus_wal::WalOptions;

/// Limits of the stores. Start from [`Options::default`], and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The block cache. It has four shards per core, and holds no block that exceeds 80 % of a shard. Default
    /// 256 MiB.
    pub cache_bytes: u64,
    /// Flushes the write buffer at this size. A lower value shortens replay after a crash, and causes more
    /// compaction. The store holds two buffers, and an old view or a snapshot in progress holds up to two
    /// more. Default 64 MiB.
    pub write_buffer_bytes: u64,
    /// How many snapshot files to keep, including the current one. With 0, or the default of 1, the state is
    /// [stored once](openconsensus::guide::sizing#a-state-that-is-stored-once). With more, the node also
    /// builds snapshots to compact its log. Older ones are for operators; the store never reads them.
    pub snapshots_kept: usize,
    /// Disk space to leave free. The store builds, receives and installs no snapshot that would use it.
    /// Default 64 MiB.
    pub free_bytes_min: u64,
    /// The options of the log that [`open_with`](crate::open_with) opens.
    pub wal: WalOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 256 << 20,
            write_buffer_bytes: 64 << 20,
            snapshots_kept: 1,
            free_bytes_min: 64 << 20,
            wal: WalOptions::default(),
        }
    }
}
