//! Crashes while the rows of an acknowledged purge are being deleted.

use futures::executor::block_on;
use openconsensus::{LogId, PostcardCodec, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::{Options, RedbLog};
use openconsensus_tests::eventually_blocking;

use crate::disk::Disk;
use crate::helpers::{entries, identity, read_all};

fn open(disk: &Disk) -> RedbLog<Kv> {
    RedbLog::open_on_with_codec("disk", disk.clone(), &identity(), PostcardCodec, &Options::default())
        .unwrap()
}

#[test]
fn crash_during_the_sweep_leaves_the_same_log() {
    let disk = Disk::default();
    let mut log = open(&disk);
    block_on(log.append(entries(1, 1..15_000), 0)).unwrap();
    disk.record();
    block_on(log.purge(LogId::new(1, 14_990))).unwrap();
    // Wait for the crash points of all four sweep transactions.
    eventually_blocking("the idle sweep", || disk.crash_points().checked_sub(8).ok_or(()));
    drop(log);
    let points = disk.take_crash_points();
    let mut purged = 0;
    for point in points {
        let mut log = open(&point.strict());
        let state = block_on(log.load()).unwrap();
        if state.purged == LogId::ZERO {
            assert_eq!((purged, read_all(&log).range()), (0, 1..15_000));
            continue;
        }
        purged += 1;
        assert_eq!((state.purged, state.last), (LogId::new(1, 14_990), LogId::new(1, 14_999)));
        assert_eq!(read_all(&log), entries(1, 14_991..15_000));
        // The recovered log accepts appends while it resumes the sweep.
        block_on(log.append(entries(1, 15_000..15_001), 0)).unwrap();
    }
    assert!(purged > 3, "{purged}");
}
