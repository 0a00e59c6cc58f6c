//! The files stay within a multiple of the state, and shrink with it.

use std::fs;
use std::ops::Range;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::RaftStateMachine;
use openconsensus_memstore::kv::Command;

use crate::helpers::*;

const ROWS: u64 = 25;
const VALUE_BYTES: usize = 10_000;
const STATE_BYTES: u64 = ROWS * VALUE_BYTES as u64;

/// The total size of the files, which may be created and deleted concurrently. Skips fjall's journal, which
/// is sparse.
fn bytes_in(dir: &Path) -> u64 {
    let paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    let bytes = |path: &Path| match path.metadata() {
        Ok(found) if found.is_dir() => bytes_in(path),
        Ok(found) if path.extension().is_none_or(|extension| extension != "jnl") => found.len(),
        _ => 0,
    };
    paths.iter().map(|path| bytes(path)).sum()
}

fn wait_for_bytes_max(dir: &Path, bytes_max: u64) {
    wait_for(&format!("at most {bytes_max} bytes"), || (bytes_in(dir) <= bytes_max).then_some(()));
}

/// A write buffer holds 16 rows.
fn open_small(dir: &Path) -> Machine {
    open_as(dir, Pairs, &options(16 * VALUE_BYTES as u64)).unwrap()
}

/// Writes the whole state once per round, and builds a snapshot. Returns the peak size of `dir`.
fn overwrite(machine: &mut Machine, dir: &Path, rounds: Range<u8>) -> u64 {
    let mut peak = 0;
    for round in rounds {
        for row in 0..ROWS {
            apply(machine, [put(row * 7 % ROWS, vec![round; VALUE_BYTES])]).unwrap();
            peak = peak.max(bytes_in(dir));
        }
        block_on(machine.build_snapshot()).unwrap();
    }
    peak
}

#[test]
fn a_state_that_is_overwritten_takes_at_most_five_times_its_size() {
    let dir = directory();
    let mut machine = open_small(dir.path());
    let peak = overwrite(&mut machine, dir.path(), 0..6);
    assert!(peak <= 5 * STATE_BYTES, "{peak} bytes for a state of {STATE_BYTES}");
    // No further flush is needed to delete compacted files.
    wait_for_bytes_max(&dir.path().join("state.fjall"), STATE_BYTES * 8 / 5);
}

#[test]
fn an_old_view_holds_only_the_files_that_it_reads() {
    let dir = directory();
    let (mut machine, database) = (open_small(dir.path()), dir.path().join("state.fjall"));
    overwrite(&mut machine, &database, 0..1);
    let (view, before) = (machine.reader().view().unwrap(), contents_of(&machine));
    overwrite(&mut machine, &database, 1..5);
    wait_for_bytes_max(&database, STATE_BYTES * 13 / 5);
    assert!(contents(&view).unwrap() == before);
    drop(view);
    wait_for_bytes_max(&database, STATE_BYTES * 8 / 5);
}

/// Changes all rows but one, in a flush far smaller than the rows that it makes obsolete.
fn shrink(change: impl Fn(u64) -> Command) {
    let dir = directory();
    let mut machine = open_small(dir.path());
    overwrite(&mut machine, dir.path(), 0..1);
    apply(&mut machine, (1..ROWS).map(change)).unwrap();
    let expected = contents_of(&machine);
    block_on(machine.build_snapshot()).unwrap();
    wait_for_bytes_max(dir.path(), STATE_BYTES / 5);
    drop(machine);
    assert!(contents_of(&open(dir.path()).unwrap()) == expected);
}

#[test]
fn the_space_of_deleted_rows_is_freed_after_a_snapshot() {
    shrink(|row| Command::Delete { key: row.to_string() });
}

#[test]
fn the_space_of_shortened_rows_is_freed_after_a_snapshot() {
    shrink(|row| put(row, "short"));
}

#[test]
fn the_space_of_deleted_rows_is_freed_without_a_snapshot() {
    let dir = directory();
    let mut machine = open_small(dir.path());
    overwrite(&mut machine, dir.path(), 0..1);
    block_on(machine.remove_snapshot()).unwrap();
    apply(&mut machine, (1..ROWS).map(|row| Command::Delete { key: row.to_string() })).unwrap();
    // The state is measured once the entries are as large as the database.
    for round in 0..2 * ROWS {
        apply(&mut machine, [put(0, vec![round as u8; VALUE_BYTES])]).unwrap();
    }
    block_on(machine.make_durable().unwrap()).unwrap();
    wait_for_bytes_max(dir.path(), STATE_BYTES / 5);
}
