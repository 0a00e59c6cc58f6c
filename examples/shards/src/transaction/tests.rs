//! Each rule by an example. The names begin with what they were called where the list of them was made.

use openconsensus::LogTime;
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableTable};

use super::*;
use crate::versions::{LOCKS, MARKS, Pair, VERSIONS};

const NOW: LogTime = LogTime::from_millis(1000);
const LATER: LogTime = LogTime::from_millis(1001 + LOCK_MS);

/// Does something with the keys of an empty space.
fn with_rows(work: impl FnOnce(&mut Rows<'_, '_>)) {
    let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
    let transaction = database.begin_write().unwrap();
    work(&mut Rows {
        space: 7,
        versions: &mut transaction.open_table(VERSIONS).unwrap(),
        locks: &mut transaction.open_table(LOCKS).unwrap(),
        marks: &mut transaction.open_table(MARKS).unwrap(),
        grown: 0,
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

/// Locks and commits keys, the first of which is the primary one.
fn transact(rows: &mut Rows<'_, '_>, start: Timestamp, commit: Timestamp, writes: &[Write]) {
    rows.lock_all(NOW, start, &writes[0].key, writes).unwrap().unwrap();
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
fn versions_are_in_the_order_of_keys_and_a_key_that_begins_like_another_does_not_mix_with_it() {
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
fn a_version_counts_from_its_commit_on() {
    with_rows(|rows| {
        transact(rows, 10, 42, &[put("k", "v")]);
        assert_eq!([41, 42, 43].map(|at| get(rows, "k", at)), [Ok(None), some("v"), some("v")]);
        assert_eq!(get(rows, "other", 50), Ok(None));
    });
}

#[test]
fn readers_get_what_a_key_was_at_their_time() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "1")]);
        transact(rows, 30, 40, &[delete("k")]);
        transact(rows, 50, 60, &[put("k", "")]);
        assert_eq!([39, 40, 59, 60].map(|at| get(rows, "k", at)), [some("1"), Ok(None), Ok(None), some("")]);
    });
}

#[test]
fn a_lock_from_before_the_time_of_a_reader_is_named_and_a_later_one_does_not_disturb() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "old")]);
        rows.lock_all(NOW, 30, &b"p".into(), &[put("k", "new")]).unwrap().unwrap();
        assert_eq!(get(rows, "k", 29), some("old"));
        let locked = Locked { key: b"k".into(), start: 30, primary: b"p".into() };
        assert_eq!(get(rows, "k", 30), Err(locked));
    });
}

#[test]
fn of_several_writes_to_a_key_the_last_counts_and_nothing_is_locked_for_nothing() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"p".into(), &[]).unwrap().unwrap();
        transact(rows, 10, 20, &[put("k", "1"), put("other", "x"), put("k", "2")]);
        assert_eq!((get(rows, "k", 20), get(rows, "other", 20)), (some("2"), some("x")));
    });
}

#[test]
fn what_another_has_locked_stays_as_it_is_and_nothing_else_is_locked() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"b".into(), &[put("b", "first")]).unwrap().unwrap();
        let second = rows.lock_all(NOW, 12, &b"a".into(), &[put("a", "second"), put("b", "second")]).unwrap();
        assert!(matches!(second, Err(Refusal::Locked(Locked { start: 10, .. }))), "{second:?}");
        assert_eq!(rows.reader().lock(b"a").unwrap(), None);
        rows.commit(10, 20, &keys(&["b"])).unwrap().unwrap();
        assert_eq!(get(rows, "b", 20), some("first"));
    });
}

#[test]
fn who_writes_what_was_written_since_its_start_is_refused() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("k", "1")]);
        let late = rows.lock_all(NOW, 18, &b"k".into(), &[put("k", "2")]).unwrap();
        assert_eq!(late, Err(Refusal::Conflict { key: b"k".into(), commit: 20 }));
        assert_eq!(rows.reader().lock(b"k").unwrap(), None);
        transact(rows, 22, 30, &[put("k", "3")]);
        assert_eq!(get(rows, "k", 30), some("3"));
    });
}

#[test]
fn a_commit_takes_the_locks_of_its_transaction_only_and_may_be_repeated() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        rows.lock_all(NOW, 12, &b"c".into(), &[put("c", "2")]).unwrap().unwrap();
        rows.commit(10, 20, &[]).unwrap().unwrap();
        for _ in 0..2 {
            rows.commit(10, 20, &keys(&["a", "b", "a"])).unwrap().unwrap();
        }
        assert_eq!(get(rows, "a", 20), some("1"));
        assert_eq!(rows.reader().lock(b"c").unwrap().unwrap().start, 12);
        // A copy of the first message comes late.
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        assert_eq!(rows.reader().lock(b"a").unwrap(), None);
    });
}

#[test]
fn what_was_given_up_or_never_locked_cannot_be_committed() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        rows.give_up(10, &keys(&["a"])).unwrap().unwrap();
        assert_eq!(rows.commit(10, 20, &keys(&["a"])).unwrap(), Err(Refusal::GivenUp));
        assert_eq!(rows.commit(12, 20, &keys(&["b"])).unwrap(), Err(Refusal::NotLocked(b"b".into())));
        rows.lock_all(NOW, 14, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        let other = rows.commit(12, 20, &keys(&["b"])).unwrap();
        assert!(matches!(other, Err(Refusal::Locked(Locked { start: 14, .. }))), "{other:?}");
        assert_eq!(get(rows, "a", 30), Ok(None));
    });
}

#[test]
fn a_transaction_that_was_given_up_locks_nothing_any_more() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        for _ in 0..2 {
            rows.give_up(10, &keys(&["a", "never", "a"])).unwrap().unwrap();
        }
        for key in ["a", "never"] {
            let late = rows.lock_all(NOW, 10, &key.into(), &[put(key, "1")]).unwrap();
            assert_eq!(late, Err(Refusal::GivenUp));
        }
    });
}

#[test]
fn what_is_committed_stays_and_so_do_the_locks_of_others() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        rows.lock_all(NOW, 30, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        assert_eq!(rows.give_up(10, &keys(&["b", "a"])).unwrap(), Err(Refusal::Committed(20)));
        rows.give_up(12, &keys(&["b"])).unwrap().unwrap();
        assert_eq!(rows.reader().lock(b"b").unwrap().unwrap().start, 30);
        assert!(rows.is_marked(b"b", 12).unwrap());
    });
}

#[test]
fn a_transaction_is_given_up_by_others_only_when_its_time_is_over() {
    with_rows(|rows| {
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        assert_eq!(rows.look_at(NOW, 10, &b"a".into()).unwrap(), Outcome::Open { left_ms: LOCK_MS });
        assert_eq!(rows.look_at(LATER, 10, &b"a".into()).unwrap(), Outcome::GivenUp);
        assert_eq!(rows.commit(10, 20, &keys(&["a"])).unwrap(), Err(Refusal::GivenUp));
    });
}

#[test]
fn whoever_asks_learns_what_became_of_a_transaction_and_one_that_never_locked_its_primary_key_is_given_up() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        assert_eq!(rows.look_at(LATER, 10, &b"a".into()).unwrap(), Outcome::Committed(20));
        assert_eq!(rows.look_at(NOW, 12, &b"a".into()).unwrap(), Outcome::GivenUp);
        assert_eq!(rows.lock_all(NOW, 12, &b"a".into(), &[put("a", "2")]).unwrap(), Err(Refusal::GivenUp));
    });
}

#[test]
fn a_scan_returns_each_key_as_it_was_and_names_those_that_are_locked() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1"), put("b", "1"), put("d", "1")]);
        transact(rows, 30, 40, &[delete("b")]);
        transact(rows, 50, 60, &[put("b", "3")]);
        rows.lock_all(NOW, 70, &b"c".into(), &[put("c", "4"), put("d", "4")]).unwrap().unwrap();
        assert_eq!(scan(rows, "", "", 60, 0), [""; 0]);
        assert_eq!(scan(rows, "", "", 20, 9), ["a=1", "b=1", "d=1"]);
        assert_eq!(scan(rows, "", "", 45, 9), ["a=1", "d=1"]);
        assert_eq!(scan(rows, "b", "d", 65, 9), ["b=3"]);
        assert_eq!(scan(rows, "", "", 65, 2), ["a=1", "b=3"]);
        assert_eq!(scan(rows, "", "", 75, 9), ["a=1", "b=3", "c=locked by 70", "d=locked by 70"]);
        assert_eq!(scan(rows, "", "", 75, 3), ["a=1", "b=3", "c=locked by 70"]);
    });
}

/// What is acknowledged may not vanish, and nothing may be done twice.
#[test]
fn a_write_without_a_transaction_is_done_once_however_often_it_is_repeated() {
    with_rows(|rows| {
        let first = rows.write((5, false), 9, 11, &[put("a", "1"), put("b", "1")]).unwrap().unwrap();
        let second = rows.write((6, false), 9, 11, &[put("a", "2")]).unwrap().unwrap();
        assert_eq!((first, second), (11, 13), "a later write has a later time");
        assert_eq!(rows.write((5, false), 9, 15, &[put("a", "1"), put("b", "1")]).unwrap(), Ok(11));
        assert_eq!(get(rows, "a", LATEST), some("2"));
    });
}

#[test]
fn a_transaction_in_one_region_needs_no_locks_and_minds_those_of_others() {
    with_rows(|rows| {
        transact(rows, 10, 20, &[put("a", "1")]);
        let late = rows.write((18, true), 18, 21, &[put("a", "2")]).unwrap();
        assert_eq!(late, Err(Refusal::Conflict { key: b"a".into(), commit: 20 }));
        rows.lock_all(NOW, 22, &b"b".into(), &[put("b", "1")]).unwrap().unwrap();
        let locked = rows.write((24, true), 24, 25, &[put("a", "2"), put("b", "2")]).unwrap();
        assert!(matches!(locked, Err(Refusal::Locked(_))), "{locked:?}");
        assert_eq!(rows.write((24, true), 24, 25, &[put("a", "2")]).unwrap(), Ok(25));
        assert_eq!(get(rows, "a", 25), some("2"));
    });
}

/// The first message was held up by a host that stood still. Meanwhile the region was split, the client locked its keys one by one, and somebody gave
/// up the transaction. Then the message arrived, and all was done that the client had been told would never be.
#[test]
fn a_transaction_that_was_given_up_cannot_write_any_more() {
    with_rows(|rows| {
        rows.give_up(10, &keys(&["a"])).unwrap().unwrap();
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
fn versions_that_nobody_reads_any_more_are_removed_and_no_deleted_key_comes_back() {
    with_rows(|rows| {
        for start in [10, 30, 50] {
            transact(rows, start, start + 2, &[put("a", &start.to_string()), put("b", &start.to_string())]);
        }
        transact(rows, 60, 62, &[delete("b")]);
        transact(rows, 80, 82, &[put("a", "80")]);
        rows.give_up(20, &keys(&["a"])).unwrap().unwrap();
        let mut next = Key::new();
        while 0 < collect_one(rows, &mut next, 70) {
            assert_eq!(
                [get(rows, "a", 70), get(rows, "b", 70), get(rows, "a", 82)],
                [some("50"), Ok(None), some("80")]
            );
        }
        assert_eq!(rows.versions.iter().unwrap().count(), 2);
        assert!(!rows.is_marked(b"a", 20).unwrap());
        // Two keys of 1 byte, versions of 9 + 2, and 8 for each.
        assert_eq!(rows.grown, 40);
    });
}

#[test]
fn the_data_of_a_region_is_removed_and_nothing_of_its_neighbours() {
    with_rows(|rows| {
        for (start, key) in [(10, "a"), (20, "b"), (30, "c")] {
            transact(rows, start, start + 2, &[put(key, "1")]);
            rows.lock_all(NOW, start + 100, &key.into(), &[put(key, "2")]).unwrap().unwrap();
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
        rows.lock_all(NOW, 10, &b"a".into(), &[put("a", "1")]).unwrap().unwrap();
        assert_eq!(tables(rows), ["lock (7, [97])"]);
        rows.commit(10, 12, &keys(&["a"])).unwrap().unwrap();
        let version = format!("version (7, [97], {})", !12_u64);
        assert_eq!(tables(rows), [version.as_str()]);
        rows.lock_all(NOW, 20, &b"b".into(), &[delete("b")]).unwrap().unwrap();
        rows.give_up(20, &keys(&["b"])).unwrap().unwrap();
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
