//! The CRC-32 of each page of a file, in memory.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// redb reads and writes aligned multiples of this size, except for the file header, whose commit slots it
/// verifies itself.
const PAGE_BYTES: u64 = 4096;

/// Indexed by page number. A page has no checksum until it is first read or written.
#[derive(Default)]
pub(super) struct Checksums(Mutex<Vec<Option<u32>>>);

impl Checksums {
    /// Records a write.
    pub(super) fn record(&self, offset: u64, data: &[u8]) {
        for (page, checksum) in pages(offset, data) {
            *slot(&mut self.lock(), page) = checksum;
        }
    }

    /// Verifies a read, and records the pages that are read for the first time. The error is the offset of a
    /// page that has changed.
    pub(super) fn verify(&self, offset: u64, data: &[u8]) -> Result<(), u64> {
        for (page, checksum) in pages(offset, data) {
            if let Some(found) = checksum
                && *slot(&mut self.lock(), page).get_or_insert(found) != found
            {
                return Err(page * PAGE_BYTES);
            }
        }
        Ok(())
    }

    /// Forgets the pages beyond the new end of the file.
    pub(super) fn truncate(&self, len: u64) {
        self.lock().truncate((len / PAGE_BYTES) as usize);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Option<u32>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Checksums {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checksums").finish_non_exhaustive()
    }
}

fn slot(checksums: &mut Vec<Option<u32>>, page: u64) -> &mut Option<u32> {
    let page = page as usize;
    if checksums.len() <= page {
        checksums.resize(page + 1, None);
    }
    &mut checksums[page]
}

/// The pages that `data` touches, each with its checksum if `data` covers all of it.
fn pages(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, Option<u32>)> {
    (offset / PAGE_BYTES..(offset + data.len() as u64).div_ceil(PAGE_BYTES)).map(move |page| {
        let start = (page * PAGE_BYTES).checked_sub(offset);
        let bytes = start.and_then(|start| data.get(start as usize..(start + PAGE_BYTES) as usize));
        (page, bytes.map(crc32fast::hash))
    })
}
