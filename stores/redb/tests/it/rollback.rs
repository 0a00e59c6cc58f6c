//! Intact data of another program version is reported as unsupported, not corrupt, and no file changes.

use std::io;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Groups, LogId, Payload, PostcardCodec, RaftLogStorage,
    RaftStateMachine, Schema, Sessions, TypeConfig,
};
use openconsensus_redb::redb::{Database, ReadableTable, TableDefinition};
use openconsensus_redb::{
    Application, BoxError, OpenError, Options, RedbGroups, RedbStateMachine, StateTable, StoresBuilder,
    Survivor, Transaction,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::groups::options;
use crate::helpers::{copy_of, files_of, identity, small_wal};

const ADDED: TableDefinition<'static, u64, u64> = TableDefinition::new("added");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Old;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct New;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum OldCommand {
    Plain,
    FillsTable,
    RaisesSchema,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Command {
    Plain,
    FillsTable,
    RaisesSchema,
    NewVariant,
}

impl TypeConfig for Old {
    type Command = OldCommand;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &OldCommand) -> u64 {
        1
    }
}

impl TypeConfig for New {
    type Command = Command;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("test", 1..=2);

    fn command_bytes(_: &Command) -> u64 {
        1
    }

    fn command_version(command: &Command) -> u32 {
        if *command == Command::RaisesSchema { 2 } else { 1 }
    }
}

impl Application<Self> for Old {
    fn tables(&self) -> Vec<StateTable> {
        Vec::new()
    }

    fn apply(&self, _: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<()>, BoxError> {
        Ok(vec![(); batch.commands_len()])
    }
}

impl Application<Self> for New {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(ADDED)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<()>, BoxError> {
        if batch.commands().any(|(_, command)| *command == Command::FillsTable) {
            transaction.open_table(ADDED)?.insert(1, 1)?;
        }
        Ok(vec![(); batch.commands_len()])
    }
}

const SNAPSHOT: &str = "snapshots/00000001-at-1.snapshot";

/// Runs one command, and returns the directory as a kill leaves it.
fn run(
    dir: &Path,
    (mut log, mut state): (impl RaftLogStorage<New>, impl RaftStateMachine<New>),
    command: Command,
) -> TempDir {
    let entries: Entries<New> = vec![Entry::new(LogId::new(1, 1), Payload::Command(command))].into();
    block_on(log.append(entries.clone(), 0)).unwrap();
    block_on(state.apply(ApplyBatch::in_sessions(
        &AppliedState::default(),
        entries,
        &mut Sessions::default(),
    )))
    .unwrap();
    block_on(state.build_snapshot()).unwrap();
    let killed = copy_of(dir);
    std::fs::write(killed.path().join("snapshots/1-1.tmp"), "leftover").unwrap();
    killed
}

/// Data directories of the new program: with each log, killed and stopped.
fn written_by_new(command: Command) -> [TempDir; 4] {
    let [wal, redb] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (identity, options) = (identity(), Options::default());
    [
        run(
            wal.path(),
            StoresBuilder::with_codec(&wal, &identity, PostcardCodec)
                .wal(small_wal())
                .options(options.clone())
                .open(New)
                .unwrap(),
            command,
        ),
        run(
            redb.path(),
            StoresBuilder::with_codec(&redb, &identity, PostcardCodec)
                .options(options.clone())
                .open_in_redb(New)
                .unwrap(),
            command,
        ),
        wal,
        redb,
    ]
}

fn open<C: openconsensus_redb::StoredConfig + Application<C>>(
    dir: &TempDir,
    program: C,
) -> Result<RedbStateMachine<C, C>, OpenError> {
    Ok(match dir.path().join("log").exists() {
        true => StoresBuilder::with_codec(dir, &identity(), PostcardCodec).wal(small_wal()).open(program)?.1,
        false => StoresBuilder::with_codec(dir, &identity(), PostcardCodec).open_in_redb(program)?.1,
    })
}

#[track_caller]
fn rejected_unchanged(dir: &TempDir) -> OpenError {
    let before = files_of(dir.path());
    let error = open(dir, Old).unwrap_err();
    assert!(files_of(dir.path()) == before, "a file changed: {error}");
    error
}

#[track_caller]
fn assert_unsupported(error: impl Into<io::Error>, cause: &str) {
    let error = error.into();
    let text = error.to_string();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{text}");
    assert!(text.contains(cause), "{text}");
    assert!(
        !["corrupt", "damaged", "replace", "delete", "empty"].iter().any(|word| text.contains(word)),
        "{text}"
    );
}

#[test]
fn data_of_a_newer_application_is_rejected_unchanged() {
    for (command, cause) in [
        (Command::NewVariant, "log"),
        (Command::FillsTable, "\"added\""),
        (Command::RaisesSchema, "schema version 2"),
    ] {
        for dir in written_by_new(command) {
            let error = rejected_unchanged(&dir);
            assert!(matches!(error, OpenError::UnsupportedFormat { .. }), "{error:?}");
            assert_unsupported(error, cause);
            assert_eq!(block_on(open(&dir, New).unwrap().applied_state()).unwrap().last_applied.index, 1);
        }
    }
}

#[test]
fn groups_of_a_newer_application_are_rejected_unchanged() {
    let open_new =
        |dir: &Path| RedbGroups::open_with(dir, &identity(), New, PostcardCodec, &options()).unwrap();
    for (command, cause) in [
        (Command::NewVariant, Some("log")),
        (Command::FillsTable, Some("\"7/added\"")),
        (Command::RaisesSchema, Some("schema version 2")),
        (Command::Plain, None),
    ] {
        let stopped = tempfile::tempdir().unwrap();
        let stores = block_on(open_new(stopped.path()).open(7, 1)).unwrap();
        for dir in [run(stopped.path(), stores, command), stopped] {
            let before = files_of(dir.path());
            let old = RedbGroups::open_with(&dir, &identity(), Old, PostcardCodec, &options()).map(drop);
            if let Some(cause) = cause {
                assert_unsupported(old.unwrap_err(), cause);
                assert!(files_of(dir.path()) == before, "a file changed");
            } else {
                old.unwrap();
            }
            let groups = open_new(dir.path());
            let view = groups.reader(7).unwrap().view().unwrap();
            assert_eq!(view.last_applied().unwrap().index, 1);
            assert_eq!(
                view.open_table(ADDED).unwrap().get(1).unwrap().is_some(),
                command == Command::FillsTable
            );
        }
    }
}

#[test]
fn survivor_with_newer_commands_is_unsupported_not_lost() {
    for dir in written_by_new(Command::NewVariant) {
        assert_unsupported(Survivor::<Old>::look_with_codec(dir.path(), PostcardCodec).unwrap_err(), "log");
    }
}

#[test]
fn other_format_versions_are_rejected_unchanged() {
    let [.., dir] = written_by_new(Command::Plain);
    for kind in ["state", "log"] {
        for (version, cause) in [(1_u32, "openconsensus-migrate"), (5, "version 5")] {
            let stopped = copy_of(dir.path());
            let database = Database::open(stopped.path().join(format!("{kind}.redb"))).unwrap();
            let transaction = database.begin_write().unwrap();
            let format = [b"openconsensus ", kind.as_bytes(), &version.to_le_bytes()].concat();
            let meta = TableDefinition::<&str, &[u8]>::new("openconsensus.meta");
            transaction.open_table(meta).unwrap().insert("format", &*format).unwrap();
            transaction.commit().unwrap();
            let killed = copy_of(stopped.path());
            drop(database);
            for dir in [stopped, killed] {
                let error = rejected_unchanged(&dir);
                assert_eq!(matches!(error, OpenError::NeedsMigration { version: 1, .. }), version == 1);
                assert_unsupported(error, cause);
            }
        }
    }
}

#[test]
fn newer_redb_file_format_is_rejected_unchanged() {
    let [.., dir] = written_by_new(Command::Plain);
    let path = dir.path().join("state.redb");
    let mut bytes = std::fs::read(&path).unwrap();
    // Each of the two commit slots begins with the version.
    (bytes[64], bytes[192]) = (4, 4);
    std::fs::write(&path, bytes).unwrap();
    assert_unsupported(rejected_unchanged(&dir), "redb's file format");
}

#[test]
fn inconsistent_log_and_state_are_rejected_unchanged() {
    for dir in written_by_new(Command::Plain) {
        let mut state = open(&dir, New).unwrap();
        let entries = vec![Entry::new(LogId::new(1, 2), Payload::Blank)].into();
        let batch = ApplyBatch::new(&block_on(state.applied_state()).unwrap(), entries);
        block_on(state.apply(batch)).unwrap();
        drop(state);
        assert!(matches!(rejected_unchanged(&dir), OpenError::Damaged { .. }));
    }
}

#[test]
fn empty_table_blocks_neither_rollback_nor_upgrade() {
    for dir in written_by_new(Command::Plain) {
        assert_eq!(block_on(open(&dir, Old).unwrap().applied_state()).unwrap().last_applied.index, 1);
        open(&dir, New).unwrap().reader().view().unwrap().open_table(ADDED).unwrap();
    }
}

#[test]
fn older_application_installs_only_compatible_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = open(&dir, Old).unwrap();
    let mut install = |command| {
        let [sender, ..] = written_by_new(command);
        let backup =
            openconsensus_redb::Backup::open_with_codec(sender.path().join(SNAPSHOT), PostcardCodec).unwrap();
        let installed = block_on(old.install_snapshot(backup.snapshot().unwrap()));
        assert_eq!(old.reader().view().unwrap().last_applied().unwrap().index, u64::from(installed.is_ok()));
        installed
    };
    assert_unsupported(install(Command::FillsTable).unwrap_err(), "\"added\"");
    assert_unsupported(install(Command::RaisesSchema).unwrap_err(), "schema version 2");
    install(Command::Plain).unwrap();
}
