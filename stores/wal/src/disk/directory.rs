//! `Folder`: the production `Disk`, a directory of the file system.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use openconsensus_store_common::{files, room, watch};

use super::{Disk, DiskFile};
use crate::queue::lock;

/// The name of the lock file.
pub(crate) const LOCK: &str = "lock";

/// Two changes within a tick of the kernel's clock may leave the same modification time. This exceeds the
/// tick.
const TIMESTAMP_TICK: Duration = Duration::from_millis(20);

/// A directory of the file system. Only their owner can read the files that it creates.
#[derive(Clone, Debug)]
#[doc(alias = "Directory")]
pub struct Folder {
    path: PathBuf,
    /// The directory, opened when it is locked, so that a later fsync works even if the process has run out
    /// of file descriptors.
    handle: Arc<OnceLock<File>>,
    seen: Arc<Mutex<Option<Seen>>>,
}

/// The state of the directory at the last call of [`Disk::may_have_changed`].
#[derive(Clone, Copy, Debug)]
struct Seen {
    /// Its id and modification time.
    stamp: (u128, SystemTime),
    /// When it was first seen with this stamp.
    since: Instant,
    /// When the call last returned `true`.
    reported: Instant,
}

impl Folder {
    /// Uses the directory at `path`, which must exist.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), handle: Arc::default(), seen: Arc::default() }
    }

    /// The path of the directory.
    pub fn as_path(&self) -> &Path {
        &self.path
    }

    /// Returns `None` on platforms that cannot open a directory as a file. There the file system itself
    /// orders directory updates.
    fn handle(&self) -> io::Result<Option<&File>> {
        if !cfg!(unix) {
            return Ok(None);
        }
        if self.handle.get().is_none() {
            let _ = self.handle.set(File::open(&self.path)?);
        }
        Ok(self.handle.get())
    }
}

impl Disk for Folder {
    type File = FolderFile;
    type Lock = File;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            // The log creates only UTF-8 names, so skip any other.
            names.extend(entry?.file_name().into_string().ok().filter(|name| name != LOCK));
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<FolderFile> {
        let file = files::private().create_new(true).open(self.path(name))?;
        Ok(FolderFile { file })
    }

    fn open(&self, name: &str) -> io::Result<FolderFile> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        Ok(FolderFile { file })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path(name))
    }

    fn sync_folder(&self) -> io::Result<()> {
        match self.handle()? {
            Some(directory) => directory.sync_all(),
            None => Ok(()),
        }
    }

    fn lock(&self) -> io::Result<File> {
        let path = self.path(LOCK);
        self.handle()?;
        let file = files::private().create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::ResourceBusy.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// One `stat` of the directory. Some file systems keep whole seconds or no time at all, so it also says
    /// yes periodically.
    fn may_have_changed(&self) -> bool {
        let now = Instant::now();
        let stamp = self.path.metadata().and_then(|found| Ok((watch::file_id(&found), found.modified()?)));
        let Ok(stamp) = stamp else { return true };
        let mut seen = lock(&self.seen);
        let same = seen.filter(|seen| seen.stamp == stamp);
        if same.is_some_and(|same| {
            same.since + TIMESTAMP_TICK <= same.reported && now < same.reported + watch::CHECK_INTERVAL
        }) {
            return false;
        }
        *seen = Some(Seen { stamp, since: same.map_or(now, |same| same.since), reported: now });
        true
    }

    fn file_id(&self, name: &str) -> io::Result<u128> {
        Ok(watch::file_id(&self.path(name).metadata()?))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.size_bytes().and_then(|_| room::free_bytes(&self.path).ok())
    }

    fn size_bytes(&self) -> Option<u64> {
        // Some network file systems report a size of 0, and other platforms than Unix report `u64::MAX`.
        room::disk_bytes(&self.path).ok().filter(|bytes| 0 < *bytes && *bytes < u64::MAX)
    }
}

/// A file of a [`Folder`].
#[derive(Debug)]
pub struct FolderFile {
    file: File,
}

impl DiskFile for FolderFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn file_id(&self) -> io::Result<u128> {
        Ok(watch::file_id(&self.file.metadata()?))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        #[cfg(unix)]
        return std::os::unix::fs::FileExt::read_at(&self.file, buffer, offset);
        #[cfg(windows)]
        return std::os::windows::fs::FileExt::seek_read(&self.file, buffer, offset);
    }

    #[cfg(target_os = "linux")]
    fn will_read(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::WillNeed);
    }

    #[cfg(target_os = "linux")]
    fn write_at(&self, mut offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        // `IOV_MAX`.
        const PARTS_MAX: usize = 1024;
        let mut copy = parts.to_vec();
        let mut remaining = &mut copy[..];
        IoSlice::advance_slices(&mut remaining, 0);
        while !remaining.is_empty() {
            let count = remaining.len().min(PARTS_MAX);
            let written = match rustix::io::pwritev(&self.file, &remaining[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                // Interrupted by a signal before any byte was written.
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            offset += written as u64;
            IoSlice::advance_slices(&mut remaining, written);
        }
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    fn write_at(&self, mut offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        for part in parts {
            #[cfg(unix)]
            std::os::unix::fs::FileExt::write_all_at(&self.file, part, offset)?;
            #[cfg(windows)]
            {
                let mut remaining = &part[..];
                let mut at = offset;
                while !remaining.is_empty() {
                    let written = std::os::windows::fs::FileExt::seek_write(&self.file, remaining, at)?;
                    remaining = &remaining[written..];
                    at += written as u64;
                }
            }
            offset += part.len() as u64;
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        Ok(rustix::io::retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), 0, len))?)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectored_write_handles_more_than_iov_max_parts() {
        let dir = tempfile::tempdir().unwrap();
        let file = Folder::new(dir.path()).create("a").unwrap();
        let bytes: Vec<u8> = (0..5000_u32).map(|n| n as u8).collect();
        let parts: Vec<_> = bytes.chunks(2).map(IoSlice::new).collect();
        assert!(parts.len() > 2048);
        let with_empty: Vec<_> =
            [IoSlice::new(&[])].into_iter().chain(parts).chain([IoSlice::new(&[])]).collect();
        file.write_at(3, &with_empty).unwrap();
        file.write_at(0, &[]).unwrap();
        assert_eq!(file.len_bytes().unwrap(), 5003);
        let mut found = vec![9; 6000];
        assert_eq!(file.read_at(0, &mut found).unwrap(), 5003);
        assert_eq!((&found[..3], &found[3..5003]), (&[0; 3][..], &bytes[..]));
        assert_eq!(file.read_at(5003, &mut found).unwrap(), 0);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn allocation_keeps_the_data_and_adds_zeros_with_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = Folder::new(dir.path()).create("a").unwrap();
        file.write_at(0, &[IoSlice::new(b"one")]).unwrap();
        match file.allocate(1 << 20) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return,
            allocated => allocated.unwrap(),
        }
        let path = dir.path().join("a");
        assert!(std::fs::read(&path).unwrap() == [&b"one"[..], &vec![0; (1 << 20) - 3]].concat());
        assert_eq!(room::hole_bytes(&path).unwrap(), 0);
    }

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Folder::new(dir.path());
        let lock = directory.lock().unwrap();
        assert_eq!(directory.lock().unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        drop(lock);
        directory.lock().unwrap();
        assert_eq!(directory.list().unwrap(), Vec::<String>::new(), "the lock file must not be listed");
    }

    #[test]
    fn creates_renames_and_removes_files() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Folder::new(dir.path());
        let a = directory.create("a").unwrap();
        a.write_at(0, &[IoSlice::new(b"one")]).unwrap();
        assert_eq!(directory.create("a").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        directory.create("b").unwrap();
        directory.rename("a", "b").unwrap();
        directory.sync_folder().unwrap();
        assert_eq!(directory.list().unwrap(), ["b"]);
        assert_eq!(directory.open("b").unwrap().len_bytes().unwrap(), 3);
        assert_eq!(directory.open("a").unwrap_err().kind(), io::ErrorKind::NotFound);
        directory.remove("b").unwrap();
        assert_eq!(a.len_bytes().unwrap(), 3, "a handle outlives its name");
    }
}
