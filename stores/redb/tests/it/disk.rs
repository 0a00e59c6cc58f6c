//! An in-memory redb backend that simulates crashes, I/O errors and a full disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use openconsensus_redb::redb::{BackendError, StorageBackend};

/// A simulated disk. Clones share its state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    content: Arc<Mutex<Content>>,
}

#[derive(Debug, Default)]
struct Content {
    cached: Vec<u8>,
    /// The bytes as of the last fsync.
    synced: Vec<u8>,
    /// The changes since the last fsync. A crash may keep any of them.
    unsynced: Vec<Change>,
    /// The number of bytes that can still be written.
    space: Option<u64>,
    /// The number of writes and fsyncs that succeed before all fail.
    operations: Option<u64>,
    /// Recorded before and after each fsync.
    crash_points: Vec<CrashPoint>,
    is_recording: bool,
    /// A real directory that crash points also capture.
    dir: Option<PathBuf>,
    /// See [`Disk::mark`].
    mark: usize,
}

#[derive(Clone, Debug)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
}

/// The durable and unsynced state of the disk at one instant.
#[derive(Clone, Debug)]
pub(crate) struct CrashPoint {
    synced: Vec<u8>,
    unsynced: Vec<Change>,
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The test's mark at that instant.
    pub(crate) mark: usize,
}

impl CrashPoint {
    /// Restores the watched directory into `dir`.
    pub(crate) fn write_files(&self, dir: &Path) {
        for (name, content) in &self.files {
            let path = dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
    }

    /// The disk after a crash that loses all unsynced changes.
    pub(crate) fn strict(&self) -> Disk {
        Disk::of(self.synced.clone())
    }

    /// The disk after a crash that keeps a random subset of the unsynced sectors.
    pub(crate) fn torn(&self, random: &mut fastrand::Rng) -> Disk {
        let mut bytes = self.synced.clone();
        for change in &self.unsynced {
            match change {
                // Keep length changes, since losing one would also lose the writes beyond the old end.
                Change::SetLen(_) => change.apply(&mut bytes),
                Change::Write(offset, data) => {
                    for (number, sector) in data.chunks(512).enumerate() {
                        if random.bool() {
                            let offset = offset + 512 * number as u64;
                            Change::Write(offset, sector.to_vec()).apply(&mut bytes);
                        }
                    }
                }
            }
        }
        Disk::of(bytes)
    }
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(offset, data) => {
                let start = *offset as usize;
                set_len(bytes, bytes.len().max(start + data.len()));
                bytes[start..start + data.len()].copy_from_slice(data);
            }
            Self::SetLen(len) => set_len(bytes, *len as usize),
        }
    }
}

/// Without optimization, this is much faster than `resize`.
fn set_len(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

impl Disk {
    fn of(bytes: Vec<u8>) -> Self {
        let content = Content { cached: bytes.clone(), synced: bytes, ..Content::default() };
        Self { content: Arc::new(Mutex::new(content)) }
    }

    /// A fully synced copy of this disk, on which `space` more bytes can be written.
    pub(crate) fn with_space(&self, space: Option<u64>) -> Self {
        let disk = Self::of(self.lock().cached.clone());
        disk.lock().space = space;
        disk
    }

    /// Fails every write and fsync after the next `operations`.
    pub(crate) fn fail_after(&self, operations: u64) {
        self.lock().operations = Some(operations);
    }

    /// A fully synced copy of this disk, edited by `change`.
    pub(crate) fn changed(&self, change: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut bytes = self.lock().cached.clone();
        change(&mut bytes);
        Self::of(bytes)
    }

    /// Starts recording crash points around each fsync.
    pub(crate) fn record(&self) {
        self.lock().is_recording = true;
    }

    /// Includes the files of `dir` in later crash points.
    pub(crate) fn watch(&self, dir: &Path) {
        self.lock().dir = Some(dir.into());
    }

    /// Labels the following crash points with the test's progress.
    pub(crate) fn mark(&self, mark: usize) {
        self.lock().mark = mark;
    }

    pub(crate) fn take_crash_points(&self) -> Vec<CrashPoint> {
        std::mem::take(&mut self.lock().crash_points)
    }

    /// The number of recorded crash points.
    pub(crate) fn crash_points(&self) -> usize {
        self.lock().crash_points.len()
    }

    /// The crash point at this instant.
    pub(crate) fn crash_point(&self) -> CrashPoint {
        self.lock().crash_point()
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap()
    }
}

impl Content {
    fn crash_point(&self) -> CrashPoint {
        let files = self.dir.iter().flat_map(|dir| files_below(dir, Path::new("")));
        CrashPoint {
            synced: self.synced.clone(),
            unsynced: self.unsynced.clone(),
            files: files.collect(),
            mark: self.mark,
        }
    }

    /// Fails once the limit of [`Disk::fail_after`] is reached.
    fn count_operation(&mut self) -> io::Result<()> {
        if let Some(operations) = self.operations {
            let left = operations.checked_sub(1);
            self.operations = Some(left.ok_or_else(|| io::Error::other("injected I/O error"))?);
        }
        Ok(())
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.cached);
        self.unsynced.push(change);
    }
}

/// The files under `dir/below`, by their path relative to `dir`. Tolerates concurrent removals.
fn files_below(dir: &Path, below: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = std::fs::read_dir(dir.join(below)).into_iter().flatten().flatten();
    let read = |file: std::fs::DirEntry| {
        let name = below.join(file.file_name());
        std::fs::read(file.path())
            .map_or_else(|_| files_below(dir, &name), |bytes| vec![(name.clone(), bytes)])
    };
    files.flat_map(read).collect()
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.lock().cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let content = self.lock();
        let start = offset as usize;
        let bytes = content.cached.get(start..start + out.len());
        out.copy_from_slice(bytes.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // As with a sparse file, only writes use space.
        self.lock().change(Change::SetLen(len));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut content = self.lock();
        content.count_operation()?;
        if content.is_recording {
            let point = content.crash_point();
            content.crash_points.push(point);
        }
        content.synced = content.cached.clone();
        content.unsynced.clear();
        if content.is_recording {
            let point = content.crash_point();
            content.crash_points.push(point);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut content = self.lock();
        content.count_operation()?;
        if let Some(space) = content.space {
            let Some(left) = space.checked_sub(data.len() as u64) else {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on device").into());
            };
            content.space = Some(left);
        }
        content.change(Change::Write(offset, data.to_vec()));
        Ok(())
    }
}
