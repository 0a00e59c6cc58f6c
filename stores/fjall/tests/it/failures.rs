//! A failed call leaves no partial changes.

use std::{fs, io};

use futures::executor::block_on;
use openconsensus::RaftStateMachine;
use openconsensus_fjall::{KEY_BYTES_MAX, Options, Transaction};

use crate::helpers::*;

#[test]
fn a_failed_batch_reaches_neither_readers_nor_the_disk() {
    let dir = directory();
    let mut machine = open_as(dir.path(), Pairs, &options(1)).unwrap();
    apply(&mut machine, [put("a", "old")]).unwrap();
    let (reader, before) = (machine.reader(), contents_of(&machine));
    apply(&mut machine, [put("a", "new"), put("b", "new"), put("k".repeat(KEY_BYTES_MAX + 1), "")])
        .unwrap_err();
    assert!(failure(&mut machine).to_string().contains("exceeds the limits"));
    assert_eq!(contents_of(&machine), before);
    drop(machine);
    assert!(reader.view().unwrap_err().to_string().contains("closed"));
    assert_eq!(contents_of(&open(dir.path()).unwrap()), before);
}

#[test]
fn a_flush_in_flight_resolves_when_the_store_fails() {
    let dir = directory();
    let mut machine = open(dir.path()).unwrap();
    apply(&mut machine, puts(0..5000)).unwrap();
    let mut flush = machine.make_durable().unwrap();
    apply(&mut machine, [put("k".repeat(KEY_BYTES_MAX + 1), "")]).unwrap_err();
    let result = wait_for("the end of the flush", || futures::FutureExt::now_or_never(&mut flush));
    drop(machine);
    assert!(result.is_err() || contents_of(&open(dir.path()).unwrap()).len() == 5000);
}

#[test]
fn a_panic_of_the_application_leaves_no_part_of_its_batch() {
    let dir = directory();
    let panicking = Script(|transaction: &mut Transaction<'_>| {
        transaction.insert(PAIRS, "k", "v")?;
        panic!("injected panic");
    });
    apply(&mut open_as(dir.path(), panicking, &Options::default()).unwrap(), [put("", "")]).unwrap_err();
    assert_eq!(contents_of(&open(dir.path()).unwrap()), Contents::new());
}

#[test]
#[cfg(unix)]
fn a_compaction_or_flush_names_the_file_that_it_misses() {
    let removals: [fn(&std::path::Path) -> io::Result<()>; 2] =
        [|tables| fs::remove_file(tables.join(&names(tables)[0])), |tables| fs::remove_dir_all(tables)];
    for remove in removals {
        let dir = directory();
        let mut machine = open_as(dir.path(), Pairs, &options(1)).unwrap();
        remove(&dir.path().join("state.fjall/1/keyspaces/1/tables")).unwrap();
        wait_for("a failed batch", || apply(&mut machine, puts(0..10)).err());
        let error = failure(&mut machine).to_string();
        assert!(error.contains("tables/") && error.contains("was deleted or moved"), "{error}");
    }
}

#[test]
#[cfg(unix)]
fn a_failed_flush_stops_the_node_and_publishes_no_snapshot() {
    let dir = directory();
    apply(&mut open(dir.path()).unwrap(), puts(0..1)).unwrap();
    let mut machine = open(dir.path()).unwrap();
    let before = contents_of(&machine);
    let [tables, away] = ["state.fjall/1/keyspaces/1/tables", "away"].map(|name| dir.path().join(name));
    apply(&mut machine, puts(1..10)).unwrap();
    fs::rename(&tables, &away).unwrap();
    block_on(machine.build_snapshot()).unwrap_err();
    assert_eq!(failure(&mut machine).kind(), io::ErrorKind::NotFound);
    drop(machine);
    fs::rename(&away, &tables).unwrap();
    let mut machine = open(dir.path()).unwrap();
    assert_eq!(contents_of(&machine), before);
    assert!(block_on(machine.current_snapshot()).unwrap().is_none());
}

#[test]
fn an_install_that_cannot_write_the_header_leaves_the_old_state() {
    let [from, to] = [directory(), directory()];
    let (mut leader, mut follower) =
        (open(from.path()).unwrap(), open_as(to.path(), Pairs, &options(1)).unwrap());
    apply(&mut leader, puts(0..10)).unwrap();
    apply(&mut follower, puts(0..1)).unwrap();
    let (before, obstacle) = (contents_of(&follower), to.path().join("state.fjall/header.new"));
    fs::create_dir(&obstacle).unwrap();
    assert_eq!(transfer(&mut leader, &mut follower).unwrap_err().kind(), io::ErrorKind::Other);
    failure(&mut follower);
    drop(follower);
    fs::remove_dir(&obstacle).unwrap();
    assert_eq!(contents_of(&open(to.path()).unwrap()), before);
    assert_eq!(names(&to.path().join("state.fjall")), ["1", "header", "lock"]);
    assert_eq!(names(&to.path().join("snapshots")), [""; 0]);
}

#[test]
#[cfg(unix)]
fn full_disk_fails_snapshots_but_not_node() {
    let [from, to] = [directory(), directory()];
    let mut full = Options::default();
    full.free_bytes_min = u64::MAX;
    let (mut leader, mut follower) = (open(from.path()).unwrap(), open_as(to.path(), Pairs, &full).unwrap());
    apply(&mut leader, puts(0..10)).unwrap();
    assert_eq!(transfer(&mut leader, &mut follower).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(block_on(follower.build_snapshot()).unwrap_err().kind(), io::ErrorKind::StorageFull);
    apply(&mut follower, puts(0..10)).unwrap();
    assert_eq!(contents_of(&follower), contents_of(&leader));
}
