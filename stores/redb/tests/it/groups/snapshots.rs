//! Snapshots that are larger than one transaction, imports, and exchange with single nodes.

use std::io::ErrorKind;

use futures::future::join_all;
use futures::{TryStreamExt, stream};
use openconsensus::{AppliedState, LogId, Snapshot, snapshot_stream};
use openconsensus_redb::redb::{Database, ReadableDatabase, TableDefinition, TableHandle};
use openconsensus_redb::{BoxError, Transaction};

use super::*;
use crate::helpers::{apply, files_of, open_state, pairs};

/// A 3 MiB snapshot from a single-node store.
fn large_snapshot(dir: &TempDir) -> Snapshot<Kv> {
    let mut state = open_state(dir.path());
    apply(&mut state, (0..24).map(|key| put(format!("key {key}"), vec![key; 128 << 10])));
    block_on(state.build_snapshot()).unwrap();
    let Snapshot { meta, data } = block_on(state.current_snapshot()).unwrap().unwrap();
    let chunks: Vec<_> = block_on(data.try_collect()).unwrap();
    Snapshot { meta, data: snapshot_stream(stream::iter(chunks.into_iter().map(Ok))) }
}

fn has_staged_tables(disk: &Disk) -> bool {
    let database = Database::builder().create_with_backend(disk.with_space(None)).unwrap();
    database.begin_read().unwrap().list_tables().unwrap().any(|table| table.name().contains("staged"))
}

#[test]
fn multi_transaction_install_is_crash_atomic() {
    let (disk, [dir, source]) = (Disk::default(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let often = Options { state_sync_bytes_max: 2 << 20, state_sync_idle_ms: 1 << 40, ..Options::default() };
    let groups = open_on(&disk, &dir, &options().state(often));
    let (_, mut machine) = named(&groups, 1);
    disk.record();
    block_on(machine.install_snapshot(large_snapshot(&source))).unwrap();
    let points = disk.take_crash_points();
    assert!(
        points.iter().any(|point| has_staged_tables(&point.strict())),
        "no crash point is inside the install"
    );
    let mut seen = Vec::new();
    after_crashes(points.into_iter().skip(1).step_by(2).collect(), |groups, dir, disk| {
        let (_, mut machine) = block_on(groups.open(1, 1)).unwrap();
        let current = block_on(machine.current_snapshot()).unwrap().unwrap().meta.last.index;
        let reader = reader(groups, 1);
        assert_eq!([reader.len().unwrap(), reader.last_applied().unwrap().index], [current; 2]);
        assert!(!has_staged_tables(disk) && files_of(&dir.join("snapshots")).len() == 1);
        seen.push(current);
    });
    assert_eq!((seen.first(), seen.last()), (Some(&1), Some(&24)));
}

#[test]
fn truncated_install_leaves_no_trace() {
    let (disk, [dir, source]) = (Disk::default(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let groups = open_on(&disk, &dir, &options());
    let (_, mut machine) = named(&groups, 1);
    let Snapshot { meta, data } = large_snapshot(&source);
    let mut bytes = block_on(data.try_collect::<Vec<_>>()).unwrap().concat();
    bytes.pop();
    let data = snapshot_stream(stream::iter([Ok(bytes.into())]));
    assert_eq!(
        block_on(machine.install_snapshot(Snapshot { meta, data })).unwrap_err().kind(),
        ErrorKind::InvalidData
    );
    assert_eq!((name(&groups, 1).unwrap(), reader(&groups, 1).len().unwrap()), ("group 1".into(), 1));
    block_on(machine.build_snapshot()).unwrap();
    assert!(!has_staged_tables(&disk) && files_of(&dir.path().join("snapshots")).len() == 1);
}

#[test]
fn leftover_file_does_not_displace_the_next_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut machine) = named(&open(&dir).unwrap(), 1);
    std::fs::write(dir.path().join("snapshots/1/00000002-at-9.snapshot"), "never committed").unwrap();
    block_on(machine.build_snapshot()).unwrap();
    assert_eq!(block_on(machine.current_snapshot()).unwrap().unwrap().meta.last.index, 1);
}

#[test]
fn group_snapshots_are_isolated_and_install_on_a_single_node() {
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    let mut stores = [1, 11, 111, 2, 3, 4].map(|group| (group, named(&groups, group).1));
    assert!(
        block_on(join_all(stores.iter_mut().map(|(_, machine)| machine.build_snapshot())))
            .iter()
            .all(Result::is_ok)
    );
    let single_dir = tempfile::tempdir().unwrap();
    let mut single = open_state(single_dir.path());
    for (group, mut machine) in stores {
        block_on(single.install_snapshot(block_on(machine.current_snapshot()).unwrap().unwrap())).unwrap();
        assert_eq!(pairs(&single), [("name".into(), format!("group {group}").into())]);
    }
}

#[test]
fn import_is_atomic_and_requires_an_empty_state() {
    fn fill(tables: &Transaction<'_>) -> Result<(), BoxError> {
        let name = format!("imported {}", tables.group().unwrap());
        tables.open_table(TableDefinition::<&str, &[u8]>::new("kv"))?.insert("name", name.as_bytes())?;
        Ok(())
    }
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let groups = open_on(&disk, &dir, &options());
    let (_, mut machine) = block_on(groups.open(1, 1)).unwrap();
    let applied = AppliedState { last_applied: LogId::new(2, 9), ..AppliedState::default() };
    let halfway = |tables: &Transaction<'_>| fill(tables).and(Err("halfway".into()));
    assert!(block_on(machine.import(applied.clone(), Vec::new(), halfway)).is_err());
    assert!(block_on(machine.import(AppliedState::default(), Vec::new(), fill)).is_err());
    assert_eq!(name(&groups, 1), None);
    disk.record();
    block_on(machine.import(applied.clone(), Vec::new(), fill)).unwrap();
    assert_eq!(
        block_on(machine.import(applied, Vec::new(), fill)).unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
    let mut seen = Vec::new();
    after_crashes(disk.take_crash_points(), |groups, _, _| {
        let current = block_on(block_on(groups.open(1, 1)).unwrap().1.current_snapshot()).unwrap();
        seen.push((name(groups, 1), current.map(|snapshot| snapshot.meta.last.index)));
    });
    seen.sort();
    seen.dedup();
    assert_eq!(seen, [(None, None), (Some("imported 1".into()), Some(9))]);
}
