//! Makes the page cache agree with the disk, which it may not after a failed fsync.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::files::{skip_foreign, walk};
use crate::watch::file_id;

/// Makes a restart safe after a failed fsync: whatever this process then reads from `path` is durable.
///
/// When an fsync fails, Linux marks its pages clean and keeps them in its cache. The next process reads them, and its
/// fsync succeeds without writing them. So this call fsyncs a file, or a directory and everything below it, and evicts
/// those files from the page cache. A missing `path` is not an error. Other systems than Linux only fsync, and Windows does nothing.
///
/// **Call it before you open the database.** Linux evicts no page that a process has mapped. And on Linux the call skips a file
/// on which this process holds a POSIX lock, as SQLite and LMDB do while they are open: closing it would release that lock.
///
/// It blocks, and the first reads then wait for the disk. To keep a large database's cache, pass only the files that
/// its recovery trusts, such as SQLite's `-wal`.
///
/// # Errors
///
/// A file cannot be fsynced. Do not open the database then; the next start may try again.
pub fn sync_and_evict(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    if !cfg!(unix) || !path.try_exists()? {
        return Ok(());
    }
    let locked = locked_files();
    walk(path, &|path| {
        if locked.contains(&file_id(&path.metadata()?)) {
            return Ok(());
        }
        sync_and_evict_file(&File::open(path)?, path)
    })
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

/// The files on which this process holds a POSIX lock. Asking with `fcntl` would need a descriptor, and so release it.
fn locked_files() -> Vec<u128> {
    let descriptors = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let locked = descriptors.filter_map(|descriptor| {
        let found = descriptor.path().metadata().ok().filter(fs::Metadata::is_file)?;
        let details = fs::read_to_string(Path::new("/proc/self/fdinfo").join(descriptor.file_name())).ok()?;
        details.contains(" POSIX ").then(|| file_id(&found))
    });
    locked.collect()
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
        let is_locked = || locked_files().contains(&file_id(&file.metadata().unwrap()));
        fcntl_lock(&file, FlockOperation::LockExclusive).unwrap();
        sync_and_evict(&dir).unwrap();
        assert!(is_locked());
        drop(File::open(path));
        assert!(!is_locked());
    }
}
