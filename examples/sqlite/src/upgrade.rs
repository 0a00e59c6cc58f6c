//! Converts the data of version 0.1.5 of this example, and then runs `main.rs`.
//!
//! A copy of the example has no such data. Delete this file there, and set the binary's `path` in
//! `Cargo.toml` to `src/main.rs`.

#[path = "main.rs"]
mod program;

use std::path::Path;

use anyhow::Result;
use openconsensus::RaftStateMachine;
use rusqlite::{Connection, OpenFlags};
use sqlite_cluster::{log::Log, state::State};

fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    if let [id, _address, dir] = &args[..]
        && id.parse::<u64>().is_ok()
        && may_need_conversion(dir.as_ref())
    {
        futures::executor::block_on(drop_snapshot_table(dir.as_ref()))?;
    }
    program::main()
}

/// Another process may use the directory, so this only reads. After an error, the conversion checks again
/// under the locks.
fn may_need_conversion(dir: &Path) -> bool {
    let path = dir.join("state.db");
    let check = || has_snapshot_table(&Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY)?);
    path.exists() && check().unwrap_or(true)
}

/// Whether `db` has the table in which 0.1.5 kept its snapshot.
fn has_snapshot_table(db: &Connection) -> Result<bool> {
    let table = "CREATE TABLE snapshot (last INTEGER PRIMARY KEY, meta BLOB, data BLOB)";
    Ok(db.prepare("SELECT 1 FROM sqlite_schema WHERE sql = ?")?.exists([table])?)
}

async fn drop_snapshot_table(dir: &Path) -> Result<()> {
    // Only the log's lock keeps out a running node of 0.1.5.
    let _log = Log::open(dir)?;
    let mut state = State::open(dir)?;
    let db = Connection::open(dir.join("state.db"))?;
    if !has_snapshot_table(&db)? {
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
