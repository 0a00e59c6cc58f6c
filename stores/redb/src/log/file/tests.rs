//! Tests that corrupt the log's tables and pages directly.

use std::assert_matches;
use std::path::PathBuf;

use openconsensus::{Entry, Payload};
use openconsensus_memstore::kv::{Command, Kv};
use redb::Database;

use super::*;
use openconsensus_store_common::Identity;
use openconsensus_store_state::record::seal;

fn postcard() -> &'static Codec<Kv> {
    Codec::of::<openconsensus::PostcardCodec>()
}

fn identity() -> Identity {
    Identity::new("test", 1)
}

fn open(path: &Path) -> Result<LogFile<Kv>, OpenError> {
    CheckedLog::open(Location::File(path.into()), &identity(), postcard(), 1 << 20)?.accept()
}

fn entry(term: u64, index: Index) -> Entry<Kv> {
    let command = Command::Delete { key: format!("key {index}") };
    Entry::new(LogId::new(term, index), Payload::Command(command))
}

/// Writes entries 1 to 9 in term 2, applies `edit` to the tables, and reopens the log.
fn reopen_after(edit: impl FnOnce(&WriteTransaction)) -> Result<LogFile<Kv>, OpenError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let mut log = open(&path).unwrap();
    log.append(&(1..10).map(|index| entry(2, index)).collect::<Vec<_>>().into(), 0).unwrap();
    drop(log);
    change(&path, edit);
    open(&path)
}

fn change(path: &Path, change: impl FnOnce(&WriteTransaction)) {
    let database = Database::open(path).unwrap();
    let transaction = database.begin_write().unwrap();
    change(&transaction);
    transaction.commit().unwrap();
}

fn store(transaction: &WriteTransaction, entry: &Entry<Kv>) {
    let mut record = Vec::new();
    postcard().encode_entry(&mut record, entry).unwrap();
    transaction.open_table(ENTRIES).unwrap().insert(entry.log_id.index, &*record).unwrap();
}

#[track_caller]
fn assert_corrupt(result: Result<LogFile<Kv>, OpenError>, expected: &str) {
    match result.map(|log| log.state()) {
        Err(OpenError::Damaged { what, .. }) => assert!(what.contains(expected), "{what}"),
        other => panic!("expected corruption ({expected}), got {other:?}"),
    }
}

#[test]
fn intact_log_opens() {
    assert_eq!(reopen_after(|_| ()).unwrap().state().last, LogId::new(2, 9));
}

#[test]
fn gap_is_corruption() {
    let result = reopen_after(|transaction| {
        let mut table = transaction.open_table(ENTRIES).unwrap();
        table.remove(4).unwrap();
        table.remove(5).unwrap();
    });
    assert_corrupt(result, "entries 4 to 5 are missing between 3(t2) and 6");
}

#[test]
fn missing_first_or_last_entry_is_corruption() {
    let remove = |index| reopen_after(move |t| drop(t.open_table(ENTRIES).unwrap().remove(index).unwrap()));
    assert_corrupt(remove(1), "entries 1 to 1 are missing");
    assert_corrupt(remove(9), "the log ends at 8(t2), but its last entry was 9(t2)");
}

#[test]
fn entry_after_the_last_is_corruption() {
    assert_corrupt(
        reopen_after(|t| store(t, &entry(2, 10))),
        "the log ends at 10(t2), but its last entry was 9(t2)",
    );
}

#[test]
fn decreasing_term_is_corruption() {
    assert_corrupt(
        reopen_after(|t| store(t, &entry(1, 5))),
        "entry 5(t1) follows entry 4(t2): the term decreases",
    );
}

#[test]
fn distinguishes_corrupt_from_unsupported_entries() {
    let change_value = |change: fn(&mut Vec<u8>)| {
        reopen_after(move |transaction| {
            let mut table = transaction.open_table(ENTRIES).unwrap();
            let mut record = table.get(5).unwrap().unwrap().value().to_vec();
            change(&mut record);
            table.insert(5, &*record).unwrap();
        })
    };
    assert_corrupt(change_value(|record| *record.last_mut().unwrap() ^= 1), "entry 5: the checksum");
    assert_corrupt(change_value(|record| record.truncate(3)), "entry 5: a record of 3 bytes is too short");
    assert_corrupt(change_value(Vec::clear), "entry 5: a record of 0 bytes is too short");
    let sealed = |body: &[u8]| {
        reopen_after(move |transaction| {
            let mut record = Vec::new();
            seal(&mut record, &5_u64.to_le_bytes(), |buffer| buffer.extend_from_slice(body));
            transaction.open_table(ENTRIES).unwrap().insert(5, &*record).unwrap();
        })
    };
    assert_corrupt(sealed(&[2, 0, 0]), "entry 5 is too short");
    // With a valid checksum, an unknown kind or command is the work of a newer program.
    for payload in [&[9][..], &[1, 77], &[0, 1]] {
        let error = sealed(&[&2_u128.to_le_bytes(), payload].concat()).err().unwrap();
        assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");
        assert!(error.to_string().contains("cannot decode entry 5"), "{error}");
    }
}

#[test]
fn missing_hard_state_is_corruption() {
    let result = reopen_after(|transaction| database::remove(transaction, HARD_STATE).unwrap());
    assert_corrupt(result, "its record \"hard_state\" is missing");
}

#[test]
fn missing_cursors_are_corruption() {
    let result = reopen_after(|transaction| database::remove(transaction, CURSORS).unwrap());
    assert_corrupt(result, "its record \"cursors\" is missing");
}

#[test]
fn missing_identity_or_format_is_corruption() {
    assert_corrupt(
        reopen_after(|t| database::remove(t, "identity").unwrap()),
        "its record \"identity\" is missing",
    );
    assert_corrupt(reopen_after(|t| database::remove(t, "format").unwrap()), "which format");
}

#[test]
fn missing_entries_table_is_corruption() {
    let result = reopen_after(|transaction| assert!(transaction.delete_table(ENTRIES).unwrap()));
    assert_corrupt(result, "openconsensus.entries");
}

#[test]
fn newer_format_error_names_both_versions() {
    let result =
        reopen_after(|transaction| database::put_format(transaction, "openconsensus log", 5).unwrap());
    match result.map(|log| log.state()) {
        Err(error @ OpenError::UnsupportedFormat { .. }) => {
            let text = error.to_string();
            assert!(text.contains("version 5 of the format") && text.contains("versions 3 and 4"), "{text}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn store_of_another_kind_is_foreign() {
    let result =
        reopen_after(|transaction| database::put_format(transaction, "openconsensus state", 1).unwrap());
    assert_matches!(result.map(|log| log.state()), Err(OpenError::Foreign { .. }));
}

#[test]
fn unswept_entries_are_ignored_and_deleted_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let path: PathBuf = dir.path().join("log.redb");
    let mut log = open(&path).unwrap();
    log.append(&(1..10).map(|index| entry(2, index)).collect::<Vec<_>>().into(), 0).unwrap();
    log.purge(LogId::new(2, 6)).unwrap();
    drop(log);
    // Simulate a crash before the sweep. The contents of purged rows must not matter.
    change(&path, |transaction| {
        store(transaction, &entry(9, 2));
        store(transaction, &entry(1, 5));
    });
    let mut log = open(&path).unwrap();
    assert_eq!(log.state().purged, LogId::new(2, 6));
    assert_eq!(log.idle_after(), Some(Duration::ZERO));
    log.idle().unwrap();
    assert_eq!(log.idle_after(), Some(SEAL_AFTER));
    let table = log.database.begin_read().unwrap().open_table(ENTRIES).unwrap();
    let stored: Vec<_> = table.range(..).unwrap().map(|pair| pair.unwrap().0.value()).collect();
    assert_eq!(stored, [7, 8, 9]);
}

#[test]
fn large_purge_is_swept_in_batches() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir.path().join("log.redb")).unwrap();
    let count = 3 * SWEEP_ENTRIES_MAX;
    log.append(&(1..=count).map(|index| entry(1, index)).collect::<Vec<_>>().into(), 0).unwrap();
    let stored = |log: &LogFile<Kv>| {
        let table = log.database.begin_read().unwrap().open_table(ENTRIES).unwrap();
        redb::ReadableTableMetadata::len(&table).unwrap()
    };
    log.purge(LogId::new(1, count - 5)).unwrap();
    assert_eq!(stored(&log), 2 * SWEEP_ENTRIES_MAX);
    log.append(&vec![entry(1, count + 1)].into(), 0).unwrap();
    assert_eq!(stored(&log), SWEEP_ENTRIES_MAX + 1);
    // Purge past the end and append again, while the sweep is still incomplete.
    log.purge(LogId::new(2, count + 10)).unwrap();
    log.append(&vec![entry(2, count + 11)].into(), 0).unwrap();
    while log.idle_after().is_some() {
        log.idle().unwrap();
    }
    assert_eq!(stored(&log), 1);
}

/// Zeroes each used page of a killed log in turn, and opens it. Returns how often it was rejected, and how
/// often it opened without its last entry.
fn open_with_each_page_zeroed(is_sealed: bool) -> (usize, usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir.path().join("log.redb")).unwrap();
    for index in 1..10 {
        log.append(&vec![entry(1, index)].into(), 0).unwrap();
    }
    if is_sealed {
        assert_eq!(log.idle_after(), Some(SEAL_AFTER));
        log.idle().unwrap();
        assert_eq!(log.idle_after(), None);
    }
    // The file as a process kill would leave it.
    let killed = std::fs::read(dir.path().join("log.redb")).unwrap();
    let path = dir.path().join("corrupted.redb");
    let (mut rejected, mut undone) = (0, 0);
    // Skip the header page.
    for page in (1..killed.len() / 4096).map(|number| 4096 * number..4096 * (number + 1)) {
        if killed[page.clone()].iter().all(|byte| *byte == 0) {
            continue;
        }
        let mut corrupted = killed.clone();
        corrupted[page].fill(0);
        std::fs::write(&path, corrupted).unwrap();
        match open(&path) {
            Ok(log) => undone += usize::from(log.state().last != LogId::new(1, 9)),
            Err(OpenError::Damaged { .. }) => rejected += 1,
            Err(error) => panic!("{error:?}"),
        }
    }
    (rejected, undone)
}

/// Without the seal, one corrupt page would silently roll back a write that was acknowledged long ago.
#[test]
fn corrupt_last_write_is_detected_once_sealed() {
    let (rejected, undone) = open_with_each_page_zeroed(true);
    assert!(0 < rejected && undone == 0, "{rejected} rejected, {undone} without the last entry");
    // Before the seal, corruption is indistinguishable from a torn write.
    let (_, undone) = open_with_each_page_zeroed(false);
    assert!(0 < undone, "redb now detects this itself, so sealing may be unnecessary");
}

#[test]
fn error_is_logged_only_if_recovery_undoes_a_write() {
    thread_local!(static ERRORS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    let count = || {
        ERRORS.set(ERRORS.get() + 1);
        io::sink()
    };
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(count);
    tracing::subscriber::set_global_default(subscriber.finish()).unwrap();
    open_with_each_page_zeroed(true);
    assert_eq!(ERRORS.get(), 0);
    let (_, undone) = open_with_each_page_zeroed(false);
    assert!(0 < undone && undone <= ERRORS.get());
}
