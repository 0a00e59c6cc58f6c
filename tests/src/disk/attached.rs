//! The devices of this process, by directory.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, RwLock, RwLockReadGuard};

use super::calls::{IS_INTERCEPTING, Returned};
use super::device::Device;
use super::faults::Faults;
use super::image::Image;
use super::mounted::Inode;

static DEVICES: RwLock<Vec<(PathBuf, Shared)>> = RwLock::new(Vec::new());
/// The number of devices that must see reads. Without one, a read costs nothing extra.
static WATCHING_READS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// A device that receives the calls on the files of its directory.
pub(super) struct Attached(pub(super) Shared);

impl Attached {
    pub(super) fn is_possible() -> bool {
        static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
            let _ = File::open("/proc/self/fd").and_then(|dir| dir.sync_all());
            IS_INTERCEPTING.load(SeqCst) && Path::new("/proc/self/fd").exists()
        });
        *IS_POSSIBLE
    }

    pub(super) fn new(image: &Image, root: &Path) -> io::Result<Self> {
        let device = inside(|| Device::new(image, root))?;
        let root = root.canonicalize()?;
        WATCHING_READS.fetch_add(device.needs_reads().into(), SeqCst);
        let device = Shared(Arc::new(Mutex::new(device)));
        DEVICES.write().unwrap_or_else(PoisonError::into_inner).push((root, device.clone()));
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
        self.0.with(|device| {
            device.notes.lock().has_faults = true;
            work(&mut device.faults)
        })
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.0.with(Device::detach);
        let mut devices = DEVICES.write().unwrap_or_else(PoisonError::into_inner);
        devices.retain(|(_, device)| !Arc::ptr_eq(&device.0, &self.0.0));
    }
}

#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<Device>>);

impl Shared {
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Device) -> T) -> T {
        let mut device = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let was_watching = device.needs_reads();
        let result = inside(|| work(&mut device));
        WATCHING_READS.fetch_add(device.needs_reads().into(), SeqCst);
        WATCHING_READS.fetch_sub(was_watching.into(), SeqCst);
        result
    }

    /// Runs a read or a write under the lock, so that a scan never sees half of it.
    pub(super) fn transfer(&self, work: impl FnOnce(&mut Device) -> Returned) -> Returned {
        if let Some(pause) = self.with(|device| device.faults.take_pause()) {
            pause.wait();
        }
        self.with(|device| work(device).inspect(|bytes| device.faults.count_bytes(*bytes)))
    }
}

/// Cheaper than finding the file's path. It misses a new file, and one whose device is busy.
pub(super) fn known_device(inode: Inode) -> Option<Shared> {
    let knows = |device: &&Shared| device.0.try_lock().is_ok_and(|device| device.knows(inode));
    devices().iter().rev().map(|(_, device)| device).find(knows).cloned()
}

pub(super) fn device_of(path: &Path) -> Option<Shared> {
    devices().iter().find(|(root, _)| contains(root, path)).map(|(_, device)| device.clone())
}

pub(super) fn has_device_below(dir: &Path) -> bool {
    devices().iter().any(|(root, _)| root.starts_with(dir))
}

pub(super) fn all() -> Vec<Shared> {
    devices().iter().map(|(_, device)| device.clone()).collect()
}

pub(super) fn is_watching_reads() -> bool {
    0 < WATCHING_READS.load(SeqCst)
}

/// Whether this thread is inside a device, whose own I/O is not intercepted.
pub(super) fn is_inside() -> bool {
    IS_INSIDE.get()
}

fn inside<T>(work: impl FnOnce() -> T) -> T {
    IS_INSIDE.set(true);
    let result = work();
    IS_INSIDE.set(false);
    result
}

/// Faster than `Path::starts_with`, which parses both paths.
fn contains(dir: &Path, path: &Path) -> bool {
    let below = path.as_os_str().as_encoded_bytes().strip_prefix(dir.as_os_str().as_encoded_bytes());
    matches!(below, Some([] | [b'/', ..]))
}

fn devices() -> RwLockReadGuard<'static, Vec<(PathBuf, Shared)>> {
    DEVICES.read().unwrap_or_else(PoisonError::into_inner)
}
