//! Tracks the entries applied since the last fsync, and decides when to fsync and whether the disk has space
//! for it.

use std::path::{Path, PathBuf};

use openconsensus::ApplyBatch;
use openconsensus_store_common::room;
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::snapshot::Folder;

use crate::options::Options;

/// The page overhead assumed for each entry, in addition to its own bytes.
const PAGES_PER_ENTRY_BYTES: u64 = 8 << 10;

/// How much an fsync itself may grow the file.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;

/// Free space is not checked until an fsync would write this much.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// An upper bound on the disk space for the tables of a snapshot of `size_bytes`. Values slightly larger than
/// half a page or a whole page take twice their size; small values have little overhead.
pub(crate) fn tables_bytes_max(size_bytes: u64) -> u64 {
    size_bytes.saturating_mul(2).saturating_add(size_bytes / 8)
}

/// The entries applied since the last fsync. Their pages are in memory, and take their disk space all at
/// once.
#[derive(Debug)]
pub(crate) struct Unsynced {
    /// The file of the state.
    path: PathBuf,
    entries: u64,
    bytes: u64,
    /// Whether the last due fsync was postponed for lack of space.
    is_postponed: bool,
    /// Free space is checked again once [`written_bytes`](Self::written_bytes) reaches this.
    next_check_bytes: u64,
}

impl Unsynced {
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.into(),
            entries: 0,
            bytes: 0,
            is_postponed: false,
            next_check_bytes: SPACE_CHECK_BYTES,
        }
    }

    /// Resets the counts after an fsync.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(&self.path);
    }

    pub(crate) fn add<C: SendConfig>(&mut self, batch: &ApplyBatch<C>) {
        self.count(batch.entries().len() as u64, batch.entries().size_bytes());
    }

    pub(crate) fn count(&mut self, entries: u64, bytes: u64) {
        self.entries += entries;
        self.bytes += bytes;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Estimates the disk space that an fsync takes. It mostly fills holes in the sparse file, and barely
    /// grows it.
    ///
    /// Example: 40 entries wrote 256 KiB each to one key, which could take 21 MiB. But the file is 8 MiB long
    /// and has 6 MiB allocated, so the fsync takes 2 MiB, plus at most 1 MiB of growth.
    pub(crate) fn space_bytes(&self) -> u64 {
        let holes = room::hole_bytes(&self.path).unwrap_or(u64::MAX);
        self.written_bytes().min(holes.saturating_add(SYNC_BYTES))
    }

    /// The size of the dirty pages if no two entries wrote to the same page.
    pub(super) fn written_bytes(&self) -> u64 {
        tables_bytes_max(self.bytes).saturating_add(PAGES_PER_ENTRY_BYTES * self.entries)
    }

    /// Whether an fsync is due. On a nearly full disk it is due sooner, so that other writers see the true
    /// free space. `free_bytes` is called only occasionally.
    pub(crate) fn is_due(&mut self, options: &Options, free_bytes: impl FnOnce() -> u64) -> bool {
        if options.state_sync_entries_max <= self.entries || options.state_sync_bytes_max <= self.bytes {
            return true;
        }
        let written = self.written_bytes();
        if written < self.next_check_bytes {
            return false;
        }
        let free = free_bytes();
        self.next_check_bytes = written.saturating_add(free / 16);
        free / 8 <= self.space_bytes()
    }

    /// Whether the disk has space for an fsync. Logs one warning each time it runs out.
    pub(crate) fn has_space(&mut self, folder: &Folder) -> bool {
        let space = folder.check_room_for_state(self.space_bytes());
        if let Err(error) = &space
            && !self.is_postponed
        {
            tracing::warn!(%error, "the fsync of the state is postponed until the disk has free space");
        }
        self.is_postponed = space.is_err();
        !self.is_postponed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty() -> Unsynced {
        Unsynced::new(Path::new("no such file"))
    }

    /// Dirty pages in memory do not count as used disk space, so they could otherwise outgrow the free space
    /// unnoticed.
    #[test]
    fn fsync_is_due_sooner_on_nearly_full_disk() {
        let options = Options::default();
        let mut unsynced = Unsynced { bytes: 30 << 20, ..empty() };
        assert!(!unsynced.is_due(&options, || 100 << 30));
        // The next check of free space is not due yet.
        assert!(!unsynced.is_due(&options, || panic!("free space was checked again")));
        let mut unsynced = Unsynced { bytes: 30 << 20, ..empty() };
        assert!(unsynced.is_due(&options, || 400 << 20));
        let mut small = Unsynced { bytes: 1 << 20, ..empty() };
        assert!(!small.is_due(&options, || panic!("free space was checked for a small write")));
    }

    /// If overwrites counted as new pages, a nearly full disk would never have space for the snapshot that
    /// lets the node purge its log.
    #[test]
    #[cfg(unix)]
    fn overwrites_need_only_the_holes_of_the_file() {
        use std::io::Write;
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&vec![1; 6 << 20]).unwrap();
        file.as_file().set_len(8 << 20).unwrap();
        let overwritten = Unsynced { entries: 40, bytes: 10 << 20, ..Unsynced::new(file.path()) };
        assert!((2 << 20..=3 << 20).contains(&overwritten.space_bytes()), "{}", overwritten.space_bytes());
        let once = Unsynced { entries: 1, bytes: 1 << 18, ..Unsynced::new(file.path()) };
        assert_eq!(once.space_bytes(), once.written_bytes());
    }
}
