//! Reserved disk space, which keeps a node running on a nearly full disk until an operator intervenes.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::files;
use crate::room::{disk_bytes, free_bytes};

/// The name of the ballast file.
const NAME: &str = "reserve";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this many consecutive polls with stable free space, other programs are assumed to have stopped
/// filling the disk.
const STABLE_POLLS: u32 = 10;

/// How full the disk of a [`Reserve`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "DiskPressure")]
pub enum Room {
    /// There is free space, and the reserve is untouched.
    Enough,
    /// The disk was nearly full, and the reserve is in use. Store no more data. Reads, deletes and snapshots
    /// may go on.
    Low,
    /// All of the reserve is nearly used up too. Write nothing more.
    Out,
}

/// A ballast file that reserves disk space, because even deletes need some.
///
/// When the disk is nearly full, the file releases half of its space, and [`room`](Self::room) reports that.
/// If other programs consume that half, it releases the rest once they have stopped writing, or when the node
/// starts.
///
/// For example, a 256 MiB reserve shrinks to 128 MiB when less than 64 MiB are free. It is emptied when less
/// than 64 MiB are free again and usage has been stable for a second. It is restored when 512 MiB are free.
///
/// A thread polls the free space ten times a second. Dropping the reserve stops the thread and keeps the
/// file.
#[doc(alias = "ballast")]
pub struct Reserve {
    monitor: Arc<Monitor>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// Returns the free space of a directory's file system.
type FreeBytes = dyn Fn(&Path) -> io::Result<u64> + Send + Sync;

/// The state that a [`Reserve`] shares with its polling thread.
struct Monitor {
    dir: PathBuf,
    bytes: u64,
    free_bytes: Box<FreeBytes>,
    status: Mutex<Status>,
    /// Set once allocating the file has failed. It is not retried.
    allocation_failed: AtomicBool,
    /// Whether the file may be created or removed. Held during each poll, so that polls never overlap.
    is_active: Mutex<bool>,
}

#[derive(Clone, Copy)]
struct Status {
    room: Room,
    free_bytes: u64,
    /// The size of the ballast file.
    held_bytes: u64,
    /// The number of consecutive polls in which the free space barely fell.
    stable_polls: u32,
}

impl Reserve {
    /// Reserves `bytes`, at most a quarter of the disk, in the existing directory `dir`. Call it before
    /// opening the stores: on a full disk it releases space for them. With 0 bytes there is no file, and
    /// [`room`](Self::room) is always `Enough`.
    ///
    /// # Errors
    ///
    /// The directory cannot be read or written, or the thread cannot be spawned.
    pub fn open(dir: &Path, bytes: u64) -> io::Result<Self> {
        let reserve = Self::open_deferred(dir, bytes)?;
        reserve.activate()?;
        Ok(reserve)
    }

    /// As [`open`](Self::open), but neither creates nor removes the file until [`activate`](Self::activate).
    /// Open the stores in between: if they are rejected, the directory stays unchanged. On a nearly full disk
    /// an existing reserve still shrinks.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn open_deferred(dir: &Path, bytes: u64) -> io::Result<Self> {
        let mut reserve = Self::inactive(dir, bytes.min(disk_bytes(dir)? / 4), free_bytes)?;
        if 0 < bytes {
            reserve.thread = Some(spawn(reserve.monitor.clone())?);
        }
        Ok(reserve)
    }

    /// As [`open`](Self::open), for tests: `free_bytes` reports the free space, and the caller polls with
    /// [`look`](Self::look).
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn open_with(
        dir: &Path,
        bytes: u64,
        free_bytes: impl Fn(&Path) -> io::Result<u64> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let reserve = Self::inactive(dir, bytes, free_bytes)?;
        reserve.activate()?;
        Ok(reserve)
    }

    /// Completes [`open_deferred`](Self::open_deferred).
    ///
    /// # Errors
    ///
    /// The directory cannot be read or written.
    pub fn activate(&self) -> io::Result<()> {
        *self.monitor.is_active.lock().unwrap_or_else(PoisonError::into_inner) = true;
        // On a nearly full disk there is nothing to create, and a second poll would release the second half
        // of the reserve early.
        if self.room() == Room::Enough { self.look() } else { Ok(()) }
    }

    fn inactive(
        dir: &Path,
        bytes: u64,
        free_bytes: impl Fn(&Path) -> io::Result<u64> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        // Start as stable: at startup, whatever filled the disk is assumed to have stopped.
        let status = Status { room: Room::Enough, free_bytes: 0, held_bytes: 0, stable_polls: STABLE_POLLS };
        let monitor = Monitor {
            dir: dir.into(),
            bytes,
            free_bytes: Box::new(free_bytes),
            status: Mutex::new(status),
            allocation_failed: false.into(),
            is_active: false.into(),
        };
        let reserve = Self { monitor: Arc::new(monitor), thread: None };
        reserve.look()?;
        Ok(reserve)
    }

    /// Polls the free space, and shrinks or restores the file as needed.
    ///
    /// # Errors
    ///
    /// The directory cannot be read or written.
    #[doc(alias = "poll")]
    pub fn look(&self) -> io::Result<()> {
        self.monitor.poll()
    }

    /// How full the disk was at the last poll.
    #[doc(alias = "disk_pressure")]
    pub fn room(&self) -> Room {
        self.monitor.status().room
    }

    /// The free space below which the disk counts as nearly full. Deferrable work should leave this much.
    /// `None` without a reserve.
    pub fn free_bytes_min(&self) -> Option<u64> {
        (0 < self.monitor.bytes).then(|| self.monitor.low_bytes())
    }
}

/// Describes the free space, and the remedy if it is low.
impl fmt::Display for Reserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Monitor { dir, .. } = &*self.monitor;
        let Status { room, free_bytes, held_bytes, .. } = *self.monitor.status();
        let free = free_bytes >> 20;
        let what = match room {
            Room::Enough => return write!(f, "the disk of {} has {free} MiB free", dir.display()),
            Room::Low => "writes that add data are rejected",
            Room::Out => "nothing is written",
        };
        let wanted = (2 * self.monitor.bytes).saturating_sub(held_bytes) >> 20;
        write!(
            f,
            "the disk of {} is nearly full, with {free} MiB free: {what} until {wanted} MiB are free; remove other files \
             from this disk, or enlarge it",
            dir.display()
        )
    }
}

impl fmt::Debug for Reserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserve")
            .field("dir", &self.monitor.dir)
            .field("room", &self.room())
            .finish_non_exhaustive()
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // The panic hook has already reported any panic.
            let _ = thread.join();
        }
    }
}

fn spawn(monitor: Arc<Monitor>) -> io::Result<(mpsc::Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = mpsc::channel();
    let watch = move || {
        while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(POLL_INTERVAL) {
            if let Err(error) = monitor.poll() {
                tracing::warn!(%error, dir = %monitor.dir.display(), "cannot maintain the disk reserve");
            }
        }
    };
    Ok((stop, std::thread::Builder::new().name("disk reserve".into()).spawn(watch)?))
}

impl Monitor {
    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn low_bytes(&self) -> u64 {
        self.bytes / 4
    }

    fn poll(&self) -> io::Result<()> {
        let path = self.dir.join(NAME);
        let is_active = self.is_active.lock().unwrap_or_else(PoisonError::into_inner);
        if self.bytes == 0 {
            if !*is_active {
                return Ok(());
            }
            return match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                Ok(()) | Err(_) => Ok(()),
            };
        }
        let held = || path.metadata().map_or(0, |file| file.len());
        let (held_before, low, before) = (held(), self.low_bytes(), *self.status());
        let free = (self.free_bytes)(&self.dir)?;
        let is_untouched = self.bytes <= held_before;
        // A program that writes faster than this would consume the second half of the reserve too. Wait until
        // it has stopped.
        let stable_polls = match before.free_bytes <= free + low / 64 {
            true => before.stable_polls.saturating_add(1),
            false => 0,
        };
        let room = if is_untouched && low <= free {
            Room::Enough
        } else if 2 * self.bytes <= free + held_before {
            if *is_active && !self.allocation_failed.load(Ordering::Relaxed) {
                self.allocate(&path);
            }
            Room::Enough
        } else if free < low && 0 < held_before {
            if is_untouched || STABLE_POLLS <= stable_polls {
                let kept = if is_untouched { self.bytes / 2 } else { 0 };
                File::options().write(true).open(&path)?.set_len(kept)?;
            }
            Room::Low
        } else if low <= free {
            Room::Low
        } else {
            Room::Out
        };
        let free = (self.free_bytes)(&self.dir)?;
        *self.status() = Status { room, free_bytes: free, held_bytes: held(), stable_polls };
        if room != before.room {
            let (dir, free_mib) = (self.dir.display(), free >> 20);
            match room {
                Room::Enough => tracing::info!(%dir, free_mib, "the disk has free space again"),
                Room::Low => tracing::warn!(%dir, free_mib, "the disk is nearly full: its reserve is in use"),
                Room::Out => tracing::error!(%dir, free_mib, "the disk is full, and its reserve is used up"),
            }
        }
        Ok(())
    }
}

impl Monitor {
    /// Allocates the file. If that fails, for example at a file size limit, the reserve works without a file:
    /// the same number of bytes must then stay free.
    fn allocate(&self, path: &Path) {
        if let Err(error) = allocate(path, self.bytes) {
            tracing::warn!(%error, file = %path.display(), "cannot reserve disk space");
            self.allocation_failed.store(true, Ordering::Relaxed);
            // A partial file would only waste space.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Creates a file whose blocks are really allocated, not sparse.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = files::private().create(true).truncate(true).open(path)?;
    #[cfg(target_os = "linux")]
    match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => {}
        done => return Ok(done?),
    }
    let zeros = vec![0; 1 << 20];
    let mut left = bytes;
    while 0 < left {
        let count = left.min(zeros.len() as u64);
        file.write_all(&zeros[..count as usize])?;
        left -= count;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    const BYTES: u64 = 4 << 20;

    /// A fake disk that holds only the reserve and `used` other bytes.
    struct Disk {
        dir: tempfile::TempDir,
        used: Arc<AtomicU64>,
    }

    impl Disk {
        fn new(used: u64) -> Self {
            Self { dir: tempfile::tempdir().unwrap(), used: Arc::new(used.into()) }
        }

        fn open(&self) -> Reserve {
            let used = self.used.clone();
            let free = move |dir: &Path| {
                let held = dir.join(NAME).metadata().map_or(0, |file| file.len());
                Ok((10 * BYTES).saturating_sub(used.load(Ordering::SeqCst) + held))
            };
            Reserve::open_with(self.dir.path(), BYTES, free).unwrap()
        }

        /// Sets the used bytes, polls, and returns the state and the file size.
        fn set_used(&self, used: u64, reserve: &Reserve) -> (Room, u64) {
            self.used.store(used, Ordering::SeqCst);
            reserve.look().unwrap();
            (reserve.room(), self.held())
        }

        fn held(&self) -> u64 {
            self.dir.path().join(NAME).metadata().map_or(0, |file| file.len())
        }
    }

    /// Even deletes need free space, so a cluster cannot recover from full disks without the reserve.
    #[test]
    fn shrinks_when_nearly_full_and_is_restored_later() {
        let disk = Disk::new(0);
        let reserve = disk.open();
        assert_eq!(reserve.free_bytes_min(), Some(BYTES / 4));
        assert_eq!((reserve.room(), disk.held()), (Room::Enough, BYTES));
        assert_eq!(disk.set_used(8 * BYTES, &reserve), (Room::Enough, BYTES));
        assert_eq!(disk.set_used(9 * BYTES - BYTES / 4 + 1, &reserve), (Room::Low, BYTES / 2));
        let text = reserve.to_string();
        assert!(text.contains("with 2 MiB free") && text.contains("until 6 MiB are free"), "{text}");
        // Hysteresis: small changes of the free space have no effect.
        assert_eq!(disk.set_used(8 * BYTES + 1, &reserve), (Room::Low, BYTES / 2));
        assert_eq!(disk.set_used(9 * BYTES + BYTES / 4, &reserve), (Room::Low, BYTES / 2));
        assert_eq!(disk.set_used(8 * BYTES, &reserve), (Room::Enough, BYTES));
    }

    /// Releasing everything at once would give the whole reserve to the program that fills the disk.
    #[test]
    fn keeps_half_until_usage_is_stable() {
        let disk = Disk::new(8 * BYTES);
        let reserve = disk.open();
        assert_eq!(disk.set_used(9 * BYTES, &reserve), (Room::Low, BYTES / 2));
        // The disk is still filling.
        assert_eq!(disk.set_used(9 * BYTES + BYTES / 2 - BYTES / 8, &reserve), (Room::Low, BYTES / 2));
        let full = 9 * BYTES + BYTES / 2;
        for _ in 0..STABLE_POLLS {
            assert_eq!(disk.set_used(full, &reserve), (Room::Low, BYTES / 2));
        }
        assert_eq!(disk.set_used(full, &reserve), (Room::Low, 0));
        assert_eq!(disk.set_used(10 * BYTES, &reserve), (Room::Out, 0));
    }

    #[test]
    fn start_on_a_full_disk_releases_space() {
        let disk = Disk::new(0);
        drop(disk.open());
        for (used, held) in [(9 * BYTES, BYTES / 2), (9 * BYTES + BYTES / 2, 0)] {
            disk.used.store(used, Ordering::SeqCst);
            let reserve = disk.open();
            assert_eq!((reserve.room(), disk.held()), (Room::Low, held));
        }
    }

    #[test]
    fn deferred_reserve_changes_its_file_only_when_activated() {
        let dir = tempfile::tempdir().unwrap();
        for (bytes, is_wanted) in [(1 << 20, true), (0, false)] {
            let reserve = Reserve::open_deferred(dir.path(), bytes).unwrap();
            reserve.look().unwrap();
            assert_ne!(dir.path().join(NAME).exists(), is_wanted);
            reserve.activate().unwrap();
            assert_eq!(dir.path().join(NAME).exists(), is_wanted);
        }
    }

    #[test]
    fn allocates_real_blocks_and_zero_removes_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let before = free_bytes(dir.path()).unwrap();
        assert!(before <= disk_bytes(dir.path()).unwrap());
        let reserve = Reserve::open(dir.path(), 1 << 20).unwrap();
        let file = dir.path().join(NAME).metadata().unwrap();
        assert_eq!(file.len(), 1 << 20);
        #[cfg(unix)]
        assert!(1 << 20 <= std::os::unix::fs::MetadataExt::blocks(&file) * 512, "{file:?}");
        drop(reserve);
        let none = Reserve::open(dir.path(), 0).unwrap();
        assert_eq!((none.room(), none.free_bytes_min()), (Room::Enough, None));
        assert!(!dir.path().join(NAME).exists());
    }
}
