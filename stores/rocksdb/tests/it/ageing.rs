//! Tables, tombstones and open files follow the rows, not the history.

use std::io::ErrorKind::{InvalidInput, QuotaExceeded};

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use crate::*;

fn key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

fn running(
    work: impl Fn(&Transaction<'_>, u64) -> Result<(), rocksdb::Error> + Send + Sync + 'static,
) -> App {
    App::default().running(move |db, number| Ok(work(db, number).map(|()| String::new())?))
}

/// Applies the numbers one by one, and flushes after each.
fn flush_each(machine: &mut Machine, numbers: std::ops::Range<u64>) {
    for number in numbers {
        apply(machine, [Command::Run(number)]).unwrap();
        flush(machine).unwrap();
    }
}

fn count_rows(machine: &Machine) -> usize {
    machine.reader().read(|db| Ok(db.iterator(IteratorMode::Start).map(Result::unwrap).count())).unwrap()
}

/// The tombstones over which a seek to the first row steps.
fn skipped_tombstones(machine: &Machine) -> usize {
    count_tombstones(|| {
        drop(machine.reader().read(|db| Ok(db.iterator(IteratorMode::Start).next().transpose()?)).unwrap())
    })
}

fn count_tombstones(read: impl FnOnce()) -> usize {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    read();
    context.metric(PerfMetric::InternalDeleteSkippedCount) as usize
}

#[test]
fn ascending_keys_do_not_leave_a_table_for_each_flush() {
    for is_drained in [true, false] {
        let app = running(move |db, number| {
            db.put(key(number), "job")?;
            if is_drained { db.delete(key(number)) } else { Ok(()) }
        });
        let (dir, mut machine) = app.filled([]);
        flush_each(&mut machine, 0..150);
        eventually_blocking("few tables", || at_most(25, files(first_database(&dir), ".sst").len()));
        assert_eq!(count_rows(&machine), if is_drained { 0 } else { 150 });
    }
}

#[test]
fn tombstones_stop_slowing_seeks_without_further_writes() {
    const ROWS: u64 = 100_000;
    let app = running(|db, step| match step {
        0 => (0..=ROWS).try_for_each(|number| db.put(key(number), "job")),
        _ => db.delete_range_cf(db.cf("default").unwrap(), key(0), key(ROWS)),
    });
    // The rows are in a table or not, and then their tombstones.
    for flushes in [[true, true], [true, false], [false, true], [false, false]] {
        let (_dir, mut machine) = app.filled([]);
        for (step, is_flushed) in (0..).zip(flushes) {
            apply(&mut machine, [Command::Run(step)]).unwrap();
            is_flushed.then(|| flush(&mut machine).unwrap());
        }
        eventually_blocking("a quick seek", || at_most(0, skipped_tombstones(&machine)));
        assert_eq!(count_rows(&machine), 1);
    }
}

#[test]
fn fewer_tombstones_cause_a_flush_once_a_seek_has_stepped_over_them() {
    let app = running(|db, count| (0..count).try_for_each(|number| db.delete(key(number))));
    let (dir, mut machine) = app.filled([Command::Run(20_000), Command::Run(1), Command::Run(1)]);
    assert!(files(first_database(&dir), ".sst").is_empty());
    eventually_blocking("a quick seek", || {
        apply(&mut machine, [Command::Run(1)]).unwrap();
        at_most(1, skipped_tombstones(&machine))
    });
}

#[test]
fn tombstones_that_a_long_read_has_kept_go_after_it() {
    let app = running(|db, step| match step {
        0 => (0..3000).try_for_each(|number| db.put(key(number), "job")),
        _ => db.delete_range_cf(db.cf("default").unwrap(), key(0), key(2000)),
    });
    let (_dir, mut machine) = app.filled([Command::Run(0)]);
    let reader = machine.reader();
    let read = reader.read(|_| {
        apply(&mut machine, [Command::Run(1)])?;
        reader.compact_range("default", None, None)?;
        Ok(skipped_tombstones(&machine))
    });
    assert_eq!(read.unwrap(), 2000);
    eventually_blocking("a quick seek", || at_most(0, skipped_tombstones(&machine)));
}

#[test]
fn a_merge_of_small_tables_leaves_out_a_much_larger_one() {
    let app = running(|db, number| {
        (0..if number == 0 { 1000 } else { 1 }).try_for_each(|row| db.put(key(number << 16 | row), "job"))
    });
    let (dir, mut machine) = app.filled([]);
    flush_each(&mut machine, 0..1);
    let large = files(first_database(&dir), ".sst").remove(0);
    flush_each(&mut machine, 1..60);
    eventually_blocking("few tables", || at_most(25, files(first_database(&dir), ".sst").len()));
    assert!(large.exists());
}

#[test]
fn the_commands_of_a_batch_step_over_stored_tombstones_once() {
    let app = App::default().running(|db, number| {
        if number == 0 {
            (0..600).try_for_each(|number| db.put(key(number), "job"))?;
            db.delete_range_cf(db.cf("default")?, key(0), key(500))?;
            return Ok(String::new());
        }
        let take =
            || db.iterator(IteratorMode::Start).take(1).for_each(|row| db.delete(row.unwrap().0).unwrap());
        Ok(count_tombstones(take).to_string())
    });
    let (_dir, mut machine) = app.filled([Command::Run(0)]);
    assert_eq!(apply(&mut machine, (1..=4).map(Command::Run)).unwrap(), ["500", "0", "0", "0"]);
    assert_eq!(count_rows(&machine), 96);
}

#[test]
fn an_application_compacts_a_range() {
    let mut app = running(|db, number| db.put(key(number), "job").and_then(|()| db.delete(key(number))));
    app.options.set_disable_auto_compactions(true);
    let (_dir, mut machine) = app.filled([]);
    flush_each(&mut machine, 0..10);
    let reader = machine.reader();
    reader.compact_range("default", Some(&key(0)), Some(&key(3))).unwrap();
    assert_eq!(skipped_tombstones(&machine), 6);
    reader.compact_range("default", None, None).unwrap();
    assert_eq!(skipped_tombstones(&machine), 0);
    assert_fails(reader.compact_range("other", None, None), InvalidInput, "\"other\"");
    assert_fails(reader.compact_range("default", Some(&key(3)), Some(&key(0))), InvalidInput, "`from`");
}

#[test]
fn a_shutdown_cancels_a_compaction() {
    // Rewriting the table would take 200 s.
    let slow = App::with(|options| options.set_ratelimiter(100_000, 100_000, 10));
    let dir = App::default().filled(rows(2000, 10_000)).0;
    let machine = slow.open(&dir).unwrap();
    let reader = machine.reader();
    let tables = || files(first_database(&dir), ".sst").len();
    let before = tables();
    let compaction = std::thread::spawn(move || reader.compact_range("default", None, None));
    eventually_blocking("the compaction to begin", || at_most(tables(), before + 1));
    drop(machine);
    assert_fails(compaction.join().unwrap(), ErrorKind::Other, "closed");
    assert_eq!(count_rows(&App::default().open(&dir).unwrap()), 2000);
}

/// Runs the calling test again in a process that may open 100 files, and returns whether this is that
/// process.
#[cfg(unix)]
fn has_few_descriptors() -> bool {
    if std::env::var_os("FEW_DESCRIPTORS").is_some() {
        return true;
    }
    let mut command = std::process::Command::new("sh");
    command.args(["-c", r#"ulimit -n 100 && exec "$0" --exact "$1""#]).arg(std::env::current_exe().unwrap());
    assert!(
        command
            .arg(std::thread::current().name().unwrap())
            .env("FEW_DESCRIPTORS", "1")
            .status()
            .unwrap()
            .success()
    );
    false
}

#[test]
#[cfg(unix)]
fn a_database_may_have_more_tables_than_descriptors() {
    if !has_few_descriptors() {
        return;
    }
    let mut app = running(|db, number| db.put(key(number), "job"));
    // One table for each flush, in levels that a scan reads one table at a time.
    app.options.set_target_file_size_base(1);
    let (dir, mut machine) = app.filled([]);
    flush_each(&mut machine, 0..200);
    assert!(200 <= files(first_database(&dir), ".sst").len());
    assert_eq!(count_rows(&machine), 200);
    let built = snapshot(&mut machine).unwrap();
    block_on(machine.install_snapshot(built)).unwrap();
    drop(machine);
    assert_eq!(count_rows(&app.open(&dir).unwrap()), 200);
}

#[test]
#[cfg(unix)]
fn a_replaced_database_leaves_descriptors_to_the_new_one_though_a_reader_keeps_it_open() {
    if !has_few_descriptors() {
        return;
    }
    let mut app = running(|db, number| db.put(key(number), "job"));
    app.options.set_target_file_size_base(1);
    let (_dir, mut machine) = app.filled([]);
    flush_each(&mut machine, 0..200);
    let built = snapshot(&mut machine).unwrap();
    let old_rows = machine.reader().read(|old| {
        let count_old_rows = || old.iterator(IteratorMode::Start).map(Result::unwrap).count();
        assert_eq!(count_old_rows(), 200);
        block_on(machine.install_snapshot(built))?;
        assert_eq!(count_rows(&machine), 200);
        Ok(count_old_rows())
    });
    assert_eq!(old_rows.unwrap(), 200);
}

#[test]
#[cfg(unix)]
fn a_read_needs_no_descriptor_if_the_tables_are_within_the_bound() {
    if !has_few_descriptors() {
        return;
    }
    let mut app = running(|db, number| db.put(key(number), "job"));
    app.options.set_disable_auto_compactions(true);
    let (dir, mut machine) = app.filled([]);
    flush_each(&mut machine, 0..12);
    drop(machine);
    let machine = app.open(&dir).unwrap();
    let _taken = exhaust();
    assert_eq!(count_rows(&machine), 12);
}

#[cfg(unix)]
fn exhaust() -> Vec<fs::File> {
    std::iter::from_fn(|| fs::File::open("/dev/null").ok()).collect()
}

#[test]
#[cfg(unix)]
fn too_few_descriptors_give_the_remedy_and_lose_nothing() {
    if !has_few_descriptors() {
        return;
    }
    let (dir, mut machine) = App::default().filled([put("a", "1")]);
    flush(&mut machine).unwrap();
    apply(&mut machine, [put("a", "2")]).unwrap();
    let mut taken = exhaust();
    // The node keeps its log after a flush that is declined.
    assert_fails(flush(&mut machine), ErrorKind::WouldBlock, "ulimit -n");
    assert_fails(Err::<(), _>(block_on(machine.failed())), QuotaExceeded, "ulimit -n");
    drop(machine);
    taken.extend(exhaust());
    let mut machine = loop {
        match App::default().open(&dir) {
            Ok(machine) => break machine,
            Err(error) => assert!(
                error.to_string().contains("Too many open files") && !error.to_string().contains("replace"),
                "{error}"
            ),
        }
        taken.pop();
    };
    let applied = block_on(machine.applied_state()).unwrap().last_applied.index;
    assert_eq!(contents(&machine.reader()).unwrap(), ["", "a=1 a=+ ", "a=2 a=++ "][applied as usize]);
    assert!(0 < applied);
}
