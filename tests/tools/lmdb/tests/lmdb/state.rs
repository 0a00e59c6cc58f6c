//! The state machine: pairs, sessions and the applied state change in one durable transaction.

use std::{fs, io};

use anyhow::Result;
use heed::RoTxn;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
};
use openconsensus_store_state::{CopySource, FileSnapshots};
use serde_bytes::Bytes;

use crate::database::Database;
use crate::{App, Codec};

const APPLIED: &[u8] = b"applied";
const PAIRS: &[u8] = b"p";
const SESSIONS: &[u8] = b"s";

pub(crate) struct State {
    pub(crate) database: Database,
    pub(crate) snapshots: FileSnapshots<App>,
}

impl State {
    pub(crate) fn contents(&self) -> io::Result<Vec<u8>> {
        self.database.view(|view| dump(&self.database, view, PAIRS))
    }
}

fn dump(database: &Database, view: &RoTxn<'_>, prefix: &[u8]) -> Result<Vec<u8>> {
    let rows = database.rows.iter(view)?.map(|row| row.map(|(key, value)| [key, value].map(Bytes::new)));
    let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
    rows.retain(|[key, _]| key.starts_with(prefix));
    Ok(postcard::to_vec(&rows)?)
}

impl RaftStateMachine<App> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<App>> {
        self.database.view(|view| self.database.get(view, APPLIED))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<App>>> {
        self.database.view(|view| {
            let mut rows = Vec::new();
            for row in self.database.rows.prefix_iter(view, SESSIONS)? {
                let (key, value) = row?;
                rows.push(Ok((key[SESSIONS.len()..].try_into()?, value.to_vec().into())));
            }
            Ok(Some(Sessions::load::<Codec>(rows)?))
        })
    }

    async fn apply(&mut self, batch: ApplyBatch<App>) -> io::Result<Vec<usize>> {
        let rows = &self.database.rows;
        self.database.update(|transaction| {
            let mut responses = Vec::new();
            for (_, (key, value)) in batch.commands() {
                let key = [PAIRS, &[*key]].concat();
                responses.push(rows.get(transaction, &key)?.map_or(0, <[u8]>::len));
                rows.put(transaction, &key, value.as_bytes())?;
            }
            for row in batch.session_rows::<Codec>(&responses)? {
                let key = [SESSIONS, &row.key].concat();
                match row.value {
                    Some(value) => rows.put(transaction, &key, &value)?,
                    None => drop(rows.delete(transaction, &key)?),
                }
            }
            self.database.put(transaction, APPLIED, batch.applied_state()).map(|()| responses)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(Box::pin(async { Ok(()) }))
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<App>>> {
        let database = self.database.clone();
        self.snapshots.build(move |target| {
            let (bytes, applied) =
                database.view(|view| Ok((dump(&database, view, b"")?, database.get(view, APPLIED)?)))?;
            fs::write(target.path(), bytes).map(|()| applied)
        })
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<App>) -> io::Result<()> {
        let database = self.database.clone();
        let replace = move |copy: CopySource| {
            database.update(|transaction| {
                database.rows.clear(transaction)?;
                for [key, value] in postcard::from_bytes::<Vec<[&[u8]; 2]>>(&fs::read(copy.path())?)? {
                    database.rows.put(transaction, key, value)?;
                }
                Ok(())
            })
        };
        self.snapshots.install(snapshot, replace).await
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<App>>> {
        self.snapshots.current().await
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.snapshots.remove().await
    }
}
