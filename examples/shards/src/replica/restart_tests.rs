//! A replica's in-memory state never affects what it stores.

use futures::channel::mpsc::unbounded;
use futures::executor::block_on;
use openconsensus::{LogId, LogTime};

use super::*;
use crate::region::Region;
use crate::transaction::Write;

fn open(store: &Store) -> RegionMachine {
    RegionMachine::new(1, store.clone(), Arc::default(), unbounded().0).unwrap()
}

fn create(store: &Store) -> RegionMachine {
    let replica = Replica { region: Region::of_all_keys(1), ..Replica::default() };
    block_on(store.write(true, move |tables| tables.put_replica(1, &replica))).unwrap();
    open(store)
}

fn apply(machine: &mut RegionMachine, command: Command) -> Response {
    let log_id = LogId::new(1, machine.applied.last_applied.index + 1);
    let entry = Entry { log_id, time: LogTime::ZERO, payload: Payload::Command(command) };
    let batch = ApplyBatch::new(&machine.applied, vec![entry].into());
    block_on(machine.apply(batch)).unwrap().remove(0)
}

fn rows(store: &Store) -> Vec<Row> {
    store.read().unwrap().rows(&Replica::default(), None, usize::MAX).unwrap()
}

fn write(commit: Timestamp, keys: std::ops::Range<u16>) -> Command {
    let write = |key: u16| Write { key: key.to_be_bytes().into(), value: (key % 3 != 1).then(Vec::new) };
    Command::Write {
        writer: commit,
        after: 0,
        is_transaction: false,
        commit,
        term: 1,
        writes: keys.map(write).collect(),
    }
}

#[test]
fn gc_removes_the_same_rows_with_and_without_its_saved_position() {
    let log = || {
        let (key, collect) = (|| vec![0, 0], |before| Command::Collect { before });
        [
            write(1, 0..900),
            write(3, 0..900),
            Command::Lock { start: 4, primary: key(), writes: vec![Write { key: key(), value: None }] },
            collect(50),
            collect(50),
            write(5, 2..4),
            collect(50),
            Command::Commit { start: 4, commit: 6, keys: vec![key()] },
            collect(50),
            write(61, 2..4),
            collect(70),
        ]
    };
    let [steady, restarting] = [(); 2].map(|()| Store::in_memory().unwrap());
    let [mut machine, _] = [&steady, &restarting].map(create);
    for (command, copy) in log().into_iter().zip(log()) {
        assert_eq!(apply(&mut machine, command), apply(&mut open(&restarting), copy));
        assert!(rows(&steady) == rows(&restarting));
    }
}

#[test]
fn the_applied_index_matches_the_data_after_a_crash_or_a_close() {
    let dir = tempfile::tempdir().unwrap();
    let (file, copy) = (dir.path().join("db"), dir.path().join("copy"));
    let state = |store: &Store| (open(store).applied.last_applied.index, rows(store).len());
    let store = Store::without_thread(&file);
    let mut machine = create(&store);
    apply(&mut machine, write(1, 0..1)).unwrap();
    block_on(machine.build_snapshot()).unwrap();
    apply(&mut machine, write(3, 0..1)).unwrap();
    assert_eq!(state(&store), (2, 2));
    std::fs::copy(&file, &copy).unwrap();
    assert_eq!(state(&Store::open(&copy).unwrap()), (1, 1));
    assert_eq!(block_on(machine.current_snapshot()).unwrap().unwrap().meta.last.index, 2);
    let later = dir.path().join("later");
    std::fs::copy(&file, &later).unwrap();
    assert_eq!(state(&Store::open(&later).unwrap()), (2, 2), "a snapshot is durable");
    apply(&mut machine, write(5, 0..1)).unwrap();
    drop((machine, store));
    assert_eq!(state(&Store::open(&file).unwrap()), (3, 3));
}

#[test]
fn a_removed_replica_leaves_no_key_and_no_applied_state() {
    let store = Store::in_memory().unwrap();
    let mut machine = create(&store);
    let writes = vec![Write { key: vec![9], value: None }];
    apply(&mut machine, write(1, 0..3)).unwrap();
    apply(&mut machine, Command::Lock { start: 2, primary: vec![9], writes }).unwrap();
    apply(&mut machine, Command::GiveUp { start: 4, keys: vec![vec![8]] }).unwrap();
    assert_eq!(rows(&store).len(), 5);
    block_on(store.write(true, |tables| tables.remove(1))).unwrap();
    assert_eq!((rows(&store), store.applied(1).unwrap()), (Vec::new(), AppliedState::default()));
}
