//! Fsyncs table files in parts while the tree writes them.
//!
//! The tree fsyncs a file only when it is complete. Meanwhile the fsyncs of the log, and so all writes, would wait
//! for the disk to take the whole file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

const PART_BYTES: u64 = 4 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Calls `write`, and meanwhile fsyncs the new files in `directory`. Their names are consecutive numbers, and
/// `next_number` returns the first that is unused.
///
/// Errors are ignored, because Linux reports a failed write to every open file, and so to the tree's own fsync too.
/// Other systems may report it only once, so there this only calls `write`.
pub(super) fn during<T>(
    directory: &Path,
    next_number: impl Fn() -> u64 + Send,
    write: impl FnOnce() -> T,
) -> T {
    if !cfg!(target_os = "linux") {
        return write();
    }
    let mut parts = Parts { directory, first: next_number(), synced_bytes: Vec::new() };
    thread::scope(|scope| {
        let (_stop, stopped) = mpsc::channel::<()>();
        let fsync_parts = move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for path in parts.take_complete(next_number()) {
                    drop(File::open(path).and_then(|file| file.sync_data()));
                }
            }
        };
        drop(thread::Builder::new().name("fjall writeback".into()).spawn_scoped(scope, fsync_parts));
        write()
    })
}

struct Parts<'a> {
    directory: &'a Path,
    first: u64,
    /// The length of each file from `first` on, at its last fsync.
    synced_bytes: Vec<u64>,
}

impl Parts<'_> {
    /// The files before number `end` that have grown by a part since they were last returned.
    fn take_complete(&mut self, end: u64) -> Vec<PathBuf> {
        self.synced_bytes.resize((end - self.first) as usize, 0);
        let take = |(number, synced): (u64, &mut u64)| {
            let path = self.directory.join(number.to_string());
            *synced =
                fs::metadata(&path).map(|it| it.len()).ok().filter(|len| *synced + PART_BYTES <= *len)?;
            Some(path)
        };
        (self.first..end).zip(&mut self.synced_bytes).filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_new_file_is_fsynced_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = |number: u64| directory.path().join(number.to_string());
        let grow = |number, len| File::create(path(number)).unwrap().set_len(len).unwrap();
        let mut parts = Parts { directory: directory.path(), first: 7, synced_bytes: Vec::new() };
        [(6, PART_BYTES), (7, PART_BYTES), (9, PART_BYTES - 1)].into_iter().for_each(|(n, len)| grow(n, len));
        assert_eq!(parts.take_complete(10), [path(7)]);
        [(7, 2 * PART_BYTES - 1), (9, PART_BYTES), (10, PART_BYTES)]
            .into_iter()
            .for_each(|(n, len)| grow(n, len));
        assert_eq!(parts.take_complete(11), [path(9), path(10)]);
    }
}
