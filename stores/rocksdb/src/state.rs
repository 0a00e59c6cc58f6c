//! What the state machine's thread does: it applies batches, and switches and closes databases.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use openconsensus::{ApplyBatch, SessionRow};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::{SendConfig, catch_panic, misuse};

use crate::application::{Application, Transaction};
use crate::database::Database;
use crate::directory::delete;
use crate::error::from_application;
use crate::reader::StateReader;
use crate::schema::{APPLIED, SESSION_PREFIX, format_of};

const READERS_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct State<C: SendConfig> {
    pub(crate) application: Box<dyn Application<C>>,
    pub(crate) reader: StateReader<C>,
    /// The threads that close and delete replaced databases.
    pub(crate) removals: Vec<JoinHandle<()>>,
}

impl<C: SendConfig> Work for State<C> {}

impl<C: SendConfig> State<C> {
    pub(crate) fn apply(&self, batch: &ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let database = self.reader.database()?;
        let transaction = Transaction { database: &database, inner: database.db.transaction() };
        let result = catch_panic(|| self.application.apply(&transaction, batch)).map_err(io::Error::other)?;
        let responses = result.map_err(from_application)?;
        let commands = batch.commands_len();
        if responses.len() != commands {
            return Err(misuse(format!(
                "`apply` returned {} responses to {commands} commands",
                responses.len()
            )));
        }
        // A commit would check for conflicts, and fail if a flush had taken the memtables meanwhile.
        let mut writes = transaction.get_writebatch();
        for SessionRow { key, value } in (self.reader.codec.session_rows)(batch, &responses)? {
            let key = [SESSION_PREFIX, &key].concat();
            match value {
                Some(value) => writes.put_cf(database.records(), key, value),
                None => writes.delete_cf(database.records(), key),
            }
        }
        let mut applied = Vec::new();
        self.reader.codec.encode_applied(&mut applied, batch.applied_state())?;
        writes.put_cf(database.records(), APPLIED, applied);
        database.write(writes).map(|()| responses)
    }

    /// Makes the database at `path` current. Readers of the old one continue.
    pub(crate) fn switch_to(&mut self, path: &Path) -> io::Result<()> {
        let old = self.reader.database()?;
        self.reader.replace(Some(Database::open(path, old.schema.clone(), &format_of(self.reader.codec))?));
        self.removals.retain(|removal| !removal.is_finished());
        self.removals.push(thread::Builder::new().name("rocksdb removal".into()).spawn(|| {
            let path = old.db.path().to_owned();
            close(old);
            delete(&path);
        })?);
        Ok(())
    }
}

impl<C: SendConfig> Drop for State<C> {
    fn drop(&mut self) {
        self.reader.replace(None).into_iter().for_each(close);
        self.removals.drain(..).for_each(|removal| drop(removal.join()));
    }
}

/// Waits for all other users, because closing flushes the memtables, which no reader's thread should have to do.
fn close(mut database: Arc<Database>) {
    while let Err(shared) = Arc::try_unwrap(database) {
        database = shared;
        thread::sleep(READERS_POLL_INTERVAL);
    }
}
