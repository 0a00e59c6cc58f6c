//! An example for each rule of MVCC and transactions.

use std::assert_matches;

use openconsensus::LogTime;
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableTable};

use super::*;
use crate::versions::{LOCKS, MARKS, Pair, VERSIONS};

const NOW: LogTime = LogTime::from_millis(1000);
const LATER: LogTime = LogTime::from_millis(1001 + LOCK_MS);

/// Runs `work` on an empty space.
fn with_rows(work: impl FnOnce(&mut Rows<'_, '_>)) {
    let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
    let transaction = database.begin_write().unwrap();
    work(&mut Rows {
        space: 7,
        versions: &mut transaction.open_table(VERSIONS).unwrap(),
        locks: &mut transaction.open_table(LOCKS).unwrap(),
        marks: &mut transaction.open_table(MARKS).unwrap(),
        bytes_delta: 0,
    });
}

fn put(key: &str, value: &str) -> Write {
    Write { key: key.into(), value: Some(value.into()) }
}

fn delete(key: &str) -> Write {
    Write { key: key.into(), value: None }
}

fn keys(keys: &[&str]) -> Vec<Key> {
    keys.iter().map(|key| (*key).into()).collect()
}

/// Prewrites and commits keys. The first is the primary.
fn transact(rows: &mut Rows<'_, '_>, start: Timestamp, commit: Timestamp, writes: &[Write]) {
    rows.prewrite(NOW, start, &writes[0].key, writes).unwrap().unwrap();
    let keys: Vec<Key> = writes.iter().map(|write| write.key.clone()).collect();
    rows.commit(start, commit, &keys).unwrap().unwrap();
}

fn get(rows: &Rows<'_, '_>, key: &str, at: Timestamp) -> Result<Option<String>, Locked> {
    let (value, _) = rows.reader().get(key.as_bytes(), at).unwrap()?;
    Ok(value.map(|value| String::from_utf8(value).unwrap()))
}

fn some(value: &str) -> Result<Option<String>, Locked> {
    Ok(Some(value.into()))
}

fn scan(rows: &Rows<'_, '_>, from: &str, to: &str, at: Timestamp, limit: usize) -> Vec<String> {
    let show = |(key, value): Pair| {
        let value = value.map_or_else(
            |locked| format!("locked by {}", locked.start),
            |value| String::from_utf8(value).unwrap(),
        );
        format!("{}={value}", String::from_utf8(key).unwrap())
    };
    rows.reader()
        .scan(from.as_bytes(), to.as_bytes(), at, limit)
        .unwrap()
        .pairs
        .into_iter()
        .map(show)
        .collect()
}

#[test]
fn versions_sort_by_key_and_prefixes_stay_separate() {
    with_rows(|rows| {
        for (start, key) in [(2, "ab"), (6, "a"), (10, "a\0"), (14, "b"), (18, "a")] {
            transact(rows, start, start + 2, &[put(key, &start.to_string())]);
        }
        assert_eq!(scan(rows, "", "", LATEST, 9), ["a=18", "a\0=10", "ab=2", "b=14"]);
        assert_eq!(get(rows, "a", 17), some("6"));
    });
}

#[test]
fn locks_outcomes_and_the_latest_version_are_found() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "1")]);
        transact(rows, 30, 40, &[put("k", "2")]);
        assert_eq!(rows.reader().lock(b"k").unwrap(), None);
        assert_eq!(rows.reader().outcome(b"k", 10, 10).unwrap(), Some(20));
        assert_eq!(rows.reader().outcome(b"k", 11, 11).unwrap(), None);
        let latest = rows.reader().version(b"k", LATEST).unwrap().unwrap();
        assert_eq!((latest.0, latest.1.value), (40, Some(b"2".into())));
    });
}

#[test]
fn version_is_visible_from_its_commit_timestamp() {
    with_rows(|rows| {
        transact(rows, 10, 42, &[put("k", "v")]);
        assert_eq!([41, 42, 43].map(|at| get(rows, "k", at)), [Ok(None), some("v"), some("v")]);
        assert_eq!(get(rows, "other", 50), Ok(None));
    });
}

#[test]
fn read_returns_version_at_its_timestamp() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "1")]);
        transact(rows, 30, 40, &[delete("k")]);
        transact(rows, 50, 60, &[put("k", "")]);
        assert_eq!([39, 40, 59, 60].map(|at| get(rows, "k", at)), [some("1"), Ok(None), Ok(None), some("")]);
    });
}

#[test]
fn lock_blocks_only_reads_at_or_after_its_start() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "old")]);
        rows.prewrite(NOW, 30, &b"p".into(), &[put("k", "new")]).unwrap().unwrap();
        assert_eq!(get(rows, "k", 29), some("old"));
        let locked = Locked { key: b"k".into(), start: 30, primary: b"p".into() };
        assert_eq!(get(rows, "k", 30), Err(locked));
    });
}

#[test]
fn last_write_to_a_key_wins_and_empty_prewrite_succeeds() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"p".into(), &[]).unwrap().unwrap();
        transact(rows, 10, 20, &[put("k", "1"), put("other", "x"), put("k", "2")]);
        assert_eq!((get(rows, "k", 20), get(rows, "other", 20)), (some("2"), some("x")));
    });
}

#[test]
fn prewrite_that_meets_a_lock_changes_nothing() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"b".into(), &[put("b", "first")]).unwrap().unwrap();
        let second = rows.prewrite(NOW, 12, &b"a".into(), &[put("a", "second"), put("b", "second")]).unwrap();
        assert_matches!(second, Err(Refusal::Locked(Locked { start: 10, .. })));
        assert_eq!(rows.reader().lock(b"a").unwrap(), None);
        rows.commit(10, 20, &keys(&["b"])).unwrap().unwrap();
        assert_eq!(get(rows, "b", 20), some("first"));
    });
}

#[test]
fn prewrite_rejects_write_conflict() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "1")]);
        let late = rows.prewrite(NOW, 18, &b"k".into(), &[put("k", "2")]).unwrap();
        assert_eq!(late, Err(Refusal::Conflict { key: b"k".into(), commit: 20 }));
        assert_eq!(rows.reader().lock(b"k").unwrap(), None);
        transact(rows, 22, 30, &[put("k", "3")]);
        assert_eq!(get(rows, "k", 30), some("3"));
    });
}

#[test]
fn commit_is_idempotent_and_releases_only_its_own_locks() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        rows.prewrite(NOW, 12, &b"c".into(), &[put("c", "2")]).unwrap().unwrap();
        rows.commit(10, 20, &[]).unwrap().unwrap();
        for _ in 0..2 {
            rows.commit(10, 20, &keys(&["a", "b", "a"])).unwrap().unwrap();
        }
        assert_eq!(get(rows, "a", 20), some("1"));
        assert_eq!(rows.reader().lock(b"c").unwrap().unwrap().start, 12);
        // A duplicate of the prewrite arrives late.
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        assert_eq!(rows.reader().lock(b"a").unwrap(), None);
    });
}

#[test]
fn commit_rejects_rolled_back_and_unlocked_keys() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        rows.roll_back(10, &keys(&["a"])).unwrap().unwrap();
        assert_eq!(rows.commit(10, 20, &keys(&["a"])).unwrap(), Err(Refusal::GivenUp));
        assert_eq!(rows.commit(12, 20, &keys(&["b"])).unwrap(), Err(Refusal::NotLocked(b"b".into())));
        rows.prewrite(NOW, 14, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        let other = rows.commit(12, 20, &keys(&["b"])).unwrap();
        assert_matches!(other, Err(Refusal::Locked(Locked { start: 14, .. })));
        assert_eq!(get(rows, "a", 30), Ok(None));
    });
}

#[test]
fn prewrite_after_rollback_is_rejected() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        for _ in 0..2 {
            rows.roll_back(10, &keys(&["a", "never", "a"])).unwrap().unwrap();
        }
        for key in ["a", "never"] {
            let late = rows.prewrite(NOW, 10, &key.into(), &[put(key, "1")]).unwrap();
            assert_eq!(late, Err(Refusal::GivenUp));
        }
    });
}

#[test]
fn rollback_keeps_commits_and_other_locks() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        rows.prewrite(NOW, 30, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        assert_eq!(rows.roll_back(10, &keys(&["b", "a"])).unwrap(), Err(Refusal::Committed(20)));
        rows.roll_back(12, &keys(&["b"])).unwrap().unwrap();
        assert_eq!(rows.reader().lock(b"b").unwrap().unwrap().start, 30);
        assert!(rows.is_marked(b"b", 12).unwrap());
    });
}

#[test]
fn status_check_rolls_back_only_an_expired_lock() {
    with_rows(|rows| {
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        assert_eq!(rows.check_status(NOW, 10, &b"a".into()).unwrap(), Outcome::Open { left_ms: LOCK_MS });
        assert_eq!(rows.check_status(LATER, 10, &b"a".into()).unwrap(), Outcome::GivenUp);
        assert_eq!(rows.commit(10, 20, &keys(&["a"])).unwrap(), Err(Refusal::GivenUp));
    });
}

#[test]
fn status_check_reports_commit_and_rolls_back_without_primary_lock() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        assert_eq!(rows.check_status(LATER, 10, &b"a".into()).unwrap(), Outcome::Committed(20));
        assert_eq!(rows.check_status(NOW, 12, &b"a".into()).unwrap(), Outcome::GivenUp);
        assert_eq!(rows.prewrite(NOW, 12, &b"a".into(), &[put("a", "2")]).unwrap(), Err(Refusal::GivenUp));
    });
}

#[test]
fn scan_reads_snapshot_and_reports_locks() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1"), put("b", "1"), put("d", "1")]);
        transact(rows, 30, 40, &[delete("b")]);
        transact(rows, 50, 60, &[put("b", "3")]);
        rows.prewrite(NOW, 70, &b"c".into(), &[put("c", "4"), put("d", "4")]).unwrap().unwrap();
        assert_eq!(scan(rows, "", "", 60, 0), [""; 0]);
        assert_eq!(scan(rows, "", "", 20, 9), ["a=1", "b=1", "d=1"]);
        assert_eq!(scan(rows, "", "", 45, 9), ["a=1", "d=1"]);
        assert_eq!(scan(rows, "b", "d", 65, 9), ["b=3"]);
        assert_eq!(scan(rows, "", "", 65, 2), ["a=1", "b=3"]);
        assert_eq!(scan(rows, "", "", 75, 9), ["a=1", "b=3", "c=locked by 70", "d=locked by 70"]);
        assert_eq!(scan(rows, "", "", 75, 3), ["a=1", "b=3", "c=locked by 70"]);
    });
}

/// A retry must neither apply twice nor overwrite a later acknowledged write.
#[test]
fn retried_write_applies_once() {
    with_rows(|rows| {
        let first = rows.write((5, false), 9, 11, &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        let second = rows.write((6, false), 9, 11, &[put("a", "2")]).unwrap().unwrap();
        assert_eq!((first, second), (11, 13), "a later write has a later timestamp");
        assert_eq!(rows.write((5, false), 9, 15, &[put("a", "1"), put("b", "1")]).unwrap(), Ok(11));
        assert_eq!(get(rows, "a", LATEST), some("2"));
    });
}

#[test]
fn one_phase_commit_respects_conflicts_and_locks() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        let late = rows.write((18, true), 18, 21, &[put("a", "2")]).unwrap();
        assert_eq!(late, Err(Refusal::Conflict { key: b"a".into(), commit: 20 }));
        rows.prewrite(NOW, 22, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        let locked = rows.write((24, true), 24, 25, &[put("a", "2"), put("b", "2")]).unwrap();
        assert_matches!(locked, Err(Refusal::Locked(_)));
        assert_eq!(rows.write((24, true), 24, 25, &[put("a", "2")]).unwrap(), Ok(25));
        assert_eq!(get(rows, "a", 25), some("2"));
    });
}

/// A paused host delays a one-phase commit. Meanwhile the region splits, the client retries in two phases,
/// and a reader rolls the transaction back. The client has seen it fail, so the delayed command must not
/// apply.
#[test]
fn one_phase_commit_after_rollback_is_rejected() {
    with_rows(|rows| {
        rows.roll_back(10, &keys(&["a"])).unwrap().unwrap();
        assert_eq!(
            rows.write((10, true), 10, 11, &[put("a", "1"), put("b", "1")]).unwrap(),
            Err(Refusal::GivenUp)
        );
        assert_eq!(get(rows, "b", LATEST), Ok(None));
    });
}

/// Runs one GC step with a limit of one version, and returns how many it removed.
fn collect_one(rows: &mut Rows<'_, '_>, next: &mut Key, before: Timestamp) -> usize {
    let garbage = rows.reader().find_garbage((b"", b""), next, before, 1).unwrap();
    rows.remove_garbage((b"", b""), &garbage, before).unwrap();
    garbage.len()
}

#[test]
fn gc_removes_old_versions_without_resurrecting_deleted_keys() {
    with_rows(|rows| {
        for start in [10, 30, 50] {
            transact(rows, start, start + 2, &[put("a", &start.to_string()), put("b", &start.to_string())]);
        }
        transact(rows, 60, 62, &[delete("b")]);
        transact(rows, 80, 82, &[put("a", "80")]);
        rows.roll_back(20, &keys(&["a"])).unwrap().unwrap();
        let mut next = Key::new();
        while 0 < collect_one(rows, &mut next, 70) {
            assert_eq!(
                [get(rows, "a", 70), get(rows, "b", 70), get(rows, "a", 82)],
                [some("50"), Ok(None), some("80")]
            );
        }
        assert_eq!(rows.versions.iter().unwrap().count(), 2);
        assert!(!rows.is_marked(b"a", 20).unwrap());
        // Two rows, each with a key of 1 byte, a version of 9 + 2 bytes and a timestamp of 8.
        assert_eq!(rows.bytes_delta, 40);
    });
}

#[test]
fn clear_removes_only_its_range() {
    with_rows(|rows| {
        for (start, key) in [(10, "a"), (20, "b"), (30, "c")] {
            transact(rows, start, start + 2, &[put(key, "1")]);
            rows.prewrite(NOW, start + 100, &key.into(), &[put(key, "2")]).unwrap().unwrap();
        }
        rows.clear(b"b", b"c").unwrap();
        assert_eq!(scan(rows, "", "", 99, 9), ["a=1", "c=1"]);
        assert_eq!(rows.locks.iter().unwrap().count(), 2);
        rows.clear(b"b", b"").unwrap();
        assert_eq!(scan(rows, "", "", 99, 9), ["a=1"]);
    });
}

#[test]
fn each_step_writes_only_its_own_table_under_its_key_and_timestamp() {
    with_rows(|rows| {
        let tables = |rows: &Rows<'_, '_>| {
            let versions =
                rows.versions.iter().unwrap().map(|row| format!("version {:?}", row.unwrap().0.value()));
            let locks = rows.locks.iter().unwrap().map(|row| format!("lock {:?}", row.unwrap().0.value()));
            let marks = rows.marks.iter().unwrap().map(|row| format!("mark {:?}", row.unwrap().0.value()));
            versions.chain(locks).chain(marks).collect::<Vec<_>>()
        };
        rows.prewrite(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        assert_eq!(tables(rows), ["lock (7, [97])"]);
        rows.commit(10, 12, &keys(&["a"])).unwrap().unwrap();
        let version = format!("version (7, [97], {})", !12_u64);
        assert_eq!(tables(rows), [version.as_str()]);
        rows.prewrite(NOW, 20, &b"b".into(), &[delete("b")]).unwrap().unwrap();
        rows.roll_back(20, &keys(&["b"])).unwrap().unwrap();
        assert_eq!(tables(rows), [version.as_str(), "mark (7, [98], 20)"]);
    });
}

#[test]
fn gc_continues_at_the_key_where_it_stopped() {
    with_rows(|rows| {
        for start in [10, 20] {
            transact(rows, start, start + 2, &[put("a", "1"), put("b", "1"), put("c", "1")]);
        }
        let mut next = b"b".to_vec();
        let counts = [(); 3].map(|()| collect_one(rows, &mut next, 70));
        assert_eq!((counts, next), ([1, 1, 0], b"c".into()));
        assert_eq!(get(rows, "a", 12), some("1"));
    });
}
