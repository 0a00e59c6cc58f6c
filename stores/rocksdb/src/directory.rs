//! The directory of a state: its owner, and its numbered databases, of which the highest is current.

use std::path::{Path, PathBuf};
use std::{fs, io};

use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_store_state::record::{decode, encode, seal, unseal};
use openconsensus_store_state::{StoreKind, unsupported};

const OWNER: &str = "owner";
const OWNER_FORMAT: &[u8] = b"openconsensus rocksdb state 1\n";

#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
}

impl Directory {
    /// That of the node whose data is in `dir`. It need not exist.
    pub(crate) fn of(dir: &Path) -> Result<Self, OpenError> {
        StoreKind::RocksDb.check_directory(dir)?;
        let path = dir.join(StoreKind::RocksDb.marker());
        if let Some(plain) = [dir, &path].into_iter().find(|dir| dir.join("CURRENT").exists()) {
            return Err(About(plain)
                .foreign("it is a plain database, which `import_database` takes into a new directory"));
        }
        Ok(Self { path: std::path::absolute(path).map_err(|error| About(dir).io(error))? })
    }

    /// Returns whether an owner is recorded, and fails if it is not `expected`.
    pub(crate) fn check_owner(&self, expected: &Identity) -> Result<bool, OpenError> {
        let file = self.path.join(OWNER);
        if files::len(&file)?.is_none() {
            return Ok(false);
        }
        let found = fs::read(&file).and_then(|record| {
            let body = unseal(&record, &[])?.strip_prefix(OWNER_FORMAT);
            decode::<Identity>(body.ok_or_else(|| unsupported("its format is not version 1"))?)
        });
        match found.map_err(|error| About(&file).io(error))? {
            found if found == *expected => Ok(true),
            found => Err(OpenError::WrongIdentity { file, found, expected: expected.clone() }),
        }
    }

    pub(crate) fn set_owner(&self, identity: &Identity) -> io::Result<()> {
        let mut record = Vec::new();
        seal(&mut record, &[], |out| {
            out.extend_from_slice(OWNER_FORMAT);
            encode(out, identity)
        })?;
        files::replace(&self.path.join(OWNER), &self.path.join("owner.new"), &record)
    }

    /// The paths of the databases, oldest first.
    pub(crate) fn databases(&self) -> io::Result<Vec<PathBuf>> {
        Ok(self.numbers()?.iter().map(|number| self.path.join(number.to_string())).collect())
    }

    /// A database becomes current when it is renamed to this path.
    pub(crate) fn next(&self) -> io::Result<PathBuf> {
        Ok(self.path.join(self.numbers()?.last().map_or(1, |last| last + 1).to_string()))
    }

    /// Atomically adds the database that `create` makes at the path that it is given.
    pub(crate) fn create(&self, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<PathBuf> {
        files::create_dir(&self.path)?;
        let new = self.path.join("new");
        if new.try_exists()? {
            fs::remove_dir_all(&new)?;
        }
        create(&new)?;
        files::sync_tree(&new)?;
        let path = self.next()?;
        files::rename(&new, &path).map(|()| path)
    }

    fn numbers(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        if files::len(&self.path)?.is_some() {
            for entry in fs::read_dir(&self.path)? {
                numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}

pub(crate) fn delete(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path) {
        tracing::warn!(%error, path = %path.display(), "cannot delete a replaced database; the next start tries again");
    }
}
