//! What a transaction does with mistakes and failed reads, and how its work grows with the batch.

use std::io::ErrorKind::{InvalidData, InvalidInput};
use std::sync::atomic::{AtomicU64, Ordering};

use openconsensus_rocksdb::Db;
use rocksdb::{ReadOptions, WriteBatchWithTransaction};

use crate::*;

type Step = fn(&Transaction<'_>);

/// Applies `step` after a put. The node must stop, without that put.
#[track_caller]
fn assert_stops(app: App, prepare: impl FnOnce(&Path), step: Step, kind: ErrorKind, text: &str) {
    let app = app.running(move |db, _| {
        step(db);
        Ok(String::new())
    });
    let (dir, mut machine) = app.filled(rows(300, 100));
    flush(&mut machine).unwrap();
    prepare(&first_database(&dir));
    assert_fails(apply(&mut machine, [put("new", ""), Command::Run(0)]), kind, text);
    assert_fails(Err::<(), _>(block_on(machine.failed())), kind, text);
    drop(machine);
    assert_eq!(block_on(app.open(&dir).unwrap().applied_state()).unwrap().last_applied.index, 300);
}

#[test]
fn a_failed_read_stops_the_node_though_apply_ignores_it() {
    let steps: [Step; 8] = [
        |db| {
            let mut cursor = db.raw_iterator();
            cursor.seek_to_first();
            while cursor.valid() {
                cursor.next();
            }
        },
        |db| _ = db.iterator(IteratorMode::End).flatten().count(),
        |db| _ = db.prefix_iterator("").map_while(Result::ok).count(),
        |db| _ = db.delete_range_cf(db.cf("default").unwrap(), "", "z"),
        |db| (0..300).for_each(|key| _ = db.get_pinned(key.to_string())),
        |db| _ = db.multi_get((0..300).map(|key| key.to_string())),
        |db| {
            (0..300).for_each(|key| _ = db.merge(key.to_string(), "").and_then(|()| db.get(key.to_string())))
        },
        |db| assert_eq!(db.iterator(IteratorMode::Start).flatten().count(), 301),
    ];
    for step in steps {
        assert_stops(
            App::default(),
            |database| flip(&files(database, ".sst")[0], 15_000),
            step,
            InvalidData,
            ".sst",
        );
    }
}

#[test]
fn a_call_whose_result_would_differ_between_nodes_stops_the_node() {
    let steps: [(Step, &str); 3] = [
        (|db| while db.rollback_to_savepoint().is_ok() {}, "without `set_savepoint`"),
        (
            |db| {
                let dir = temp();
                let mut other = Db::open_default(&dir).unwrap();
                other.create_cf("marks", &Options::default()).unwrap();
                let foreign = other.cf_handle("marks").unwrap();
                assert!(db.put_cf(foreign, "a", "").is_err() && db.get_cf(foreign, "a").is_err());
                assert!(db.iterator_cf(foreign, IteratorMode::Start).next().unwrap().is_err());
            },
            "not from `Transaction::cf`",
        ),
        (
            |db| {
                let mut range = rocksdb::WriteBatch::default();
                range.delete_range("1", "2");
                _ = db.rebuild_from_writebatch(&WriteBatchWithTransaction::from_data(range.data()));
            },
            "only puts, merges and deletes",
        ),
    ];
    for (step, text) in steps {
        assert_stops(App::default(), |_| (), step, InvalidInput, text);
    }
}

#[test]
fn a_merge_without_an_operator_writes_nothing() {
    let app = App { options: Options::default(), ..App::default() };
    let (dir, mut machine) = app.filled([]);
    assert_fails(apply(&mut machine, [put("a", "1")]), InvalidInput, "\"marks\" has no merge operator");
    drop(machine);
    assert_eq!(contents(&app.open(&dir).unwrap().reader()).unwrap(), "");
}

#[test]
fn a_command_can_undo_an_operand_that_its_operator_rejects() {
    let mut app = App::default().running(|db, _| {
        db.set_savepoint();
        db.merge("a", "operand")?;
        db.get("a").unwrap_err();
        Ok(db.rollback_to_savepoint().map(|()| "rejected".into())?)
    });
    app.options
        .set_merge_operator_associative("strict", |_: &[u8], _: Option<&[u8]>, _: &MergeOperands| None);
    let (_dir, mut machine) = app.filled([]);
    assert_eq!(apply(&mut machine, [Command::Run(0)]).unwrap(), ["rejected"]);
    assert_eq!(contents(&machine.reader()).unwrap(), "");
}

#[test]
fn a_released_snapshot_in_the_options_is_not_used() {
    let app = App::default().running(|db, _| {
        let dir = temp();
        let mut options = ReadOptions::default();
        options.set_snapshot(&Db::open_default(&dir)?.snapshot());
        assert_eq!(db.get_opt("a", &options)?.unwrap(), b"1");
        list(db.iterator_opt(IteratorMode::Start, options))
    });
    let (_dir, mut machine) = app.filled([put("a", "1")]);
    assert_eq!(apply(&mut machine, [Command::Run(0)]).unwrap(), ["a=1 "]);
}

/// Counts the comparisons of keys, which each step in the batch or in the database makes. RocksDB's skip
/// lists have random shapes, with which a count varies by a quarter, so the test compares the means of many
/// runs.
#[test]
fn a_batch_of_ten_times_the_size_takes_about_ten_times_the_work() {
    fn take(db: &Transaction<'_>, mode: IteratorMode<'_>) -> Result<(), BoxError> {
        Ok(db.delete(db.iterator(mode).next().ok_or("no row")??.0)?)
    }
    const RUNS: u64 = 20;
    type Work = fn(&Transaction<'_>, u64) -> Result<(), BoxError>;
    let works: [(&str, Work); 5] = [
        ("taking the head", |db, _| take(db, IteratorMode::Start)),
        ("taking the tail", |db, _| take(db, IteratorMode::End)),
        ("adding and taking", |db, number| {
            db.put(format!("!{number:05}"), "")?;
            take(db, IteratorMode::Start)
        }),
        ("merging and reading", |db, _| Ok(db.merge("sum", "").and_then(|()| db.get("sum")).map(drop)?)),
        ("undoing", |db, number| {
            db.set_savepoint();
            take(db, IteratorMode::Start)?;
            if number % 2 == 0 {
                db.rollback_to_savepoint()?;
            }
            Ok(())
        }),
    ];
    for (name, work) in works {
        // A thread's id seeds its skip lists, and is reused once the thread has ended.
        let mut kept_open = Vec::new();
        let mut comparisons = |commands| {
            let count = Arc::new(AtomicU64::new(0));
            let counter = count.clone();
            let compare = move |left: &[u8], right: &[u8]| {
                counter.fetch_add(1, Ordering::Relaxed);
                left.cmp(right)
            };
            let app = App::with(|options| options.set_comparator("counting", Box::new(compare)));
            let app = app.running(move |db, number| work(db, number).map(|()| String::new()));
            let (dir, mut machine) = app.filled(rows(1000, 1));
            count.store(0, Ordering::Relaxed);
            apply(&mut machine, (0..commands).map(Command::Run)).unwrap();
            kept_open.push((machine, dir));
            count.load(Ordering::Relaxed)
        };
        let mut mean = |commands| (0..RUNS).map(|_| comparisons(commands)).sum::<u64>() / RUNS;
        let (small, large) = (mean(100), mean(1000));
        println!("{name}: {small} and {large} comparisons");
        // Each lookup is logarithmic.
        assert!(large < 18 * small, "{name}");
    }
}
