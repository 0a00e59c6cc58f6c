//! The log and the state survive a kill and then a power loss, in the harness that tests the supplied stores.

#![cfg(target_os = "linux")]

#[path = "../../../../tests/tests/power_loss/content.rs"]
mod content;
#[path = "../../../../tests/tests/power_loss/disk.rs"]
mod disk;
#[path = "../../../../tests/tests/power_loss/explore.rs"]
#[expect(dead_code, reason = "these tests do not use every effort")]
mod explore;
#[path = "../../../../tests/tests/power_loss/process.rs"]
mod process;

use std::{io, path::Path};

use futures::executor::block_on;
use openconsensus::{RaftLogStorage, RaftStateMachine};
use sqlite_cluster::{log::Log, state::State};

use crate::snapshots::{apply, entry, transfer};
use explore::{Effort, Scenario, assert_survives, ensure, temporary};
use process::{Acknowledged, acknowledge};

/// With `HAS_READER`, a read transaction spans the install, and the snapshot has another page size.
struct Stores<const HAS_READER: bool>;

impl<const HAS_READER: bool> Scenario for Stores<HAS_READER> {
    /// SQLite does not fsync a database that it has not written.
    const IS_COPIED: bool = false;

    fn run(root: &Path) -> io::Result<()> {
        block_on(async {
            let mut log = Log::open(root)?;
            let last = log.load().await?.last.index;
            acknowledge("log", last);
            let (mut state, applied) = start(root).await?;
            state.make_durable().expect("it is on disk").await?;
            acknowledge("state", applied);
            state.remove_snapshot().await?;

            apply(&mut state, 2).await;
            state.build_snapshot().await?;
            acknowledge("state", applied + 2);
            apply(&mut state, 1).await;

            let elsewhere = temporary()?;
            let reader = HAS_READER.then(|| {
                connect(elsewhere.path(), "PRAGMA page_size = 1024; CREATE TABLE other (a)");
                connect(root, "BEGIN; SELECT * FROM records")
            });
            let mut leader = State::open(elsewhere.path())?;
            apply(&mut leader, applied + 300).await;
            transfer(&mut leader, &mut state).await;
            acknowledge("state", applied + 300);
            apply(&mut state, 1).await;
            state.make_durable().expect("it is on disk").await?;
            acknowledge("state", applied + 301);
            state.remove_snapshot().await?;

            log.append(vec![entry(last + 1)].into(), 0).await?;
            acknowledge("log", last + 1);
            // Closing would fsync, and race with the exit.
            std::mem::forget((log, state, leader, reader));
            Ok(())
        })
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        block_on(async {
            acknowledged.check("log", Log::open(root)?.load().await?.last.index)?;
            let (_state, applied) = start(root).await?;
            acknowledged.check("state", applied)?;
            let query =
                "SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM pairs WHERE version = 1";
            let found: (u64, String) = rusqlite::Connection::open(root.join("state.db"))
                .and_then(|db| db.query_row(query, [], |row| row.try_into()))
                .map_err(io::Error::other)?;
            ensure(found == (applied, "ok".into()), format!("{found:?} at entry {applied}"))
        })
    }
}

fn connect(dir: &Path, sql: &str) -> rusqlite::Connection {
    let db = rusqlite::Connection::open(dir.join("state.db")).unwrap();
    db.execute_batch(sql).unwrap();
    db
}

/// Installs the state's own snapshot if that is later, as `Raft::start` does. Returns the last applied index.
async fn start(root: &Path) -> io::Result<(State, u64)> {
    let mut state = State::open(root)?;
    let applied = state.applied_state().await?.last_applied;
    if let Some(snapshot) = state.current_snapshot().await?.filter(|snapshot| applied < snapshot.meta.last) {
        state.install_snapshot(snapshot).await?;
    }
    let applied = state.applied_state().await?.last_applied;
    Ok((state, applied.index))
}

#[test]
fn survives_kill_then_power_loss() {
    assert_survives::<Stores<false>>(Effort::Sample);
}

#[test]
#[ignore = "needs a long run"]
fn survives_kill_at_each_fsync_then_power_loss() {
    assert_survives::<Stores<false>>(Effort::Points);
}

#[test]
#[ignore = "needs a long run"]
fn survives_kill_at_each_fsync_with_a_reader_and_another_page_size() {
    assert_survives::<Stores<true>>(Effort::Points);
}
