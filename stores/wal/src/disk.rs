//! The file system interface of the log.
//!
//! [`Folder`] is a real directory, and [`ReadOnly`] serves inspection. Tests substitute a disk that loses
//! unsynced data, tears writes, fails or fills up.

mod directory;
mod read_only;

use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::io::IoSlice;
use std::path::PathBuf;

pub(crate) use directory::LOCK;
pub use directory::{Folder, FolderFile};
pub use read_only::{ReadFile, ReadOnly};

/// A directory of files.
///
/// Calls block, and come from the log's writer, reader and preallocation threads. With
/// [`WalOptions::housekeeping_aside`](crate::WalOptions::housekeeping_aside) off, one thread makes all
/// changes, in a deterministic order.
///
/// What the log relies on:
///
/// - Data and file length survive a crash once [`sync_data`](DiskFile::sync_data) returns, and names once
///   [`sync_folder`](Self::sync_folder) returns.
/// - Before that, a crash may keep all, none or one piece of each written 512-byte sector, in any order. A
///   write does not affect other bytes, and rewriting a byte with its own value preserves it.
/// - Before `sync_folder`, a crash may undo each creation, rename and removal independently.
/// - A failed write or fsync leaves the file in an unknown state. The log recovers it before writing to it
///   again.
pub trait Disk: Debug + Send + Sync + 'static {
    /// An open file on this disk.
    type File: DiskFile;
    /// A guard that holds the lock while the log is open.
    type Lock: Send + 'static;

    /// The names of all files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates and opens an empty file. Fails with [`AlreadyExists`](io::ErrorKind::AlreadyExists) if the
    /// name is taken.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens a file for reading and writing. Fails with [`NotFound`](io::ErrorKind::NotFound) if it does not
    /// exist.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing any file named `to`. Open handles stay valid.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Unlinks a file. Open handles stay valid.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Fsyncs the directory.
    #[doc(alias = "sync_dir")]
    fn sync_folder(&self) -> io::Result<()>;

    /// Locks the log exclusively, or fails with [`ResourceBusy`](io::ErrorKind::ResourceBusy).
    fn lock(&self) -> io::Result<Self::Lock>;

    /// The path of a file, for error messages.
    fn path(&self, name: &str) -> PathBuf;

    /// The free space, if it is known. Called whenever a segment has been allocated, recycled or removed.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// The size of the whole disk, if it is known. Called before a log is created.
    fn size_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether a file may have been removed, renamed or replaced since the last call. If so, the log looks up
    /// the [id](Self::file_id) of each segment. Called after each write, and every second while the log is
    /// idle.
    ///
    /// With the default, `false`, the log does not notice lost files. A wrapper must forward this method and
    /// both `file_id`s.
    fn may_have_changed(&self) -> bool {
        false
    }

    /// The [id](DiskFile::file_id) of the file that has this name now. Fails with
    /// [`NotFound`](io::ErrorKind::NotFound) if there is none.
    fn file_id(&self, name: &str) -> io::Result<u128> {
        self.open(name)?.file_id()
    }

    /// A unique id for a new log. Tests may return a constant.
    fn unique_number(&self) -> u64 {
        // `RandomState` is seeded by the operating system.
        RandomState::new().hash_one(std::process::id())
    }
}

/// An open file. Reads may run concurrently with a write to other offsets.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// The file length in bytes.
    fn len_bytes(&self) -> io::Result<u64>;

    /// Reads at `offset` into `buffer`. As with [`Read::read`](io::Read::read), the read may be short, and 0
    /// means end of file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Tells this file from all others that exist or are open. The default, 0, does not.
    fn file_id(&self) -> io::Result<u128> {
        Ok(0)
    }

    /// A read-ahead hint for the whole file.
    fn will_read(&self) {}

    /// Writes all of `parts` at `offset`, extending the file if needed. Not durable until
    /// [`sync_data`](Self::sync_data) returns.
    fn write_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()>;

    /// Extends the file to `len` with zeros that have their disk space, without writing them, like
    /// `fallocate`. Not durable until [`sync_data`](Self::sync_data) returns.
    ///
    /// The default fails with [`Unsupported`](io::ErrorKind::Unsupported). The log then writes the zeros.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let _ = len;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes the data and the file length durable, like `fdatasync`.
    fn sync_data(&self) -> io::Result<()>;
}
