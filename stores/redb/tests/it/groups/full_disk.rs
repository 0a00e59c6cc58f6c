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
