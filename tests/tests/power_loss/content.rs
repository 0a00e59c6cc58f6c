//! The bytes of a file, in pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{SeekFrom, seek};

const PAGE_BYTES: usize = 4096;

/// Pages of zeros are left out: redb and fjall create large sparse files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    len: u64,
    /// By offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Content {
    pub(super) fn read(file: &File) -> io::Result<Self> {
        let mut content = Self { len: file.metadata()?.len(), pages: BTreeMap::new() };
        let mut offset = 0;
        loop {
            offset = match seek(file, SeekFrom::Data(offset)) {
                Ok(data) => data - data % PAGE_BYTES as u64,
                Err(rustix::io::Errno::NXIO) => return Ok(content),
                Err(error) => return Err(error.into()),
            };
            let mut page = vec![0; PAGE_BYTES];
            file.read_exact_at(&mut page[..PAGE_BYTES.min((content.len - offset) as usize)], offset)?;
            if page != [0; PAGE_BYTES] {
                content.pages.insert(offset, page);
            }
            offset += PAGE_BYTES as u64;
        }
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let file = File::create_new(path)?;
        self.pages.iter().try_for_each(|(offset, page)| file.write_all_at(page, *offset))?;
        file.set_len(self.len)
    }

    /// Picks the length and each page from `self` or `durable`. The argument of `survives` is whether the value was
    /// inherited from `killed`.
    pub(super) fn mix(&self, durable: &Self, killed: &Self, survives: &mut impl FnMut(bool) -> bool) -> Self {
        let len = if survives(self.len == killed.len) { self.len } else { durable.len };
        let offsets: BTreeSet<_> = self.pages.keys().chain(durable.pages.keys()).collect();
        let pages = offsets.into_iter().filter(|offset| **offset < len).filter_map(|offset| {
            let is_inherited = self.pages.get(offset) == killed.pages.get(offset);
            let source = if survives(is_inherited) { self } else { durable };
            Some((*offset, source.pages.get(offset)?.clone()))
        });
        Self { len, pages: pages.collect() }
    }
}
