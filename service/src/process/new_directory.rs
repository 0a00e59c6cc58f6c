//! Fills a new data directory completely or not at all.
//!
//! The directory may be a mount point, which cannot be renamed and whose parent may be read-only. So its
//! content is built in a subdirectory. Renaming that subdirectory commits; its entries are then moved up,
//! which [`check_complete`] resumes after a crash. A repeated attempt moves them back instead, and starts
//! over.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use openconsensus_store_common::{LockGuard, files};

use super::outcome::{Failure, Result};

const INCOMPLETE: &str = "restore.incomplete";
const COMPLETE: &str = "restore.complete";
/// In the subdirectory: the names of its other entries, one on each line. It is removed once all of them have
/// moved up.
const NAMES: &str = "restore.names";
/// What a new ext4 volume contains.
pub const LOST_AND_FOUND: &str = "lost+found";

/// A data directory under construction. Dropping it removes what it has created.
#[derive(Debug)]
pub struct NewDirectory {
    target: PathBuf,
    staging: PathBuf,
    has_created_target: bool,
    /// If not, it is that of an interrupted attempt. It then stays, so that no node takes the directory for a
    /// new one.
    has_created_staging: bool,
    _lock: LockGuard<Option<File>>,
}

impl NewDirectory {
    /// Claims `target`, and discards what an interrupted attempt has left there.
    ///
    /// # Errors
    ///
    /// `target` is not empty, is in use, or cannot be created.
    pub fn create(target: &Path) -> Result<Self> {
        Self::claim(target)
            .map_err(|error| Failure::refused(format!("cannot create {}: {error}", target.display())))
    }

    fn claim(target: &Path) -> io::Result<Self> {
        let has_created_target = !target.try_exists()?;
        files::create_dir(target).map_err(io::Error::other)?;
        let lock = lock(target)?;
        let (staging, complete) = (target.join(INCOMPLETE), target.join(COMPLETE));
        let committed = match fs::read_to_string(complete.join(NAMES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            names => names?,
        };
        // An entry that the subdirectory still has did not come from there.
        let moved: Vec<&str> = committed.lines().filter(|name| !complete.join(name).exists()).collect();
        let own = if committed.is_empty() { INCOMPLETE } else { COMPLETE };
        for entry in fs::read_dir(target)? {
            let name = entry?.file_name();
            if name != LOST_AND_FOUND && name != own && moved.iter().all(|moved| name != *moved) {
                return Err(io::Error::other("it exists and is not empty; name a new directory"));
            }
        }
        if !committed.is_empty() {
            // No node has started on them: it would have finished the move.
            moved.iter().try_for_each(|name| files::rename(&target.join(name), &complete.join(name)))?;
            files::sync_dir(target)?;
            files::rename(&complete, &staging)?;
        }
        let has_created_staging = !staging.try_exists()?;
        files::create_dir(&staging).map_err(io::Error::other)?;
        clear(&staging)?;
        Ok(Self { target: target.into(), staging, has_created_target, has_created_staging, _lock: lock })
    }

    /// Where to build the content.
    pub fn path(&self) -> &Path {
        &self.staging
    }

    /// Durably copies those of the files and directories `names` that exist in `from`. The copies are
    /// private.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn copy(&self, from: &Path, names: &[&str]) -> Result<()> {
        for name in names {
            let from = from.join(name);
            copy(&from, &self.staging.join(name))
                .map_err(|error| Failure::refused(format!("cannot copy {}: {error}", from.display())))?;
        }
        Ok(())
    }

    /// Publishes the content, whose files the caller has fsynced and closed. If root has written it into the
    /// directory of another user, that user gets it.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn finish(mut self) -> Result<()> {
        let mut names = String::new();
        for entry in fs::read_dir(&self.staging)? {
            names.extend([&*entry?.file_name().to_string_lossy(), "\n"]);
        }
        let mut file = files::private().create_new(true).open(self.staging.join(NAMES))?;
        file.write_all(names.as_bytes())?;
        file.sync_all()?;
        drop(file);
        #[cfg(unix)]
        self.give_to_owner();
        files::sync_dir(&self.staging)?;
        files::rename(&self.staging, &self.target.join(COMPLETE))?;
        self.has_created_target = false;
        Ok(move_up(&self.target)?)
    }
}

#[cfg(unix)]
impl NewDirectory {
    /// The files are private, so a service that runs as that user could not open those of root.
    fn give_to_owner(&self) {
        use std::os::unix::fs::{MetadataExt as _, lchown};

        fn give(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
            if path.symlink_metadata()?.is_dir() {
                fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), owner))?;
            }
            lchown(path, Some(owner.uid()), Some(owner.gid()))
        }
        let attempt = || {
            let (new, home) = if self.has_created_target {
                (&self.target, self.target.join("..").metadata()?)
            } else {
                (&self.staging, self.target.metadata()?)
            };
            if new.metadata()?.uid() == 0 && home.uid() != 0 { give(new, &home) } else { Ok(()) }
        };
        if let Err(error) = attempt() {
            super::outcome::warn(format_args!(
                "cannot change the owner of {}: {error}",
                self.target.display()
            ));
        }
    }
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        // The next attempt removes what is left.
        let _ = clear(&self.staging);
        if self.has_created_staging {
            let _ = fs::remove_dir(&self.staging);
        }
        if self.has_created_target {
            let _ = fs::remove_dir(&self.target);
        }
    }
}

/// Call this before opening the stores in `data_dir`. It finishes a restore that was interrupted after its
/// commit.
///
/// # Errors
///
/// A restore is running, or was interrupted before its commit. The directory would otherwise look like that
/// of a new node.
pub fn check_complete(data_dir: &Path) -> Result<()> {
    let dir = data_dir.display();
    if data_dir.join(INCOMPLETE).exists() {
        return Err(Failure::refused(format!(
            "a restore or recovery into {dir} has not finished: if it was interrupted, run it again"
        )));
    }
    if !is_partly_moved(data_dir) {
        return Ok(());
    }
    lock(data_dir)
        .and_then(|_lock| move_up(data_dir))
        .map_err(|error| Failure::refused(format!("cannot finish the restore into {dir}: {error}")))
}

/// Whether a restore into `data_dir` has committed, but has not moved all of its files into place.
pub(crate) fn is_partly_moved(data_dir: &Path) -> bool {
    data_dir.join(COMPLETE).exists()
}

fn move_up(target: &Path) -> io::Result<()> {
    // A killed process may have left the commit, or the last move, unsynced.
    files::sync_dir(target)?;
    let complete = target.join(COMPLETE);
    for entry in fs::read_dir(&complete)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_name() == NAMES {
            continue;
        }
        let to = target.join(entry.file_name());
        if to.try_exists()? {
            return Err(io::Error::other(format!("{} exists already", to.display())));
        }
        files::rename(&entry.path(), &to)?;
    }
    if complete.join(NAMES).try_exists()? {
        fs::remove_file(complete.join(NAMES))?;
    }
    fs::remove_dir(complete)?;
    files::sync_dir(target)
}

fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())
        } else {
            fs::remove_file(entry.path())
        }?;
    }
    Ok(())
}

/// `None` where directories cannot be locked.
fn lock(directory: &Path) -> io::Result<LockGuard<Option<File>>> {
    let Ok(file) = File::open(directory) else { return Ok(LockGuard(None)) };
    match file.try_lock() {
        Ok(()) => Ok(LockGuard(Some(file))),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another process is using it")),
        Err(TryLockError::Error(_)) => Ok(LockGuard(None)),
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        files::create_dir(to).map_err(io::Error::other)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if name != LOST_AND_FOUND {
                copy(&from.join(&name), &to.join(&name))?;
            }
        }
        files::sync_dir(to)
    } else if from.try_exists()? {
        // `fs::copy` would keep the mode of the source.
        let mut copy = files::private().create_new(true).open(to)?;
        io::copy(&mut File::open(from)?, &mut copy)?;
        copy.sync_all()
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn an_attempt_that_crashed_before_its_commit_blocks_the_server_but_not_the_next_attempt() {
        let volume = tempfile::tempdir().unwrap();
        let volume = volume.path();
        fs::create_dir(volume.join(LOST_AND_FOUND)).unwrap();
        fs::create_dir_all(volume.join(INCOMPLETE).join("stale")).unwrap();
        assert!(check_complete(volume).unwrap_err().text.contains("run it again"));
        let new = NewDirectory::create(volume).unwrap();
        fs::write(new.path().join("state"), "").unwrap();
        #[cfg(unix)]
        assert!(NewDirectory::create(volume).unwrap_err().text.contains("another process"));
        new.finish().unwrap();
        check_complete(volume).unwrap();
        assert!(NewDirectory::create(volume).unwrap_err().text.contains("not empty"));
        assert_eq!(names(volume), [LOST_AND_FOUND, "state"]);
    }

    #[test]
    fn an_attempt_that_crashed_after_its_commit_is_finished_without_overwriting() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::create_dir(dir.join(COMPLETE)).unwrap();
        fs::write(dir.join(COMPLETE).join("state"), "restored").unwrap();
        fs::write(dir.join("state"), "other").unwrap();
        assert!(check_complete(dir).unwrap_err().text.contains("exists already"));
        fs::rename(dir.join("state"), dir.join("log")).unwrap();
        check_complete(dir).unwrap();
        assert_eq!(names(dir), ["log", "state"]);
    }

    /// Any other user may not give files away, and keeps them.
    #[test]
    #[cfg(unix)]
    fn content_belongs_to_the_owner_of_the_directory_that_it_is_written_into() {
        use std::os::unix::fs::{MetadataExt as _, chown};

        for name in ["", "new"] {
            let home = tempfile::tempdir().unwrap();
            drop(chown(&home, Some(1234), Some(1234)));
            let target = home.path().join(name);
            let new = NewDirectory::create(&target).unwrap();
            fs::create_dir(new.path().join("log")).unwrap();
            fs::write(new.path().join("log/segment"), "").unwrap();
            new.finish().unwrap();
            let owner = |path: &Path| path.metadata().unwrap().uid();
            assert_eq!(["", "log", "log/segment"].map(|it| owner(&target.join(it))), [owner(home.path()); 3]);
        }
    }

    #[test]
    fn a_failed_attempt_removes_only_what_it_created() {
        let dir = tempfile::tempdir().unwrap();
        for target in [&dir.path().join("new"), dir.path()] {
            let new = NewDirectory::create(target).unwrap();
            fs::write(new.path().join("state"), "").unwrap();
            drop(new);
            assert!(names(dir.path()).is_empty());
        }
    }
}
