//! `Application`: what a user writes to replicate a database.

use std::ops::Deref;
use std::{fmt, io};

use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_store_state::BoxError;
use rocksdb::{ColumnFamily, IteratorMode, OptimisticTransactionDB, Options, SingleThreaded};

use crate::database::{Database, full_scan};

/// The kind of database, as it appears in the types of RocksDB's snapshots and iterators.
pub type Db = OptimisticTransactionDB<SingleThreaded>;

/// The application's part of a state machine: its options, its column families, and the effect of its commands.
pub trait Application<C: TypeConfig>: Send + 'static {
    /// The options of the database, and those of the family `default` unless it is declared. The crate
    /// [overrides a few](openconsensus::guide::rocksdb#options).
    fn options(&self) -> Options {
        Options::default()
    }

    /// Declares the column families, with their options, which inherit nothing from [`options`](Self::options).
    /// The name `openconsensus` is reserved.
    ///
    /// A later version may add families. They start empty, and prevent a rollback only if they have rows or a
    /// comparator of their own. A family with rows must stay declared.
    fn column_families(&self) -> Vec<(String, Options)> {
        Vec::new()
    }

    /// Applies the commands of a batch in order, and returns one response for each. Runs on the state machine's
    /// thread, and may block. The result must depend only on the database and the commands.
    ///
    /// # Errors
    ///
    /// An error stops the node, and discards the whole batch. Return every error of RocksDB, and report an invalid
    /// command in its response.
    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<C>,
    ) -> Result<Vec<C::Response>, BoxError>;
}

/// The atomic change that one batch makes. It dereferences to RocksDB's transaction, whose reads and iterators see
/// its own writes. They stay in memory until the batch ends.
///
/// Batches differ between nodes. So undo a command with a savepoint, never with `rollback`, and do not read through
/// `snapshot`.
pub struct Transaction<'a> {
    pub(crate) database: &'a Database,
    pub(crate) inner: rocksdb::Transaction<'a, Db>,
}

impl<'a> Transaction<'a> {
    /// The handle of a column family.
    ///
    /// # Errors
    ///
    /// It is not declared.
    pub fn cf(&self, name: &str) -> io::Result<&'a ColumnFamily> {
        self.database.declared(name)
    }

    /// Deletes the keys in `from..to`. RocksDB's transactions have no range tombstones, so this takes time and
    /// memory for each key.
    ///
    /// # Errors
    ///
    /// The range cannot be read.
    pub fn delete_range_cf<K: AsRef<[u8]>>(
        &self,
        cf: &ColumnFamily,
        from: K,
        to: K,
    ) -> Result<(), rocksdb::Error> {
        let mut options = full_scan();
        options.set_iterate_upper_bound(to.as_ref());
        let rows =
            self.iterator_cf_opt(cf, options, IteratorMode::From(from.as_ref(), rocksdb::Direction::Forward));
        // A write would invalidate the iterator's current row.
        let keys: Vec<_> = rows.map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?;
        keys.iter().try_for_each(|key| self.delete_cf(cf, key))
    }
}

impl<'a> Deref for Transaction<'a> {
    type Target = rocksdb::Transaction<'a, Db>;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
