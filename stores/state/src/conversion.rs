//! Replaces the snapshot store in a data directory with another state store, in steps that can be resumed.
//! The log stays in place.
//!
//! 1. The caller builds the new store in `store-conversion/new/`. The old store is unchanged and still opens.
//! 2. The old store's format file moves to `store-conversion/`. This commits the conversion, and no store
//!    opens until it ends.
//! 3. The old snapshots follow that file, and the new snapshots and state move into the data directory.
//! 4. `store-conversion/` is renamed to `outgrown/`, which the operator may delete.

use std::path::{Path, PathBuf};
use std::{fs, io};

use openconsensus_store_common::files;

use crate::kind::StoreKind;

const WORK: &str = "store-conversion";
const OUTGROWN: &str = "outgrown";
const FORMAT_FILE: &str = StoreKind::Snapshot.marker();
const SNAPSHOTS: &str = "snapshots";

/// The conversion of one data directory. The caller of a method that changes files must hold the lock of the
/// directory's log.
#[derive(Debug)]
pub struct Conversion {
    dir: PathBuf,
    work: PathBuf,
    staging: PathBuf,
}

impl Conversion {
    /// The conversion of `dir`.
    pub fn new(dir: &Path) -> Self {
        let work = dir.join(WORK);
        Self { dir: dir.into(), staging: work.join("new"), work }
    }

    /// Whether it is committed and unfinished.
    pub fn is_interrupted(&self) -> bool {
        self.work.join(FORMAT_FILE).exists()
    }

    /// Where the old store ends up.
    pub fn outgrown(&self) -> PathBuf {
        self.dir.join(OUTGROWN)
    }

    /// Returns an empty directory in which to build the new store. Rejects a layout in which a later step
    /// would fail.
    pub fn begin(&self) -> io::Result<&Path> {
        let (outgrown, snapshots) = (self.outgrown(), self.dir.join(SNAPSHOTS));
        if files::len(&outgrown)?.is_some() {
            return Err(io::Error::other(format!("{} exists; move it elsewhere", outgrown.display())));
        }
        if snapshots.is_symlink() || device(&snapshots)? != device(&self.dir)? {
            return Err(io::Error::other(format!(
                "{} is a symbolic link or a mount point; replace it with a plain directory that has its files",
                snapshots.display()
            )));
        }
        self.discard()?;
        files::create_dir(&self.staging)?;
        Ok(&self.staging)
    }

    /// Removes the new store, unless the conversion is committed.
    pub fn discard(&self) -> io::Result<()> {
        if self.work.join(FORMAT_FILE).try_exists()? || !self.work.try_exists()? {
            return Ok(());
        }
        fs::remove_dir_all(&self.work)
    }

    /// Commits to the new store, which the caller has closed. Its own log is removed.
    pub fn commit(&self) -> io::Result<()> {
        let log = self.staging.join("log");
        if log.try_exists()? {
            fs::remove_dir_all(log)?;
        }
        files::sync_tree(&self.work)?;
        relocate(FORMAT_FILE, &self.dir, &self.work)
    }

    /// Performs the next step after the commit, and returns `false` if none is left. The step follows from
    /// the files alone.
    pub fn step(&self) -> io::Result<bool> {
        let Self { dir, work, staging } = self;
        if !work.join(FORMAT_FILE).try_exists()? {
            return Ok(false);
        }
        // A killed process may have left the previous step unsynced.
        files::sync_tree(work)?;
        files::sync_dir(dir)?;
        if !work.join(SNAPSHOTS).try_exists()? {
            relocate(SNAPSHOTS, dir, work)?;
        } else if !staging.try_exists()? {
            files::rename(work, &self.outgrown())?;
        } else if staging.join(SNAPSHOTS).try_exists()? {
            // Before the state, which releases that know no conversion would open at once.
            relocate(SNAPSHOTS, staging, dir)?;
        } else if let Some(entry) = fs::read_dir(staging)?.next() {
            relocate(entry?.file_name(), staging, dir)?;
        } else {
            fs::remove_dir(staging)?;
        }
        Ok(true)
    }
}

fn relocate(name: impl AsRef<Path>, from: &Path, to: &Path) -> io::Result<()> {
    files::rename(&from.join(&name), &to.join(&name))?;
    files::sync_dir(from)
}

fn device(path: &Path) -> io::Result<u64> {
    cfg_select! {
        unix => Ok(std::os::unix::fs::MetadataExt::dev(&path.metadata()?)),
        _ => path.metadata().map(|_| 0),
    }
}
