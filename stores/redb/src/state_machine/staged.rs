//! `Staged`: the tables into which an install loads a snapshot.

use std::io::{self, Read};
use std::sync::Arc;

use openconsensus_store_state::{Codec, SendConfig};
use redb::{Database, Durability, ReadableDatabase, TableError, WriteTransaction};

use crate::application::StateTable;
use crate::error::io_error;
use crate::scope::Scope;

use super::content;
use super::tables::read_sessions;

/// A state has one install at a time.
const SCOPE: Scope = Scope::Staged(0);

/// Tables that no reader opens. They are written without a durable commit, so a crash discards them.
///
/// Dropping it deletes them, and waits for any write transaction that is open.
pub(super) struct Staged {
    database: Arc<Database>,
    tables: Arc<[StateTable]>,
    is_swapped_in: bool,
}

impl Staged {
    /// Loads the content of a snapshot, and checks that its sessions decode. A table that it lacks is empty.
    pub(super) fn load<C: SendConfig>(
        database: Arc<Database>,
        tables: Arc<[StateTable]>,
        codec: &Codec<C>,
        content: impl Read,
    ) -> io::Result<Self> {
        let staged = Self { database, tables, is_swapped_in: false };
        staged.change_tables(|table, transaction| {
            table.delete(transaction, SCOPE).and_then(|()| table.create(transaction, SCOPE))
        })?;
        content::read_batches(&staged.tables, content, |table, pairs, _| {
            let (transaction, mut pairs) = (begin_volatile(&staged.database)?, pairs.into_iter());
            staged.tables[table].load(&transaction, SCOPE, &mut || Ok(pairs.next()))?;
            transaction.commit().map_err(io_error)
        })?;
        read_sessions(&staged.database.begin_read().map_err(io_error)?, SCOPE, codec)?;
        Ok(staged)
    }

    /// Makes them the tables of the state. The store must fail unless `transaction` then commits.
    pub(super) fn swap_in(mut self, transaction: &WriteTransaction) -> io::Result<()> {
        self.is_swapped_in = true;
        let swap = |table: &StateTable| table.replace(transaction, SCOPE, Scope::Whole);
        self.tables.iter().try_for_each(swap).map_err(io_error)
    }

    fn change_tables(
        &self,
        change: impl Fn(&StateTable, &WriteTransaction) -> Result<(), TableError>,
    ) -> io::Result<()> {
        let transaction = begin_volatile(&self.database)?;
        self.tables.iter().try_for_each(|table| change(table, &transaction)).map_err(io_error)?;
        transaction.commit().map_err(io_error)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_swapped_in {
            // After an I/O error redb commits nothing more, so the tables never become durable.
            drop(self.change_tables(|table, transaction| table.delete(transaction, SCOPE)));
        }
    }
}

/// Begins a transaction whose commit does not fsync.
pub(super) fn begin_volatile(database: &Database) -> io::Result<WriteTransaction> {
    let mut transaction = database.begin_write().map_err(io_error)?;
    transaction.set_durability(Durability::None).map_err(io_error)?;
    Ok(transaction)
}
