//! Replicas that apply a split late, or read corrupt or undecodable data.

use std::assert_matches;

use futures::channel::mpsc::unbounded;
use futures::executor::block_on;
use openconsensus::{Entries, LogId, LogTime, Payload};

use super::*;
use crate::region::Region;
use crate::store::Checked;
use crate::versions::Version;

/// Region 8 was split off region 7. Before this host applies the split, region 8 replaces its unresponsive
/// replica here with a new one that has newer data. The split must not overwrite that data.
#[test]
fn late_split_keeps_newer_replica() {
    let store = Store::in_memory().unwrap();
    let newer = Replica {
        id: 30_001,
        region: Region { id: 8, start: b"m".into(), version: 9, ..Region::default() },
        space: 2,
        ..Replica::default()
    };
    let (old, new) =
        (Replica { id: 1001, region: Region::of_all_keys(7), space: 1, ..newer.clone() }, newer.clone());
    let fill = move |tables: &mut Tables<'_>| {
        tables.put_replica(7, &old)?;
        tables.put_replica(8, &new)?;
        [1, 2].iter().try_for_each(|space| tables.put_row(*space, &Row::Mark(b"x".into(), *space)))
    };
    block_on(store.write(false, fill)).unwrap();
    let (split_off, mut to_open) = unbounded();
    let mut machine = RegionMachine::new(7, store.clone(), Arc::default(), split_off).unwrap();
    let members = Membership::of_voters([(1001, String::new())].into());
    let split = Command::Split {
        version: 1,
        key: b"m".into(),
        bytes: 0,
        group: 8,
        replicas: [(1001, 20_001)].into(),
        leader: 1001,
    };
    let entry = |index, payload| Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload };
    let entries = vec![entry(1, Payload::Membership(members)), entry(2, Payload::Command(split))];
    let batch = ApplyBatch::new(&AppliedState::default(), Entries::from(entries));
    let responses = block_on(machine.apply(batch)).unwrap();
    assert_matches!(responses[..], [Ok(Answer::Split(..))]);
    let view = store.read().unwrap();
    assert_eq!(view.replica(8).unwrap(), Some(newer.clone()));
    assert_eq!(view.rows(&newer, None, usize::MAX).unwrap(), [Row::Mark(b"x".into(), 2)]);
    assert!(
        view.rows(&Replica { space: 1, ..newer }, None, usize::MAX).unwrap().is_empty(),
        "the stale rows are removed"
    );
    assert!(to_open.try_recv().is_err());
}

/// A replica with one key in a file without a page cache, after a bit of `target` was flipped on disk.
fn corrupt_replica(file: &std::path::Path, target: &[u8]) -> RegionMachine {
    let store = Checked::open(file, 0).unwrap().accept().unwrap();
    let fill = |tables: &mut Tables<'_>| {
        let region = Region { start: b"a".into(), ..Region::of_all_keys(7) };
        tables.put_replica(7, &Replica { region, ..Replica::default() })?;
        tables.put_applied(7, &AppliedState { last_applied: LogId::new(1, 1), ..AppliedState::default() })?;
        // Enough rows that the target is not in the root page, which a view keeps in memory.
        (0..100).try_for_each(|n| tables.put_row(0, &Row::Version(vec![b'b', n], 0, vec![1; 200])))?;
        tables.rows(0).put_version(b"the key", 1, &Version { writer: 1, value: Some(b"the value".into()) })
    };
    block_on(store.write(true, fill)).unwrap();
    let machine = RegionMachine::new(7, store, Arc::default(), unbounded().0).unwrap();
    let mut bytes = std::fs::read(file).unwrap();
    let offset = bytes.windows(target.len()).position(|window| window == target).unwrap();
    bytes[offset] ^= 1;
    std::fs::write(file, bytes).unwrap();
    machine
}

#[test]
fn no_scan_snapshot_split_or_merge_carries_a_flipped_bit() {
    type Read = fn(&mut RegionMachine, Replica) -> io::Result<()>;
    let scan: Read = |machine, _| machine.store.read()?.keys(0, |keys| keys.scan(b"", b"", 9, 999)).map(drop);
    let snapshot: Read = |machine, _| {
        block_on(block_on(machine.current_snapshot())?.unwrap().data.try_collect::<Vec<_>>()).map(drop)
    };
    let split: Read = |machine, replica| machine.store.read()?.border(&replica, None).map(drop);
    let merge: Read = |machine, replica| machine.store.read()?.rows(&replica, None, usize::MAX).map(drop);
    let relocate: Read = |machine, replica| {
        block_on(machine.store.write(false, move |tables| tables.claim_range(6, 0, &replica.region)))
    };
    // Rewriting a page would give its corrupt neighbours a valid checksum.
    let rewrite: Read = |machine, _| {
        block_on(machine.store.write(true, |tables| tables.put_row(0, &Row::Version(b"z".into(), 0, vec![]))))
    };
    for (number, read) in [scan, snapshot, split, merge, relocate, rewrite].into_iter().enumerate() {
        for target in ["the key", "the value"] {
            let dir = tempfile::tempdir().unwrap();
            let mut machine = corrupt_replica(&dir.path().join("db"), target.as_bytes());
            let replica = machine.store.read().unwrap().replica(7).unwrap().unwrap();
            let result = read(&mut machine, replica).map_err(|error| error.kind());
            assert_eq!(result, Err(io::ErrorKind::InvalidData), "read {number} of {target}");
            assert!(machine.store.read().is_err(), "the store has stopped");
        }
    }
}

#[test]
fn a_snapshot_of_a_newer_version_is_unsupported_and_leaves_the_state_unchanged() {
    let frame =
        |row| Contents { replica: Replica::default(), directory: None, rows: vec![row] }.frame().unwrap();
    let known = frame(Row::Mark(b"k".into(), 1));
    let mut new_field = [&known[..], &[7]].concat();
    new_field[0] += 1;
    for newer in [new_field.into(), frame(Row::Version(b"k".into(), 0, vec![2; 9]))] {
        let store = Store::in_memory().unwrap();
        block_on(store.write(false, |tables| tables.put_replica(7, &Replica::default()))).unwrap();
        let mut machine = RegionMachine::new(7, store.clone(), Arc::default(), unbounded().0).unwrap();
        let data = snapshot_stream(stream::iter([Ok(known.clone()), Ok(newer)]));
        let snapshot = Snapshot { meta: SnapshotMeta::of(&AppliedState::default(), None), data };
        assert_eq!(
            block_on(machine.install_snapshot(snapshot)).unwrap_err().kind(),
            io::ErrorKind::Unsupported
        );
        let view = store.read().unwrap();
        assert_eq!(view.replica(7).unwrap(), Some(Replica::default()));
        assert_eq!(view.rows(&Replica { space: 1, ..Replica::default() }, None, usize::MAX).unwrap(), []);
    }
}

#[test]
fn a_flipped_bit_in_the_last_commit_before_a_crash_is_not_rolled_back() {
    let dir = tempfile::tempdir().unwrap();
    let [file, crashed] = ["db", "crashed"].map(|name| dir.path().join(name));
    let _running = corrupt_replica(&file, b"the value");
    std::fs::copy(file, &crashed).unwrap();
    assert_eq!(Store::open(&crashed).unwrap_err().kind(), io::ErrorKind::InvalidData);
}
