//! [`Disk`]: a real directory that can lose power, for any store on files.
//!
//! The conformance suites use it through [`OnDisk`](crate::conformance::OnDisk). It tracks which of the
//! directory's bytes and names are durable. From that it derives the *crash images* that a kill, a power loss
//! or an I/O error can leave on Linux.
//!
//! # Faults
//!
//! | fault | what the disk does | finds |
//! | --- | --- | --- |
//! | a kill before each fsync | keeps all data, still unsynced | a call that is not atomic; a start that trusts the page cache |
//! | a power loss before each fsync, and after each call | keeps only fsynced data, and the entries of fsynced directories | an fsync that is missing, not awaited, or of the wrong file |
//! | torn writes | keeps some overwritten pages, and a prefix of appended bytes | an overwrite of a live file; remains that spoil later writes |
//! | reordered writes, for a log | keeps the new length, and any sectors. The other appended bytes are zeros | a missing checksum |
//! | failed I/O | fails a read, write, `ftruncate` or fsync, or makes a write short. Reads, writes and fsyncs also fail in `open` | an ignored error or count; an error that becomes a response; a retried fsync; a store that starts anew |
//! | a restart after failed I/O | keeps the page cache for the next start, and then cuts the power | a start that trusts what a failed fsync has lost |
//! | a slow build | pauses the build's reads and writes, while the suite applies and flushes | a copy of a live file; a position from another moment than the data |
//! | corruption | flips a bit of a file in `snapshots`, or calls your `OpenLog::damage` | a missing checksum; a corrupt log that appears shorter |
//!
//! The suites accept two kinds of refusal to start, and list them under "NOT TESTED". A store may refuse
//! after failed I/O, provided that it starts after a reboot. And a log may report reordered writes as
//! corruption. A store that does start must have the right data.
//!
//! # Assumptions
//!
//! | the disk assumes | source |
//! | --- | --- |
//! | `fsync` and `fdatasync` cover a file's data and length. Its name needs an fsync of the directory | fsync(2) |
//! | A write with `O_SYNC` or `O_DSYNC`, and `msync` with `MS_SYNC`, cover their own pages and the file's length | open(2), msync(2) |
//! | `syncfs` and `sync` cover everything | sync(2) |
//! | `sync_file_range`, `MS_ASYNC`, `O_DIRECT` and `close` make nothing durable | their manual pages |
//! | A write can be short, so a crash can cut an append at any byte | write(2) |
//! | A failed fsync marks its pages clean. Later fsyncs succeed without them, unless they are written again | Rebello et al., *Can Applications Recover from fsync Failures?*, USENIX ATC 2020; observed on ext4 and XFS |
//! | Any process reads those pages until `POSIX_FADV_DONTNEED` evicts them | observed on ext4 and XFS |
//!
//! The manual pages guarantee less than databases need, and file systems differ widely beyond them (Pillai et
//! al., *All File Systems Are Not Created Equal*, OSDI 2014). The disk makes these choices:
//!
//! * A sector of 512 bytes is atomic, and a write changes no other bytes. An overwrite is short only at a
//!   page boundary.
//! * `ftruncate` and `fallocate` change the length atomically. Unwritten bytes are zeros, never garbage.
//! * A rename is atomic, and durable once either directory is fsynced. A crash keeps all unsynced directory
//!   entries, or none.
//! * A failed fsync loses all its pages, whereas a failed fsync of a directory can be repeated.
//! * Only `POSIX_FADV_DONTNEED` and a read with `O_DIRECT` evict pages, and not those of a shared memory map.
//!
//! # What it sees
//!
//! [`intercept_io!`](crate::intercept_io) defines the C library's I/O functions for the whole test program,
//! including its C and C++ code and shared libraries. The suites also turn on rustix's feature `use-libc`, so
//! its calls arrive there. None of this needs a privilege, or a change to the store. It covers SQLite, redb,
//! fjall, RocksDB, LMDB, `tokio::fs`, `tempfile` and the writes of C's stdio.
//!
//! **The disk cannot judge a store whose I/O bypasses those functions.** It takes an unseen sync for a
//! missing one, so the checks with a power loss fail, and each failure states this limit.
//! [Exclude](crate::conformance::excluding) those checks, and test durability in another way.
//!
//! | if the store uses | the disk misses |
//! | --- | --- |
//! | inline system calls, `syscall`, or a rustix before 1.0 without `use-libc` | those writes and syncs |
//! | io_uring, Linux AIO, or another process on its files | the same |
//! | a writable memory map on pages that a failed fsync has lost | that a page is written again with equal bytes. `sync_and_evict` before the map avoids that |
//!
//! A stream of stdio that writes to the disk supports neither `freopen` nor wide characters. The reads of a
//! read-only stream never fail.
//!
//! Interception needs 64-bit Linux with glibc. Elsewhere, or without the macro, the disk simulates only
//! corruption and kills between calls, **which never show a missing fsync**. `Report::untested` lists such
//! gaps, and both assertions print them, even when the test passes.
//!
//! # A store that crashes the process
//!
//! A database that maps its file can die by `SIGBUS` on a crash image. The suites handle no signal, so the
//! process ends as it would without them, and the last name that the test has printed is that of the check.
//! [Select it](crate::conformance#running-a-suite), and run the test in a debugger. The check's temporary
//! directories remain.
//!
//! # Limits
//!
//! Each fsync reads its file, so configure small segments and buffers. That also makes them fill.
//!
//! Some bugs remain out of reach:
//!
//! * Except in a build, the suites pause a call only where it awaits. They find other races between your
//!   threads only by chance.
//! * Batches and truncations have up to 34,000 entries, and states about 10 MB. These checks, and those of
//!   restarts and reordered writes, run only once all others pass.
//! * Torn and reordered writes are a sample. Of a run of writes to one file, the first two and the last two
//!   fail.
//! * Creating, renaming and removing a file never fail, nor does any call while a new store is created.
//! * No check corrupts the live state.
//! * A snapshot may omit any table that the samples do not write or `contents` does not read.

#[cfg(target_os = "linux")]
mod attached;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod calls;
#[cfg(target_os = "linux")]
mod content;
#[cfg(target_os = "linux")]
mod device;
mod faults;
#[cfg(target_os = "linux")]
mod image;
mod intercept;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod mounted;
mod notes;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod stdio;
#[cfg(target_os = "linux")]
mod target;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod tree;
#[cfg(not(target_os = "linux"))]
mod unsupported;

use std::any::Any;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, fs, io};

use tempfile::TempDir;

use crate::directory;
pub(crate) use faults::{Call, Failure, Faults};
pub(crate) use notes::Notes;
#[cfg(not(target_os = "linux"))]
use unsupported::{Attached, Image};
#[cfg(target_os = "linux")]
use {attached::Attached, image::Image};

const BROKEN: &str = "the simulated disk cannot read or write its own files";

/// A temporary directory that knows which of its files are durable. Clones share it, and the last one removes
/// it.
///
/// An fsync of a file makes its data durable, and an fsync of a directory its entries. The disk learns of
/// them from [`intercept_io!`](crate::intercept_io). Without that, or on another system than Linux, every
/// crash is a kill and no call fails. [The module](crate::disk) lists its assumptions, and the calls that it
/// sees.
///
/// It is in `TMPDIR` if that is set. Otherwise it prefers `/dev/shm`, if that has a gigabyte free.
///
/// # Panics
///
/// Its methods panic if they cannot read or write the directory.
#[derive(Clone, Default)]
pub struct Disk(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// The crashes that have led to this disk, in order.
    crashes: Vec<Arc<Image>>,
    /// Written on first use, so that a list of crash images takes no space.
    files: OnceLock<Files>,
    /// `Some` while a node's stores are being opened.
    shared: Mutex<Option<Vec<Box<dyn Any + Send>>>>,
}

struct Files {
    device: Option<Attached>,
    dir: TempDir,
}

impl Drop for Files {
    fn drop(&mut self) {
        // A thread of the store may still be creating files, so `TempDir` makes a second attempt.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

impl Disk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether disks can lose power and fail calls in this program.
    pub fn loses_unsynced_data() -> bool {
        Attached::is_possible()
    }

    /// The directory, which exists and is durable.
    pub fn path(&self) -> &Path {
        self.files().dir.path()
    }

    /// Opens a database that holds both the log and the state. Call it in both `open` methods: when
    /// [`check_cluster`](crate::conformance::check_cluster) starts a node, the second call gets a clone of
    /// the first one's result. Anywhere else, it just calls `open`.
    ///
    /// # Errors
    ///
    /// Those of `open`.
    pub fn shared<T: Clone + Send + 'static>(
        &self,
        open: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        if let Some(database) = self.databases().iter().flatten().find_map(|any| any.downcast_ref::<T>()) {
            return Ok(database.clone());
        }
        let database = open(self.path())?;
        if let Some(databases) = &mut *self.databases() {
            databases.push(Box::new(database.clone()));
        }
        Ok(database)
    }

    /// A copy as a killed process leaves it now: the unsynced data is readable, and still unsynced. So is
    /// the data that a failed fsync has lost.
    #[must_use]
    pub fn killed(&self) -> Self {
        let Some(device) = self.device() else {
            let copy = Self::new();
            directory::copy(self.path(), copy.path(), &[]).expect(BROKEN);
            return copy;
        };
        self.after(device.killed().expect(BROKEN))
    }

    /// A copy as a power loss leaves it now, with only what was fsynced.
    #[must_use]
    pub fn crashed(&self) -> Self {
        self.device().map_or_else(|| self.killed(), |device| self.after(device.crashed().expect(BROKEN)))
    }

    /// Copies after a kill, a power loss and torn writes: before each fsync since the previous call, and now.
    /// The first call starts the recording.
    ///
    /// A torn file keeps some of its overwritten pages of 4 KiB, and a prefix of what writes have appended.
    pub fn crashes(&self) -> Vec<Self> {
        let Some(device) = self.device() else { return vec![self.killed()] };
        device.crashes().expect(BROKEN).into_iter().map(|image| self.after(image)).collect()
    }

    /// Fails every write and fsync after this many more, with `ENOSPC`. Consecutive writes to one file count
    /// as one. It replaces any earlier fault, and returns `false` if it cannot inject one.
    pub fn fail_after(&self, operations: u64) -> bool {
        self.faults(|faults| faults.fail(Failure::Full, operations)).is_some()
    }

    /// The same for a single operation, with `EIO`. As on Linux, a later fsync succeeds without the data of a
    /// failed one.
    pub fn fail_once(&self, operations: u64) -> bool {
        self.faults(|faults| faults.fail(Failure::Write, operations)).is_some()
    }

    /// Runs `work` on a disk with the files of `tree`, and returns them as it has left them. Before each
    /// fsync, `observe` gets the files, and the path of that fsync. For the tests of this workspace.
    #[cfg(target_os = "linux")]
    #[doc(hidden)]
    pub fn record(
        tree: tree::Tree,
        observe: impl FnMut(&tree::Tree, std::path::PathBuf) + Send + 'static,
        work: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<tree::Tree> {
        let point = image::Point { tree, when: String::new() }.into();
        let disk = Self::new().after(Image { point, ..Image::default() });
        let device = disk.device().ok_or(io::ErrorKind::Unsupported)?;
        device.0.with(|device| device.observer = Some(Box::new(observe)));
        work(disk.path())?;
        Ok(device.killed()?.point.tree.clone())
    }

    /// Another copy of this crash image, as it was before its first use.
    pub(crate) fn unused(&self) -> Self {
        Self(Arc::new(Inner { crashes: self.0.crashes.clone(), ..Inner::default() }))
    }

    /// If a kill has left this disk with unsynced data, a power loss at that moment which keeps any of its
    /// sectors.
    pub(crate) fn reordered(&self, seed: u64) -> Option<Self> {
        Some(Self::new().after(self.0.crashes.last()?.reordered(seed)?))
    }

    pub(crate) fn faults<T>(&self, work: impl FnOnce(&mut Faults) -> T) -> Option<T> {
        self.device().map(|device| device.faults(work))
    }

    /// Until `opening` ends, [`shared`](Self::shared) opens each database once.
    pub(crate) async fn sharing<T>(&self, opening: impl Future<Output = T>) -> T {
        *self.databases() = Some(Vec::new());
        let opened = opening.await;
        *self.databases() = None;
        opened
    }

    /// The last two crashes that have led to this disk, and what was not durable in each.
    pub(crate) fn origin(&self) -> Option<String> {
        self.0
            .crashes
            .iter()
            .map(|image| image.describe())
            .reduce(|first, next| format!("{first}. Then {next}"))
    }

    fn after(&self, image: Image) -> Self {
        let crashes = self.0.crashes.last().cloned().into_iter().chain([Arc::new(image)]).collect();
        Self(Arc::new(Inner { crashes, ..Inner::default() }))
    }

    fn device(&self) -> Option<&Attached> {
        self.files().device.as_ref()
    }

    fn files(&self) -> &Files {
        self.0.files.get_or_init(|| {
            let dir = temporary().expect(BROKEN);
            let image = self.0.crashes.last().cloned().unwrap_or_default();
            Files {
                device: Attached::is_possible().then(|| Attached::new(&image, dir.path()).expect(BROKEN)),
                dir,
            }
        })
    }

    fn databases(&self) -> MutexGuard<'_, Option<Vec<Box<dyn Any + Send>>>> {
        self.0.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Names the crash that has left this disk, and the files that were not durable.
impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Disk({})", self.origin().unwrap_or_default())
    }
}

/// A temporary directory, in memory if that has enough space.
fn temporary() -> io::Result<TempDir> {
    #[cfg(target_os = "linux")]
    if std::env::var_os("TMPDIR").is_none()
        && rustix::fs::statvfs("/dev/shm").is_ok_and(|found| 1 << 30 < found.f_bavail * found.f_frsize)
        && let Ok(dir) = TempDir::new_in("/dev/shm")
    {
        return Ok(dir);
    }
    TempDir::new()
}
