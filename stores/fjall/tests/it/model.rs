//! Reads agree with a `BTreeMap`, wherever the rows are: in a transaction, a buffer, a flush or a compaction.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use fastrand::Rng;
use openconsensus::ApplyBatch;
use openconsensus_fjall::{Application, BoxError, KEY_BYTES_MAX, Options, Rows, Table, Tables, Transaction};
use openconsensus_memstore::kv::{Kv, Response};

use crate::helpers::{
    Contents, PAIRS, Pairs, Script, apply, contents, directory, open_as, options, put, seed, wait_for,
};

/// One name is a prefix of another.
const TABLES: [Table; 3] = [Table::new("a"), Table::new("ab"), Table::new("z")];

type Model = BTreeMap<Table, Contents>;

/// Makes random changes to the transaction and to the model.
#[derive(Clone)]
struct Random(Arc<Mutex<(Rng, Model)>>);

impl Application<Kv> for Random {
    fn tables(&self) -> Vec<Table> {
        TABLES.into()
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        _: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let (random, model) = &mut *self.0.lock().unwrap();
        for _ in 0..random.u8(..12) {
            let (table, key) = (TABLES[random.usize(..3)], key(random));
            if random.u8(..3) == 0 {
                transaction.remove(table, &key)?;
                model.entry(table).or_default().remove(&key);
            } else {
                let value = vec![random.u8(..); random.usize(..40)];
                transaction.insert(table, &key, &value)?;
                model.entry(table).or_default().insert(key, value);
            }
        }
        compare(transaction, model, random);
        Ok(vec![Response::Previous(None)])
    }
}

fn key(random: &mut Rng) -> Vec<u8> {
    (0..random.usize(..4)).map(|_| [0, 1, b'b', 255][random.usize(..4)]).collect()
}

fn compare(tables: &Tables, model: &Model, random: &mut Rng) {
    for (&table, expected) in model {
        let one = key(random);
        assert_eq!(tables.get(table, &one).unwrap().map(|value| value.to_vec()).as_ref(), expected.get(&one));
        let mut bound = || match random.u8(..3) {
            0 => Bound::Included(key(random)),
            1 => Bound::Excluded(key(random)),
            _ => Bound::Unbounded,
        };
        let range = (bound(), bound());
        let rows = tables.range(table, range.clone()).unwrap();
        compare_rows(rows, expected.iter().filter(|(key, _)| range.contains(*key)), random);
        let rows = tables.prefix(table, &one).unwrap();
        compare_rows(rows, expected.iter().filter(|(key, _)| key.starts_with(&one)), random);
    }
}

/// Takes rows from random ends.
fn compare_rows<'a>(
    mut rows: Rows<'_>,
    mut expected: impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Vec<u8>)>,
    random: &mut Rng,
) {
    loop {
        let (row, expected) = if random.bool() {
            (rows.next(), expected.next())
        } else {
            (rows.next_back(), expected.next_back())
        };
        let row = row.transpose().unwrap();
        assert_eq!(
            row.as_ref().map(|(key, value)| (&**key, &**value)),
            expected.map(|(key, value)| (&**key, &**value))
        );
        if row.is_none() {
            return assert!(rows.next().is_none() && rows.next_back().is_none());
        }
    }
}

fn run(seed: u64, batches: u32) {
    let (dir, mut random) = (directory(), Rng::with_seed(seed));
    let application = Random(Arc::new(Mutex::new((random.fork(), Model::new()))));
    for _ in 0..4 {
        let mut machine = open_as(dir.path(), application.clone(), &options(6000)).unwrap();
        let mut old = Vec::new();
        for _ in 0..batches / 4 {
            apply(&mut machine, [put("", "")]).unwrap();
            old.push((machine.reader().view().unwrap(), application.0.lock().unwrap().1.clone()));
            // Views survive for random times, some across many flushes and compactions.
            if 10 < old.len() {
                let (view, model) = old.swap_remove(random.usize(..old.len()));
                compare(&view, &model, &mut random);
            }
        }
        old.iter().for_each(|(view, model)| compare(view, model, &mut random));
    }
}

#[test]
fn transactions_and_old_views_agree_with_a_map() {
    run(seed(), 240);
}

#[test]
fn a_concurrent_reader_sees_whole_batches_and_never_goes_back() {
    let dir = directory();
    let mut machine = open_as(dir.path(), Pairs, &options(10_000)).unwrap();
    let (reader, is_done) = (machine.reader(), Arc::new(AtomicBool::new(false)));
    let reading = std::thread::spawn({
        let is_done = is_done.clone();
        move || {
            let mut last = 0;
            wait_for("the writer", || {
                let was_done = is_done.load(Ordering::Acquire);
                let view = reader.view().unwrap();
                let batch = view.last_applied().index / 10;
                let values: Vec<_> = contents(&view).unwrap().into_values().collect();
                assert_eq!(values, vec![batch.to_string().into_bytes(); if batch == 0 { 0 } else { 10 }]);
                assert!(std::mem::replace(&mut last, batch) <= batch);
                was_done.then_some(batch)
            })
        }
    });
    for batch in 1..=200 {
        apply(&mut machine, (0..10).map(|key| put(key, batch.to_string()))).unwrap();
    }
    is_done.store(true, Ordering::Release);
    assert_eq!(reading.join().unwrap(), 200);
}

#[test]
fn long_keys_and_undeclared_tables_are_errors_that_change_nothing() {
    let dir = directory();
    let (longest, too_long) = (vec![7; KEY_BYTES_MAX], vec![7; 100_000]);
    let script = Script(move |transaction: &mut Transaction<'_>| {
        if transaction.get(PAIRS, &longest)?.is_none() {
            transaction.insert(PAIRS, &longest, "v")?;
        }
        assert!(
            transaction
                .insert(PAIRS, &too_long[..=KEY_BYTES_MAX], "v")
                .unwrap_err()
                .to_string()
                .contains("65000")
        );
        transaction.remove(PAIRS, &too_long)?;
        assert!(transaction.get(PAIRS, &too_long)?.is_none());
        assert_eq!(transaction.range(PAIRS, ..&too_long[..])?.count(), 1);
        assert_eq!(transaction.range(PAIRS, &too_long[..]..)?.count(), 0);
        assert_eq!(transaction.prefix(PAIRS, &too_long)?.count(), 0);
        assert!(
            transaction.insert(TABLES[0], "k", "v").unwrap_err().to_string().contains("does not declare")
        );
        assert!(transaction.get(TABLES[0], "k").is_err());
        Ok(())
    });
    for _ in 0..2 {
        let mut machine = open_as(dir.path(), Script(script.0.clone()), &Options::default()).unwrap();
        apply(&mut machine, [put("", "")]).unwrap();
    }
}

#[test]
fn invalid_table_names_are_rejected() {
    for name in ["", "a\0b", "openconsensus.sessions", "openconsensus.", "x".repeat(256).leak()] {
        assert!(std::panic::catch_unwind(|| Table::new(name)).is_err(), "{name:?}");
    }
    assert_eq!(Table::new("openconsensus").name(), "openconsensus");
}
