//! Restore and recovery on each kind of store, without a running node.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, LogTime, Membership, MessagePackCodec, Payload, RaftStateMachine,
    Snapshot, snapshot_stream,
};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_service::repair::{BackupFile, Inspection, OldNodes, Survey, Target, recover, restore};
use openconsensus_service::store::{
    Fjall, Identity, OpenError, Opened, Queryable, Redb, StoreOptions, has_supplied_store,
};
use openconsensus_service::unstable::backup_stream;
use openconsensus_service::{BoxError, Error, InMemory, Profile, Program, Store};
use openconsensus_snapshot_store::{SnapshotStateMachine, StateReader};
use openconsensus_wal::WalLog;

use super::{assert_refused, image};
use crate::common::{Counters, add};

pub(super) type Types = openconsensus_snapshot_store::Types<Counters>;

const PROFILE: Profile = <Counters as Program>::PROFILE;
const ADDRESS: &str = "127.0.0.1:7001";

/// A store that implements only the required items.
#[derive(Debug)]
struct Custom;

impl Store for Custom {
    type Types = Types;
    type Codec = MessagePackCodec;
    type Log = WalLog<Types, MessagePackCodec>;
    type StateMachine = SnapshotStateMachine<Counters>;
    type Reader = StateReader<Counters>;

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, options: &StoreOptions) -> Result<Opened<Self>, Error> {
        InMemory::<Counters>::default().open(dir, identity, options)
    }
}

/// Keeps the last amount of each name in a table.
#[derive(Clone, Debug, Default)]
struct Amounts;

const REDB_TABLE: TableDefinition<'_, &str, i64> = TableDefinition::new("amounts");
const FJALL_TABLE: openconsensus_fjall::Table = openconsensus_fjall::Table::new("amounts");

impl openconsensus_redb::Application<Types> for Amounts {
    fn tables(&self) -> Vec<openconsensus_redb::StateTable> {
        vec![openconsensus_redb::StateTable::new(REDB_TABLE)]
    }

    fn apply(
        &self,
        transaction: &openconsensus_redb::Transaction<'_>,
        batch: &ApplyBatch<Types>,
    ) -> Result<Vec<i64>, BoxError> {
        let mut table = transaction.open_table(REDB_TABLE)?;
        batch
            .commands()
            .map(|(_, add)| Ok(table.insert(add.name.as_str(), add.amount).map(|_| add.amount)?))
            .collect()
    }
}

impl openconsensus_fjall::Application<Types> for Amounts {
    fn tables(&self) -> Vec<openconsensus_fjall::Table> {
        vec![FJALL_TABLE]
    }

    fn apply(
        &self,
        transaction: &mut openconsensus_fjall::Transaction<'_>,
        batch: &ApplyBatch<Types>,
    ) -> Result<Vec<i64>, BoxError> {
        let mut responses = Vec::new();
        for (_, add) in batch.commands() {
            transaction.insert(FJALL_TABLE, &add.name, add.amount.to_le_bytes())?;
            responses.push(add.amount);
        }
        Ok(responses)
    }
}

pub(super) fn target(dir: &Path) -> Target {
    let mut target = Target::new(dir, ADDRESS);
    target.store_options.segment_bytes = Some(1 << 20);
    target
}

pub(super) fn open<S: Store>(store: &S, dir: &Path, id: u64) -> Opened<S> {
    store.open(dir, &Identity::new("test", id), &target(dir).store_options).unwrap()
}

/// A snapshot in which `n` is 7.
async fn snapshot<S: Store<Types = Types>>(store: &S) -> Snapshot<Types> {
    let dir = tempfile::tempdir().unwrap();
    let (_log, mut state, _) = open(store, dir.path(), 1);
    let membership = Payload::Membership(Membership::of_voters([(1, ADDRESS.to_owned())].into()));
    let entry =
        |(index, payload)| Entry { log_id: LogId { term: 1, index }, time: LogTime::default(), payload };
    let entries: Vec<Entry<Types>> =
        (1..).zip([membership, Payload::Command(add("n", 7))]).map(entry).collect();
    state.apply(ApplyBatch::new(&AppliedState::default(), entries.into())).await.unwrap();
    state.build_snapshot().await.unwrap();
    let Snapshot { meta, data } = state.current_snapshot().await.unwrap().unwrap();
    let parts: Vec<_> = data.collect().await;
    Snapshot { meta, data: snapshot_stream(stream::iter(parts)) }
}

async fn backup_bytes(snapshot: Snapshot<Types>) -> Vec<u8> {
    let parts: Vec<Bytes> =
        backup_stream(&PROFILE, "test", snapshot).await.unwrap().try_collect().await.unwrap();
    parts.concat()
}

/// In parts of one byte, a stream is not recognized as that of a supplied store.
pub(super) async fn in_envelope(Snapshot { meta, data }: Snapshot<Types>) -> Vec<u8> {
    let single = data.flat_map(|part| stream::iter(part.unwrap()).map(|byte| Ok(Bytes::from(vec![byte]))));
    let bytes = backup_bytes(Snapshot { meta, data: snapshot_stream(single) }).await;
    assert!(bytes.starts_with(b"OCBACKUP"));
    bytes
}

/// Restores `bytes` as node 5, in `root/restored`.
async fn restore_bytes<S: Store>(store: &S, root: &Path, bytes: &[u8]) -> Result<PathBuf, Error> {
    let (file, dir) = (root.join("backup"), root.join("restored"));
    fs::write(&file, bytes).unwrap();
    restore(store, &BackupFile::open(&file, &PROFILE)?, Some(5), &target(&dir)).await?;
    Ok(dir)
}

/// Recovers into `new`, and returns the chosen directory.
async fn recover_from<S: Store>(store: &S, dirs: &[PathBuf], new: &Path) -> Result<PathBuf, Error> {
    let before: Vec<_> = dirs.iter().map(|dir| image(dir)).collect();
    let survey = Survey::take(store, dirs, &target(new)).await?;
    assert!(!new.exists(), "the survey left a copy");
    let survivor = survey.choose()?.unwrap().survivor;
    assert_eq!(recover(store, survivor, OldNodes::Fence, &target(new)).await?.id, 5);
    assert!(dirs.iter().map(|dir| image(dir)).eq(before), "a survivor changed");
    Ok(survivor.dir.clone())
}

#[tokio::test]
async fn custom_store_is_restored_and_recovered_with_the_defaults() {
    let root = tempfile::tempdir().unwrap();
    let bytes = in_envelope(snapshot(&Custom).await).await;
    let restored = restore_bytes(&Custom, root.path(), &bytes).await.unwrap();

    let [empty, new, unused] = ["empty", "new", "unused"].map(|name| root.path().join(name));
    fs::create_dir(&empty).unwrap();
    for name in ["own", "reserve", "fenced"] {
        fs::write(restored.join(name), name).unwrap();
    }
    let dirs = [empty, restored.clone()];
    let running = open(&Custom, &restored, 5);
    assert_refused(recover_from(&Custom, &dirs, &new).await, "is in use");
    drop(running);
    assert_eq!(recover_from(&Custom, &dirs, &new).await.unwrap(), restored);
    assert_eq!(["own", "reserve", "fenced"].map(|name| new.join(name).exists()), [true, false, false]);
    let (_log, _state, reader) = open(&Custom, &new, 5);
    assert_eq!(InMemory::<Counters>::read(&reader, |state| state.0["n"]).unwrap().0, 7);

    fs::remove_dir_all(restored.join("log")).unwrap();
    assert_refused(recover_from(&Custom, &dirs, &unused).await, "cannot be opened without its log");
    assert!(!unused.exists());
}

#[tokio::test]
async fn released_backup_of_a_custom_store_is_restored() {
    if let Some(file) = std::env::var_os("RECORD_ENVELOPE") {
        return fs::write(file, in_envelope(snapshot(&Custom).await).await).unwrap();
    }
    for release in ["df0c0f0", "c7a456d", "4aa9991", "5a74f3f", "d9c9af3", "207718a", "0fd09305"] {
        let file = format!("{}/tests/golden/envelope-{release}.backup", env!("CARGO_MANIFEST_DIR"));
        let bytes = fs::read(file).unwrap();
        let root = tempfile::tempdir().unwrap();
        let restored = restore_bytes(&Custom, root.path(), &bytes).await.unwrap();
        let (_log, _state, reader) = open(&Custom, &restored, 5);
        assert_eq!(reader.read(Counters::clone).unwrap(), Counters([("n".into(), 7)].into()), "{release}");
    }
}

#[tokio::test]
async fn envelope_matches_its_golden_file_and_detects_every_change() {
    const GOLDEN: &[u8] = include_bytes!("../../golden/envelope-v1.backup");
    let mut meta = snapshot(&Custom).await.meta;
    meta.size_bytes = Some(5);
    let bytes =
        backup_bytes(Snapshot { meta, data: snapshot_stream(stream::iter([Ok("state".into())])) }).await;
    assert_eq!(bytes, GOLDEN);

    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("backup");
    let open = |bytes: &[u8], program| {
        fs::write(&file, bytes).unwrap();
        BackupFile::<Custom>::open(&file, program)
    };
    let info = open(GOLDEN, &PROFILE).unwrap().info().clone();
    assert_eq!(
        (&*info.cluster, info.last, &info.members[..]),
        ("test", LogId { term: 1, index: 2 }, &[1][..])
    );
    assert_refused(
        open(GOLDEN, &const { Profile::new("other", "1") }),
        "a backup of the program \"counters\"",
    );
    for position in 0..GOLDEN.len() {
        let mut flipped = GOLDEN.to_vec();
        flipped[position] ^= 1;
        assert_refused(open(&flipped, &PROFILE), "is not a valid backup");
        assert_refused(open(&GOLDEN[..position], &PROFILE), "is not a valid backup");
    }
}

#[tokio::test]
async fn backup_without_a_cluster_name_is_invalid() {
    let meta = snapshot(&InMemory::<Counters>::default()).await.meta;
    let snapshot = Snapshot { meta, data: snapshot_stream(stream::iter([Ok("state".into())])) };
    let parts: Vec<Bytes> = backup_stream(&PROFILE, "", snapshot).await.unwrap().try_collect().await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, parts.concat()).unwrap();
    assert_refused(
        BackupFile::<Custom>::open(file.path(), &PROFILE),
        "not a valid backup: it names no cluster",
    );
}

#[tokio::test]
async fn backup_of_another_program_is_not_restored() {
    let root = tempfile::tempdir().unwrap();
    let tables = Redb::<Types, Amounts>::default();
    let [of_tables, of_memory] =
        [backup_bytes(snapshot(&tables).await).await, backup_bytes(snapshot(&Custom).await).await];
    assert_refused(restore_bytes(&Custom, root.path(), &of_tables).await, "restoring the backup");
    assert_refused(restore_bytes(&tables, root.path(), &of_memory).await, "restoring the backup");
    assert!(!root.path().join("restored").exists());
}

/// Restores a backup, and recovers from the result with and without its log.
async fn check_store<S: Queryable<Types = Types>>(store: S, amount: impl Fn(&S::View) -> i64) {
    let root = tempfile::tempdir().unwrap();
    let restored =
        restore_bytes(&store, root.path(), &backup_bytes(snapshot(&store).await).await).await.unwrap();
    let dirs = [restored.clone()];
    let [with_log, without_log] = ["with-log", "without-log"].map(|name| root.path().join(name));
    let running = open(&store, &restored, 5);
    assert_refused(Survey::take(&store, &dirs, &target(&with_log)).await, "is in use");
    drop(running);
    recover_from(&store, &dirs, &with_log).await.unwrap();

    fs::remove_dir_all(restored.join("log")).unwrap();
    let survey = Survey::take(&store, &dirs, &target(&without_log)).await.unwrap();
    assert!(
        matches!(survey.inspections(), [Inspection::Usable(one)] if one.log_lost.is_some()),
        "{survey:?}"
    );
    recover_from(&store, &dirs, &without_log).await.unwrap();
    for dir in [with_log, without_log] {
        assert!(fs::read_to_string(dir.join("node-id")).unwrap().contains("id 5\n"));
        let (_log, _state, reader) = open(&store, &dir, 5);
        assert_eq!(S::read(&reader, &amount).unwrap(), (7, 2));
    }
}

/// The survivor may have the latest writes, so recovery must stop instead of skipping it.
#[tokio::test]
async fn survivor_of_another_store_without_its_log_is_not_skipped() {
    let (root, old) = (tempfile::tempdir().unwrap(), InMemory::<Counters>::default());
    let dirs = [restore_bytes(&old, root.path(), &backup_bytes(snapshot(&old).await).await).await.unwrap()];
    fs::remove_dir_all(dirs[0].join("log")).unwrap();
    let new = Redb::<Types, Amounts>::default();
    // `Outgrown` inspects by opening a copy, and skips a survivor whose state is corrupt.
    let opened = new.open_without_log(&dirs[0], &Identity::new("test", 5), &StoreOptions::default());
    assert!(matches!(opened, Err(OpenError::Foreign { .. })));
    let survey = Survey::take(&new, &dirs, &target(&root.path().join("new"))).await;
    assert_refused(survey, "snapshot-store");
}

#[tokio::test]
async fn redb_is_restored_and_recovered() {
    check_store(Redb::<Types, Amounts>::default(), |view| {
        view.open_table(REDB_TABLE).unwrap().get("n").unwrap().unwrap().value()
    })
    .await;
}

#[tokio::test]
async fn fjall_is_restored_and_recovered() {
    check_store(Fjall::<Types, Amounts>::default(), |view| {
        i64::from_le_bytes(*view.get(FJALL_TABLE, "n").unwrap().unwrap().first_chunk().unwrap())
    })
    .await;
}
