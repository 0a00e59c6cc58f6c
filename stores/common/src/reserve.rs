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

/// The name of the file that holds the room.
const NAME: &str = "reserve";

/// How often the thread looks how much room there is.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// After so many looks at which hardly anything was taken, others have stopped filling the disk.
const CALM_LOOKS: u32 = 10;

/// How full the disk of a [`Reserve`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// There is free space, and the reserve is untouched.
    Enough,
    /// The disk was nearly full, and the reserve is in use. Store no more data. Reads, deletes and snapshots may go on.
    Low,
    /// All of the reserve is nearly used up too. Write nothing more.
    Out,
}

/// A ballast file that reserves disk space, because even deletes need some.
///
/// When the disk is nearly full, the file releases half of its space, and [`room`](Self::room) reports that. If other programs consume
/// that half, it releases the rest once they have stopped writing, or when the node starts.
///
/// For example, a 256 MiB reserve shrinks to 128 MiB when less than 64 MiB are free. It is emptied when less than 64 MiB are free
/// again and usage has been stable for a second. It is restored when 512 MiB are free.
///
/// A thread polls the free space ten times a second. Dropping the reserve stops the thread and keeps the file.
#[doc(alias = "ballast")]
pub struct Reserve {
    looking: Arc<Looking>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

/// Says how much room there is in a folder.
type FreeBytes = dyn Fn(&Path) -> io::Result<u64> + Send + Sync;

/// What is known of the disk, and what it is known from.
struct Looking {
    dir: PathBuf,
    bytes: u64,
    free_bytes: Box<FreeBytes>,
    found: Mutex<Found>,
    /// Set when the file could not be made: it is not tried again.
    cannot_fill: AtomicBool,
    /// Whether the file may be created or removed. Locked for each check, so that checks never overlap.
    is_active: Mutex<bool>,
}

#[derive(Clone, Copy)]
struct Found {
    room: Room,
    free_bytes: u64,
    /// What the file takes.
    held_bytes: u64,
    /// At how many looks in a row hardly anything was taken.
    calm_looks: u32,
}

impl Reserve {
    /// Reserves `bytes`, at most a quarter of the disk, in the existing directory `dir`. Call it before opening the stores: on a full
    /// disk it releases space for them. With 0 bytes there is no file, and [`room`](Self::room) is always `Enough`.
    ///
    /// # Errors
    ///
    /// The directory cannot be read or written, or the thread cannot be spawned.
    pub fn open(dir: &Path, bytes: u64) -> io::Result<Self> {
        let reserve = Self::open_deferred(dir, bytes)?;
        reserve.activate()?;
        Ok(reserve)
    }

    /// As [`open`](Self::open), but neither creates nor removes the file until [`activate`](Self::activate). Open the stores in between:
    /// if they are rejected, the directory stays unchanged. On a nearly full disk an existing reserve still shrinks.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn open_deferred(dir: &Path, bytes: u64) -> io::Result<Self> {
        let mut reserve = Self::inactive(dir, bytes.min(disk_bytes(dir)? / 4), free_bytes)?;
        if 0 < bytes {
            reserve.thread = Some(spawn(reserve.looking.clone())?);
        }
        Ok(reserve)
    }

    /// As [`open`](Self::open), for tests: `free_bytes` reports the free space, and the caller polls with [`look`](Self::look).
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
        *self.looking.is_active.lock().unwrap_or_else(PoisonError::into_inner) = true;
        // On a nearly full disk there is nothing to create, and a second check would release the rest of the reserve early.
        if self.room() == Room::Enough { self.look() } else { Ok(()) }
    }

    fn inactive(
        dir: &Path,
        bytes: u64,
        free_bytes: impl Fn(&Path) -> io::Result<u64> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        // What has filled the disk before is over.
        let found = Found { room: Room::Enough, free_bytes: 0, held_bytes: 0, calm_looks: CALM_LOOKS };
        let looking = Looking {
            dir: dir.into(),
            bytes,
            free_bytes: Box::new(free_bytes),
            found: Mutex::new(found),
            cannot_fill: false.into(),
            is_active: false.into(),
        };
        let reserve = Self { looking: Arc::new(looking), thread: None };
        reserve.look()?;
        Ok(reserve)
    }

    /// Polls the free space, and shrinks or restores the file as needed.
    ///
    /// # Errors
    ///
    /// The directory cannot be read or written.
    pub fn look(&self) -> io::Result<()> {
        self.looking.look()
    }

    /// How full the disk was a moment ago.
    pub fn room(&self) -> Room {
        self.looking.found().room
    }

    /// The free space below which the disk counts as nearly full. Deferrable work should leave this much. `None` without a reserve.
    pub fn free_bytes_min(&self) -> Option<u64> {
        (0 < self.looking.bytes).then(|| self.looking.low_bytes())
    }
}

/// Says how full the disk is, and what may be done about it.
impl fmt::Display for Reserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Looking { dir, .. } = &*self.looking;
        let Found { room, free_bytes, held_bytes, .. } = *self.looking.found();
        let free = free_bytes >> 20;
        let what = match room {
            Room::Enough => return write!(f, "the disk of {} has {free} MiB free", dir.display()),
            Room::Low => "writes that add data are rejected",
            Room::Out => "nothing is written",
        };
        let wanted = (2 * self.looking.bytes).saturating_sub(held_bytes) >> 20;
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
            .field("dir", &self.looking.dir)
            .field("room", &self.room())
            .finish_non_exhaustive()
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // It has reported its panic, if it had one.
            let _ = thread.join();
        }
    }
}

fn spawn(looking: Arc<Looking>) -> io::Result<(mpsc::Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = mpsc::channel();
    let watch = move || {
        while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(LOOK_INTERVAL) {
            if let Err(error) = looking.look() {
                tracing::warn!(%error, dir = %looking.dir.display(), "cannot maintain the disk reserve");
            }
        }
    };
    Ok((stop, std::thread::Builder::new().name("disk reserve".into()).spawn(watch)?))
}

impl Looking {
    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn low_bytes(&self) -> u64 {
        self.bytes / 4
    }

    fn look(&self) -> io::Result<()> {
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
        let (held_before, low, before) = (held(), self.low_bytes(), *self.found());
        let free = (self.free_bytes)(&self.dir)?;
        let is_whole = self.bytes <= held_before;
        // Whoever takes more than this at once soon finds the disk full, and would only take the rest of the reserve before.
        let calm_looks = match before.free_bytes <= free + low / 64 {
            true => before.calm_looks.saturating_add(1),
            false => 0,
        };
        let room = if is_whole && low <= free {
            Room::Enough
        } else if 2 * self.bytes <= free + held_before {
            if *is_active && !self.cannot_fill.load(Ordering::Relaxed) {
                self.fill(&path);
            }
            Room::Enough
        } else if free < low && 0 < held_before {
            if is_whole || CALM_LOOKS <= calm_looks {
                let kept = if is_whole { self.bytes / 2 } else { 0 };
                File::options().write(true).open(&path)?.set_len(kept)?;
            }
            Room::Low
        } else if low <= free {
            Room::Low
        } else {
            Room::Out
        };
        let free = (self.free_bytes)(&self.dir)?;
        *self.found() = Found { room, free_bytes: free, held_bytes: held(), calm_looks };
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

impl Looking {
    /// Makes the file. If that fails, for example because files may not be so large, there is none. Then the same number
    /// of bytes must simply stay free.
    fn fill(&self, path: &Path) {
        if let Err(error) = fill(path, self.bytes) {
            tracing::warn!(%error, file = %path.display(), "cannot reserve disk space");
            self.cannot_fill.store(true, Ordering::Relaxed);
            // What is left of it takes room, and does nothing else.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Makes a file that really has its room on the disk.
fn fill(path: &Path, bytes: u64) -> io::Result<()> {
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

    /// A disk on which there is nothing but the reserve, and what `taken` says.
    struct Disk {
        dir: tempfile::TempDir,
        taken: Arc<AtomicU64>,
    }

    impl Disk {
        fn new(taken: u64) -> Self {
            Self { dir: tempfile::tempdir().unwrap(), taken: Arc::new(taken.into()) }
        }

        fn open(&self) -> Reserve {
            let taken = self.taken.clone();
            let free = move |dir: &Path| {
                let held = dir.join(NAME).metadata().map_or(0, |file| file.len());
                Ok((10 * BYTES).saturating_sub(taken.load(Ordering::SeqCst) + held))
            };
            Reserve::open_with(self.dir.path(), BYTES, free).unwrap()
        }

        /// Takes so much, and returns what the reserve says of it.
        fn take(&self, taken: u64, reserve: &Reserve) -> (Room, u64) {
            self.taken.store(taken, Ordering::SeqCst);
            reserve.look().unwrap();
            (reserve.room(), self.held())
        }

        fn held(&self) -> u64 {
            self.dir.path().join(NAME).metadata().map_or(0, |file| file.len())
        }
    }

    /// A cluster whose disks were full could not even delete: that takes room, and there was none.
    #[test]
    fn the_reserve_is_given_back_when_the_disk_is_nearly_full_and_made_anew_when_there_is_plenty() {
        let disk = Disk::new(0);
        let reserve = disk.open();
        assert_eq!(reserve.free_bytes_min(), Some(BYTES / 4));
        assert_eq!((reserve.room(), disk.held()), (Room::Enough, BYTES));
        assert_eq!(disk.take(8 * BYTES, &reserve), (Room::Enough, BYTES));
        assert_eq!(disk.take(9 * BYTES - BYTES / 4 + 1, &reserve), (Room::Low, BYTES / 2));
        let text = reserve.to_string();
        assert!(text.contains("with 2 MiB free") && text.contains("until 6 MiB are free"), "{text}");
        // A little more room, or a little less, changes nothing.
        assert_eq!(disk.take(8 * BYTES + 1, &reserve), (Room::Low, BYTES / 2));
        assert_eq!(disk.take(9 * BYTES + BYTES / 4, &reserve), (Room::Low, BYTES / 2));
        assert_eq!(disk.take(8 * BYTES, &reserve), (Room::Enough, BYTES));
    }

    /// Others filled the disk to the last byte, and the reserve, which had been given back as a whole, went with it.
    #[test]
    fn half_of_the_reserve_is_kept_until_others_have_filled_the_disk() {
        let disk = Disk::new(8 * BYTES);
        let reserve = disk.open();
        assert_eq!(disk.take(9 * BYTES, &reserve), (Room::Low, BYTES / 2));
        // They are still at it.
        assert_eq!(disk.take(9 * BYTES + BYTES / 2 - BYTES / 8, &reserve), (Room::Low, BYTES / 2));
        let full = 9 * BYTES + BYTES / 2;
        for _ in 0..CALM_LOOKS {
            assert_eq!(disk.take(full, &reserve), (Room::Low, BYTES / 2));
        }
        assert_eq!(disk.take(full, &reserve), (Room::Low, 0));
        assert_eq!(disk.take(10 * BYTES, &reserve), (Room::Out, 0));
    }

    #[test]
    fn a_program_that_is_started_on_a_full_disk_finds_the_room_of_its_reserve() {
        let disk = Disk::new(0);
        drop(disk.open());
        for (taken, held) in [(9 * BYTES, BYTES / 2), (9 * BYTES + BYTES / 2, 0)] {
            disk.taken.store(taken, Ordering::SeqCst);
            let reserve = disk.open();
            assert_eq!((reserve.room(), disk.held()), (Room::Low, held));
        }
    }

    #[test]
    fn a_deferred_reserve_creates_or_removes_its_file_only_when_activated() {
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
    fn the_reserve_takes_its_room_on_a_real_disk_and_none_is_kept_without_one() {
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
