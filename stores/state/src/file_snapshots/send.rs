//! Reads a stored snapshot as a stream: the manifest, and then each file.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::cannot;
use super::directory::Stored;
use super::manifest::Content;
use crate::error::invalid_data;

pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// Keeps the snapshot's files from being deleted, and opens one at a time.
pub(super) struct Reader {
    stored: Arc<Stored>,
    /// The part of the header that is still to be sent.
    header: Bytes,
    /// The position in the manifest's entries.
    at: usize,
    /// That entry's file, and what has been read of it.
    open: Option<(File, Content)>,
}

impl Reader {
    pub(super) fn new(stored: Arc<Stored>) -> Self {
        Self { header: stored.header.clone(), stored, at: 0, open: None }
    }

    /// A corrupt file yields an error in place of its last chunk.
    pub(super) fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if !self.header.is_empty() {
            return Ok(Some(self.header.split_to(self.header.len().min(CHUNK_BYTES))));
        }
        while let Some(entry) = self.stored.manifest.entries.get(self.at) {
            let Some(expected) = entry.content.filter(|content| 0 < content.bytes) else {
                self.at += 1;
                continue;
            };
            let path = entry.path(&self.stored.slot.data());
            return self.read(&path, expected).map(Some).map_err(|error| match error.kind() {
                ErrorKind::NotFound => invalid_data(format!("{} is missing", path.display())),
                ErrorKind::UnexpectedEof => invalid_data(format!("{} is truncated", path.display())),
                _ => cannot("read", &path, &error),
            });
        }
        Ok(None)
    }

    /// Reads the whole snapshot.
    pub(super) fn verify(mut self) -> io::Result<()> {
        while self.next_chunk()?.is_some() {}
        Ok(())
    }

    fn read(&mut self, path: &Path, expected: Content) -> io::Result<Bytes> {
        let (mut file, mut read) = match self.open.take() {
            Some(open) => open,
            None => (File::open(path)?, Content::default()),
        };
        let mut chunk = vec![0; (expected.bytes - read.bytes).min(CHUNK_BYTES as u64) as usize];
        file.read_exact(&mut chunk)?;
        read.add(&chunk);
        if read.bytes < expected.bytes {
            self.open = Some((file, read));
        } else if read == expected {
            self.at += 1;
        } else {
            return Err(invalid_data("the file is corrupt, or has changed since the snapshot was built"));
        }
        Ok(chunk.into())
    }
}
