//! What the state machine's thread does: it applies batches, and switches and closes databases.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use openconsensus::{ApplyBatch, SessionRow};
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::{SendConfig, catch_panic, misuse};

use crate::application::Application;
use crate::database::Database;
use crate::directory::delete;
use crate::error::from_application;
use crate::reader::StateReader;
use crate::schema::{APPLIED, SESSION_PREFIX, format_of};
use crate::transaction::Transaction;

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
        let commands = batch.commands_len();
        let transaction = Transaction::new(&database);
        let result = catch_panic(|| self.application.apply(&transaction, batch));
        // First, because a failed read may be why `apply` has panicked.
        let mut writes = transaction.finish()?;
        let responses = result.map_err(io::Error::other)?.map_err(from_application)?;
        if responses.len() != commands {
            return Err(misuse(format!(
                "`apply` returned {} responses to {commands} commands",
                responses.len()
            )));
        }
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

    /// Shows the current rows to the application.
    pub(crate) fn load(&self) -> io::Result<()> {
        self.reader.read(|view| catch_panic(|| self.application.on_load(view))?)
    }

    /// Makes the database at `path` current. Readers of the old one continue.
    pub(crate) fn switch_to(&mut self, path: &Path) -> io::Result<()> {
        let old = self.reader.database()?;
        old.release_descriptors();
        self.reader.replace(Some(Database::open(path, old.schema.clone(), &format_of(self.reader.codec))?));
        self.removals.retain(|removal| !removal.is_finished());
        self.removals.push(thread::Builder::new().name("rocksdb removal".into()).spawn(|| {
            let path = old.db.path().to_owned();
            close(old);
            delete(&path);
        })?);
        self.load()
    }
}

impl<C: SendConfig> Drop for State<C> {
    fn drop(&mut self) {
        self.reader.replace(None).into_iter().for_each(close);
        self.removals.drain(..).for_each(|removal| drop(removal.join()));
    }
}

/// Waits for all other users, because closing flushes the memtables, which no reader's thread should have to
/// do.
fn close(mut database: Arc<Database>) {
    while let Err(shared) = Arc::try_unwrap(database) {
        database = shared;
        if Arc::strong_count(&database) == 1 + database.compactions.count() {
            database.db.cancel_all_background_work(false);
        }
        thread::sleep(READERS_POLL_INTERVAL);
    }
}
