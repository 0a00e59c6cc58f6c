//! The options of the stores.

use openconsensus_wal::WalOptions;

/// The options of [`open_with`](crate::open_with). Start from the default and change fields. They may differ
/// between starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The options of the log. The default has segments of 4 MiB and one spare, so a new node takes 8 MiB.
    pub wal: WalOptions,
    /// Disk space to leave for the log, which stops the node if it runs out. The store builds and receives no
    /// snapshot that would use this space. Default 16 MiB.
    pub free_bytes_min: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { wal: WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() }, free_bytes_min: 16 << 20 }
    }
}
