//! A private output file that appears complete or not at all.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};

use openconsensus_store_common::files;
use tempfile::NamedTempFile;

use super::signals::temporary_files;

const RANDOM_CHARS: usize = 8;
const SUFFIX: &str = ".part";

/// A temporary file with mode 0600 in the directory of its target.
///
/// Dropping it, SIGTERM and SIGINT remove it. After a crash, the next file for the same target does.
#[derive(Debug)]
pub struct AtomicFile {
    temporary: NamedTempFile,
    target: PathBuf,
}

impl AtomicFile {
    /// Starts a file that will replace `target`.
    ///
    /// # Errors
    ///
    /// `target` is not a regular file, or its directory is not writable.
    pub fn create(target: &Path) -> io::Result<Self> {
        let is_other = is_descriptor(target) || fs::metadata(target).is_ok_and(|found| !found.is_file());
        let target = std::path::absolute(target)?;
        let (Some(directory), Some(name), false) = (target.parent(), target.file_name(), is_other) else {
            return Err(io::Error::other("not a regular file: name a new one, or one that may be replaced"));
        };
        let name = name.to_string_lossy();
        let prefix = prefix(&name);
        remove_abandoned(directory, &name);
        let mut registered = temporary_files();
        let temporary = tempfile::Builder::new()
            .prefix(&prefix)
            .rand_bytes(RANDOM_CHARS)
            .suffix(SUFFIX)
            .make_in(directory, |path| files::private().create_new(true).open(path))?;
        // On Windows the lock would block readers of `path`. Without locks, `remove_abandoned` removes
        // nothing.
        if cfg!(unix) {
            let _ = temporary.as_file().try_lock();
        }
        registered.push(temporary.path().into());
        Ok(Self { temporary, target })
    }

    /// The temporary path, to verify the content before [`Self::commit`].
    pub fn path(&self) -> &Path {
        self.temporary.path()
    }

    /// Durably replaces the target. A target that is itself a mount point is overwritten in place, which is
    /// not atomic.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn commit(mut self) -> io::Result<()> {
        self.temporary.as_file().sync_all()?;
        match files::rename(self.path(), &self.target) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => self.overwrite(),
            renamed => renamed,
        }
    }

    fn overwrite(&mut self) -> io::Result<()> {
        let _delays_signals = temporary_files();
        let mut target = File::create(&self.target)?;
        let file = self.temporary.as_file_mut();
        // Only the owner of the target may change its mode.
        let _ = file.metadata().and_then(|private| target.set_permissions(private.permissions()));
        let copied = file.rewind().and_then(|()| io::copy(file, &mut target)).and_then(|_| target.sync_all());
        copied.map_err(|error| {
            self.temporary.disable_cleanup(true);
            io::Error::new(error.kind(), format!("{error}; the complete file is {}", self.path().display()))
        })
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.temporary.as_file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        temporary_files().retain(|path| path != self.path());
    }
}

/// These links look like regular files if the descriptor is redirected to one, and a rename would replace the
/// link.
pub fn is_descriptor(path: &Path) -> bool {
    let is_named = |path: &Path| {
        ["/dev/stdin", "/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self/fd"]
            .iter()
            .any(|name| path.starts_with(name))
    };
    is_named(path) || fs::read_link(path).is_ok_and(|link| is_named(&link))
}

/// Whether `name` is that of a temporary file for a target named `target`.
pub(crate) fn is_temporary(name: &str, target: &str) -> bool {
    let random = name.strip_prefix(&prefix(target)).and_then(|rest| rest.strip_suffix(SUFFIX));
    random.is_some_and(|random| random.len() == RANDOM_CHARS)
}

/// Shortened to stay within the 255 bytes of a file name.
fn prefix(target: &str) -> String {
    format!(".{target:.60}.")
}

/// Removes temporary files whose writer has died, and so released its lock. Best effort.
fn remove_abandoned(directory: &Path, target: &str) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if cfg!(unix)
            && entry.file_name().to_str().is_some_and(|name| is_temporary(name, target))
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && files::private().open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(target: &Path, text: &str) -> AtomicFile {
        let mut file = AtomicFile::create(target).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    #[test]
    fn a_file_appears_complete_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("x".repeat(250));
        fs::write(&target, "old").unwrap();
        drop(written(&target, "half"));
        assert_eq!(fs::read_to_string(&target).unwrap(), "old");
        written(&target, "new").commit().unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        #[cfg(unix)]
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&target.metadata().unwrap()) & 0o777, 0o600);
    }

    #[cfg(unix)]
    #[test]
    fn only_regular_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, link) = (dir.path().join("socket"), dir.path().join("link"));
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let open = tempfile::tempfile().unwrap();
        std::os::unix::fs::symlink(format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&open)), &link)
            .unwrap();
        for target in [dir.path(), &socket, &link] {
            assert!(AtomicFile::create(target).is_err(), "{target:?}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn the_file_of_a_dead_writer_is_removed_and_that_of_a_live_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let [target, abandoned, other] =
            ["b", ".b.12345678.part", "b.part"].map(|name| dir.path().join(name));
        let live = written(&target, "first");
        fs::write(&abandoned, "").unwrap();
        fs::write(&other, "").unwrap();
        written(&target, "second").commit().unwrap();
        assert!(!abandoned.exists() && other.exists());
        live.commit().unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "first");
    }
}
