//! Why a migration failed.

use std::io;
use std::path::{Path, PathBuf};

use openconsensus::ClusterId;
use openconsensus_redb::redb;
use openconsensus_store_common::{About, OpenError, invalid_data};

/// Why a migration failed. The old data is never lost.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// A store is in use, corrupt or of another application, or an I/O operation failed.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The node may have peers, and no nonzero cluster id was given.
    #[error("this node may have peers: all members of a cluster must be migrated with the same cluster id")]
    ClusterIdRequired,
    /// The data is in the current format, with another cluster id than the one given.
    #[error("the data is already in the current format, with another cluster id{}", full_id(*.found))]
    OtherClusterId {
        /// The stored id; [`ClusterId::NONE`] if the node has no membership yet.
        found: ClusterId,
    },
    /// A path that the migration creates exists already.
    #[error("{} already exists and is not overwritten; move it away to migrate again", .0.display())]
    Exists(PathBuf),
    /// Part of the data directory is a symbolic link or a mount point.
    #[error(
        "{} is a symbolic link or a mount point: copy the node's files into one plain directory, migrate that, and \
         move them back", .0.display()
    )]
    NotInDirectory(PathBuf),
    /// The directory holds the old files of a migrated node, which may lack its later votes and entries.
    #[error("{} is the stale copy that a migration left: the data directory is its parent", .0.display())]
    StaleCopy(PathBuf),
    /// There are no old files to restore.
    #[error("there is no migration to undo: {} does not exist", .0.display())]
    NoBackup(PathBuf),
    /// The old files lack entries or a vote that the node may have acknowledged.
    #[error(
        "the node's term, vote or log changed after the migration; an undo could lose acknowledged writes"
    )]
    ChangedSinceMigration,
}

fn full_id(id: ClusterId) -> String {
    if id.is_none() { String::new() } else { format!(", {:032x}", id.bits()) }
}

/// Attaches a path to an I/O error.
pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T, OpenError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, OpenError> {
        self.map_err(|error| About(path).io(error))
    }
}

pub(crate) fn from_redb(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(what) => invalid_data(what),
        error => io::Error::other(error),
    }
}

/// Fails with `InvalidData` unless `holds`.
pub(crate) fn ensure(holds: bool, otherwise: &str) -> io::Result<()> {
    holds.ok_or_else(|| invalid_data(otherwise))
}
