//! A get reads a few blocks, however many rows its file has.

#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::{AbstractTree, Database, Keyspace};
use futures::executor::block_on;
use openconsensus::RaftStateMachine;
use openconsensus_fjall::{Application, FjallStateMachine, Options, Tables, Transaction};
use openconsensus_memstore::kv::Kv;
use openconsensus_store_state::record::decode;

use crate::helpers::*;

const ROWS: u32 = 12_000;
/// One block each of filter, index and rows.
const GET_BYTES_MAX: u64 = 14_000;

fn key(row: u32) -> String {
    format!("row {row:06}")
}

fn value(row: u32) -> Vec<u8> {
    format!("{row:0100}").into()
}

fn with_cache(cache_bytes: u64) -> Options {
    let mut options = Options::default();
    options.cache_bytes = cache_bytes;
    options
}

/// The bytes that this thread reads from files for one get, on average.
fn bytes_per_get(tables: &Tables, row: u32) -> u64 {
    let read = || -> u64 {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    };
    let before = read();
    (0..10).for_each(|_| assert!(tables.get(PAIRS, key(row)).unwrap().is_some()));
    (read() - before) / 10
}

/// Opens the database of a closed state with fjall alone, which uses the options that the database keeps.
fn with_fjall<T>(dir: &Path, call: impl FnOnce(&Keyspace) -> T) -> T {
    let database = Database::builder(dir.join("state.fjall/1")).worker_threads_unchecked(0).open().unwrap();
    call(&database.keyspace("state", || panic!("the keyspace is missing")).unwrap())
}

/// The golden state, whose stored options ask for unpartitioned filters and indexes.
fn write_golden(dir: &Path) {
    let files: BTreeMap<PathBuf, Vec<u8>> = decode(include_bytes!("../../golden/format-1.bin")).unwrap();
    write_files(dir, &files);
}

/// Adds the rows to the golden state, in one flushed file.
fn filled(dir: &Path, cache_bytes: u64) -> FjallStateMachine<Kv, impl Application<Kv>> {
    write_golden(dir);
    let script = Script(|transaction: &mut Transaction<'_>| {
        Ok((0..ROWS).try_for_each(|row| transaction.insert(PAIRS, key(row), value(row)))?)
    });
    let mut machine = open_as(dir, script, &with_cache(cache_bytes)).unwrap();
    apply(&mut machine, [put("", "")]).unwrap();
    block_on(machine.build_snapshot()).unwrap();
    machine
}

#[test]
fn get_reads_only_partitions_even_in_upgraded_database() {
    let dir = directory();
    let machine = filled(dir.path(), 0);
    for row in [0, ROWS / 2, ROWS - 1] {
        let bytes = bytes_per_get(&machine.reader().view().unwrap(), row);
        assert!((1000..=GET_BYTES_MAX).contains(&bytes), "a get reads {bytes} bytes");
    }
    drop(machine);
    let found = with_fjall(dir.path(), |keyspace| keyspace.get(format!("pairs\0{}", key(7))).unwrap());
    assert_eq!(*found.unwrap(), value(7), "after a rollback");
}

#[test]
#[ignore = "needs a long run"]
fn gets_and_scans_find_rows_at_partition_boundaries() {
    let dir = directory();
    let machine = filled(dir.path(), 16 << 20);
    let view = machine.reader().view().unwrap();
    for row in 0..ROWS {
        assert_eq!(*view.get(PAIRS, key(row)).unwrap().unwrap(), value(row));
    }
    for row in (0..ROWS - 50).step_by(43) {
        let rows = || view.range(PAIRS, key(row)..key(row + 50)).unwrap().map(|row| row.unwrap().0.to_vec());
        let keys = (row..row + 50).map(|row| key(row).into_bytes());
        assert!(rows().eq(keys.clone()) && rows().rev().eq(keys.rev()), "from row {row}");
    }
    assert!(bytes_per_get(&view, ROWS / 2) < 100, "a hot key is read from disk");
}

#[test]
fn the_unpartitioned_filter_of_an_earlier_release_is_read_only_once() {
    let dir = directory();
    write_golden(dir.path());
    with_fjall(dir.path(), |keyspace| {
        let mut ingestion = keyspace.start_ingestion().unwrap();
        (0..ROWS).for_each(|row| ingestion.write(format!("pairs\0{}", key(row)), "").unwrap());
        ingestion.finish().unwrap();
        keyspace.tree.compact(Arc::new(Leveled::default().with_l0_threshold(1)), 0).unwrap();
    });
    let machine = open_as(dir.path(), Pairs, &with_cache(0)).unwrap();
    let bytes = bytes_per_get(&machine.reader().view().unwrap(), ROWS / 2);
    assert!(bytes <= GET_BYTES_MAX, "a get reads {bytes} bytes");
}
