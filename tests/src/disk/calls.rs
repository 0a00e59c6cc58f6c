//! Routes the calls that [`intercept_io!`](crate::intercept_io) defines to the device of their file, if it has one.

#![expect(unsafe_code, reason = "the C library passes raw file descriptors, and reports errors in `errno`")]

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, RwLock};

pub use libc;

use super::device::{Device, Image};
use super::faults::{Failure, Faults};
use super::mounted::inode;

/// A copy proceeds in steps of this size, so that it can pause or fail halfway.
pub const COPY_BYTES_MAX: usize = 1 << 20;

static DEVICES: RwLock<Vec<(PathBuf, Shared)>> = RwLock::new(Vec::new());
/// The number of devices with a fault that concerns reads. Without one, a read costs nothing extra.
static WATCHING_READS: AtomicUsize = AtomicUsize::new(0);
static HAS_SEEN_FSYNC: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Whether this thread is inside a device, whose own I/O is not intercepted.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// A device that receives the calls on the files of its directory.
pub(super) struct Attached(Shared);

impl Attached {
    pub(super) fn is_possible() -> bool {
        static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
            let _ = File::open("/proc/self/fd").and_then(|dir| dir.sync_all());
            HAS_SEEN_FSYNC.load(SeqCst) && Path::new("/proc/self/fd").exists()
        });
        *IS_POSSIBLE
    }

    pub(super) fn new(image: &Image, root: &Path) -> io::Result<Self> {
        let device = Shared(Arc::new(Mutex::new(inside(|| Device::new(image, root))?)));
        let entry = (root.canonicalize()?.join(""), device.clone());
        DEVICES.write().unwrap_or_else(PoisonError::into_inner).push(entry);
        Ok(Self(device))
    }

    pub(super) fn killed(&self) -> io::Result<Image> {
        self.0.with(Device::killed)
    }

    pub(super) fn crashed(&self) -> io::Result<Image> {
        self.0.with(Device::crashed)
    }

    pub(super) fn crashes(&self) -> io::Result<Vec<Image>> {
        self.0.with(Device::crashes)
    }

    pub(super) fn faults<T>(&self, work: impl FnOnce(&mut Faults) -> T) -> T {
        self.0.with(|device| work(&mut device.faults))
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.faults(Faults::repair);
        let mut devices = DEVICES.write().unwrap_or_else(PoisonError::into_inner);
        devices.retain(|(_, device)| !Arc::ptr_eq(&device.0, &self.0.0));
    }
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Device>>);

impl Shared {
    fn with<T>(&self, work: impl FnOnce(&mut Device) -> T) -> T {
        let mut device = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let was_watching = device.faults.needs_reads();
        let result = inside(|| work(&mut device));
        WATCHING_READS.fetch_add(device.faults.needs_reads().into(), SeqCst);
        WATCHING_READS.fetch_sub(was_watching.into(), SeqCst);
        result
    }

    /// Runs a read or a write under the lock, so that a scan never sees half of it.
    fn transfer(&self, work: impl FnOnce(&mut Device) -> Result<u64, i32>) -> i64 {
        if let Some(pause) = self.with(|device| device.faults.take_pause()) {
            pause.wait();
        }
        to_c(self.with(|device| work(device).inspect(|bytes| device.faults.count_bytes(*bytes))))
    }
}

pub fn fsync(fd: i32, call: impl FnOnce() -> i64) -> i64 {
    HAS_SEEN_FSYNC.store(true, SeqCst);
    let Some(target) = Target::of(fd) else { return call() };
    match target.device() {
        Some(device) => {
            to_c(device.with(|device| device.fsync(inode(&target.found))).map(|()| 0).map_err(errno))
        }
        // Stores fsync the ancestors of their directory, which would wait for the real disk.
        None if find(|root| root.starts_with(target.path())).is_some() => 0,
        None => call(),
    }
}

/// Without an `offset`, the call writes at the file's position.
pub fn write(fd: i32, offset: Option<i64>, call: impl FnOnce() -> i64) -> i64 {
    let Some(mut target) = Target::of(fd) else { return call() };
    let Some(device) = target.device() else { return call() };
    device.transfer(|device| {
        device.before_write(inode(&target.found), target.found.len() == 0).map_err(errno)?;
        let bytes = from_c(call())?;
        device.after_write(inode(&target.found), || {
            let position = || target.file.stream_position().unwrap_or(0);
            let end = offset.map_or_else(position, |offset| offset as u64 + bytes);
            end.saturating_sub(bytes)..end
        });
        Ok(bytes)
    })
}

pub fn read(fd: i32, call: impl FnOnce() -> i64) -> i64 {
    if 0 < WATCHING_READS.load(SeqCst)
        && let Some(device) = Target::of(fd).and_then(|target| target.device())
    {
        return device
            .transfer(|device| device.faults.on_read().map_err(errno).and_then(|()| from_c(call())));
    }
    call()
}

/// The file or directory of a call.
struct Target {
    file: ManuallyDrop<File>,
    found: fs::Metadata,
    /// Ends with a slash, as the roots of the devices do.
    path: PathBuf,
}

impl Target {
    /// For a pipe or a socket, this neither allocates nor locks: signal handlers and forked children write to those.
    fn of(fd: i32) -> Option<Self> {
        if fd < 0 || IS_INSIDE.get() {
            return None;
        }
        // SAFETY: the caller of the C function keeps the descriptor open during its call, and this never closes it.
        let file = ManuallyDrop::new(unsafe { File::from_raw_fd(fd) });
        let found = file.metadata().ok().filter(|found| found.is_file() || found.is_dir())?;
        let mut path = fs::read_link(format!("/proc/self/fd/{fd}")).ok()?;
        path.push("");
        Some(Self { file, found, path })
    }

    fn path(&self) -> &[u8] {
        self.path.as_os_str().as_encoded_bytes()
    }

    fn device(&self) -> Option<Shared> {
        find(|root| self.path().starts_with(root))
    }
}

fn find(matches: impl Fn(&[u8]) -> bool) -> Option<Shared> {
    let devices = DEVICES.read().unwrap_or_else(PoisonError::into_inner);
    devices.iter().find(|(root, _)| matches(root.as_os_str().as_encoded_bytes())).map(|found| found.1.clone())
}

fn inside<T>(work: impl FnOnce() -> T) -> T {
    IS_INSIDE.set(true);
    let result = work();
    IS_INSIDE.set(false);
    result
}

fn errno(failure: Failure) -> i32 {
    match failure {
        Failure::Full | Failure::FullOnce => libc::ENOSPC,
        Failure::Write | Failure::Read => libc::EIO,
    }
}

fn from_c(result: i64) -> Result<u64, i32> {
    result.try_into().map_err(|_| io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO))
}

fn to_c(result: Result<u64, i32>) -> i64 {
    match result {
        Ok(value) => value as i64,
        Err(errno) => {
            // SAFETY: the pointer is to this thread's `errno`.
            unsafe { *libc::__errno_location() = errno };
            -1
        }
    }
}
