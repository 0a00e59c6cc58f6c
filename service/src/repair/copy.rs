//! Copies the store of a stopped node, without writing to it.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use openconsensus_wal::{accept_lost_segments, inspect};

use super::{Survivor, Target};
use crate::Store;
use crate::node::discovery::{evictions, last_peers};
use crate::node::{fencing, id_file, plan, retired};
use crate::process::lease_promise;
use crate::process::new_directory::{LOST_AND_FOUND, NewDirectory};
use crate::process::outcome::{Failure, Result};
use crate::process::progress::Progress;
use crate::store::{Identity, OpenError, Opened};

/// The entries of a data directory that belong to the node, not to its store.
const NODE_FILES: &[&str] = &[
    LOST_AND_FOUND,
    "reserve",
    fencing::MARKER,
    fencing::check_file::NAME,
    fencing::history_file::NAME,
    fencing::TARGETS,
    id_file::FILE,
    id_file::LOCK,
    id_file::TEMPORARY,
    evictions::NAME,
    last_peers::NAME,
    lease_promise::FILE,
    lease_promise::TEMPORARY,
    crate::server::history::SAVED_FILE,
    plan::FIRST_START,
    retired::DIRECTORY,
];
const LOG_FILES: &[&str] = &["log", "log.redb"];

/// The size and modification time of each file.
type Listing = BTreeMap<PathBuf, (u64, Option<SystemTime>)>;

/// Copies the store of `survivor` to `new`, and opens it. For a witness, it creates an empty store.
pub(super) fn open<S: Store>(
    store: &S,
    survivor: &Survivor<S::Types>,
    new: &NewDirectory,
    target: &Target,
) -> Result<Opened<S>> {
    if survivor.is_witness {
        return reopen(store, survivor, new, target);
    }
    let mut source = Source::open(&survivor.dir, S::FILES)?;
    if survivor.log_lost.is_some() {
        source.omit_log();
    }
    source.copy_to(new, &target.progress)?;
    if survivor.log_lost.is_none() {
        return reopen(store, survivor, new, target);
    }
    let identity = Identity::new(&survivor.cluster, survivor.id);
    store.open_without_log(new.path(), &identity, &target.store_options).map_err(Failure::refused)
}

/// Opens the copy that [`open`] has made.
pub(super) fn reopen<S: Store>(
    store: &S,
    survivor: &Survivor<S::Types>,
    new: &NewDirectory,
    target: &Target,
) -> Result<Opened<S>> {
    store.open(new.path(), &Identity::new(&survivor.cluster, survivor.id), &target.store_options)
}

/// The store of a stopped node.
pub(super) struct Source<'a> {
    dir: &'a Path,
    names: Vec<String>,
    listing: Listing,
}

impl<'a> Source<'a> {
    /// Finds the `files` of the store in `dir`. Fails if the node is running.
    pub(super) fn open(dir: &'a Path, files: Option<&[&str]>) -> Result<Self> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir).map_err(unreadable(dir))? {
            let entry = entry.map_err(unreadable(dir))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if files.map_or(!NODE_FILES.contains(&&*name), |files| files.contains(&&*name)) {
                names.push(name);
            }
        }
        let listing = list(dir, &names)?;
        Ok(Self { dir, names, listing })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listing.is_empty()
    }

    pub(super) fn omit_log(&mut self) {
        self.names.retain(|name| !LOG_FILES.contains(&name.as_str()));
        self.listing.retain(|file, _| !LOG_FILES.iter().any(|log| file.starts_with(self.dir.join(log))));
    }

    /// Fails if a file has changed since [`open`](Self::open): the copy could then be inconsistent.
    ///
    /// Returns whether the log has lost its newest segments and is otherwise intact. Its copy then opens,
    /// like that of a lagging node.
    pub(super) fn copy_to(&self, new: &NewDirectory, progress: &Progress) -> Result<bool> {
        let bytes: u64 = self.listing.values().map(|(bytes, _)| bytes).sum();
        progress.describe(format_args!("copying {} MiB from {}", bytes >> 20, self.dir.display()));
        new.copy(self.dir, &self.names.iter().map(String::as_str).collect::<Vec<_>>())?;
        if list(self.dir, &self.names)? != self.listing {
            return Err(Failure::refused(format!(
                "{} changed while it was copied: stop the node that uses it",
                self.dir.display()
            )));
        }
        // Opening the copy reports any other fault.
        let log = new.path().join("log");
        Ok(inspect::exists(&log)? && accept_lost_segments(&log).unwrap_or(false))
    }
}

/// Fails if a file is locked.
fn list(dir: &Path, names: &[String]) -> Result<Listing> {
    let mut listing = Listing::new();
    let mut pending: Vec<PathBuf> = names.iter().map(|name| dir.join(name)).collect();
    while let Some(path) = pending.pop() {
        let found = fs::metadata(&path).map_err(unreadable(&path))?;
        if found.is_file() {
            check_unlocked(&path)?;
            listing.insert(path, (found.len(), found.modified().ok()));
        } else if !found.is_dir() {
            return Err(Failure::refused(format!(
                "{} is not a regular file: move it elsewhere",
                path.display()
            )));
        } else if !path.ends_with(LOST_AND_FOUND) {
            for entry in fs::read_dir(&path).map_err(unreadable(&path))? {
                pending.push(entry.map_err(unreadable(&path))?.path());
            }
        }
    }
    Ok(listing)
}

fn check_unlocked(path: &Path) -> Result<()> {
    let file = File::open(path).map_err(unreadable(path))?;
    match file.try_lock_shared() {
        // Closing is not enough while a child process that is being spawned shares the descriptor.
        Ok(()) => file.unlock().map_err(unreadable(path)),
        Err(TryLockError::WouldBlock) => Err(Failure::refused(OpenError::Locked { file: path.into() })),
        // The file system has no locks.
        Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::refused(format!("cannot read {}: {error}", path.display()))
}
