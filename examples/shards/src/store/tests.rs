//! Replicas that share one database.

use futures::executor::block_on;

use super::*;

fn region(id: GroupId, start: &str, end: &str) -> Region {
    Region { id, start: start.into(), end: end.into(), version: 1, ..Region::default() }
}

fn replica(region: Region, space: u64) -> Replica {
    Replica { id: 1001, region, space, ..Replica::default() }
}

fn row(key: &str, value: &str) -> Row {
    Row::Version(key.into(), 0, [b"\0\0\0\0\0\0\0\0\x01", value.as_bytes()].concat())
}

/// A store with these replicas, and these rows by space.
fn store_with(replicas: Vec<Replica>, rows: Vec<(u64, Row)>) -> Store {
    let store = Store::in_memory().unwrap();
    let fill = move |tables: &mut Tables<'_>| {
        replicas.iter().try_for_each(|replica| tables.put_replica(replica.region.id, replica))?;
        // Reserve the spaces that the tests use.
        for _ in 0..10 {
            tables.new_space()?;
        }
        rows.iter().try_for_each(|(space, row)| tables.put_row(*space, row))
    };
    block_on(store.write(false, fill)).unwrap();
    store
}

/// Region 7 applies the merge of region 8. The local replica of region 8 lags, and still has the keys that it
/// split off to region 9. It needs them when it applies that split.
#[test]
fn lagging_replica_keeps_its_rows_when_a_merge_claims_its_range() {
    let lagging = replica(region(8, "d", "z"), 1);
    let others = vec![replica(region(7, "a", "d"), 1), lagging, replica(region(5, "d", "z"), 2)];
    let rows = ["b", "d", "e", "y"].map(|key| (1, row(key, "old")));
    let store = store_with(others, rows.into_iter().chain([(2, row("d", "of another space"))]).collect());
    let taken = region(8, "d", "m");
    let take = move |tables: &mut Tables<'_>| {
        tables.claim_range(7, 1, &taken)?;
        tables.put_row(1, &row("d", "new"))
    };
    block_on(store.write(false, take)).unwrap();
    let view = store.read().unwrap();
    let rows_of = |group| view.rows(&view.replica(group).unwrap().unwrap(), None, usize::MAX).unwrap();
    assert_eq!(rows_of(8), ["d", "e", "y"].map(|key| row(key, "old")));
    assert_eq!(rows_of(5), [row("d", "of another space")]);
    let joined = view.rows(&replica(region(7, "a", "m"), 1), None, usize::MAX).unwrap();
    assert_eq!(joined, [row("b", "old"), row("d", "new")]);
}

#[test]
fn split_key_halves_data_and_keeps_versions_together() {
    let versions = |key: &str, count: u64| {
        (0..count).map(|inverted| (1, Row::Version(key.into(), inverted, vec![0; 100]))).collect::<Vec<_>>()
    };
    let whole = replica(region(7, "a", "z"), 1);
    let rows = [versions("b", 2), versions("c", 6), versions("d", 2), versions("e", 2)].concat();
    let store = store_with(vec![whole.clone()], rows);
    let view = store.read().unwrap();
    let (key, before) = view.border(&whole, None).unwrap().unwrap();
    assert_eq!((key, before), (b"d".to_vec(), 8 * 109));
    assert_eq!(view.border(&whole, Some(&b"c".to_vec())).unwrap(), Some((b"c".to_vec(), 2 * 109)));
    let end = replica(region(7, "d", "z"), 1);
    assert_eq!(view.border(&end, None).unwrap(), Some((b"e".to_vec(), 2 * 109)));
    assert!(!view.has_one_key(&whole).unwrap());
    let single = replica(region(7, "c", "d"), 1);
    assert!(view.has_one_key(&single).unwrap() && view.border(&single, None).unwrap().is_none());
}

#[test]
fn a_split_counts_locks_on_the_side_of_their_keys() {
    let whole = replica(region(7, "a", "z"), 1);
    let locks = ["b", "x"].map(|key| (1, Row::Lock(key.into(), vec![0; 100])));
    let store = store_with(vec![whole.clone()], locks.into());
    let border = store.read().unwrap().border(&whole, Some(&b"m".to_vec())).unwrap();
    assert_eq!(border, Some((b"m".to_vec(), 109)));
}

/// The stored size is only an estimate after a split, and a merge must fit all the data into one entry.
#[test]
fn size_check_for_merge_measures_rows() {
    let wrong = Replica { bytes: 3, ..replica(region(7, "a", "z"), 1) };
    let store = store_with(vec![wrong.clone()], ["b", "c"].map(|key| (1, row(key, "value"))).into());
    for (bytes_max, is_less) in [(10, false), (46, false), (47, true), (1000, true)] {
        let wrong = wrong.clone();
        let counted = block_on(store.write(false, move |tables| tables.is_smaller_than(&wrong, bytes_max)));
        assert_eq!(counted.unwrap(), is_less, "{bytes_max}");
    }
}

#[test]
fn a_write_that_finds_an_undecodable_row_commits_nothing_and_stops_the_store() {
    let store = store_with(Vec::new(), vec![(1, Row::Lock(b"k".into(), vec![255]))]);
    let halfway = |tables: &mut Tables<'_>| {
        tables.put_hosts(&vec!["partial".into()])?;
        tables.rows(1).reader().lock(b"k")
    };
    assert_eq!(block_on(store.write(true, halfway)).unwrap_err().kind(), io::ErrorKind::Unsupported);
    assert!(store.read().is_err());
    assert!(View::new(store.shared.database.begin_read().unwrap()).unwrap().hosts().unwrap().is_empty());
}

impl Store {
    /// A store in a file that syncs only on request, and closes as soon as it is dropped.
    pub(crate) fn without_thread(file: &Path) -> Self {
        Self::with(Database::create(file).unwrap(), Threads::Callers).unwrap()
    }
}
