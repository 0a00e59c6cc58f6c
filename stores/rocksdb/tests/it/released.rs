//! What 0.1.7 has written opens, and programs for it and for 0.1.8 compile.

use std::collections::BTreeMap;
use std::iter::FusedIterator;
use std::time::Duration;

use openconsensus::{Config, Raft, TokioRuntime};
use openconsensus_rocksdb::{Cursor, Db, Rows, StateView, open};
use openconsensus_tests::MemNetwork;
use rocksdb::{
    ColumnFamily, DBIteratorWithThreadMode, DBPinnableSlice, DBRawIteratorWithThreadMode, DBWithThreadMode,
    Error, ReadOptions, SingleThreaded, SnapshotWithThreadMode, WriteBatchWithTransaction,
};

use crate::*;

const PATIENCE: Duration = Duration::from_mins(1);
/// Each directory has the commands `0..WRITES`.
const WRITES: u64 = 100;

/// The application that wrote `golden/d9c9af3.tar.xz`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Golden;

impl TypeConfig for Golden {
    type Command = u64; // the number of a row
    type Response = u64; // how many commands have been applied
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &u64) -> u64 {
        8
    }
}

impl Application<Self> for Golden {
    fn column_families(&self) -> Vec<(String, Options)> {
        let mut rows = Options::default();
        rows.set_enable_blob_files(true);
        rows.set_min_blob_size(100);
        vec![("rows".into(), rows), ("marks".into(), App::default().options)]
    }

    fn apply(&self, db: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let [rows, marks] = [db.cf("rows")?, db.cf("marks")?];
        let execute = |(_, &number): (_, &u64)| {
            db.put_cf(rows, row(number).0, row(number).1)?;
            if number % 10 == 9 {
                db.delete_range_cf(rows, row(number - 3).0, row(number - 1).0)?;
            }
            db.merge_cf(marks, "applied", "+")?;
            Ok(db.get_cf(marks, "applied")?.ok_or("no marks")?.len() as u64)
        };
        batch.commands().map(execute).collect()
    }
}

fn row(number: u64) -> (Box<[u8]>, Box<[u8]>) {
    let key = format!("{number:03}").into_bytes();
    (key.clone().into(), key.repeat(number as usize).into())
}

/// Each has a checkpoint, a purged log and later entries. In `killed`, only the log has those.
#[tokio::test]
async fn the_directories_of_a_stopped_and_a_killed_node_open_and_bring_up_a_new_node() {
    let root = temp();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/d9c9af3.tar.xz");
    assert!(
        std::process::Command::new("tar")
            .args(["-xf", archive])
            .current_dir(&root)
            .status()
            .unwrap()
            .success()
    );
    for name in ["clean", "killed"] {
        let network = MemNetwork::new(1);
        let new = temp();
        let mut nodes = Vec::new();
        for (id, dir) in [(1, root.path().join(name)), (2, new.path().into())] {
            let (log, state) = open(dir, &Identity::new("golden", id), Golden).unwrap();
            let reader = state.reader();
            let raft =
                Raft::start(id, Config::default(), TokioRuntime, network.node(id), log, state).await.unwrap();
            network.connect_receiver(id, Arc::new(raft.clone()));
            nodes.push((raft, reader));
        }
        let leader = &nodes[0].0;
        leader.wait(PATIENCE).leader_is(1).await.unwrap();
        assert_eq!(leader.session().write(&WRITES).await.unwrap(), WRITES + 1);
        leader.add_learner(2, "2".into(), Some(PATIENCE)).await.unwrap();
        let expected: BTreeMap<_, _> =
            (0..=WRITES).filter(|number| !matches!(number % 10, 6 | 7)).map(row).collect();
        for (raft, reader) in &nodes {
            raft.read().await.unwrap();
            let rows = reader.read(|db| {
                Ok(db.iterator_cf(db.cf("rows")?, IteratorMode::Start).collect::<Result<_, _>>()?)
            });
            assert!(expected == rows.unwrap(), "{name}");
        }
        assert!(leader.compare_replicas(PATIENCE).await.unwrap().is_consistent());
        for (raft, _) in nodes {
            raft.shutdown().await;
        }
    }
}

fn is_send<T: Send>(_: &T) {}

fn is_shared<T: Send + Sync>(_: &T) {}

/// Compiles only if `Transaction` is covariant.
fn with_one_lifetime<'a>(db: &'a Transaction<'_>) -> &'a Transaction<'a> {
    db
}

/// Calls the methods of RocksDB's transaction, with their types.
fn use_transaction(db: &Transaction<'_>, cf: &ColumnFamily) -> Result<(), Error> {
    is_send(with_one_lifetime(db));
    let mut writes = WriteBatchWithTransaction::<true>::default();
    writes.put("a", "");
    writes.merge("a", "1");
    writes.put_cf(cf, "a", "2");
    writes.delete_cf(cf, "b");
    db.rebuild_from_writebatch(&writes)?;

    let options = &ReadOptions::default();
    let values: [Result<Option<Vec<u8>>, Error>; 12] = [
        db.get("a"),
        db.get_cf(cf, "a"),
        db.get_opt("a", options),
        db.get_cf_opt(cf, "a", options),
        db.get_for_update("a", true),
        db.get_for_update_cf(cf, "a", true),
        db.get_for_update_opt("a", true, options),
        db.get_for_update_cf_opt(cf, "a", true, options),
        db.multi_get(["a"]).remove(0),
        db.multi_get_cf([(cf, "a")]).remove(0),
        db.multi_get_opt(["a"], options).remove(0),
        db.multi_get_cf_opt([(&cf, "a")], options).remove(0),
    ];
    assert_eq!(values.map(|value| value.unwrap().unwrap()).concat(), b"12".repeat(6));
    let pinned: [Result<Option<DBPinnableSlice<'_>>, Error>; 8] = [
        db.get_pinned("a"),
        db.get_pinned_cf(cf, "a"),
        db.get_pinned_opt("a", options),
        db.get_pinned_cf_opt(cf, "a", options),
        db.get_pinned_for_update("a", true),
        db.get_pinned_for_update_cf(cf, "a", true),
        db.get_pinned_for_update_opt("a", true, options),
        db.get_pinned_for_update_cf_opt(cf, "a", true, options),
    ];
    assert_eq!(pinned.map(|value| value.unwrap().unwrap().to_vec()).concat(), b"12".repeat(4));

    let start = IteratorMode::Start;
    let iterators = [
        db.iterator(start),
        db.iterator_cf(cf, start),
        db.full_iterator(start),
        db.full_iterator_cf(cf, start),
        db.iterator_opt(start, ReadOptions::default()),
        db.iterator_cf_opt(cf, ReadOptions::default(), start),
    ];
    is_shared(&iterators);
    let first = |mut rows| {
        let mut cursor = db.raw_iterator();
        std::mem::swap(&mut cursor, &mut rows);
        cursor.value().unwrap().to_vec()
    };
    assert_eq!(iterators.map(Into::into).map(first).concat(), b"12".repeat(3));
    let mut rows = db.iterator(start);
    assert_eq!(rows.by_ref().count(), 1);
    rows.set_mode(IteratorMode::End);
    assert_eq!(rows.count(), 1);
    Ok(())
}

fn use_view(db: &StateView<'_, Types>) -> Result<String, BoxError> {
    let snapshot: &SnapshotWithThreadMode<'_, Db> = db;
    let _: DBRawIteratorWithThreadMode<'_, Db> = db.raw_iterator();
    let rows: DBIteratorWithThreadMode<'_, Db> = db.iterator_cf(db.cf("marks")?, IteratorMode::Start);
    list(snapshot.iterator(IteratorMode::Start).chain(rows))
}

#[test]
fn the_methods_of_rocksdbs_transaction_and_snapshot_work() {
    let app =
        App::default().running(|db, _| Ok(use_transaction(db, db.cf("marks")?).map(|()| String::new())?));
    let (_dir, machine) = app.filled([Command::Run(0)]);
    assert_eq!(machine.reader().read(use_view).unwrap(), "a=1 a=2 ");
}

type Row = Result<(Box<[u8]>, Box<[u8]>), Error>;

/// Names the iterators of 0.1.8, and calls their methods with their types.
fn use_iterators<'b, 'a>(db: &'b Transaction<'a>, cf: &ColumnFamily) -> Result<(), Error> {
    fn is_fused(_: &(impl FusedIterator<Item = Row> + Debug)) {}
    fn is_debug(_: &impl Debug) {}

    db.put("a", "1")?;
    let mut rows: Rows<'b, 'a> = db.iterator(IteratorMode::Start);
    is_fused(&rows);
    db.put("b", "2")?;
    rows.refresh(IteratorMode::End)?;
    let cursors: [Cursor<'b, 'a>; 5] = [
        rows.into(),
        db.raw_iterator(),
        db.raw_iterator_cf(cf),
        db.raw_iterator_opt(ReadOptions::default()),
        db.raw_iterator_cf_opt(cf, ReadOptions::default()),
    ];
    is_shared(&cursors);
    is_debug(&cursors);
    let [mut cursor, ..] = cursors;
    cursor.refresh()?;
    cursor.seek_to_first();
    cursor.next();
    assert_eq!(cursor.key(), Some(&b"b"[..]));
    cursor.seek_to_last();
    cursor.prev();
    assert_eq!(cursor.value(), Some(&b"1"[..]));
    cursor.seek("b");
    assert!(cursor.valid() && cursor.timestamp().is_some_and(<[u8]>::is_empty));
    cursor.seek_for_prev("aa");
    assert_eq!(cursor.item(), Some((&b"a"[..], &b"1"[..])));
    cursor.status()
}

#[test]
fn the_additions_of_0_1_8_work() {
    let _: fn(&Db) -> &DBWithThreadMode<SingleThreaded> = |db| db;
    // `Golden` relies on the default.
    let _: fn(&Golden, &StateView<'_, Golden>) -> Result<(), BoxError> = Application::on_load;

    let app = App::default().running(|db, _| Ok(use_iterators(db, db.cf("marks")?).map(|()| String::new())?));
    let (_dir, machine) = app.filled([Command::Run(0)]);
    let reader = machine.reader();
    let compacted: io::Result<()> = reader.compact_range("default", Some(b"a"), None);
    compacted.unwrap();
    assert_eq!(reader.read(|db| list(db.prefix_iterator("b"))).unwrap(), "b=2 ");
    assert_eq!(reader.read(|db| list(db.prefix_iterator_cf(db.cf("default")?, "a"))).unwrap(), "a=1 ");
}
