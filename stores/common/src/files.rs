//! Crash-safe file operations.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::path::Path;

use crate::error::{About, OpenError};

/// The length of the file, or `None` when there is none. Only a file that is certainly absent counts as absent.
pub fn len(path: &Path) -> Result<Option<u64>, OpenError> {
    match fs::symlink_metadata(path) {
        // A link to nowhere is an error of its target, not an absent file.
        Ok(_) => Ok(Some(fs::metadata(path).map_err(|error| About(path).io(error))?.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(About(path).io(error)),
    }
}

/// Options to read and write a data file. On Unix, a new file gets mode 0600.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Durably creates `dir` and its missing ancestors, on Unix with mode 0700. Existing directories keep their mode.
pub fn create_dir(dir: &Path) -> Result<(), OpenError> {
    if dir.is_dir() {
        return Ok(());
    }
    create_parent(dir)?;
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    let made = match builder.create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        made => made,
    };
    made.and_then(|()| sync_parent(dir)).map_err(|error| About(dir).io(error))
}

/// Creates the parent directory of `path`.
pub fn create_parent(path: &Path) -> Result<(), OpenError> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => create_dir(parent),
        _ => Ok(()),
    }
}

/// Renames a file within its directory, and fsyncs the directory. The caller fsyncs the file first.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Syncs the folder that `path` is in, so that the name is there after a crash.
fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    // Elsewhere a folder cannot be opened as a file, and the file system keeps names in order by itself.
    if cfg!(unix) { File::open(parent)?.sync_all() } else { Ok(()) }
}
