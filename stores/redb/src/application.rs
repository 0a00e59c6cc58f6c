//! `Application`: the trait that a user implements to get a durable state machine.

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::ops::Bound;

use openconsensus::{ApplyBatch, GroupId, TypeConfig};
use openconsensus_store_state::{BoxError, RowDigest, misuse};
use redb::{
    CursorError, Key, ReadTransaction, ReadableTable, ReadableTableMetadata, Table, TableDefinition,
    TableError, TableHandle, TypeName, Value, WriteTransaction,
};

use crate::error::{invalid_data, io_error, io_error_from_box};
use crate::scope::Scope;

/// The application's part of a state machine: its tables, and the effect of its commands on them.
///
/// [`RedbStateMachine`](crate::RedbStateMachine) provides transactions, the applied state, sessions,
/// snapshots and recovery. [`RedbGroups`](crate::RedbGroups) does so for many Raft groups, each with its own
/// copy of the tables.
///
/// ```
/// use openconsensus::{ApplyBatch, TypeConfig};
/// use openconsensus_redb::redb::{ReadableTable, TableDefinition};
/// use openconsensus_redb::{Application, BoxError, StateTable, Transaction};
///
/// #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
/// struct Counters;
///
/// impl TypeConfig for Counters {
///     type Command = (String, i64);
///     type Response = i64;
///     type NodeId = u64;
///     type Node = String;
///
///     fn command_bytes((name, _): &(String, i64)) -> u64 {
///         32 + name.len() as u64
///     }
/// }
///
/// const COUNTERS: TableDefinition<&str, i64> = TableDefinition::new("counters");
///
/// struct AddToCounters;
///
/// impl Application<Counters> for AddToCounters {
///     fn tables(&self) -> Vec<StateTable> {
///         vec![StateTable::new(COUNTERS)]
///     }
///
///     fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Counters>) -> Result<Vec<i64>, BoxError> {
///         let mut counters = transaction.open_table(COUNTERS)?;
///         let mut sums = Vec::new();
///         for (_, (name, number)) in batch.commands() {
///             let sum = counters.get(&**name)?.map_or(0, |sum| sum.value()) + number;
///             counters.insert(&**name, sum)?;
///             sums.push(sum);
///         }
///         Ok(sums)
///     }
/// }
/// ```
#[doc(alias = "FSM")]
pub trait Application<C: TypeConfig>: Send + 'static {
    /// Declares all tables of the state. Called once, when the state machine opens.
    ///
    /// A later version may add tables. They start empty, and prevent a rollback only once they have rows.
    fn tables(&self) -> Vec<StateTable>;

    /// Applies the commands of a batch in order, and returns one response for each. A batch may have no
    /// commands. Runs on the state machine's thread, one batch at a time, and may block.
    ///
    /// It must be deterministic: on every node and in every deployed version, the result depends only on the
    /// tables and the batch.
    ///
    /// # Errors
    ///
    /// An error stops the node. It rolls back this batch and any earlier ones that no reader has seen; the
    /// node applies them again after a restart. Report an invalid command in its response, not as an error.
    ///
    /// In [`RedbGroups`](crate::RedbGroups), an error or panic rolls back only this batch and stops only its
    /// group. The batches of other groups in the same transaction are then applied again, so effects outside
    /// the tables must tolerate a repeat.
    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<C>,
    ) -> Result<Vec<C::Response>, BoxError>;

    /// Has [comparisons](openconsensus::guide::failures#what-is-compared) digest decoded rows rather than
    /// their bytes.
    fn row_digest(&self) -> Option<RowDigest> {
        None
    }
}

/// Applies a batch, and checks the number of responses.
pub(crate) fn apply_batch<C: TypeConfig>(
    application: &(impl Application<C> + ?Sized),
    transaction: &Transaction<'_>,
    batch: &ApplyBatch<C>,
) -> io::Result<Vec<C::Response>> {
    let responses = application.apply(transaction, batch).map_err(io_error_from_box)?;
    let (count, commands) = (responses.len(), batch.commands_len());
    if count != commands {
        return Err(misuse(format!("the application gave {count} responses to {commands} commands")));
    }
    Ok(responses)
}

/// The prefix of the store's own tables, which applications must not use.
const RESERVED: &str = "openconsensus.";

/// The write transaction in which batches are applied. It opens only the tables of [`Application::tables`],
/// because snapshots contain no others.
pub struct Transaction<'a> {
    transaction: &'a WriteTransaction,
    tables: &'a [StateTable],
    scope: Scope,
    group: Option<GroupId>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(transaction: &'a WriteTransaction, tables: &'a [StateTable]) -> Self {
        Self { transaction, tables, scope: Scope::Whole, group: None }
    }

    /// Confines it to the tables of `group`, which are in `scope`.
    pub(crate) fn of_group(self, group: GroupId, scope: Scope) -> Self {
        Self { scope, group: Some(group), ..self }
    }

    /// The group whose tables it opens in [`RedbGroups`](crate::RedbGroups); otherwise `None`.
    pub fn group(&self) -> Option<GroupId> {
        self.group
    }

    /// Opens a table for reading and writing.
    ///
    /// # Errors
    ///
    /// The table is undeclared, has other types, is already open, or cannot be read.
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<Table<'a, K, V>, TableError> {
        if !self.tables.iter().any(|declared| declared.name() == table.name()) {
            // redb has no better error: to this transaction the table does not exist.
            let name = format!("{} (Application::tables does not declare it)", table.name());
            return Err(TableError::TableDoesNotExist(name));
        }
        self.transaction.open_table(TableDefinition::new(&self.scope.name(table.name())))
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("tables", &self.tables).finish_non_exhaustive()
    }
}

/// The declaration of a table, with its types erased.
pub struct StateTable {
    name: String,
    table: Box<dyn AnyTable>,
    encoding: Encoding,
}

/// How the rows of a table are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// All its types are redb's, and their names tell the encoding.
    Named,
    /// It has a type of the application, which is confirmed to encode as it did with redb 4.
    Redb4,
    /// It has a type of the application.
    Redb5,
}

impl StateTable {
    /// Declares a table.
    ///
    /// # Panics
    ///
    /// If its name has the reserved prefix `openconsensus.`.
    pub fn new<K: Key + 'static, V: Value + 'static>(table: TableDefinition<'static, K, V>) -> Self {
        let name = table.name();
        assert!(
            !name.starts_with(RESERVED),
            "table {name:?}: names that begin with {RESERVED:?} are reserved"
        );
        Self::of(table)
    }

    /// Confirms that the table's types encode their values as they did with redb 4.
    ///
    /// redb 5 has changed the encoding of `Option` of `&str`, `String`, `bool` and `char`, and cannot detect
    /// one inside a [`Value`] of your own. So if a table has such a key or value type, the store rejects the
    /// databases and snapshots that redb 4 wrote. Change each such `Option<T>` in your implementation to
    /// `Option<Legacy<T>>`, with redb's [`Legacy`](redb::Legacy). Then call this, also if there was none, and
    /// keep the call for as long as the table exists.
    #[must_use]
    pub fn with_legacy_encoding(mut self) -> Self {
        if self.encoding == Encoding::Redb5 {
            self.encoding = Encoding::Redb4;
        }
        self
    }

    /// As [`new`](Self::new), for any name.
    pub(crate) fn of<K: Key + 'static, V: Value + 'static>(table: TableDefinition<'static, K, V>) -> Self {
        // redb counts a tuple, array, `Vec` or `Option` as user-defined if one of its parts is.
        let is_own = |name: TypeName| name == TypeName::new(name.name());
        let has_own_type = is_own(K::type_name()) || is_own(V::type_name());
        let encoding = if has_own_type { Encoding::Redb5 } else { Encoding::Named };
        Self { name: table.name().into(), table: Box::new(TypedTable::<K, V>(PhantomData)), encoding }
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The types of key and value, as redb names them.
    pub(crate) fn types(&self) -> (String, String) {
        self.table.types()
    }

    /// Whether the table exists. Fails if it has other types.
    pub(crate) fn exists(&self, transaction: &ReadTransaction, scope: Scope) -> Result<bool, TableError> {
        self.table.exists(transaction, &scope.name(&self.name))
    }

    /// Whether the table, which must exist, has no rows.
    pub(crate) fn is_empty(&self, transaction: &ReadTransaction, scope: Scope) -> Result<bool, TableError> {
        Ok(transaction.open_untyped_table(by_name(&scope.name(&self.name)))?.is_empty()?)
    }

    /// Creates the table if it does not exist.
    pub(crate) fn create(&self, transaction: &WriteTransaction, scope: Scope) -> Result<(), TableError> {
        self.table.create(transaction, &scope.name(&self.name))
    }

    /// Passes each encoded key and value to `sink`, in key order.
    pub(crate) fn dump(
        &self,
        transaction: &ReadTransaction,
        scope: Scope,
        sink: &mut DumpSink<'_>,
    ) -> io::Result<()> {
        self.table.dump(transaction, &scope.name(&self.name), sink)
    }

    /// Counts the table's pages by reading them. A missing table has none.
    pub(crate) fn pages(&self, transaction: &ReadTransaction, scope: Scope) -> Result<u64, TableError> {
        let stats = match transaction.open_untyped_table(by_name(&scope.name(&self.name))) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(0),
            table => table?.stats()?,
        };
        Ok(stats.leaf_pages() + stats.branch_pages())
    }

    /// Deletes the table if it exists.
    pub(crate) fn delete(&self, transaction: &WriteTransaction, scope: Scope) -> Result<(), TableError> {
        transaction.delete_table(by_name(&scope.name(&self.name))).map(drop)
    }

    /// Moves the table to another scope without copying rows, and replaces the table there.
    pub(crate) fn replace(
        &self,
        transaction: &WriteTransaction,
        from: Scope,
        to: Scope,
    ) -> Result<(), TableError> {
        self.delete(transaction, to)?;
        transaction.rename_table(by_name(&from.name(&self.name)), by_name(&to.name(&self.name)))
    }

    /// Inserts all pairs that `source` yields.
    pub(crate) fn load(
        &self,
        transaction: &WriteTransaction,
        scope: Scope,
        source: &mut LoadSource<'_>,
    ) -> io::Result<()> {
        self.table.load(transaction, &scope.name(&self.name), source)
    }
}

/// A handle for the calls that ignore a table's types.
fn by_name(name: &str) -> TableDefinition<'_, (), ()> {
    TableDefinition::new(name)
}

impl fmt::Debug for StateTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = self.types();
        write!(f, "{}<{key}, {value}>", self.name())
    }
}

/// Receives a key and its value.
pub(crate) type DumpSink<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

/// Yields the next key and its value, or `None` at the end.
pub(crate) type LoadSource<'a> = dyn FnMut() -> io::Result<Option<(Vec<u8>, Vec<u8>)>> + 'a;

/// The operations that need a table's types.
trait AnyTable: Send + Sync {
    fn types(&self) -> (String, String);
    fn exists(&self, transaction: &ReadTransaction, name: &str) -> Result<bool, TableError>;
    fn create(&self, transaction: &WriteTransaction, name: &str) -> Result<(), TableError>;
    fn dump(&self, transaction: &ReadTransaction, name: &str, sink: &mut DumpSink<'_>) -> io::Result<()>;
    fn load(&self, transaction: &WriteTransaction, name: &str, source: &mut LoadSource<'_>)
    -> io::Result<()>;
}

/// The marker is a function type, so that it is `Send` and `Sync` for any `K` and `V`.
struct TypedTable<K, V>(PhantomData<fn() -> (K, V)>);

impl<K: Key + 'static, V: Value + 'static> AnyTable for TypedTable<K, V> {
    fn types(&self) -> (String, String) {
        (K::type_name().name().into(), V::type_name().name().into())
    }

    fn exists(&self, transaction: &ReadTransaction, name: &str) -> Result<bool, TableError> {
        match transaction.open_table(TableDefinition::<K, V>::new(name)) {
            Ok(_) => Ok(true),
            Err(TableError::TableDoesNotExist(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create(&self, transaction: &WriteTransaction, name: &str) -> Result<(), TableError> {
        transaction.open_table(TableDefinition::<K, V>::new(name)).map(drop)
    }

    fn dump(&self, transaction: &ReadTransaction, name: &str, sink: &mut DumpSink<'_>) -> io::Result<()> {
        let table = transaction.open_table(TableDefinition::<K, V>::new(name)).map_err(io_error)?;
        for pair in table.iter().map_err(io_error)? {
            let (key, value) = pair.map_err(io_error)?;
            let (key, value) = (key.value(), value.value());
            sink(K::as_bytes(&key).as_ref(), V::as_bytes(&value).as_ref())?;
        }
        Ok(())
    }

    fn load(
        &self,
        transaction: &WriteTransaction,
        name: &str,
        source: &mut LoadSource<'_>,
    ) -> io::Result<()> {
        let mut table = transaction.open_table(TableDefinition::<K, V>::new(name)).map_err(io_error)?;
        let mut end = table.upper_bound_mut(Bound::<K::SelfType<'_>>::Unbounded).map_err(io_error)?;
        while let Some((key, value)) = source()? {
            check_width(name, K::fixed_width(), &key)?;
            check_width(name, V::fixed_width(), &value)?;
            match end.insert_before(K::from_bytes(&key), V::from_bytes(&value)) {
                // Another kind of store may order the keys differently.
                Err(CursorError::UnorderedKey) => {
                    end.close().map_err(io_error)?;
                    table.insert(K::from_bytes(&key), V::from_bytes(&value)).map_err(io_error)?;
                    end = table.upper_bound_mut(Bound::<K::SelfType<'_>>::Unbounded).map_err(io_error)?;
                }
                appended => appended.map_err(io_error)?,
            }
        }
        end.close().map_err(io_error)
    }
}

fn check_width(table: &str, width: Option<usize>, bytes: &[u8]) -> io::Result<()> {
    match width {
        Some(width) if width != bytes.len() => Err(invalid_data(format!(
            "a record of table {table:?} has {} bytes instead of {width}",
            bytes.len()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use redb::Database;
    use redb::backends::InMemoryBackend;

    use super::*;

    #[test]
    fn rows_load_in_any_order() {
        const TABLE: TableDefinition<'_, u64, u64> = TableDefinition::new("rows");
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let transaction = database.begin_write().unwrap();
        let bytes = |number: u64| number.to_le_bytes().to_vec();
        let mut rows = [2, 5, 1, 7, 3].into_iter().map(|key| (bytes(key), bytes(10 * key)));
        StateTable::of(TABLE).load(&transaction, Scope::Whole, &mut || Ok(rows.next())).unwrap();
        let table = transaction.open_table(TABLE).unwrap();
        let rows = table.iter().unwrap().map(Result::unwrap).map(|(key, value)| (key.value(), value.value()));
        assert_eq!(Vec::from_iter(rows), [1, 2, 3, 5, 7].map(|key| (key, 10 * key)));
    }
}
