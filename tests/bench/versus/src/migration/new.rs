//! The state machine after its port to openconsensus.

use std::io;

use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, LogId, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
    snapshot_stream,
};

use crate::ours::Types;

use super::database::{Database, Tables};

/// Until the first batch, this is openraft's last entry, without its membership.
fn applied_state(tables: &Tables) -> AppliedState<Types> {
    tables.applied.clone().unwrap_or_else(|| {
        let (term, index) = tables.openraft_applied.unwrap_or_default();
        AppliedState { last_applied: LogId { term, index }, ..AppliedState::default() }
    })
}

impl RaftStateMachine<Types> for Database {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Types>> {
        Ok(applied_state(&self.read()?))
    }

    async fn apply(&mut self, batch: ApplyBatch<Types>) -> io::Result<Vec<u64>> {
        self.update(|tables| {
            tables.applied = Some(batch.applied_state().clone());
            batch.commands().map(|(_, row)| tables.append(&row.0)).collect()
        })
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Types>>> {
        let database = self.clone();
        Box::pin(async move {
            database.update(|tables| {
                let applied = applied_state(tables);
                tables.snapshot = Some((applied.clone(), serde_json::to_vec(&tables.rows)?));
                Ok(SnapshotMeta::of(&applied, None))
            })?
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Types>>> {
        Ok(self.read()?.snapshot.map(|(applied, bytes)| Snapshot {
            meta: SnapshotMeta::of(&applied, None),
            data: snapshot_stream(stream::iter([Ok(bytes.into())])),
        }))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<Types>) -> io::Result<()> {
        let bytes = data.try_collect::<Vec<_>>().await?.concat();
        let (rows, applied) = (serde_json::from_slice(&bytes)?, meta.applied_state());
        self.update(|tables| {
            (tables.rows, tables.applied) = (rows, Some(applied.clone()));
            tables.snapshot = Some((applied, bytes));
        })
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Types>>> {
        Ok(None)
    }
}
