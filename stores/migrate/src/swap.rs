//! Exchanges the stores of a data directory for those in a subdirectory, in steps that can be resumed.
//!
//! The old state moves out first, and the new state moves in last. In between, no release can start: none
//! opens a log without its state, and a placeholder directory named `state.redb` prevents treating the node
//! as new while its log is moving.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use openconsensus_store_common::files::sync_dir;
use openconsensus_store_common::{OpenError, files};

use crate::error::{At, MigrateError};

pub(crate) const STATE: &str = "state.redb";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const WAL: &str = "log";
pub(crate) const REDB_LOG: &str = "log.redb";
pub(crate) const STAGING: &str = "migration.new";
pub(crate) const BACKUP: &str = "format-1";
const UNDONE: &str = "migration.undone";

pub(crate) struct Swap {
    dir: PathBuf,
    incoming: PathBuf,
    outgoing: PathBuf,
}

impl Swap {
    pub(crate) fn forward(dir: &Path) -> Self {
        Self { dir: dir.into(), incoming: dir.join(STAGING), outgoing: dir.join(BACKUP) }
    }

    pub(crate) fn backward(dir: &Path) -> Self {
        Self { dir: dir.into(), incoming: dir.join(BACKUP), outgoing: dir.join(UNDONE) }
    }

    /// Whether the old state has moved out and the new one has not moved in.
    pub(crate) fn is_interrupted(&self) -> bool {
        let has_state = |dir: &Path| dir.join(STATE).is_file();
        !has_state(&self.dir) && has_state(&self.incoming) && has_state(&self.outgoing)
    }

    pub(crate) fn finish(&self) -> Result<(), OpenError> {
        while self.step().at(&self.dir)? {}
        clean(&self.dir)
    }

    /// Performs the next step durably. The step is derived from the files alone, so a crash needs no journal.
    /// Returns `false` when done.
    pub(crate) fn step(&self) -> io::Result<bool> {
        let Self { dir, incoming, outgoing } = self;
        let has = |dir: &Path, name| dir.join(name).try_exists();
        if !has(incoming, STATE)? {
            return Ok(false);
        }
        let mut next = None;
        for name in [SNAPSHOTS, REDB_LOG, WAL] {
            next = has(incoming, name)?.then_some(name).or(next);
        }
        match next {
            _ if !outgoing.try_exists()? => files::create_dir(outgoing)?,
            _ if !has(outgoing, STATE)? => relocate(STATE, dir, outgoing)?,
            Some(_) if !has(dir, STATE)? => fs::create_dir(dir.join(STATE))?,
            Some(name) if !has(dir, name)? => relocate(name, incoming, dir)?,
            // A node that failed to start has created an empty directory.
            Some(name) if has(outgoing, name)? => fs::remove_dir(dir.join(name))?,
            Some(name) => relocate(name, dir, outgoing)?,
            None if has(dir, STATE)? => fs::remove_dir(dir.join(STATE))?,
            None => relocate(STATE, incoming, dir)?,
        }
        sync_dir(dir)?;
        Ok(true)
    }
}

fn relocate(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    files::rename(&from.join(name), &to.join(name))?;
    sync_dir(from)
}

/// Removes the temporary directories. Does nothing while the state is missing: they may hold its only copy.
pub(crate) fn clean(dir: &Path) -> Result<(), OpenError> {
    if !dir.join(STATE).is_file() {
        return Ok(());
    }
    remove_all(&dir.join(STAGING))?;
    remove_all(&dir.join(UNDONE))?;
    // Succeeds only if it is empty.
    let _ = fs::remove_dir(dir.join(BACKUP));
    sync_dir(dir).at(dir)
}

pub(crate) fn remove_all(dir: &Path) -> Result<(), OpenError> {
    if dir.try_exists().at(dir)? { fs::remove_dir_all(dir).at(dir) } else { Ok(()) }
}

/// Makes the stores in `dir` durable, wherever they are. The next step relies on the previous one, which a
/// killed process may have left unsynced.
pub(crate) fn sync_stores(dir: &Path) -> io::Result<()> {
    for path in [STATE, SNAPSHOTS, WAL, REDB_LOG, STAGING, BACKUP, UNDONE].map(|name| dir.join(name)) {
        if path.try_exists()? {
            files::sync_tree(&path)?;
        }
    }
    sync_dir(dir).and_then(|()| files::sync_path(dir))
}

/// Excludes other migrations of `dir`.
pub(crate) fn lock(dir: &Path) -> Result<Option<File>, OpenError> {
    if !cfg!(unix) {
        return Ok(None);
    }
    let file = File::open(dir).at(dir)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked { file: dir.into() }),
        Err(TryLockError::Error(error)) => Err(error).at(dir),
    }
}

/// Rejects stores that a rename would fail to move, or would replace by a copy on another disk.
pub(crate) fn check_movable(dir: &Path) -> Result<(), MigrateError> {
    for path in [STATE, SNAPSHOTS, WAL, REDB_LOG].map(|name| dir.join(name)) {
        if path.is_symlink() || path.is_dir() && device(&path).at(&path)? != device(dir).at(dir)? {
            return Err(MigrateError::NotInDirectory(path));
        }
    }
    Ok(())
}

fn device(path: &Path) -> io::Result<u64> {
    cfg_select! {
        unix => Ok(std::os::unix::fs::MetadataExt::dev(&path.metadata()?)),
        _ => path.metadata().map(|_| 0),
    }
}
