//! `ReadOnly`: a `Disk` that rejects every change.

use std::fs::File;
use std::io::{self, IoSlice};
use std::path::PathBuf;

use super::{Disk, DiskFile, Folder};

/// A [`Folder`] whose files are opened read-only, for [`inspect`](crate::inspect). Opening a log on it fails.
#[derive(Clone, Debug)]
pub struct ReadOnly {
    dir: Folder,
}

impl ReadOnly {
    /// Uses the directory at `path`, which must exist.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { dir: Folder::new(path) }
    }
}

/// A file of a [`ReadOnly`] directory.
#[derive(Debug)]
pub struct ReadFile {
    file: File,
}

fn read_only_error() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "the log is open read-only")
}

impl Disk for ReadOnly {
    type File = ReadFile;
    type Lock = Option<File>;

    fn list(&self) -> io::Result<Vec<String>> {
        self.dir.list()
    }

    fn create(&self, _name: &str) -> io::Result<ReadFile> {
        Err(read_only_error())
    }

    fn open(&self, name: &str) -> io::Result<ReadFile> {
        Ok(ReadFile { file: File::open(self.dir.path(name))? })
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        Err(read_only_error())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Err(read_only_error())
    }

    fn sync_folder(&self) -> io::Result<()> {
        Err(read_only_error())
    }

    /// Takes the lock only if the lock file exists. A copy of a log may lack it, and this disk creates
    /// nothing.
    fn lock(&self) -> io::Result<Option<File>> {
        let Ok(file) = File::open(self.dir.path("lock")) else { return Ok(None) };
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(std::fs::TryLockError::WouldBlock) => Err(io::ErrorKind::ResourceBusy.into()),
            Err(std::fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path(name)
    }
}

impl DiskFile for ReadFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        #[cfg(unix)]
        return std::os::unix::fs::FileExt::read_at(&self.file, buffer, offset);
        #[cfg(windows)]
        return std::os::windows::fs::FileExt::seek_read(&self.file, buffer, offset);
    }

    fn write_at(&self, _offset: u64, _parts: &[IoSlice<'_>]) -> io::Result<()> {
        Err(read_only_error())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(read_only_error())
    }
}
