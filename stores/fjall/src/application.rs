//! `Application`: what a user writes to have a durable state machine.

use std::io;
use std::ops::Deref;

use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_store_state::{BoxError, RowDigest};

use crate::keys::Table;
use crate::tables::Tables;

/// The application's part of a state machine: its tables, and the effect of its commands on them.
///
/// [`FjallStateMachine`](crate::FjallStateMachine) provides transactions, the applied state, sessions,
/// snapshots and recovery. [The guide](openconsensus::guide::supplied_stores) links to an example.
#[doc(alias = "FSM")]
pub trait Application<C: TypeConfig>: Send + 'static {
    /// Declares all tables of the state. Called once, when the state machine opens.
    ///
    /// A later version may add tables. They start empty, and prevent a rollback only once they have rows.
    fn tables(&self) -> Vec<Table>;

    /// Applies the commands of a batch in order, and returns one response for each. A batch may have no
    /// commands. Runs on the state machine's thread, one batch at a time, and may block.
    ///
    /// It must be deterministic: on every node and in every deployed version, the result depends only on the
    /// tables and the batch.
    ///
    /// # Errors
    ///
    /// An error stops the node, and no reader sees any of this batch. Report an invalid command in its
    /// response, not as an error.
    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<C>,
    ) -> Result<Vec<C::Response>, BoxError>;

    /// Has [comparisons](openconsensus::guide::failures#what-is-compared) digest decoded rows rather than
    /// their bytes.
    fn row_digest(&self) -> Option<RowDigest> {
        None
    }
}

/// The atomic change that one batch makes. It dereferences to [`Tables`], whose reads see its own writes. All
/// its writes stay in memory until the batch ends.
#[derive(Debug)]
pub struct Transaction<'a> {
    tables: &'a Tables,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(tables: &'a Tables) -> Self {
        Self { tables }
    }

    /// Sets the value of `key`, without reading the old one.
    ///
    /// # Errors
    ///
    /// The table is undeclared, or the row exceeds [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX) or
    /// [`VALUE_BYTES_MAX`](crate::VALUE_BYTES_MAX). Nothing changes. Reject such a command in its response:
    /// an error of `apply` would stop every replica.
    pub fn insert(&mut self, table: Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> io::Result<()> {
        table.check_row(key.as_ref(), value.as_ref())?;
        self.put(table, key.as_ref(), Some(value.as_ref()))
    }

    /// Removes `key` if it exists, without reading it.
    ///
    /// # Errors
    ///
    /// The table is undeclared.
    pub fn remove(&mut self, table: Table, key: impl AsRef<[u8]>) -> io::Result<()> {
        self.put(table, key.as_ref(), None)
    }

    pub(crate) fn put(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        self.tables.check_declared(table)?;
        self.tables.layers.active.put((table.key(key), value.map(Into::into)), self.tables.version);
        Ok(())
    }
}

impl Deref for Transaction<'_> {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        self.tables
    }
}
