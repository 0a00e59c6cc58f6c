//! Checks a database file before the first write to it.

use std::io;
use std::path::Path;

use openconsensus_redb::{OpenError, VerifiedDatabase};
use redb::{Database, ReadableDatabase, TableError};

use super::{FORMAT, FORMAT_NOW, FORMAT_OLDEST, SINGLE, Store, Threads, View};
use crate::versions::{decode, io_error};

/// The default size of the page cache.
pub(crate) const CACHE_MIB: u32 = 256;

/// A database that is intact and decodable. Dropping it leaves its file unchanged.
pub(crate) struct Checked(VerifiedDatabase);

impl Checked {
    /// Verifies every page and decodes every row. Creates the file if it is missing.
    pub(crate) fn open(file: &Path, cache_mib: u32) -> Result<Self, OpenError> {
        let cache_bytes = (cache_mib as usize).saturating_mul(1 << 20);
        let verified = VerifiedDatabase::open_or_create(file, cache_bytes, |_| Ok(()))?;
        check(verified.database()).map_err(|error| OpenError::Io { file: file.into(), error })?;
        Ok(Self(verified))
    }

    pub(crate) fn view(&self) -> io::Result<View> {
        View::new(self.0.database().begin_read().map_err(io::Error::other)?).map_err(table_error)
    }

    /// Starts writing to the database.
    pub(crate) fn accept(self) -> io::Result<Store> {
        let integrity = self.0.integrity();
        let store = Store::with(self.0.accept()?, Threads::Own)?;
        let fault = store.shared.fault.clone();
        integrity.on_corruption(move |error| fault.set(&error));
        Ok(store)
    }
}

/// Fails with `Unsupported` unless the database is new, or has a format that this program reads.
fn check(database: &Database) -> io::Result<()> {
    let transaction = database.begin_read().map_err(io::Error::other)?;
    if transaction.list_tables().map_err(io_error)?.next().is_none() {
        return Ok(());
    }
    let row = transaction.open_table(SINGLE).map_err(table_error)?.get_owned(FORMAT).map_err(io_error)?;
    // Format 1 has no such row.
    let found: u64 = row.map_or(Ok(1), |row| decode(row.value()))?;
    if (FORMAT_OLDEST..=FORMAT_NOW).contains(&found) {
        let view = View::new(transaction).map_err(table_error)?;
        view.identity()?;
        return view.decode_all();
    }
    let remedy = if FORMAT_NOW < found {
        "run the newer version of shards that wrote it"
    } else {
        "export it with the version of shards that wrote it, and import that into a new cluster"
    };
    let message = format!(
        "the database has format {found}, and this program reads {FORMAT_OLDEST} to {FORMAT_NOW}: {remedy}"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// In a verified database, a table that is missing or has other types comes from another version.
pub(super) fn table_error(error: TableError) -> io::Error {
    match error {
        TableError::Storage(error) => io_error(error),
        error => crate::versions::undecodable(error),
    }
}
