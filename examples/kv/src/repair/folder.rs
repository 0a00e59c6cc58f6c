//! A data folder that appears whole or not at all.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use openconsensus_store_common::files;

use crate::outcome::{Failure, Result};

/// What of a data folder is worth to be copied. The rest is made anew.
pub(super) const STATE: [&str; 2] = ["state.redb", "snapshots"];
pub(super) const LOG_AND_STATE: [&str; 4] = ["log", "log.redb", "state.redb", "snapshots"];

/// A new data folder, under another name until it is finished. Removed when dropped.
#[derive(Debug)]
pub(super) struct NewFolder {
    target: PathBuf,
    path: Option<PathBuf>,
}

impl NewFolder {
    /// Makes it beside `target`.
    ///
    /// # Errors
    ///
    /// There is something in `target`, or the folder cannot be made.
    pub(super) fn create(target: &Path) -> Result<Self> {
        let wrong = |error: &dyn std::fmt::Display| {
            Failure::refused(format!("cannot make {}: {error}", target.display()))
        };
        match fs::read_dir(target).map(|mut entries| entries.next().is_none()) {
            Ok(true) => {}
            Ok(false) => return Err(wrong(&"it exists and is not empty; name a new directory")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(wrong(&error)),
        }
        let name = target.file_name().ok_or_else(|| wrong(&"it does not name a directory"))?;
        let mut part = name.to_owned();
        part.push(format!(".{}.part", std::process::id()));
        let path = target.with_file_name(part);
        files::create_dir(&path).map_err(|error| wrong(&error))?;
        Ok(Self { target: target.into(), path: Some(path) })
    }

    /// Where it is now.
    pub(super) fn path(&self) -> &Path {
        self.path.as_deref().unwrap_or(&self.target)
    }

    /// Copies the files and folders with these `names` from the data folder `from`, which is not changed.
    pub(super) fn copy(&self, from: &Path, names: &[&str]) -> Result<()> {
        for name in names {
            let from = from.join(name);
            copy(&from, &self.path().join(name))
                .map_err(|error| Failure::refused(format!("cannot copy {}: {error}", from.display())))?;
        }
        Ok(())
    }

    /// Gives it its name.
    pub(super) fn finish(mut self) -> Result<()> {
        if let Some(path) = self.path.take() {
            files::rename(&path, &self.target).inspect_err(|_| self.path = Some(path))?;
        }
        Ok(())
    }
}

impl Drop for NewFolder {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // Nothing more can be done about a folder that cannot be removed.
            let _ = fs::remove_dir_all(path);
        }
    }
}

/// Copies a file or a folder, if there is one, to the disk.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        files::create_dir(to).map_err(io::Error::other)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
        File::open(to)?.sync_all()
    } else if from.try_exists()? {
        fs::copy(from, to)?;
        File::open(to)?.sync_all()
    } else {
        Ok(())
    }
}
