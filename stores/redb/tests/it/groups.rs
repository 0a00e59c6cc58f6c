//! Tests of `RedbGroups`, and their helpers. `conformance` and `rollback` test it too.

mod conformance;
mod failures;
mod full_disk;
mod hosts;
mod opening;
mod registry;
mod snapshots;

use std::io;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{Groups, PostcardCodec, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{GroupStateMachine, GroupsOptions, OpenError, Options, RedbGroups};
use openconsensus_wal::WalLog;
use tempfile::TempDir;

use crate::disk::{CrashPoint, Disk};
use crate::helpers::{batch_after, identity, put, small_wal};

type Stores = (WalLog<Kv, PostcardCodec>, GroupStateMachine<Kv>);

/// Options without timer-driven fsyncs.
pub(crate) fn options() -> GroupsOptions {
    GroupsOptions::default()
        .wal(small_wal())
        .state(Options { state_sync_idle_ms: 1 << 40, ..Options::default() })
}

fn open(dir: impl AsRef<Path>) -> Result<RedbGroups<Kv, PostcardCodec>, OpenError> {
    RedbGroups::open_with(dir, &identity(), KvApplication, PostcardCodec, &options())
}

/// Opens a store whose database is on a simulated disk, and whose other files are part of that disk's crash
/// points.
fn open_on(disk: &Disk, dir: &TempDir, options: &GroupsOptions) -> RedbGroups<Kv, PostcardCodec> {
    disk.watch(dir.path());
    RedbGroups::open_on(dir, disk.clone(), &identity(), KvApplication, PostcardCodec, options).unwrap()
}

/// Reopens each crash point twice: with none of the unsynced writes, and with a random subset.
fn after_crashes(
    points: Vec<CrashPoint>,
    mut check: impl FnMut(&RedbGroups<Kv, PostcardCodec>, &Path, &Disk),
) {
    let mut random = fastrand::Rng::with_seed(1);
    for point in points {
        for disk in [point.strict(), point.torn(&mut random)] {
            let dir = tempfile::tempdir().unwrap();
            point.write_files(dir.path());
            check(&open_on(&disk, &dir, &options()), dir.path(), &disk);
        }
    }
}

/// Appends and applies commands.
pub(crate) async fn write(
    (log, machine): &mut Stores,
    commands: impl IntoIterator<Item = Command>,
) -> io::Result<Vec<Response>> {
    let batch = batch_after(&machine.applied_state().await?, commands);
    log.append(batch.entries().clone(), 0).await?;
    machine.apply(batch).await
}

/// Creates a group in which the key `name` has the value `group N`, and builds a snapshot.
fn named(groups: &RedbGroups<Kv, PostcardCodec>, group: u64) -> Stores {
    let mut stores = block_on(groups.open(group, 1)).unwrap();
    block_on(write(&mut stores, [put("name", format!("group {group}"))])).unwrap();
    block_on(stores.1.build_snapshot()).unwrap();
    stores
}

fn reader(groups: &RedbGroups<Kv, PostcardCodec>, group: u64) -> KvReader {
    groups.reader(group).expect("the group exists").into()
}

fn name(groups: &RedbGroups<Kv, PostcardCodec>, group: u64) -> Option<String> {
    reader(groups, group).get("name").unwrap().map(|name| String::from_utf8(name).unwrap())
}
