//! Notices that a file of an open store was deleted, moved or replaced.
//!
//! Writes and fsyncs through an open descriptor still succeed then, but no restart finds the data.

use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

/// How often an idle store checks its files.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A path that must keep naming the same file.
#[derive(Clone, Debug)]
pub struct Anchor {
    path: PathBuf,
    id: u128,
}

impl Anchor {
    /// Records which file is at `path`. Keep that file open, so that its id is not reused.
    ///
    /// # Errors
    ///
    /// The file cannot be found.
    pub fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { id: file_id(&path.metadata()?), path: std::path::absolute(path)? })
    }

    /// Makes one `stat` call.
    ///
    /// # Errors
    ///
    /// As [`check_id`].
    pub fn check(&self) -> io::Result<()> {
        check_id(&self.path, self.path.metadata().map(|found| file_id(&found)), Some(self.id))
    }
}

/// Checks that there is a file at `path`.
///
/// # Errors
///
/// As [`check_id`].
pub fn check_exists(path: &Path) -> io::Result<()> {
    check_id(path, path.metadata().map(|found| file_id(&found)), None)
}

/// Checks the result of looking up the [id](file_id) of `path`. A failed lookup that does not prove a loss
/// passes.
///
/// # Errors
///
/// [`NotFound`](io::ErrorKind::NotFound), with the remedy, if there is no file or it is not the `expected`
/// one.
pub fn check_id(path: &Path, found: io::Result<u128>, expected: Option<u128>) -> io::Result<()> {
    use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
    let what = match found {
        Ok(id) if expected.is_some_and(|expected| expected != id) => "replaced",
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
            "deleted or moved"
        }
        Ok(_) | Err(_) => return Ok(()),
    };
    Err(io::Error::new(
        NotFound,
        format!(
            "{} was {what} while in use: put it back if it was moved, but never an older copy; if the node then does not start, \
             and the other nodes have a quorum, move its data directory aside and replace the node, under a new id, \
             or remove it and add it again empty",
            path.display()
        ),
    ))
}

/// The device and inode number. 0 outside Unix, where a replacement therefore goes unnoticed.
pub fn file_id(metadata: &Metadata) -> u128 {
    cfg_select! {
        unix => {
            use std::os::unix::fs::MetadataExt;
            (u128::from(metadata.dev()) << 64) | u128::from(metadata.ino())
        }
        _ => {
            let _ = metadata;
            0
        }
    }
}

/// A thread that runs a check every [`CHECK_INTERVAL`]. Dropping it ends the thread, without waiting for a
/// check in flight.
#[derive(Debug)]
pub struct Watcher {
    _stop: Sender<()>,
}

impl Watcher {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// It cannot be spawned.
    pub fn spawn(check: Box<dyn Fn() + Send>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        std::thread::Builder::new().name("file watcher".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                check();
            }
        })?;
        Ok(Self { _stop: stop })
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn anchor_tells_its_own_file_from_none_and_from_another() {
        let dir = tempfile::tempdir().unwrap();
        let [path, away] = ["file", "away"].map(|name| dir.path().join(name));
        let _open = File::create(&path).unwrap();
        let anchor = Anchor::new(&path).unwrap();
        fs::rename(&path, &away).unwrap();
        assert!(anchor.check().unwrap_err().to_string().contains("file was deleted or moved"));
        fs::copy(&away, &path).unwrap();
        assert!(anchor.check().unwrap_err().to_string().contains("file was replaced"));
        fs::rename(&away, &path).unwrap();
        anchor.check().unwrap();
    }

    #[test]
    fn failed_lookup_is_no_proof_of_a_loss() {
        check_id(Path::new("file"), Err(io::ErrorKind::PermissionDenied.into()), Some(1)).unwrap();
    }
}
