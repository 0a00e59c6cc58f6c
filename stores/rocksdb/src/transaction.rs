//! `Transaction`: the writes and savepoints of one batch.
//!
//! It has the methods of RocksDB's transaction, but does not use that: there, a write frees the memory to
//! which iterators point, and a rollback to a savepoint indexes the whole batch again.

mod cursor;
mod family;
mod pending;
mod reads;
mod scans;
mod stored;

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use openconsensus_store_state::misuse;
use rocksdb::{
    AsColumnFamilyRef, ColumnFamily, DEFAULT_COLUMN_FAMILY_NAME, Error, Options, WriteBatch,
    WriteBatchIteratorCf, WriteBatchWithTransaction,
};

pub use self::cursor::{Cursor, Rows};
use self::family::Family;
use self::pending::{Change, Pending};
use self::stored::Seeks;
use crate::database::Database;
use crate::error::into_io;
use crate::ffi::family_id;
use crate::scan::Bounds;

/// The atomic change that one batch makes, with the methods of RocksDB's transaction. Its writes stay in
/// memory until the batch ends.
///
/// Each node cuts the log into different batches, and flushes at different times. A command's result must
/// depend on neither, so a transaction follows these rules:
///
/// * **An iterator shows the rows as they were when it was created**, with all earlier writes. Point reads
///   see later writes at once. So a command can write while it scans, and can nest scans. For example, it
///   scans the rows `a` and `c`, and at `a` puts `b` and deletes `c`. The iterator still returns `c` next,
///   while `get` and a new iterator find `b` but not `c`.
/// * **A command must roll back only to a savepoint that it has set itself.** The crate cannot check that,
///   because it cannot tell commands apart. Suppose that command A sets a savepoint and writes a row, and
///   command B rolls back without setting one. A node that applies both in one batch loses A's row. A node
///   whose batch begins with B finds no savepoint, and stops.
/// * **Of [`ReadOptions`](rocksdb::ReadOptions), only the bounds of an iterator have an effect.** Scans use
///   total order, also with a prefix extractor. That is slow with hash memtables.
///
/// If RocksDB fails to read, the node stops and discards the batch, even if `apply` ignores the error.
pub struct Transaction<'a> {
    batch: Batch<'a>,
    /// Threads would write in different orders on different nodes.
    not_sync: PhantomData<Cell<()>>,
}

/// What a transaction shares with its cursors.
struct Batch<'a> {
    database: &'a Database,
    families: Vec<Family<'a>>,
    /// The number of the family `default`.
    default: usize,
    pending: Mutex<Pending>,
    seeks: Seeks,
    /// Why the batch must not commit.
    failure: OnceLock<io::Error>,
}

impl<'a> Transaction<'a> {
    /// The handle of a column family.
    ///
    /// # Errors
    ///
    /// It is not declared.
    pub fn cf(&self, name: &str) -> io::Result<&'a ColumnFamily> {
        self.batch.database.declared(name)
    }

    /// Sets a key in the family `default`.
    pub fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> Result<(), Error> {
        self.put_cf(self.batch.default().handle, key, value)
    }

    /// Sets a key in a family.
    pub fn put_cf<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        value: V,
    ) -> Result<(), Error> {
        self.batch.write(self.batch.family(cf)?, key.as_ref(), Change::Put(value.as_ref().into()))
    }

    /// Merges an operand into a key of `default`.
    pub fn merge<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> Result<(), Error> {
        self.merge_cf(self.batch.default().handle, key, value)
    }

    /// Merges an operand into a key of a family.
    pub fn merge_cf<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        value: V,
    ) -> Result<(), Error> {
        self.batch.write(self.batch.family(cf)?, key.as_ref(), Change::Merge(value.as_ref().into()))
    }

    /// Deletes a key of `default`.
    pub fn delete<K: AsRef<[u8]>>(&self, key: K) -> Result<(), Error> {
        self.delete_cf(self.batch.default().handle, key)
    }

    /// Deletes a key of a family.
    pub fn delete_cf<K: AsRef<[u8]>>(&self, cf: &impl AsColumnFamilyRef, key: K) -> Result<(), Error> {
        self.batch.write(self.batch.family(cf)?, key.as_ref(), Change::Delete)
    }

    /// Deletes the keys in `from..to`. This takes time and memory for each key, so spread a large range over
    /// several commands.
    ///
    /// # Errors
    ///
    /// The range cannot be read.
    pub fn delete_range_cf<K: AsRef<[u8]>>(&self, cf: &ColumnFamily, from: K, to: K) -> Result<(), Error> {
        let bounds = Bounds { lower: Some(from.as_ref().into()), upper: Some(to.as_ref().into()) };
        let mut cursor = Cursor::new(&self.batch, cf, Ok(bounds));
        cursor.seek_to_first();
        while let Some(key) = cursor.key() {
            self.delete_cf(cf, key)?;
            cursor.next();
        }
        cursor.status()
    }

    /// Adds the puts, merges and deletes of `writes`. A write batch names its families by number, and the
    /// numbers can differ between nodes: build it in `apply`, and put it into a command only if it has no
    /// family but `default`.
    ///
    /// # Errors
    ///
    /// It is corrupt, or has another kind of write or an undeclared family. That stops the node.
    pub fn rebuild_from_writebatch(&self, writes: &WriteBatchWithTransaction<true>) -> Result<(), Error> {
        let mut replay = Replay { batch: &self.batch, count: 0 };
        writes.iterate_cf(&mut replay);
        if replay.count == writes.len() {
            return Ok(());
        }
        Err(self
            .batch
            .reject("`rebuild_from_writebatch` takes only puts, merges and deletes of declared families"))
    }

    /// Marks the point to which [`rollback_to_savepoint`](Self::rollback_to_savepoint) returns.
    ///
    /// As in RocksDB, savepoints form a stack, and only a rollback removes one.
    pub fn set_savepoint(&self) {
        self.batch.pending().set_savepoint();
    }

    /// Undoes the writes since the latest savepoint, and removes that. Open iterators do not change.
    ///
    /// The same command must have set the savepoint: whether an earlier command is in this batch differs
    /// between nodes.
    ///
    /// # Errors
    ///
    /// There is no savepoint. That stops the node.
    pub fn rollback_to_savepoint(&self) -> Result<(), Error> {
        if self.batch.pending().rollback_to_savepoint(&self.batch.families) {
            return Ok(());
        }
        Err(self.batch.reject("a command called `rollback_to_savepoint` without `set_savepoint`"))
    }

    pub(crate) fn new(database: &'a Database) -> Self {
        let families = Family::all(database);
        let default = families.iter().position(|family| family.name == DEFAULT_COLUMN_FAMILY_NAME);
        let default = default.expect("every schema has it");
        let pending = Mutex::new(Pending::new(families.len()));
        let batch =
            Batch { database, families, default, pending, seeks: Seeks::default(), failure: OnceLock::new() };
        Self { batch, not_sync: PhantomData }
    }

    /// Returns the writes, or the first failure.
    pub(crate) fn finish(mut self) -> io::Result<WriteBatch> {
        self.batch
            .failure
            .take()
            .map_or_else(|| Ok(self.batch.pending().write_batch(&self.batch.families)), Err)
    }
}

impl<'a> Batch<'a> {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn default(&self) -> &Family<'a> {
        &self.families[self.default]
    }

    /// Never dereferences the handle, which may be that of another database.
    fn family(&self, cf: &impl AsColumnFamilyRef) -> Result<&Family<'a>, Error> {
        let family = self.families.iter().find(|family| family.handle.inner() == cf.inner());
        family.ok_or_else(|| self.reject("`apply` used a column family that is not from `Transaction::cf`"))
    }

    fn write(&self, family: &Family<'a>, key: &[u8], change: Change) -> Result<(), Error> {
        // RocksDB would fail in the middle of the batch.
        if matches!(change, Change::Merge(_)) && !family.settings.has_merge_operator {
            return Err(self.reject(&format!("the column family {:?} has no merge operator", family.name)));
        }
        self.pending().push(family, key, change);
        Ok(())
    }

    /// Keeps the batch from committing, because another node would not meet this error.
    fn fail(&self, error: Error) -> Error {
        self.failure.get_or_init(|| into_io(error.clone()));
        error
    }

    /// Keeps the batch from committing, because the application has a bug.
    fn reject(&self, what: &str) -> Error {
        self.failure.get_or_init(|| misuse(what));
        invalid_argument(what)
    }
}

/// `rocksdb::Error` has no constructor, so this has RocksDB reject `what` as the name of an option.
fn invalid_argument(what: &str) -> Error {
    Options::default().get_options_from_string(format!("{what}=1")).err().expect("no option has that name")
}

/// Repeats the writes of a write batch, and counts those that succeed.
struct Replay<'b, 'a> {
    batch: &'b Batch<'a>,
    count: usize,
}

impl Replay<'_, '_> {
    fn write(&mut self, id: u32, key: &[u8], change: Change) {
        let family = self.batch.families.iter().find(|family| family_id(family.handle) == id);
        self.count += usize::from(family.is_some_and(|family| self.batch.write(family, key, change).is_ok()));
    }
}

impl WriteBatchIteratorCf for Replay<'_, '_> {
    fn put_cf(&mut self, id: u32, key: &[u8], value: &[u8]) {
        self.write(id, key, Change::Put(value.into()));
    }

    fn delete_cf(&mut self, id: u32, key: &[u8]) {
        self.write(id, key, Change::Delete);
    }

    fn merge_cf(&mut self, id: u32, key: &[u8], value: &[u8]) {
        self.write(id, key, Change::Merge(value.into()));
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
