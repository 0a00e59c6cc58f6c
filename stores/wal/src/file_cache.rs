//! Keeps the files of a few recently used segments open, so that a log of any length needs a fixed number of
//! descriptors.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

use crate::disk::DiskFile;
use crate::queue::lock;
use crate::segment::{AnyDisk, Segment};

const FILES_MAX: usize = 16;

/// Open files with their segment numbers, the least recently used first.
type Files = VecDeque<(u64, Arc<dyn DiskFile>)>;

/// An LRU cache of segment files.
///
/// The writer and the spare segments have handles of their own. A write and its fsync therefore use the same
/// descriptor, which the kernel needs in order to report a failed write-back.
pub(crate) struct FileCache {
    disk: Arc<dyn AnyDisk>,
    /// Held while a file is opened, so that no file enters the cache after [`close`](Self::close) has
    /// followed its removal.
    files: Mutex<Files>,
}

impl FileCache {
    pub(crate) fn new(disk: Arc<dyn AnyDisk>) -> Self {
        Self { disk, files: Mutex::default() }
    }

    pub(crate) fn disk(&self) -> &Arc<dyn AnyDisk> {
        &self.disk
    }

    /// Opens the latest of `segments`. A short log then needs no further descriptor for reading.
    pub(crate) fn preload(&self, segments: &[Arc<Segment>]) {
        for segment in &segments[segments.len().saturating_sub(FILES_MAX)..] {
            // The read that needs the file reports the error.
            let _ = self.open(segment);
        }
    }

    /// The file of `segment`. Fails with [`NotFound`](io::ErrorKind::NotFound) if it has been removed.
    pub(crate) fn open(&self, segment: &Segment) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = lock(&self.files);
        let position = files.iter().position(|(number, _)| *number == segment.id.number);
        let file = match position.and_then(|position| files.remove(position)) {
            Some((_, file)) => file,
            None => loop {
                match self.disk.open(&segment.name()) {
                    Err(error) if is_out_of_descriptors(&error) && files.pop_front().is_some() => {}
                    opened => break opened?,
                }
            },
        };
        push(&mut files, segment, file.clone());
        Ok(file)
    }

    /// Creates a file, which is not cached. Closes cached ones if the process has run out of descriptors.
    pub(crate) fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        loop {
            match self.disk.create(name) {
                Err(error) if is_out_of_descriptors(&error) && lock(&self.files).pop_front().is_some() => {}
                created => return created,
            }
        }
    }

    /// Adds the file of a segment that has just come into use.
    pub(crate) fn insert(&self, segment: &Segment, file: Arc<dyn DiskFile>) {
        push(&mut lock(&self.files), segment, file);
    }

    /// Evicts the file of a removed segment. An open file would keep its disk space.
    pub(crate) fn close(&self, segment: &Segment) {
        let mut files = lock(&self.files);
        let position = files.iter().position(|(number, _)| *number == segment.id.number);
        let file = position.and_then(|position| files.remove(position));
        // The last close of a removed file frees its blocks, which may be slow.
        drop(files);
        drop(file);
    }
}

fn push(files: &mut Files, segment: &Segment, file: Arc<dyn DiskFile>) {
    if files.len() == FILES_MAX {
        files.pop_front();
    }
    files.push_back((segment.id.number, file));
}

/// Whether the error is `ENFILE` or `EMFILE`, which have these values on every Unix.
fn is_out_of_descriptors(error: &io::Error) -> bool {
    cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24))
}
