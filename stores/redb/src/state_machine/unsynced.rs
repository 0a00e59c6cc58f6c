//! What was applied and not synced: how much it is, what it takes on the disk, and whether there is room for it.

use std::path::{Path, PathBuf};

use openconsensus::{ApplyBatch, Entry};
use openconsensus_store_common::room;
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::snapshot::Folder;

use crate::options::Options;

/// How much of the pages that an entry changes is not counted with its own bytes.
const PAGES_PER_ENTRY_BYTES: u64 = 8 << 10;

/// By how much a sync itself may enlarge the file.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;

/// As long as a sync takes less than this, it is not looked how much room there is.
const LOOK_BYTES: u64 = 8 << 20;

/// How much room the tables of a snapshot of `size_bytes` may take. Values of somewhat more than half a page, or of somewhat
/// more than a page, take twice their size; small ones hardly more than they have.
pub(crate) fn tables_bytes_max(size_bytes: u64) -> u64 {
    size_bytes.saturating_mul(2).saturating_add(size_bytes / 8)
}

/// What was applied since the last sync. It is in memory, and takes its room on the disk all at once.
#[derive(Debug)]
pub(crate) struct Unsynced {
    /// The file of the state.
    path: PathBuf,
    entries: u64,
    bytes: u64,
    /// Whether there was no room for the last sync that was due.
    lacks_room: bool,
    /// When a sync takes so much, it is looked how much room there is.
    look_bytes: u64,
}

impl Unsynced {
    pub(crate) fn nothing(path: &Path) -> Self {
        Self { path: path.into(), entries: 0, bytes: 0, lacks_room: false, look_bytes: LOOK_BYTES }
    }

    /// To be called when everything that was applied has been synced.
    pub(crate) fn clear(&mut self) {
        *self = Self::nothing(&self.path);
    }

    pub(crate) fn add<C: SendConfig>(&mut self, batch: &ApplyBatch<C>) {
        self.count(batch.entries().len() as u64, batch.entries().iter().map(Entry::size_bytes).sum());
    }

    pub(crate) fn count(&mut self, entries: u64, bytes: u64) {
        self.entries += entries;
        self.bytes += bytes;
    }

    pub(crate) fn is_nothing(&self) -> bool {
        self.entries == 0
    }

    /// How many bytes a sync may take on the disk, about. It fills the holes of the file, and hardly enlarges it.
    ///
    /// Example: 40 entries have written 256 KiB each, always to the same key. They might take 21 MiB; but the file has 8 MiB,
    /// of which 6 are on the disk already. So the sync takes 2 MiB, and perhaps one more.
    pub(crate) fn room_bytes(&self) -> u64 {
        let holes = room::hole_bytes(&self.path).unwrap_or(u64::MAX);
        self.written_bytes().min(holes.saturating_add(SYNC_BYTES))
    }

    /// What the pages may take that the entries have written, if each has written others.
    fn written_bytes(&self) -> u64 {
        tables_bytes_max(self.bytes).saturating_add(PAGES_PER_ENTRY_BYTES * self.entries)
    }

    /// Whether it is time for a sync. Where room is scarce that is sooner: others must see how much is left. `free_bytes` says
    /// how much there is, and is asked now and then.
    pub(crate) fn is_due(&mut self, options: &Options, free_bytes: impl FnOnce() -> u64) -> bool {
        if options.state_sync_entries_max <= self.entries || options.state_sync_bytes_max <= self.bytes {
            return true;
        }
        let written = self.written_bytes();
        if written < self.look_bytes {
            return false;
        }
        let free = free_bytes();
        self.look_bytes = written.saturating_add(free / 16);
        free / 8 <= self.room_bytes()
    }

    /// Whether there is room for a sync. Says so once when there is none.
    pub(crate) fn has_room(&mut self, folder: &Folder) -> bool {
        let room = folder.check_room_for_state(self.room_bytes());
        if let Err(error) = &room
            && !self.lacks_room
        {
            tracing::warn!(%error, "the fsync of the state is postponed until the disk has free space");
        }
        self.lacks_room = room.is_err();
        !self.lacks_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing() -> Unsynced {
        Unsynced::nothing(Path::new("no such file"))
    }

    /// All that had been applied since the last sync took more than was left on a disk that was nearly full, and nobody could
    /// have known: it had been in memory.
    #[test]
    fn a_state_is_synced_sooner_where_room_is_scarce() {
        let options = Options::default();
        let mut unsynced = Unsynced { bytes: 30 << 20, ..nothing() };
        assert!(!unsynced.is_due(&options, || 100 << 30));
        // It is not asked again for a while.
        assert!(!unsynced.is_due(&options, || panic!("asked again")));
        let mut unsynced = Unsynced { bytes: 30 << 20, ..nothing() };
        assert!(unsynced.is_due(&options, || 400 << 20));
        let mut little = Unsynced { bytes: 1 << 20, ..nothing() };
        assert!(!little.is_due(&options, || panic!("it does not matter")));
    }

    /// A cluster whose disks had been full got some room again, and could not use it. All that it had written anew to the same
    /// few keys was taken for new pages, so no snapshot could be built, and its log stayed as long as it was.
    #[test]
    #[cfg(unix)]
    fn keys_that_are_written_again_and_again_take_the_room_of_the_file_and_no_more() {
        use std::io::Write;
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&vec![1; 6 << 20]).unwrap();
        file.as_file().set_len(8 << 20).unwrap();
        let again = Unsynced { entries: 40, bytes: 10 << 20, ..Unsynced::nothing(file.path()) };
        assert!((2 << 20..=3 << 20).contains(&again.room_bytes()), "{}", again.room_bytes());
        let once = Unsynced { entries: 1, bytes: 1 << 18, ..Unsynced::nothing(file.path()) };
        assert_eq!(once.room_bytes(), once.written_bytes());
    }
}
