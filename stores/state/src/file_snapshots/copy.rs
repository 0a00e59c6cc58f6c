//! The paths that the application copies its state to, and takes it from.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use openconsensus_store_common::files;

use super::cannot;
use super::directory::{Location, Slot};
use super::manifest::{Content, Entry, check_name};
use super::replace::replace;
use super::send::CHUNK_BYTES;
use crate::error::misuse;

/// Where the application copies its state; see [`FileSnapshots::build`](super::FileSnapshots::build).
pub struct CopyTarget<'a> {
    path: PathBuf,
    location: &'a Location,
    is_wanted: &'a dyn Fn() -> bool,
    /// The length and modification time of each file at its last flush.
    flushed: RefCell<HashMap<PathBuf, (u64, Option<SystemTime>)>>,
}

impl<'a> CopyTarget<'a> {
    /// The path of the file or directory to create. Its parent exists. Other files in that parent, such as a
    /// journal, are not part of the snapshot, and are deleted with it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks that `bytes` more fit on the disk. Call it first, so that the copy does not take the space that
    /// the log needs.
    ///
    /// # Errors
    ///
    /// `StorageFull`, with the needed and the free bytes.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        self.location.check_space(bytes)
    }

    /// Fsyncs the files that have changed since the last call. If the database copies in steps, call it every
    /// few megabytes: one large fsync at the end would delay those of the log.
    ///
    /// # Errors
    ///
    /// The build was cancelled, the disk is nearly full, or the fsync fails. Return that error from the copy.
    pub fn flush(&self) -> io::Result<()> {
        self.check_wanted()?;
        self.check_space(0)?;
        self.flush_changed(&self.path)
    }

    pub(super) fn new(path: PathBuf, location: &'a Location, is_wanted: &'a dyn Fn() -> bool) -> Self {
        Self { path, location, is_wanted, flushed: RefCell::default() }
    }

    pub(super) fn check_wanted(&self) -> io::Result<()> {
        (self.is_wanted)().ok_or_else(|| io::Error::other("the build was cancelled"))
    }

    /// Lists, checksums and fsyncs the copy.
    pub(super) fn finish(self) -> io::Result<Vec<Entry>> {
        let (mut entries, mut names) = (Vec::new(), vec![String::new()]);
        while let Some(name) = names.pop() {
            let mut entry = Entry { name, content: None };
            let path = entry.path(&self.path);
            let mut visit = || match path.symlink_metadata()?.file_type() {
                kind if kind.is_file() => self.finish_file(&path).map(Some),
                kind if kind.is_dir() => {
                    names.extend(children(&path, &entry.name)?);
                    files::sync_dir(&path).map(|()| None)
                }
                _ => Err(misuse("it is neither a regular file nor a directory")),
            };
            entry.content = visit().map_err(|error| cannot("make a snapshot of", &path, &error))?;
            entries.push(entry);
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// A change that this misses is harmless, because `finish` fsyncs everything.
    fn flush_changed(&self, path: &Path) -> io::Result<()> {
        let flush = || {
            let found = path.symlink_metadata()?;
            if found.is_dir() {
                return fs::read_dir(path)?.try_for_each(|entry| self.flush_changed(&entry?.path()));
            }
            let version = (found.len(), found.modified().ok());
            let is_changed = self.flushed.borrow_mut().insert(path.into(), version) != Some(version);
            if found.is_file() && is_changed { files::sync_tree(path) } else { Ok(()) }
        };
        // The database may not have created the file yet, or may have renamed it.
        flush().or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    fn finish_file(&self, path: &Path) -> io::Result<Content> {
        // Windows fsyncs only a file that is open for writing.
        let file = File::options().read(true).write(cfg!(windows)).open(path)?;
        file.sync_all()?;
        let (mut file, mut content) = (BufReader::with_capacity(CHUNK_BYTES, file), Content::default());
        while !file.fill_buf()?.is_empty() {
            self.check_wanted()?;
            content.add(file.buffer());
            file.consume(file.buffer().len());
        }
        Ok(content)
    }
}

impl fmt::Debug for CopyTarget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CopyTarget").field("path", &self.path).finish_non_exhaustive()
    }
}

/// A verified and fsynced copy of a state; see [`FileSnapshots::install`](super::FileSnapshots::install). The
/// application may open, change or move it. What it leaves is deleted after the install.
#[derive(Debug)]
pub struct CopySource {
    path: PathBuf,
    location: Location,
    is_moved: Arc<AtomicBool>,
}

impl CopySource {
    /// The path of the file or directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks that `bytes` more fit on the disk of the snapshots. Call it first if you load the copy into the
    /// database instead of moving it.
    ///
    /// # Errors
    ///
    /// `StorageFull`, with the needed and the free bytes.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        self.location.check_space(bytes)
    }

    /// Durably puts the copy in the place of the file or directory `state`, which is deleted. Close **every**
    /// handle of the database first, in all processes, and reopen it afterwards.
    ///
    /// If `state` is on another file system, this first copies the files to `STATE.snapshot-install`. That
    /// file system then needs space for both states.
    ///
    /// A crash leaves the old state or the new one. It may also leave no directory at `state`, which the
    /// application must open as an empty state. The node then installs the snapshot again.
    ///
    /// # Errors
    ///
    /// An I/O operation fails, or `state` cannot be replaced.
    /// [`prepare_state`](super::FileSnapshots::prepare_state) reports the latter before the node starts.
    pub fn move_to(self, state: impl AsRef<Path>) -> io::Result<()> {
        let state = state.as_ref();
        self.is_moved.store(true, Ordering::Relaxed);
        replace(&self.path, state, &self.location)
            .map_err(|error| cannot("move the snapshot to", state, &error))
    }

    /// Passes the copy in `slot` to `take`.
    pub(super) fn lend(
        slot: Arc<Slot>,
        location: Location,
        take: impl FnOnce(Self) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_moved = Arc::new(AtomicBool::new(false));
        let taken = take(Self { path: slot.data(), location, is_moved: is_moved.clone() });
        // Some kinds of error would tell the node that the state is unchanged.
        if is_moved.load(Ordering::Relaxed) { taken.map_err(io::Error::other) } else { taken }
    }
}

/// The names of the entries in `dir`, whose own name is `parent`.
fn children(dir: &Path, parent: &str) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| {
        let name = entry?.file_name().into_string();
        let name = name.map_err(|name| misuse(format!("the file name {name:?} is not UTF-8")))?;
        let name = if parent.is_empty() { name } else { format!("{parent}/{name}") };
        check_name(&name).map_err(misuse)?;
        Ok(name)
    };
    fs::read_dir(dir)?.map(name).collect()
}
