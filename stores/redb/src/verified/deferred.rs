//! A database file that is looked at and not changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

const BLOCK_BYTES: usize = 4096;

type Locked = Result<bool, BackendError>;

/// To open a database may mean to write: after a crash it is repaired. What is written stays in memory.
#[derive(Debug)]
pub(crate) struct Unchanged {
    file: FileBackend,
    written: Mutex<Written>,
}

#[derive(Debug)]
struct Written {
    /// How long the file seems to be.
    len: u64,
    /// So much of it is still as in the file, but for the blocks.
    in_file: u64,
    /// By their numbers.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Unchanged {
    /// Opens a file.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        // Only those can lock a part of it who may write.
        let file = File::options().read(true).write(true).open(path)?;
        let len = file.metadata()?.len();
        let written = Written { len, in_file: len, blocks: BTreeMap::new() };
        Ok(Self { file: FileBackend::new(file).map_err(io::Error::other)?, written: Mutex::new(written) })
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The block with this number, as it seems to be.
    fn block(&self, written: &Written, number: u64) -> io::Result<Vec<u8>> {
        if let Some(block) = written.blocks.get(&number) {
            return Ok(block.clone());
        }
        let start = number * BLOCK_BYTES as u64;
        let in_file = written.in_file.saturating_sub(start).min(BLOCK_BYTES as u64);
        let mut block = vec![0; BLOCK_BYTES];
        self.file.read(start, &mut block[..in_file as usize])?;
        Ok(block)
    }
}

/// The blocks that `len` bytes from `offset` on touch: the number of each, where they begin in it, and how many there are.
fn parts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let block_bytes = BLOCK_BYTES as u64;
    let end = offset + len as u64;
    (offset / block_bytes..end.div_ceil(block_bytes)).map(move |number| {
        let (start, block_end) = (offset.max(number * block_bytes), end.min((number + 1) * block_bytes));
        (number, (start % block_bytes) as usize, (block_end - start) as usize)
    })
}

impl StorageBackend for Unchanged {
    fn len(&self) -> io::Result<u64> {
        Ok(self.written().len)
    }

    fn read(&self, offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        let written = self.written();
        if written.len < offset + out.len() as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for (number, start, len) in parts(offset, out.len()) {
            let (part, rest) = out.split_at_mut(len);
            part.copy_from_slice(&self.block(&written, number)?[start..start + len]);
            out = rest;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut written = self.written();
        if len < written.len {
            let (last, used) = (len / BLOCK_BYTES as u64, (len % BLOCK_BYTES as u64) as usize);
            let mut block = self.block(&written, last)?;
            block[used..].fill(0);
            written.blocks.split_off(&last);
            written.blocks.insert(last, block);
            written.in_file = written.in_file.min(len);
        }
        written.len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, mut data: &[u8]) -> io::Result<()> {
        let mut written = self.written();
        for (number, start, len) in parts(offset, data.len()) {
            let (part, rest) = data.split_at(len);
            let mut block = self.block(&written, number)?;
            block[start..start + len].copy_from_slice(part);
            written.blocks.insert(number, block);
            data = rest;
        }
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Beside a file that is changed by the same calls.
    #[test]
    fn it_seems_to_change_and_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let [looked_at, changed] = ["looked_at", "changed"].map(|name| dir.path().join(name));
        let content: Vec<u8> = (0..20_000_u32).map(|number| number as u8).collect();
        std::fs::write(&looked_at, &content).unwrap();
        std::fs::write(&changed, &content).unwrap();
        let seeming = Unchanged::open(&looked_at).unwrap();
        let file = File::options().read(true).write(true).open(&changed).unwrap();
        let real = FileBackend::new(file).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let len = real.len().unwrap();
            let start = random.u64(0..len);
            let bytes = vec![random.u8(..); random.usize(..=(len - start).min(9000) as usize)];
            let new_len = random.u64(10_000..40_000);
            for storage in [&seeming as &dyn StorageBackend, &real] {
                storage.write(start, &bytes).unwrap();
                if start.is_multiple_of(8) {
                    storage.set_len(new_len).unwrap();
                }
            }
            let read = |storage: &dyn StorageBackend| {
                let mut all = vec![0; storage.len().unwrap() as usize];
                storage.read(0, &mut all).unwrap();
                all
            };
            assert!(read(&seeming) == read(&real));
        }
        assert!(std::fs::read(&looked_at).unwrap() == content);
    }
}
