//! Removing a group is how a host frees space, so it works on a nearly full disk.

use super::*;

#[test]
fn removal_on_a_nearly_full_disk_is_crash_safe() {
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    drop([7, 8].map({
        let groups = open_on(&disk, &dir, &options());
        move |group| named(&groups, group)
    }));
    let full = Options { free_bytes_min: u64::MAX, state_sync_idle_ms: 1 << 40, ..Options::default() };
    let groups = open_on(&disk, &dir, &options().state(full));
    let mut other = block_on(groups.open(8, 1)).unwrap();
    block_on(write(&mut other, [put("name", "not fsynced")])).unwrap();
    disk.record();
    block_on(groups.remove(7)).unwrap();
    assert!(!dir.path().join("snapshots/7").exists());
    assert_eq!(block_on(groups.load()).unwrap(), [(8, 1)]);
    assert_eq!(block_on(groups.open(9, 1)).unwrap_err().kind(), io::ErrorKind::StorageFull);

    let (mut kept, mut removed) = (0, 0);
    after_crashes(disk.take_crash_points(), |groups, _, _| {
        if groups.reader(7).is_some() {
            // The group survived without its snapshot, and can build another.
            let (_, mut machine) = block_on(groups.open(7, 1)).unwrap();
            assert_eq!(name(groups, 7).unwrap(), "group 7");
            assert!(block_on(machine.current_snapshot()).is_err());
            assert_eq!(block_on(machine.build_snapshot()).unwrap().last.index, 1);
            kept += 1;
        } else {
            assert_eq!(block_on(groups.unfinished_removals()).unwrap(), [7]);
            assert_eq!(name(groups, 8).unwrap(), "not fsynced");
            removed += 1;
        }
    });
    assert!(0 < kept && 0 < removed, "{kept} kept, {removed} removed");
}

/// The log takes the disk in segments, and so can leave less than the reserve. Only snapshots let the groups
/// purge it.
#[test]
fn small_snapshot_may_use_the_reserve_and_a_large_one_may_not() {
    let dir = tempfile::tempdir().unwrap();
    named(&open(&dir).unwrap(), 1);
    let free_bytes_min = 2 * openconsensus_store_common::room::free_bytes(dir.path()).unwrap();
    let in_reserve = options().state(Options { free_bytes_min, ..Options::default() });
    let groups = RedbGroups::open_with(&dir, &identity(), KvApplication, PostcardCodec, &in_reserve).unwrap();
    let mut stores = block_on(groups.open(1, 1)).unwrap();
    block_on(write(&mut stores, [put("name", "small")])).unwrap();
    block_on(stores.1.build_snapshot()).unwrap();
    block_on(write(&mut stores, (0..48).map(|key| put(format!("key {key}"), vec![key; 128 << 10])))).unwrap();
    assert_eq!(block_on(stores.1.build_snapshot()).unwrap_err().kind(), io::ErrorKind::StorageFull);
}
