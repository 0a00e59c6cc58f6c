//! Tells the data directories of the stores apart.

use std::path::{Path, PathBuf};
use std::{fs, io};

use openconsensus_store_common::{About, OpenError, files};

use crate::conversion::Conversion;

/// A kind of store. All keep their logs in `log/`, so a store could take the directory of another for its
/// own, with the state lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreKind {
    /// One node on redb.
    Redb,
    /// The groups of a host on redb.
    RedbGroups,
    /// One node on fjall.
    Fjall,
    /// One node on the snapshot store.
    Snapshot,
    /// One node on RocksDB.
    RocksDb,
}

impl StoreKind {
    /// The file or directory that only this kind has.
    pub const fn marker(self) -> &'static str {
        match self {
            Self::Redb => "state.redb",
            Self::RedbGroups => "groups.redb",
            Self::Fjall => "state.fjall",
            Self::Snapshot => "snapshot-store",
            Self::RocksDb => "state.rocksdb",
        }
    }

    /// Checks that `dir` belongs to no other kind of store, and is not half converted. Warns if it has no
    /// store, but a subdirectory has.
    ///
    /// # Errors
    ///
    /// [`OpenError::Foreign`], which names that kind, or an I/O error.
    pub fn check_directory(self, dir: &Path) -> Result<(), OpenError> {
        if Conversion::new(dir).is_interrupted() {
            return Err(About(dir).io(io::Error::other(
                "its conversion from the snapshot store has not finished: delete nothing, and start the program that converts it",
            )));
        }
        for (kind, content) in [
            (Self::Redb, "a single node, which `openconsensus-redb` opens"),
            (Self::RedbGroups, "the groups of a host, which `RedbGroups` opens"),
            (Self::Fjall, "a single node, which `openconsensus-fjall` opens"),
            (Self::Snapshot, "a single node, which `openconsensus-snapshot-store` opens"),
            (Self::RocksDb, "a single node, which `openconsensus-rocksdb` opens"),
        ] {
            if kind != self && files::len(&dir.join(kind.marker()))?.is_some() {
                return Err(About(dir).foreign(format!("it holds {content}")));
            }
        }
        if let Some(inner) = self.store_below(dir) {
            // Nested stores work, so this is no error.
            tracing::warn!(
                dir = %dir.display(), inner = %inner.display(),
                "creating an empty store in the parent of another; check that this is the intended data directory"
            );
        }
        Ok(())
    }

    /// A subdirectory that has a store of this kind, if `dir` itself has none.
    fn store_below(self, dir: &Path) -> Option<PathBuf> {
        let has_store = |dir: &Path| dir.join(self.marker()).exists();
        let entries = fs::read_dir(dir).ok().filter(|_| !has_store(dir))?;
        entries.flatten().map(|entry| entry.path()).find(|inner| has_store(inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_store_is_found_until_parent_has_one() {
        let (parent, kind) = (tempfile::tempdir().unwrap(), StoreKind::Fjall);
        let inner = parent.path().join("1");
        fs::create_dir_all(inner.join(kind.marker())).unwrap();
        assert_eq!((kind.store_below(parent.path()), kind.store_below(&inner)), (Some(inner), None));
        fs::create_dir(parent.path().join(kind.marker())).unwrap();
        assert_eq!(kind.store_below(parent.path()), None);
    }
}
