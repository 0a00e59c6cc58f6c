//! The contents of one file: the page cache, the durable bytes, and the versions that a crash may leave.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::SECTOR;
use super::crash::Choice;

/// Logical time: the number of a disk operation.
pub(crate) type Time = u64;

/// One written version of a sector.
#[derive(Clone, Debug)]
struct Version {
    time: Time,
    bytes: Arc<[u8]>,
}

/// One file. Clones share their bytes until one is written.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The bytes that reads return.
    cached: Arc<Vec<u8>>,
    /// The bytes as of the last fsync.
    durable: Arc<Vec<u8>>,
    /// The unsynced versions of each sector, oldest first. Any of them may have reached the disk.
    uncertain: BTreeMap<usize, Vec<Version>>,
    /// The unsynced file lengths, oldest first.
    lengths: Vec<(Time, usize)>,
    /// The sectors that the next fsync writes. As on Linux, a failed fsync clears this set, so a later
    /// successful fsync does not make them durable.
    dirty: BTreeSet<usize>,
    /// Whether the next fsync must make the length durable.
    is_length_dirty: bool,
}

impl Content {
    /// A file whose bytes are all durable.
    pub(super) fn of(bytes: Vec<u8>) -> Self {
        let bytes = Arc::new(bytes);
        Self { cached: Arc::clone(&bytes), durable: bytes, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.cached
    }

    pub(super) fn write(&mut self, time: Time, offset: usize, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let end = offset + data.len();
        if self.cached.len() < end {
            self.set_len(time, end);
        }
        Arc::make_mut(&mut self.cached)[offset..end].copy_from_slice(data);
        for sector in offset / SECTOR..end.div_ceil(SECTOR) {
            self.touch(time, sector);
        }
    }

    pub(super) fn set_len(&mut self, time: Time, len: usize) {
        let before = self.cached.len();
        if before == len {
            return;
        }
        resize(Arc::make_mut(&mut self.cached), len);
        self.lengths.push((time, len));
        self.is_length_dirty = true;
        if len < before {
            // Truncated bytes must read as zeros if the file grows again.
            for sector in len / SECTOR..before.div_ceil(SECTOR) {
                self.touch(time, sector);
            }
        }
    }

    /// Records the current bytes of `sector` as a new version.
    fn touch(&mut self, time: Time, sector: usize) {
        let bytes: Arc<[u8]> = sector_of(&self.cached, sector).into();
        self.uncertain.entry(sector).or_default().push(Version { time, bytes });
        self.dirty.insert(sector);
    }

    /// Makes the dirty sectors durable.
    pub(super) fn sync(&mut self) {
        let len = if self.is_length_dirty { self.cached.len() } else { self.durable.len() };
        let durable = Arc::make_mut(&mut self.durable);
        // Dirty sectors may lie beyond a length that a failed fsync did not persist. Extend the file to cover
        // them.
        let needed = self.dirty.last().map_or(0, |last| ((last + 1) * SECTOR).min(self.cached.len()));
        resize(durable, len.max(needed));
        for sector in std::mem::take(&mut self.dirty) {
            let range = range_of(sector, durable.len().min(self.cached.len()));
            durable[range.clone()].copy_from_slice(&self.cached[range]);
            self.uncertain.remove(&sector);
        }
        if self.is_length_dirty {
            self.lengths.clear();
            self.is_length_dirty = false;
        }
    }

    /// Simulates a failed fsync: the dirty sectors stay uncertain, and no later fsync writes them.
    pub(super) fn forget_dirty(&mut self) {
        self.dirty.clear();
        self.is_length_dirty = false;
    }

    /// The contents after a crash.
    pub(super) fn crashed(&self, choice: &mut Choice) -> Self {
        let mut bytes = (*self.durable).clone();
        let len = choice.version(None, &self.lengths.iter().map(|(time, _)| *time).collect::<Vec<_>>());
        let len = len.map_or(bytes.len(), |number| self.lengths[number].1);
        resize(&mut bytes, len);
        for (sector, versions) in &self.uncertain {
            let times: Vec<_> = versions.iter().map(|version| version.time).collect();
            if let Some(number) = choice.version(Some(*sector), &times) {
                let range = range_of(*sector, bytes.len());
                let version = &versions[number].bytes;
                let kept = choice.piece(range.len().min(version.len()));
                bytes[range.start + kept.start..range.start + kept.end].copy_from_slice(&version[kept]);
            }
        }
        Self::of(bytes)
    }

    /// The number of independent choices that a crash has in this file.
    pub(super) fn choices(&self) -> usize {
        self.uncertain.len() + usize::from(!self.lengths.is_empty())
    }
}

/// Like `Vec::resize` with zeros, but fast in debug builds.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    let more = len.saturating_sub(bytes.len());
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; more]);
}

/// The byte range of `sector` in a file of `len` bytes. Empty past the end.
fn range_of(sector: usize, len: usize) -> std::ops::Range<usize> {
    (sector * SECTOR).min(len)..((sector + 1) * SECTOR).min(len)
}

fn sector_of(bytes: &[u8], sector: usize) -> &[u8] {
    &bytes[range_of(sector, bytes.len())]
}
