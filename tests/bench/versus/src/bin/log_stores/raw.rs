//! Overwrites a zero-filled file frame by frame, as an upper bound on a log's throughput.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use openconsensus_bench::Failure;

use crate::Log;

/// The file size. Writes wrap around at the end.
const FILE_BYTES: u64 = 64 << 20;

pub(crate) struct Raw {
    file: File,
    /// The offset of the next frame.
    offset: u64,
    /// A reusable frame buffer.
    frame: Vec<u8>,
}

impl Raw {
    pub(crate) fn create(directory: &Path) -> Result<Self, Failure> {
        let mut file =
            OpenOptions::new().create_new(true).read(true).write(true).open(directory.join("raw"))?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..FILE_BYTES / zeros.len() as u64 {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        Ok(Self { file, offset: 0, frame: Vec::new() })
    }
}

impl Log for Raw {
    fn append(&mut self, first: u64, entries: &[Bytes]) -> Result<(), Failure> {
        // Frame layout: length, checksum, first index, then the length-prefixed entries.
        self.frame.clear();
        self.frame.extend([0; 8]);
        self.frame.extend(first.to_le_bytes());
        for entry in entries {
            self.frame.extend(u32::try_from(entry.len())?.to_le_bytes());
            self.frame.extend_from_slice(entry);
        }
        let length = u32::try_from(self.frame.len())?;
        let checksum = crc32fast::hash(&self.frame[8..]);
        self.frame[..4].copy_from_slice(&length.to_le_bytes());
        self.frame[4..8].copy_from_slice(&checksum.to_le_bytes());
        if FILE_BYTES < self.offset + u64::from(length) {
            self.offset = 0;
        }
        self.file.write_all_at(&self.frame, self.offset)?;
        self.file.sync_data()?;
        self.offset += u64::from(length);
        Ok(())
    }

    fn purge(&mut self, _upto: u64) -> Result<(), Failure> {
        Ok(())
    }
}
