//! Converts the data of version 0.1.5 of this program. A new program can omit this file.

use std::path::Path;

use anyhow::Result;
use openconsensus::RaftStateMachine;
use sqlite_cluster::state::State;

/// Drops the table in which that version kept its snapshot.
pub(crate) async fn drop_snapshot_table(dir: &Path, state: &mut State) -> Result<()> {
    let table = "CREATE TABLE snapshot (last INTEGER PRIMARY KEY, meta BLOB, data BLOB)";
    let db = rusqlite::Connection::open(dir.join("state.db"))?;
    if !db.prepare("SELECT 1 FROM sqlite_schema WHERE sql = ?")?.exists([table])? {
        return Ok(());
    }
    // A node that crashed just after an install needs a snapshot to start. Peers need one without the table.
    let applied = state.applied_state().await?.last_applied.index;
    let is_needed = db.prepare("SELECT 1 FROM snapshot WHERE last = ?")?.exists([applied])?;
    if is_needed {
        state.build_snapshot().await?;
    }
    db.execute_batch("DROP TABLE snapshot")?;
    if is_needed {
        state.build_snapshot().await?;
    }
    Ok(())
}
