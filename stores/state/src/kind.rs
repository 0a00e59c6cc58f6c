//! Tells the data directories of the stores apart.

use std::path::Path;

use openconsensus_store_common::{About, OpenError, files};

/// A kind of store. All keep their logs in `log/`, so a store could take the directory of another for its own, with the state lost.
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
}

impl StoreKind {
    /// The file or directory that only this kind has.
    pub const fn marker(self) -> &'static str {
        match self {
            Self::Redb => "state.redb",
            Self::RedbGroups => "groups.redb",
            Self::Fjall => "state.fjall",
            Self::Snapshot => "snapshot-store",
        }
    }

    /// Checks that `dir` belongs to no other kind of store.
    ///
    /// # Errors
    ///
    /// [`OpenError::Foreign`], which names that kind, or an I/O error.
    pub fn check_directory(self, dir: &Path) -> Result<(), OpenError> {
        for (kind, content) in [
            (Self::Redb, "a single node, which `openconsensus-redb` opens"),
            (Self::RedbGroups, "the groups of a host, which `RedbGroups` opens"),
            (Self::Fjall, "a single node, which `openconsensus-fjall` opens"),
            (Self::Snapshot, "a single node, which `openconsensus-snapshot-store` opens"),
        ] {
            if kind != self && files::len(&dir.join(kind.marker()))?.is_some() {
                return Err(About(dir).foreign(format!("it holds {content}")));
            }
        }
        Ok(())
    }
}
