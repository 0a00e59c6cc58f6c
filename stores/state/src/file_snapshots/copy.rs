//! The paths that the application copies its state to, and takes it from.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openconsensus_store_common::files;

use super::cannot;
use super::directory::{Location, Slot};
use super::manifest::{Content, Entry, check_name};
use super::send::CHUNK_BYTES;
use crate::error::misuse;

/// Where the application copies its state; see [`FileSnapshots::build`](super::FileSnapshots::build).
pub struct CopyTarget<'a> {
    path: PathBuf,
    location: &'a Location,
    is_wanted: &'a dyn Fn() -> bool,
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

    /// Fsyncs what has been copied so far. If the database copies in steps, call it every few megabytes: one
    /// large fsync at the end would delay those of the log.
    ///
    /// # Errors
    ///
    /// The build was cancelled, the disk is nearly full, or the fsync fails. Return that error from the copy.
    pub fn flush(&self) -> io::Result<()> {
        self.check_wanted()?;
        self.check_space(0)?;
        if self.path.try_exists()? { files::sync_tree(&self.path) } else { Ok(()) }
    }

    pub(super) fn new(path: PathBuf, location: &'a Location, is_wanted: &'a dyn Fn() -> bool) -> Self {
        Self { path, location, is_wanted }
    }

    pub(super) fn check_wanted(&self) -> io::Result<()> {
        if (self.is_wanted)() { Ok(()) } else { Err(io::Error::other("the build was cancelled")) }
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
    is_moved: Arc<AtomicBool>,
}

impl CopySource {
    /// The path of the file or directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Durably puts the copy in the place of the file or directory `state`, which is deleted. Close the
    /// database first, and reopen it afterwards.
    ///
    /// A crash leaves the old state or the new one. It may also leave no directory at `state`, which the
    /// application must open as an empty state. The node then installs the snapshot again.
    ///
    /// # Errors
    ///
    /// `state` is on another file system or contains the snapshots, or an I/O operation fails.
    pub fn move_to(self, state: impl AsRef<Path>) -> io::Result<()> {
        // A rename would replace a symbolic link itself, and leave the old state on its volume.
        let state = fs::canonicalize(&state).or_else(|_| std::path::absolute(&state))?;
        self.is_moved.store(true, Ordering::Relaxed);
        self.replace(&state).map_err(|error| cannot("move the snapshot to", &state, &error))
    }

    /// Passes the copy in `slot` to `take`.
    pub(super) fn lend(slot: Arc<Slot>, take: impl FnOnce(Self) -> io::Result<()>) -> io::Result<()> {
        let is_moved = Arc::new(AtomicBool::new(false));
        let taken = take(Self { path: slot.data(), is_moved: is_moved.clone() });
        // Some kinds of error would tell the node that the state is unchanged.
        if is_moved.load(Ordering::Relaxed) { taken.map_err(io::Error::other) } else { taken }
    }

    fn replace(&self, state: &Path) -> io::Result<()> {
        if self.path.canonicalize()?.starts_with(state) {
            return Err(misuse("it contains the directory of the snapshots, which must be next to it"));
        }
        // The application may have changed the copy.
        files::sync_tree(&self.path)?;
        // A rename replaces only a file, and only with a file.
        if state.try_exists()? && (state.is_dir() || self.path.is_dir()) {
            fs::rename(state, self.path.with_file_name("replaced"))?;
        }
        // A journal that the old database deleted when it closed must not reappear next to the new one.
        files::sync_dir(state.parent().unwrap_or(state))?;
        files::rename(&self.path, state)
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
