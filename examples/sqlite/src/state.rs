//! The state machine: pairs, sessions and the applied state change in one transaction.

use std::{io, path::Path};

use anyhow::Result;
use futures::{TryStreamExt, stream};
use openconsensus::{AppliedState, ApplyBatch, BoxFuture, ByteForm, RaftStateMachine, SessionRow, Sessions};
use openconsensus::{CodecError, Snapshot, SnapshotMeta, StateDigest, snapshot_stream};
use prost::Message;
use rusqlite::{Connection, OptionalExtension};

use crate::database::{Database, load, save};
use crate::{App, Codec};

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
    CREATE TABLE IF NOT EXISTS sessions (key BLOB PRIMARY KEY, value BLOB);
    CREATE TABLE IF NOT EXISTS snapshot (last INTEGER PRIMARY KEY, meta BLOB, data BLOB);";
const PUT: &str = "INSERT INTO pairs VALUES (?1, ?2, 1)
    ON CONFLICT DO UPDATE SET value = ?2, version = version + 1 RETURNING version";

/// The pairs and the sessions. A snapshot is this message, followed by its CRC-32.
#[derive(Message)]
struct Dump(#[prost(message, repeated)] Vec<Pair>, #[prost(message, repeated)] Vec<Session>);
#[derive(Message)]
struct Pair(#[prost(string)] String, #[prost(string)] String, #[prost(uint64)] u64);
#[derive(Message)]
struct Session(#[prost(bytes)] Vec<u8>, #[prost(bytes)] Vec<u8>);

/// The state machine. Keep a clone to read it.
#[derive(Clone)]
pub struct State(Database);

impl State {
    /// Opens or creates the state in `dir`.
    pub fn open(dir: &Path) -> io::Result<Self> {
        Database::open(&dir.join("state.db"), TABLES).map(Self)
    }

    /// The value and version of `key` on this node. For a linearizable read, call `Raft::read` first.
    pub async fn get(&self, key: String) -> io::Result<Option<(String, u64)>> {
        let query = "SELECT value, version FROM pairs WHERE key = ?";
        self.0.run(move |db| Ok(db.query_row(query, [key], |row| row.try_into()).optional()?)).await
    }
}

impl RaftStateMachine<App> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<App>> {
        self.0.run(|db| load(db, "applied")).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<App>>> {
        let row = |Session(key, value)| Ok((key[..].try_into().map_err(io::Error::other)?, value.into()));
        Sessions::load::<Codec>(self.0.run(sessions).await?.into_iter().map(row)).map(Some)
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
        self.0.run(work).await
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.0.run(|db| {
            let mut digest = StateDigest::default();
            pairs(db)?.iter().for_each(|pair| digest.add_row(&[&pair.encode_to_vec()]));
            Ok(digest)
        })
    }

    /// Each commit fsyncs all earlier ones, even one that a killed process left unsynced.
    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(self.0.run(|db| save(db, "applied", &load::<AppliedState<App>>(db, "applied")?)))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.0.run(|db| Ok(db.execute_batch("DELETE FROM snapshot")?)).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<App>>> {
        let work = |db: &Connection| {
            let mut data = Dump(pairs(db)?, sessions(db)?).encode_to_vec();
            data.extend(crc32fast::hash(&data).to_le_bytes());
            let meta = SnapshotMeta::of(&load(db, "applied")?, Some(data.len() as u64));
            store_snapshot(db, &meta, &data).map(|()| meta)
        };
        let database = self.0.clone();
        Box::pin(async move { database.run(work).await })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<App>>> {
        let work = |db: &Connection| {
            let row = db.query_row("SELECT meta, data FROM snapshot", [], |row| row.try_into());
            let Some((meta, data)): Option<(Vec<u8>, Vec<u8>)> = row.optional()? else { return Ok(None) };
            verify(&data)?;
            let chunks: Vec<_> = data.chunks(64 << 10).map(|chunk| Ok(chunk.to_vec().into())).collect();
            let data = snapshot_stream(stream::iter(chunks));
            Ok(Some(Snapshot { meta: SnapshotMeta::from_bytes::<Codec>(meta)?, data }))
        };
        self.0.run(work).await
    }

    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<App>) -> io::Result<()> {
        // An interrupted transfer fails here, before anything changes.
        let data = data.map_ok(Vec::from).try_concat().await?;
        let work = move |db: &Connection| {
            let Dump(pairs, sessions) =
                Dump::decode(verify(&data)?).map_err(|error| CodecError::new(error).into_unsupported())?;
            db.execute_batch("DELETE FROM pairs; DELETE FROM sessions")?;
            for Pair(key, value, version) in pairs {
                db.execute("INSERT INTO pairs VALUES (?, ?, ?)", (key, value, version))?;
            }
            for Session(key, value) in sessions {
                db.execute("INSERT INTO sessions VALUES (?, ?)", (key, value))?;
            }
            save(db, "applied", &meta.applied_state())?;
            store_snapshot(db, &meta, &data)
        };
        self.0.run(work).await
    }
}

fn pairs(db: &Connection) -> Result<Vec<Pair>> {
    let mut query = db.prepare("SELECT key, value, version FROM pairs")?;
    query.query_and_then([], |row| Ok(Pair(row.get(0)?, row.get(1)?, row.get(2)?)))?.collect()
}

fn sessions(db: &Connection) -> Result<Vec<Session>> {
    let mut query = db.prepare("SELECT key, value FROM sessions ORDER BY key")?;
    query.query_and_then([], |row| Ok(Session(row.get(0)?, row.get(1)?)))?.collect()
}

/// Keeps only the latest snapshot.
fn store_snapshot(db: &Connection, meta: &SnapshotMeta<App>, data: &[u8]) -> Result<()> {
    db.execute("REPLACE INTO snapshot VALUES (?, ?, ?)", (meta.last.index, meta.to_bytes::<Codec>()?, data))?;
    Ok(db.execute_batch("DELETE FROM snapshot WHERE last < (SELECT max(last) FROM snapshot)")?)
}

fn verify(data: &[u8]) -> io::Result<&[u8]> {
    match data.split_last_chunk() {
        Some((dump, checksum)) if crc32fast::hash(dump).to_le_bytes() == *checksum => Ok(dump),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is corrupt")),
    }
}
