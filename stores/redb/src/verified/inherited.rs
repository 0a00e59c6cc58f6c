//! A database file that an earlier process has left, perhaps after a failed fsync.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use openconsensus_store_common::sync_and_evict_file;
use redb::StorageBackend;

/// The offset of the flags in redb's header, and the flag of a two-phase commit. Both are part of redb's file
/// format.
const FLAGS: u64 = 9;
const TWO_PHASE_COMMIT: u8 = 4;

#[derive(Debug)]
pub(super) struct Inherited {
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl Inherited {
    /// Keeps recovery from accepting a commit whose pages are only in the page cache. Call it under the
    /// file's lock, before redb reads from `backend`.
    ///
    /// The header names a two-phase commit only after an fsync of its pages has succeeded, and opening writes
    /// the header again. Such a file keeps its cache. That includes every file that was closed cleanly.
    pub(super) fn evict_if_in_doubt(&self, backend: &dyn StorageBackend) -> io::Result<()> {
        let mut flags = [0];
        if FLAGS < backend.len()? {
            backend.read(FLAGS, &mut flags)?;
        }
        if flags[0] & TWO_PHASE_COMMIT == 0 { sync_and_evict_file(&self.file, &self.path) } else { Ok(()) }
    }
}
