//! Makes the page cache agree with the disk, which it may not after a failed fsync.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::files::{skip_foreign, walk};
use crate::watch::file_id;

/// Makes a restart safe after a failed fsync: whatever this process then reads from `path` is durable.
///
/// When an fsync fails, Linux marks its pages clean and keeps them in its cache. The next process reads them,
/// and its fsync succeeds without writing them. So this call fsyncs a file, or a directory and everything
/// below it, and evicts those files from the page cache. A missing `path` is not an error. Other systems than
/// Linux only fsync, and Windows does nothing. It follows no symlink below `path`, so pass such a link
/// separately. It skips what this process may not read.
///
/// **Call it before you open the database.** Linux evicts no page that a process has mapped. And on Linux the
/// call skips a file on which this process holds a POSIX lock, as SQLite and LMDB do while they are open:
/// closing it would release that lock.
///
/// It blocks, and the first reads then wait for the disk. To keep a large database's cache, pass only the
/// files that its recovery trusts, such as SQLite's `-wal`.
///
/// # Errors
///
/// A file cannot be fsynced. Do not open the database then; the next start may try again.
pub fn sync_and_evict(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    if !cfg!(unix) || !path.try_exists()? {
        return Ok(());
    }
    let descriptors = descriptors();
    let evicted = walk(path, &|path| {
        if has_posix_lock(&descriptors, file_id(&path.metadata()?)) {
            return Ok(());
        }
        sync_and_evict_file(&File::open(path)?, path)
    });
    // A database that is still closing may remove the file meanwhile.
    evicted.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// As [`sync_and_evict`], for the open file at `path`.
#[doc(hidden)]
pub fn sync_and_evict_file(file: &File, path: &Path) -> io::Result<()> {
    // Only clean pages can be evicted.
    skip_foreign(path, file.sync_all())?;
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

/// The descriptors of this process, each with the id of its file.
fn descriptors() -> Vec<(OsString, u128)> {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name(), file_id(&entry.path().metadata().ok()?)))).collect()
}

/// Asking with `fcntl` would need another descriptor, and closing that would release the lock.
fn has_posix_lock(descriptors: &[(OsString, u128)], file: u128) -> bool {
    descriptors.iter().filter(|(_, id)| *id == file).any(|(number, _)| {
        let details = fs::read_to_string(Path::new("/proc/self/fdinfo").join(number));
        details.is_ok_and(|details| details.contains(" POSIX "))
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::fs::{FlockOperation, fcntl_lock};

    use super::*;

    #[test]
    fn an_open_database_in_the_directory_keeps_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log.db");
        let file = File::create(&path).unwrap();
        let is_locked = || has_posix_lock(&descriptors(), file_id(&file.metadata().unwrap()));
        fcntl_lock(&file, FlockOperation::LockExclusive).unwrap();
        sync_and_evict(&dir).unwrap();
        assert!(is_locked());
        drop(File::open(path));
        assert!(!is_locked());
    }
}
