//! Opening rejects data of another node, codec or version, and leaves it unchanged.

use std::path::Path;
use std::{assert_matches, fs, io};

use futures::executor::block_on;
use openconsensus::{
    ApplyBatch, MessagePackCodec, PostcardCodec, RaftLogStorage, RaftStateMachine, Schema, Sessions,
    TypeConfig,
};
use openconsensus_fjall::{
    Application, BoxError, Identity, OpenError, Stores, Table, Transaction, open_with,
};
use openconsensus_store_state::record::seal;
use tempfile::TempDir;

use crate::helpers::{apply, directory, entries, files, identity, names, options, transfer};

const ADDED: Table = Table::new("added");

const PLAIN: u8 = 0;
const FILLS_TABLE: u8 = 1;
const RAISES_SCHEMA: u8 = 2;

/// Version 2 adds a table and a schema version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Release<const VERSION: u32>;

impl<const VERSION: u32> TypeConfig for Release<VERSION> {
    type Command = u8;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("test", 1..=VERSION);

    fn command_bytes(_: &u8) -> u64 {
        1
    }

    fn command_version(command: &u8) -> u32 {
        if *command == RAISES_SCHEMA { VERSION } else { 1 }
    }
}

impl<const VERSION: u32> Application<Self> for Release<VERSION> {
    fn tables(&self) -> Vec<Table> {
        if VERSION == 1 { Vec::new() } else { vec![ADDED] }
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<()>, BoxError> {
        transaction.insert(ADDED, "k", "v")?;
        if batch.commands().all(|(_, command)| *command != FILLS_TABLE) {
            transaction.remove(ADDED, "k")?;
        }
        Ok(vec![(); batch.commands_len()])
    }
}

fn open<const VERSION: u32>(
    dir: &Path,
) -> Result<Stores<Release<VERSION>, Release<VERSION>, PostcardCodec>, OpenError> {
    open_with(dir, &identity(), Release, PostcardCodec, &options(1 << 20))
}

/// A stopped node of version 2, with one command and a snapshot.
fn written(command: u8) -> TempDir {
    let dir = directory();
    let (mut log, mut state) = open::<2>(dir.path()).unwrap();
    block_on(log.append(entries(1, [command]), 0)).unwrap();
    block_on(state.apply(ApplyBatch::in_sessions(
        &Default::default(),
        entries(1, [command]),
        &mut Sessions::default(),
    )))
    .unwrap();
    block_on(state.build_snapshot()).unwrap();
    dir
}

fn rejected<T>(dir: &TempDir, open: impl FnOnce(&Path) -> Result<T, OpenError>) -> OpenError {
    // fjall removes manifests that it has replaced.
    let data = || {
        let mut files = files(dir.path()).unwrap();
        files.retain(|path, _| {
            let name = path.file_name().unwrap().to_str().unwrap();
            name.strip_prefix('v').is_none_or(|rest| rest.parse::<u64>().is_err())
        });
        files
    };
    let before = data();
    let error = open(dir.path()).map(drop).unwrap_err();
    assert!(data() == before, "files have changed after: {error}");
    error
}

fn assert_unsupported(error: impl Into<io::Error>, cause: &str) {
    let error = error.into();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains(cause) && !error.to_string().contains("corrupt"), "{error}");
}

#[test]
fn older_release_accepts_state_or_snapshot_without_newer_data() {
    let follower = directory();
    let (_log, mut follower) = open::<1>(follower.path()).unwrap();
    let mut install = |dir: &TempDir| {
        let backup = openconsensus_fjall::Backup::open_with_codec(
            dir.path().join("snapshots/00000001-at-1.snapshot"),
            PostcardCodec,
        )
        .unwrap();
        let installed = block_on(follower.install_snapshot(backup.snapshot().unwrap()));
        assert_eq!(follower.reader().view().unwrap().last_applied().index, u64::from(installed.is_ok()));
        installed
    };
    for (command, cause) in [(FILLS_TABLE, "\"added\""), (RAISES_SCHEMA, "schema version 2")] {
        let dir = written(command);
        assert_unsupported(rejected(&dir, open::<1>), cause);
        assert_unsupported(install(&dir).unwrap_err(), cause);
        open::<2>(dir.path()).unwrap();
    }
    let dir = written(PLAIN);
    open::<1>(dir.path()).unwrap();
    install(&dir).unwrap();
}

#[test]
fn another_owner_codec_or_format_is_rejected() {
    let dir = written(PLAIN);
    for other in [Identity::new("test", 2), Identity::new("other", 1)] {
        let error = rejected(&dir, |dir| open_with(dir, &other, Release::<2>, PostcardCodec, &options(1)));
        assert_matches!(error, OpenError::WrongIdentity { .. }, "{error}");
    }
    assert_unsupported(
        rejected(&dir, |dir| openconsensus_fjall::open(dir, &identity(), Release::<2>)),
        "postcard",
    );
    let mut header = Vec::new();
    seal(&mut header, &[], |out| out.extend(b"openconsensus fjall state\x02\0\0\0anything"));
    fs::write(dir.path().join("state.fjall/header"), header).unwrap();
    assert_unsupported(rejected(&dir, open::<2>), "version 2");
    fs::write(dir.path().join("state.redb"), "").unwrap();
    assert_matches!(rejected(&dir, open::<2>), OpenError::Foreign { .. });
}

#[test]
fn another_codec_works_for_state_and_snapshots() {
    let [from, to] = [directory(), directory()];
    let open = |dir| open_with(dir, &identity(), Release::<2>, MessagePackCodec, &options(1)).unwrap().1;
    let mut leader = open(from.path());
    apply(&mut leader, [FILLS_TABLE]).unwrap();
    transfer(&mut leader, &mut open(to.path())).unwrap();
    assert_eq!(open(to.path()).reader().view().unwrap().get(ADDED, "k").unwrap().unwrap(), b"v");
}

#[test]
fn missing_directory_is_corruption_not_a_new_node() {
    for lost in [
        &["log"][..],
        &["state.fjall"],
        &["state.fjall/1"],
        &["state.fjall", "log"],
        &["state.fjall", "snapshots"],
    ] {
        let dir = written(PLAIN);
        lost.iter().for_each(|part| fs::remove_dir_all(dir.path().join(part)).unwrap());
        assert_matches!(rejected(&dir, open::<2>), OpenError::Damaged { .. }, "{lost:?}");
    }
}

#[test]
fn a_state_ahead_of_its_log_is_rejected() {
    let dir = written(PLAIN);
    apply(&mut open::<2>(dir.path()).unwrap().1, [PLAIN]).unwrap();
    assert_matches!(open::<2>(dir.path()), Err(OpenError::Damaged { .. }));
}

#[test]
fn a_lost_snapshot_is_built_again() {
    let dir = written(FILLS_TABLE);
    fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    block_on(open::<2>(dir.path()).unwrap().1.build_snapshot()).unwrap();
    assert_eq!(names(&dir.path().join("snapshots")), ["00000002-at-1.snapshot"]);
}

#[test]
fn the_directory_is_locked_until_the_last_view_is_dropped() {
    let dir = directory();
    let stores = open::<2>(dir.path()).unwrap();
    let view = stores.1.reader().view().unwrap();
    assert_matches!(open::<2>(dir.path()), Err(OpenError::Locked { .. }));
    drop(stores);
    assert_matches!(open::<2>(dir.path()), Err(OpenError::Locked { .. }));
    drop(view);
    open::<2>(dir.path()).unwrap();
}

#[test]
#[cfg(unix)]
fn files_are_accessible_only_to_owner() {
    use std::os::unix::fs::PermissionsExt;
    let dir = written(PLAIN);
    let mode = |path| fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["state.fjall", "state.fjall/1", "snapshots"].map(mode), [0o700; 3]);
    assert_eq!(["state.fjall/header", "snapshots/00000001-at-1.snapshot"].map(mode), [0o600; 2]);
}
