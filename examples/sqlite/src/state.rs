//! The state machine: pairs, sessions and the applied state change in one transaction.

use std::{io, path::Path, thread};

use futures::executor::block_on;
use openconsensus::{AppliedState, ApplyBatch, BoxFuture, RaftStateMachine, SessionRow, Sessions};
use openconsensus::{Snapshot, SnapshotMeta, StateDigest};
use openconsensus_store_state::FileSnapshots;
use rusqlite::{Connection, OptionalExtension};

use crate::database::{Database, has_rows, into_io, load, save};
use crate::view::{View, prepare_restore};
use crate::{App, Codec};

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
    CREATE TABLE IF NOT EXISTS sessions (key BLOB PRIMARY KEY, value BLOB);";
const PUT: &str = "INSERT INTO pairs VALUES (?1, ?2, 1)
    ON CONFLICT DO UPDATE SET value = ?2, version = version + 1 RETURNING version";

/// The state machine. Keep a clone to read it.
#[derive(Clone)]
pub struct State {
    database: Database,
    snapshots: FileSnapshots<App>,
}

impl State {
    /// Opens or creates the state in `dir`.
    pub fn open(dir: &Path) -> io::Result<Self> {
        // This comes first, because its lock keeps a second process out.
        let snapshots = FileSnapshots::open::<Codec>(dir.join("snapshots"))?;
        Ok(Self { database: Database::open(&dir.join("state.db"), "NORMAL", TABLES)?, snapshots })
    }

    /// The value and version of `key` on this node. For a linearizable read, call `Raft::read` first.
    pub async fn get(&self, key: String) -> io::Result<Option<(String, u64)>> {
        let query = "SELECT value, version FROM pairs WHERE key = ?";
        self.database.run(move |db| Ok(db.query_row(query, [key], |row| row.try_into()).optional()?)).await
    }

    /// Whether any table has a row.
    pub async fn has_rows(&self) -> io::Result<bool> {
        self.database.run(has_rows).await
    }
}

impl RaftStateMachine<App> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<App>> {
        self.database.run(|db| load(db, "applied")).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<App>>> {
        let work = |db: &Connection| {
            let mut query = db.prepare("SELECT key, value FROM sessions ORDER BY key")?;
            let rows = query.query_map([], |row| Ok((row.get(0)?, row.get::<_, Vec<u8>>(1)?.into())))?;
            Ok(Some(Sessions::load::<Codec>(rows.map(|row| row.map_err(io::Error::other)))?))
        };
        self.database.run(work).await
    }

    async fn apply(&mut self, batch: ApplyBatch<App>) -> io::Result<Vec<u64>> {
        let work = move |db: &Connection| {
            let (mut upsert, mut versions) = (db.prepare(PUT)?, Vec::new());
            for (_, put) in batch.commands() {
                versions.push(upsert.query_row((&put.key, &put.value), |row| row.get(0))?);
            }
            for SessionRow { key, value } in batch.session_rows::<Codec>(&versions)? {
                match value {
                    Some(value) => db.execute("REPLACE INTO sessions VALUES (?, ?)", (key, value))?,
                    None => db.execute("DELETE FROM sessions WHERE key = ?", [key])?,
                };
            }
            save(db, "applied", batch.applied_state()).map(|()| versions)
        };
        self.database.run(work).await
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let (path, (sender, digest)) = (self.database.path.clone(), tokio::sync::oneshot::channel());
        // The view opens before the next `apply`, and another thread reads it.
        let opened = self.database.run(move |_| {
            let view = View::open(&path)?;
            thread::spawn(move || drop(sender.send(view.digest().map_err(into_io))));
            Ok(digest)
        });
        Box::pin(async { opened.await?.await.map_err(io::Error::other)? })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(self.database.fsync())
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<App>>> {
        let path = self.database.path.clone();
        self.snapshots.build(move |to| View::open(&path).and_then(|view| view.copy_to(to)).map_err(into_io))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<App>) -> io::Result<()> {
        let database = self.database.clone();
        let take = move |copy| block_on(database.restore(prepare_restore(&copy, &database.path)?));
        self.snapshots.install(snapshot, take).await
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<App>>> {
        self.snapshots.current().await
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.snapshots.remove().await
    }
}
