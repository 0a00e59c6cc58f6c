//! Corruption is an error, never a wrong or missing row.

use std::path::{Path, PathBuf};
use std::{assert_matches, fs, io};

use futures::executor::block_on;
use openconsensus::RaftStateMachine;
use openconsensus_fjall::{OpenError, Options, Transaction};
use tempfile::TempDir;

use crate::helpers::*;

const KEYSPACE: &str = "state.fjall/1/keyspaces/1";

/// A closed state with overwritten rows in two flushes.
fn written(rows: u32) -> (TempDir, Contents) {
    let dir = directory();
    apply(&mut open(dir.path()).unwrap(), puts(0..rows)).unwrap();
    let mut machine = open(dir.path()).unwrap();
    apply(&mut machine, [put("00001", "new")]).unwrap();
    let contents = contents_of(&machine);
    drop(machine);
    (dir, contents)
}

fn largest_table(dir: &Path) -> PathBuf {
    let files = files(&dir.join(KEYSPACE)).unwrap();
    dir.join(KEYSPACE).join(files.iter().max_by_key(|(_, bytes)| bytes.len()).unwrap().0)
}

fn corrupt_each_file(flips: usize) {
    let (dir, expected) = written(100);
    let intact = files(dir.path()).unwrap();
    let (mut detected, mut random) = (0, fastrand::Rng::with_seed(seed()));
    for (path, bytes) in intact.iter().filter(|(_, bytes)| !bytes.is_empty()) {
        let flipped = (0..flips).map(|_| {
            let (mut bytes, at) = (bytes.clone(), random.usize(..bytes.len()));
            bytes[at] ^= 1 << random.u8(..8);
            (format!("byte {at} is {}", bytes[at]), Some(bytes))
        });
        for (how, corrupt) in flipped
            .chain([("truncated".into(), Some(bytes[..bytes.len() / 2].into())), ("missing".into(), None)])
        {
            let (mut image, copy) = (intact.clone(), directory());
            image.remove(path);
            image.extend(corrupt.map(|bytes| (path.clone(), bytes)));
            write_files(copy.path(), &image);
            let found = open(copy.path())
                .map_err(io::Error::from)
                .and_then(|machine| contents(&*machine.reader().view()?));
            match found {
                Ok(found) => assert!(found == expected, "{path:?}, {how}: wrong rows"),
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{path:?}, {how}: {error}");
                    let table = largest_table(dir.path());
                    let table = table.strip_prefix(dir.path()).unwrap();
                    assert!(
                        table == path || copy.path().join(table).exists(),
                        "{path:?}, {how}: the rows were deleted"
                    );
                    detected += 1;
                }
            }
        }
    }
    assert!(15 < detected, "only {detected} errors");
}

#[test]
fn a_corrupt_truncated_or_missing_file_is_detected_or_harmless() {
    corrupt_each_file(1);
}

#[test]
#[ignore = "needs a long run"]
fn many_corrupt_files_are_detected_or_harmless() {
    corrupt_each_file(10);
}

#[test]
fn a_flipped_bit_in_the_manifest_is_detected() {
    let (dir, _) = written(10);
    let keyspace = dir.path().join(KEYSPACE);
    let number = u64::from_le_bytes(*fs::read(keyspace.join("current")).unwrap().first_chunk().unwrap());
    let manifest = keyspace.join(format!("v{number}"));
    for at in (0..fs::read(&manifest).unwrap().len()).step_by(7) {
        flip(&manifest, |_| at);
        assert_matches!(open(dir.path()), Err(OpenError::Damaged { .. }), "byte {at}");
        flip(&manifest, |_| at);
    }
}

/// Flips the top bit of each of the last `bytes` bytes of every file. In a length field, that bit causes the
/// largest allocation.
fn flip_each_byte(bytes: usize) {
    let (dir, expected) = written(10);
    let mut detected = 0;
    for (path, intact) in files(dir.path()).unwrap() {
        let path = dir.path().join(path);
        for at in intact.len().saturating_sub(bytes)..intact.len() {
            let mut corrupt = intact.clone();
            corrupt[at] ^= 0x80;
            fs::write(&path, corrupt).unwrap();
            match open(dir.path()).map(|machine| contents(&machine.reader().view().unwrap())) {
                Ok(Ok(found)) => assert!(found == expected, "{path:?}, byte {at}: wrong rows"),
                Ok(Err(error)) => assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{path:?}, byte {at}"),
                Err(OpenError::Damaged { .. }) => detected += 1,
                Err(error) => panic!("{path:?}, byte {at}: {error}"),
            }
        }
        fs::write(&path, intact).unwrap();
    }
    assert!(500 < detected, "only {detected} errors");
}

#[test]
#[ignore = "needs a long run"]
fn a_flipped_bit_near_the_end_of_any_file_is_detected_or_harmless() {
    flip_each_byte(250);
}

#[test]
fn a_corrupt_section_count_is_an_error_that_names_the_file() {
    let (dir, _) = written(10);
    let mut tables = files(dir.path()).unwrap();
    tables.retain(|path, _| path.parent().unwrap().ends_with("tables"));
    assert!(2 <= tables.len());
    for (path, intact) in tables {
        let (path, mut corrupt) = (dir.path().join(path), intact.clone());
        corrupt[intact.windows(4).rposition(|bytes| bytes == b"TOC!").unwrap() + 7] ^= 0x80;
        fs::write(&path, corrupt).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert_matches!(error, OpenError::Damaged { .. }, "{error}");
        let name = Path::new("tables").join(path.file_name().unwrap());
        assert!(error.to_string().contains(name.to_str().unwrap()), "{error}");
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn a_table_file_that_a_crash_left_unfinished_is_removed() {
    let (dir, expected) = written(10);
    let unfinished = dir.path().join(KEYSPACE).join("tables/99");
    fs::write(&unfinished, "torn").unwrap();
    assert!(contents_of(&open(dir.path()).unwrap()) == expected);
    assert!(!unfinished.exists());
}

/// A state that opens, with a corrupt block among its rows.
fn with_corrupt_block() -> TempDir {
    let (dir, _) = written(1000);
    flip(&largest_table(dir.path()), |len| len / 2);
    dir
}

#[test]
fn a_reader_that_finds_corruption_stops_the_node() {
    let dir = with_corrupt_block();
    let mut machine = open(dir.path()).unwrap();
    let view = machine.reader().view().unwrap();
    let rows: Vec<_> = view.iter(PAIRS).unwrap().collect();
    assert_eq!(rows.iter().position(Result::is_err), Some(rows.len() - 1));
    assert_eq!(failure(&mut machine).kind(), io::ErrorKind::InvalidData);
    assert!(machine.reader().view().is_err());
}

#[test]
fn an_application_cannot_ignore_corruption() {
    let dir = with_corrupt_block();
    let ignoring = Script(|transaction: &mut Transaction<'_>| {
        let found = (0..1000).filter(|key| transaction.get(PAIRS, format!("{key:05}")).is_ok()).count();
        Ok(transaction.insert(PAIRS, "count", found.to_string())?)
    });
    let mut machine = open_as(dir.path(), ignoring, &Options::default()).unwrap();
    assert_eq!(apply(&mut machine, [put("", "")]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    drop(machine);
    assert!(open(dir.path()).unwrap().reader().view().unwrap().get(PAIRS, "count").unwrap().is_none());
}

#[test]
fn a_snapshot_does_not_spread_corruption() {
    let dir = with_corrupt_block();
    let mut machine = open(dir.path()).unwrap();
    assert_eq!(block_on(machine.build_snapshot()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(failure(&mut machine).kind(), io::ErrorKind::InvalidData);
    assert_eq!(names(&dir.path().join("snapshots")), [""; 0]);
}

#[test]
fn a_compaction_that_finds_corruption_stops_the_node() {
    let dir = with_corrupt_block();
    let blind = Script(|transaction: &mut Transaction<'_>| Ok(transaction.insert(PAIRS, "00500", "new")?));
    let mut machine = open_as(dir.path(), blind, &options(1)).unwrap();
    // Compaction cannot proceed, so a write that waits on backpressure must return the error.
    let error = (0..100).find_map(|_| apply(&mut machine, [put("", "")]).err());
    assert_eq!(error.expect("the node stops").kind(), io::ErrorKind::InvalidData);
}
