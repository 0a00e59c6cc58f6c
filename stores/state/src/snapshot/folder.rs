//! The snapshot directory: temporary files, numbered snapshots and their cleanup.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{About, OpenError};
use openconsensus_store_common::{Writeback, files, room, with_context};

/// Free space is checked again after this many bytes of a snapshot.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

/// Freeing a file of this size takes long enough to delay `apply`.
const LARGE_FILE_BYTES: u64 = 64 << 20;

const FINISHED: &str = "snapshot";
const UNFINISHED: &str = "tmp";

/// The directory of the snapshot files of one state.
#[derive(Clone, Debug)]
#[doc(alias = "directory")]
pub struct Folder {
    dir: PathBuf,
    /// The disk space that snapshots must leave free.
    free_bytes_min: u64,
}

impl Folder {
    /// The directory `dir`, whose snapshots leave `free_bytes_min` of the disk free.
    pub fn new(dir: &Path, free_bytes_min: u64) -> Self {
        Self { dir: dir.into(), free_bytes_min }
    }

    /// Creates the directory if it is missing, makes its path and its snapshots durable, and then
    /// [cleans](Self::clean) it.
    pub fn prepare(&self, current: Option<u64>, kept: usize) -> Result<(), OpenError> {
        files::create_dir(&self.dir)?;
        self.sync().and_then(|()| self.clean(current, kept)).map_err(|error| About(&self.dir).io(error))
    }

    /// A killed process may have renamed a snapshot without an fsync, and the node is about to purge its log
    /// up to it.
    fn sync(&self) -> io::Result<()> {
        for (_, path) in self.finished()?.iter().filter(|(_, path)| path.is_file()) {
            files::sync_tree(path)?;
        }
        files::sync_dir(&self.dir)
    }

    /// Fails with `StorageFull` unless `bytes` more fit on the disk.
    #[doc(alias = "free space")]
    pub fn check_room(&self, bytes: u64) -> io::Result<()> {
        room::check_room(&self.dir, bytes, self.free_bytes_min)
    }

    /// As [`check_room`](Self::check_room), for writes of the state. They may use three quarters of the
    /// reserve; the last quarter is for the log.
    pub fn check_room_for_state(&self, bytes: u64) -> io::Result<()> {
        // The state does not depend on this directory, so its loss must not pass for a full disk.
        let dir = self.dir.parent().filter(|_| !self.dir.exists()).unwrap_or(&self.dir);
        room::check_room(dir, bytes, self.free_bytes_min / 4)
    }

    /// As [`check_room_for_state`](Self::check_room_for_state), with the error by which `make_durable`
    /// declines.
    pub fn check_room_for_flush(&self, bytes: u64) -> io::Result<()> {
        self.check_room_for_state(bytes).map_err(|error| io::Error::new(io::ErrorKind::WouldBlock, error))
    }

    /// The free disk space, or `u64::MAX` if it is unknown.
    pub fn free_bytes(&self) -> u64 {
        room::free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    /// The path of the file `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The name of the `number`th snapshot, which ends at entry `index`.
    pub fn name(number: u64, index: u64) -> String {
        format!("{number:08}-at-{index}.{FINISHED}")
    }

    /// Whether a store gives this name to a snapshot or to a temporary file. It neither reads nor removes
    /// other files.
    pub fn is_own_file(name: &str) -> bool {
        snapshot_number(name).is_some() || is_unfinished(name)
    }

    /// Creates a temporary file with a unique name.
    pub fn unfinished(&self) -> io::Result<Unfinished> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = self.path(&format!("{}-{number}.{UNFINISHED}", std::process::id()));
        // An existing file of this name is from a dead process with the same pid.
        let file = files::private()
            .create(true)
            .truncate(true)
            .open(&path)
            .map_err(|error| self.failed("create", error))?;
        let (folder, writeback) = (self.clone(), Writeback::default());
        Ok(Unfinished { file: Some(file), path, folder, unchecked_bytes: 0, writeback })
    }

    /// Names this directory in `error`, which a store would otherwise report under the path of its state.
    /// Keeps the kind.
    fn failed(&self, action: &str, error: io::Error) -> io::Error {
        with_context(format_args!("cannot {action} a snapshot file in {}", self.dir.display()), error)
    }

    /// Whether there is a finished snapshot, current or not.
    pub fn has_snapshot(&self) -> io::Result<bool> {
        Ok(self.dir.try_exists()? && !self.finished()?.is_empty())
    }

    /// The number and path of the finished snapshot with the highest number.
    pub fn latest(&self) -> io::Result<Option<(u64, PathBuf)>> {
        if !self.dir.try_exists()? {
            return Ok(None);
        }
        Ok(self.finished()?.pop())
    }

    /// The finished snapshots in the order of their numbers.
    fn finished(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut finished = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            finished.extend(
                entry.file_name().to_str().and_then(snapshot_number).map(|number| (number, entry.path())),
            );
        }
        finished.sort();
        Ok(finished)
    }

    /// Removes temporary files, and then [old snapshots](Self::remove_old). [Other files](Self::is_own_file)
    /// stay. Call it only while no snapshot is being built or received, and the current one is durable.
    pub fn clean(&self, current: Option<u64>, kept: usize) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_unfinished) {
                // A cancelled build of an earlier instance in this process may remove its file at the same
                // time.
                match fs::remove_file(entry.path()) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }
        }
        self.remove_old(current, kept)
    }

    /// Removes all snapshots and temporary files, and then the directory unless it has other files. Fsyncs
    /// nothing.
    pub fn remove(&self) -> io::Result<()> {
        use io::ErrorKind::{DirectoryNotEmpty, NotFound};
        match self.clean(None, 0).and_then(|()| fs::remove_dir(&self.dir)) {
            Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty) => Ok(()),
            removed => removed,
        }
    }

    /// Removes the snapshots that have this number.
    pub(crate) fn remove_numbered(&self, number: u64) -> io::Result<()> {
        let finished = self.finished().map_err(|error| self.failed("look for", error))?;
        let mut numbered = finished.into_iter().filter(|(own, _)| *own == number);
        numbered.try_for_each(|(_, path)| fs::remove_file(path)).map_err(|error| self.failed("remove", error))
    }

    /// Removes all snapshots but the `kept` latest up to the number `current`. Open files stay readable.
    pub fn remove_old(&self, current: Option<u64>, kept: usize) -> io::Result<()> {
        // A snapshot with a higher number was renamed but never committed.
        let is_older = |number: u64| Some(number) <= current;
        let mut left = kept.max(1);
        for (number, path) in self.finished()?.into_iter().rev() {
            if is_older(number) && 0 < left {
                left -= 1;
            } else {
                remove_without_waiting(&path)?;
            }
        }
        Ok(())
    }
}

/// Removes the name at once. The file system frees a large file when another thread closes it.
fn remove_without_waiting(path: &Path) -> io::Result<()> {
    let is_large = |file: &File| file.metadata().is_ok_and(|metadata| LARGE_FILE_BYTES <= metadata.len());
    let file = File::open(path).ok().filter(is_large);
    fs::remove_file(path)?;
    if let Some(file) = file {
        // If the thread cannot start, this one closes the file.
        let _ = std::thread::Builder::new().name("snapshot removal".into()).spawn(move || drop(file));
    }
    Ok(())
}

/// The number in the name of a finished snapshot.
fn snapshot_number(name: &str) -> Option<u64> {
    let (number, index) = numbers(name, "-at-")?;
    (name == Folder::name(number, index)).then_some(number)
}

fn is_unfinished(name: &str) -> bool {
    numbers(name, "-").is_some_and(|(process, number)| name == format!("{process}-{number}.{UNFINISHED}"))
}

/// The two numbers before the extension.
fn numbers(name: &str, separator: &str) -> Option<(u64, u64)> {
    let (first, second) = name.split_once('.')?.0.split_once(separator)?;
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// A snapshot file that is being written. Removed when dropped.
#[derive(Debug)]
#[doc(alias = "temporary file")]
pub struct Unfinished {
    file: Option<File>,
    path: PathBuf,
    folder: Folder,
    /// The bytes written since the last check of free space.
    unchecked_bytes: u64,
    writeback: Writeback,
}

impl Unfinished {
    /// The open file.
    pub fn file(&mut self) -> &mut File {
        self.file.as_mut().expect("only `finish` and `drop` take the file")
    }

    /// Lets the start of the file use the reserve, as writes of the state may. Small snapshots can then free
    /// a disk that the log has filled.
    pub fn beginning_in_reserve(mut self) -> io::Result<Self> {
        self.folder.check_room_for_state(SPACE_CHECK_BYTES)?;
        self.unchecked_bytes = 1;
        Ok(self)
    }

    /// The final size is unknown, so the error must not suggest that space for the next write would be
    /// enough.
    fn check_room(&mut self) -> io::Result<()> {
        match self.folder.check_room(SPACE_CHECK_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                let text = format!(
                    "it needs space for a copy of the whole state, but after {} bytes the disk has {} bytes free, and {} \
                     must stay free",
                    self.file().metadata()?.len(),
                    self.folder.free_bytes(),
                    self.folder.free_bytes_min
                );
                Err(self.folder.failed("write", io::Error::new(error.kind(), text)))
            }
            checked => checked,
        }
    }

    /// Durably renames the file to `name`. The caller has fsynced it.
    pub fn finish(mut self, name: &str) -> io::Result<()> {
        // An error may have gone to the fsync of a part, and not to the caller's.
        self.writeback.wait().map_err(|error| self.folder.failed("fsync", error))?;
        files::rename(&self.path, &self.folder.path(name))
            .map_err(|error| self.folder.failed("rename", error))?;
        self.file = None;
        Ok(())
    }
}

/// A write fails with `StorageFull` rather than use the reserved space.
impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked_bytes == 0 {
            self.check_room()?;
        }
        let written = self.file().write(bytes).map_err(|error| self.folder.failed("write", error))?;
        self.unchecked_bytes += written as u64;
        if SPACE_CHECK_BYTES <= self.unchecked_bytes {
            self.unchecked_bytes = 0;
        }
        let fsync = || {
            let file = self.file.as_ref().map(File::try_clone);
            move || file.map_or(Ok(()), |file| file?.sync_data())
        };
        self.writeback.add(written as u64, fsync).map_err(|error| self.folder.failed("fsync", error))?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file().flush()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.file.take().is_some() {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
