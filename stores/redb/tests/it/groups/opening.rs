//! Opening `RedbGroups`: golden data is accepted, and inconsistent data is rejected unchanged.

use std::fs;

use openconsensus::{DeploymentId, EntryCodec, HardState, MessagePackCodec, PostcardCodec};
use openconsensus_redb::Identity;
use openconsensus_redb::redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

use super::*;
use crate::helpers::{copy_of, files_of};

const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("openconsensus.meta");

#[track_caller]
fn assert_rejected<T>(dir: &TempDir, cause: &str, open: impl FnOnce(&Path) -> Result<T, OpenError>) {
    let before = files_of(dir.path());
    let error = open(dir.path()).err().expect("it is rejected").to_string();
    assert!(error.contains(cause), "{error}");
    assert!(files_of(dir.path()) == before, "a file changed: {error}");
}

/// A copy of `dir` in which `name` is taken from `other`, or is missing.
fn mixed(dir: &TempDir, name: &str, other: Option<&TempDir>) -> TempDir {
    let copy = copy_of(dir.path());
    let path = copy.path().join(name);
    fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
    if let Some(other) = other.map(|other| copy_of(other.path())) {
        fs::rename(other.path().join(name), path).unwrap();
    }
    copy
}

#[test]
fn rejects_missing_or_stale_log_or_database() {
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    let empty = copy_of(dir.path());
    let mut stores = named(&groups, 7);
    let older = copy_of(dir.path());
    block_on(write(&mut stores, [put("a", "1")])).unwrap();
    let snapshot = block_on(stores.1.build_snapshot()).unwrap();
    block_on(stores.0.purge(snapshot.last)).unwrap();
    block_on(write(&mut stores, [put("b", "2")])).unwrap();
    drop((stores, groups));
    for (name, other, cause) in [
        ("log", None, "the log is missing"),
        ("groups.redb", None, "the file is missing"),
        ("log", Some(&empty), "in group 7, it ends at"),
        ("log", Some(&older), "in group 7, it ends at"),
        ("groups.redb", Some(&empty), "it lacks group 7"),
        ("groups.redb", Some(&older), "the log is purged"),
    ] {
        assert_rejected(&mixed(&dir, name, other), cause, |dir| open(dir));
    }
    // Missing snapshots are harmless, because the state contains all their data.
    assert_eq!(name(&open(mixed(&dir, "snapshots", None).path()).unwrap(), 7).unwrap(), "group 7");
}

#[test]
fn rejects_another_owner_codec_version_or_kind() {
    let [dir, single] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let groups = open(&dir).unwrap();
    named(&groups, 7);
    assert_rejected(&dir, "is in use", |dir| open(dir));
    drop(groups);
    let (host, options) = (Identity::new("test", 2), options());
    assert_rejected(&dir, "belongs to node 1", |dir| {
        RedbGroups::open(dir, &host, KvApplication, PostcardCodec)
    });
    assert_rejected(&dir, "codec", |dir| {
        RedbGroups::open_with(dir, &identity(), KvApplication, MessagePackCodec, &options)
    });
    let open_single = |dir: &Path| {
        openconsensus_redb::StoresBuilder::with_codec(dir, &identity(), PostcardCodec)
            .wal(small_wal())
            .open(KvApplication)
    };
    assert_rejected(&dir, "`RedbGroups` opens", open_single);
    open_single(single.path()).unwrap();
    assert_rejected(&single, "a single node", |dir| open(dir));
    let mut marker = single.path().join("state.redb");
    for (name, store) in [("state.fjall", "fjall"), ("snapshot-store", "snapshot-store")] {
        let renamed = single.path().join(name);
        fs::rename(std::mem::replace(&mut marker, renamed.clone()), renamed).unwrap();
        let cause = format!("`openconsensus-{store}` opens");
        assert_rejected(&single, &cause, |dir| open(dir));
        assert_rejected(&single, &cause, open_single);
    }
    let database = Database::open(dir.path().join("groups.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(META).unwrap().insert("format", &b"openconsensus groups\x05\0\0\0"[..]).unwrap();
    transaction.commit().unwrap();
    drop(database);
    assert_rejected(&dir, "version 5", |dir| open(dir));
}

/// Writes the data of `golden/groups.tar.gz`, which has one directory for each format version.
fn write_golden<K: EntryCodec<Kv>>(dir: &Path, codec: K) {
    block_on(async {
        let groups = RedbGroups::open_with(dir, &identity(), KvApplication, codec, &options()).unwrap();
        groups.set_deployment(DeploymentId::new(5)).await.unwrap();
        groups.open(7, 1).await.unwrap();
        groups.remove(7).await.unwrap();
        let (mut log, mut machine) = groups.open(7, 1001).await.unwrap();
        log.save_hard_state(HardState { term: 1, voted_for: Some(2), ..HardState::default() }).await.unwrap();
        for key in ["in the snapshot", "after it"] {
            let batch = batch_after(&machine.applied_state().await.unwrap(), [put(key, "value")]);
            log.append(batch.entries().clone(), 0).await.unwrap();
            machine.apply(batch).await.unwrap();
            if key == "in the snapshot" {
                machine.build_snapshot().await.unwrap();
            }
        }
    });
}

/// The table names and the records, except the random one.
fn layout(dir: &Path) -> (Vec<String>, Vec<(String, Vec<u8>)>) {
    let database = Database::open(dir.join("groups.redb")).unwrap();
    let transaction = database.begin_read().unwrap();
    let tables = transaction.list_tables().unwrap().map(|table| table.name().into()).collect();
    let meta = transaction.open_table(META).unwrap();
    let records = meta
        .iter()
        .unwrap()
        .map(Result::unwrap)
        .map(|(key, value)| (key.value().into(), value.value().into()));
    (tables, records.filter(|(key, _)| key != "host").collect())
}

fn assert_golden<K: EntryCodec<Kv>>(golden: &Path, codec: impl Fn() -> K) {
    let fresh = tempfile::tempdir().unwrap();
    write_golden(fresh.path(), codec());
    if let Some(record) = std::env::var_os("RECORD_GROUPS") {
        write_golden(&Path::new(&record).join(golden.file_name().unwrap()), codec());
        return;
    }
    let groups = RedbGroups::open_with(golden, &identity(), KvApplication, codec(), &options()).unwrap();
    assert_eq!(
        (block_on(groups.load()).unwrap(), groups.deployment()),
        (vec![(7, 1001)], DeploymentId::new(5))
    );
    assert!(!groups.invited(7, 1) && !groups.store_id().is_none());
    let (mut log, mut machine) = block_on(groups.open(7, 1001)).unwrap();
    assert_eq!(block_on(log.load()).unwrap().hard_state.voted_for, Some(2));
    assert_eq!(block_on(machine.current_snapshot()).unwrap().unwrap().meta.last.index, 1);
    let pairs = KvReader::from(machine.reader()).scan(.., usize::MAX).unwrap();
    assert_eq!(pairs, ["after it", "in the snapshot"].map(|key| (key.into(), b"value".into())));
    drop((log, machine, groups));
    let (tables, records) = layout(golden);
    assert_eq!(tables, ["7/kv", "7/openconsensus.sessions", "openconsensus.meta"]);
    assert_eq!(layout(fresh.path()), (tables, records), "the stored bytes changed");
}

/// `RECORD_GROUPS=dir` writes the content of the archive to `dir` instead.
#[test]
fn golden_data_opens_and_matches_fresh_data() {
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/groups.tar.gz");
    assert!(
        std::process::Command::new("tar")
            .args(["-xzf", archive])
            .current_dir(&dir)
            .status()
            .unwrap()
            .success()
    );
    assert_golden(&dir.path().join("3"), || PostcardCodec);
    assert_golden(&dir.path().join("4"), || MessagePackCodec);
}

#[test]
fn record_with_application_data_has_its_golden_bytes() {
    const VERSION_2: &[u8] = b"\x99\xfd\x46\xf6\x02\x04\x61\x63\x6d\x65\x01\x02\xe9\x07\x00\x01\x01\x01";
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    block_on(groups.open(7, 1)).unwrap();
    block_on(groups.remove(7)).unwrap();
    block_on(groups.open_with_data(7, 1001, b"acme")).unwrap();
    drop(groups);
    assert!(layout(dir.path()).1.contains(&("7/nodes".into(), VERSION_2.into())), "the stored bytes changed");
    let groups = open(&dir).unwrap();
    assert_eq!((groups.application_data(7), groups.was_removed(7, 1)), (b"acme".into(), true));
}

#[test]
fn crash_recovery_needs_no_full_repair() {
    use openconsensus_redb::redb::{Builder, RepairSession};
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let groups = open_on(&disk, &dir, &options());
    drop(named(&groups, 1));
    disk.record();
    drop(named(&groups, 2));
    block_on(groups.remove(1)).unwrap();
    let points = disk.take_crash_points();
    assert!(!points.is_empty());
    for point in points {
        // redb calls this before it scans.
        let opened =
            Builder::new().set_repair_callback(RepairSession::abort).create_with_backend(point.strict());
        opened.expect("no full repair");
    }
}
