//! The bytes of a file, and the mixtures of two versions that a crash can leave.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;
use rustix::fs::{SeekFrom, seek};

pub(super) const WHOLE_FILE: Range<u64> = 0..u64::MAX;
/// The unit of the page cache.
pub(super) const PAGE_BYTES: usize = 4096;
/// The unit that every disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The unit that versions of a file share in memory.
const BLOCK_BYTES: usize = 8 * PAGE_BYTES;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) len: u64,
    /// By offset, padded with zeros. Blocks of zeros are left out: databases create large sparse files.
    blocks: BTreeMap<u64, Arc<Vec<u8>>>,
}

impl Content {
    /// Reads the next version of this file, which another thread may truncate meanwhile.
    pub(super) fn read_again(&self, file: &File) -> io::Result<Self> {
        let mut next = Self { len: file.metadata()?.len(), blocks: BTreeMap::new() };
        let mut offset = 0;
        let mut block = vec![0; BLOCK_BYTES];
        while offset < next.len {
            let wanted = (next.len - offset).min(BLOCK_BYTES as u64) as usize;
            block[wanted..].copy_from_slice(&ZEROS[wanted..]);
            match file.read_exact_at(&mut block[..wanted], offset) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return self.read_again(file),
                result => result?,
            }
            if block != ZEROS {
                let same = self.blocks.get(&offset).filter(|old| ***old == block).cloned();
                next.blocks.insert(offset, same.unwrap_or_else(|| block.clone().into()));
                offset += BLOCK_BYTES as u64;
                continue;
            }
            offset = match seek(file, SeekFrom::Data(offset + BLOCK_BYTES as u64)) {
                Err(rustix::io::Errno::NXIO) => break,
                data => block_of(data?),
            };
        }
        Ok(next)
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let file = File::create_new(path)?;
        for (offset, block) in &self.blocks {
            file.write_all_at(&block[..(self.len - offset).min(BLOCK_BYTES as u64) as usize], *offset)?;
        }
        file.set_len(self.len)
    }

    /// Picks the length and each page from `self` or `durable`. The argument of `survives` is whether the
    /// value was inherited from `killed`.
    pub(super) fn mix(&self, durable: &Self, killed: &Self, survives: &mut impl FnMut(bool) -> bool) -> Self {
        let len = if survives(self.len == killed.len) { self.len } else { durable.len };
        self.revert(durable, |offset| !survives(self.page(offset) == killed.page(offset))).resize(len)
    }

    /// Keeps some of the overwritten pages, and a prefix of the `appended` bytes. Any other change of the
    /// length is atomic.
    pub(super) fn tear(&self, durable: &Self, appended: &[Range<u64>], random: &mut Rng) -> Self {
        let appended = appended.iter().map(|bytes| bytes.start.max(durable.len)..bytes.end.min(self.len));
        let appended: Vec<_> = appended.filter(|bytes| !bytes.is_empty()).collect();
        let len = match random.choice(&appended) {
            Some(bytes) if *bytes == (durable.len..self.len) || random.bool() => {
                1 + random.u64(bytes.clone())
            }
            _ if random.bool() => durable.len,
            _ => self.len,
        };
        // A prefix can end between two commits in a recycled log, where random pages would spoil both.
        let cut = random.bool().then(|| random.choice(self.changed_pages(durable))).flatten();
        let is_lost = |offset| {
            let is_appended =
                appended.iter().any(|bytes| overlaps(offset, &(bytes.start..bytes.end.min(len))));
            self.len <= offset || !is_appended && cut.map_or_else(|| random.bool(), |cut| cut <= offset)
        };
        self.revert(durable, is_lost).resize(len)
    }

    /// Keeps its length, and loses one sector, one page, or random sectors. Lost appended bytes read as
    /// zeros.
    pub(super) fn reorder(&self, durable: &Self, random: &mut Rng) -> Self {
        let pages = self.changed_pages(durable);
        let starts = (0..PAGE_BYTES).step_by(SECTOR_BYTES);
        let sectors =
            pages.iter().flat_map(|page| starts.clone().map(move |at| (*page, at..at + SECTOR_BYTES)));
        let mut lost: Vec<_> = sectors
            .filter(|(page, bytes)| self.page(*page)[bytes.clone()] != durable.page(*page)[bytes.clone()])
            .collect();
        match (random.choice(&lost).cloned(), random.u8(0..3)) {
            (Some(sector), 0) => lost = vec![sector],
            (Some((chosen, _)), 1) => lost.retain(|(page, _)| *page == chosen),
            _ => lost.retain(|_| random.bool()),
        }
        let mut mixed = self.clone();
        for (page, bytes) in lost {
            mixed.rest_of_block(page)[bytes.clone()].copy_from_slice(&durable.page(page)[bytes]);
        }
        mixed.resize(self.len)
    }

    /// Takes the pages at the offsets that `is_lost` selects from `old`, and keeps its own length.
    pub(super) fn without(&self, old: &Self, is_lost: impl FnMut(u64) -> bool) -> Self {
        self.revert(old, is_lost).resize(self.len)
    }

    /// The offsets of the pages that differ.
    pub(super) fn changed_pages(&self, old: &Self) -> Vec<u64> {
        let blocks: BTreeSet<_> = self.blocks.keys().chain(old.blocks.keys()).collect();
        let changed = blocks.into_iter().filter(|block| self.blocks.get(block) != old.blocks.get(block));
        let pages = changed.flat_map(|block| (*block..block + BLOCK_BYTES as u64).step_by(PAGE_BYTES));
        pages.filter(|offset| self.page(*offset) != old.page(*offset)).collect()
    }

    pub(super) fn page(&self, offset: u64) -> &[u8] {
        let block = self.blocks.get(&block_of(offset)).map_or(&ZEROS[..], |block| block);
        &block[(offset - block_of(offset)) as usize..][..PAGE_BYTES]
    }

    /// The result needs a `resize`.
    fn revert(&self, old: &Self, mut is_lost: impl FnMut(u64) -> bool) -> Self {
        let mut mixed = self.clone();
        for offset in self.changed_pages(old).into_iter().filter(|offset| is_lost(*offset)) {
            mixed.rest_of_block(offset)[..PAGE_BYTES].copy_from_slice(old.page(offset));
        }
        mixed
    }

    fn resize(mut self, len: u64) -> Self {
        let padding = self.rest_of_block(len);
        padding.copy_from_slice(&ZEROS[..padding.len()]);
        self.blocks.retain(|offset, block| *offset < len && **block != ZEROS);
        Self { len, ..self }
    }

    fn rest_of_block(&mut self, offset: u64) -> &mut [u8] {
        let block = self.blocks.entry(block_of(offset)).or_insert_with(|| ZEROS.to_vec().into());
        &mut Arc::make_mut(block)[(offset - block_of(offset)) as usize..]
    }
}

/// Whether the page at this offset holds any of `bytes`.
pub(super) fn overlaps(page: u64, bytes: &Range<u64>) -> bool {
    page.max(bytes.start) < bytes.end.min(page + PAGE_BYTES as u64)
}

fn block_of(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES as u64
}
