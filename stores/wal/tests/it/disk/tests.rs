//! Tests of the simulated disk: it produces every documented crash outcome, and no other.

use std::collections::BTreeSet;
use std::io::{ErrorKind, IoSlice};

use fastrand::Rng;
use openconsensus_wal::disk::{Disk, DiskFile};

use crate::disk::{Fault, SimDisk, SimFile, Survival};

fn write(file: &SimFile, offset: u64, byte: u8, len: usize) {
    file.write_at(offset, &[IoSlice::new(&vec![byte; len])]).unwrap();
}

/// A disk with a durable file of 10,000 bytes of value 1.
fn with_a_file() -> (SimDisk, SimFile) {
    let disk = SimDisk::default();
    let file = disk.create("a").unwrap();
    write(&file, 0, 1, 10_000);
    file.sync_data().unwrap();
    disk.sync_folder().unwrap();
    (disk, file)
}

/// The distinct contents of the file after crashes with many seeds.
fn outcomes(disk: &SimDisk, survival: fn(u64) -> Survival) -> BTreeSet<Vec<u8>> {
    let point = disk.point();
    (0..200).map(|seed| point.survive(survival(seed)).bytes("a")).collect()
}

#[test]
fn unsynced_sectors_survive_in_any_combination() {
    let (disk, file) = with_a_file();
    write(&file, 512, 2, 3 * 512);
    let before = vec![1; 10_000];
    assert_eq!(outcomes(&disk, |_| Survival::Nothing), BTreeSet::from([before]));
    assert_eq!(outcomes(&disk, |_| Survival::Everything), BTreeSet::from([disk.bytes("a")]));
    let all = outcomes(&disk, Survival::Combination);
    assert_eq!(all.len(), 8, "three sectors");
    assert_eq!(outcomes(&disk, Survival::Sectors), all);
    for bytes in &all {
        assert_eq!(bytes.len(), 10_000);
        assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
    }
    assert!(outcomes(&disk, Survival::Pieces).iter().any(|bytes| bytes[512..1024].contains(&1)));
    assert_eq!(outcomes(&disk, Survival::Pages).len(), 2, "all in one page");
    file.sync_data().unwrap();
    assert_eq!(outcomes(&disk, Survival::Sectors), BTreeSet::from([disk.bytes("a")]));
}

#[test]
fn crash_may_reorder_writes_or_keep_older_versions() {
    let (disk, file) = with_a_file();
    write(&file, 0, 2, 512);
    write(&file, 512, 3, 512);
    write(&file, 0, 4, 512);
    let found: BTreeSet<_> =
        outcomes(&disk, Survival::Sectors).iter().map(|bytes| (bytes[0], bytes[512])).collect();
    let all = [(1, 1), (1, 3), (2, 1), (2, 3), (4, 1), (4, 3)];
    assert_eq!(found, all.into());
    let in_order: BTreeSet<_> =
        outcomes(&disk, Survival::Prefix).iter().map(|bytes| (bytes[0], bytes[512])).collect();
    assert!(in_order.contains(&(2, 1)) && !in_order.contains(&(1, 3)), "{in_order:?}");
}

#[test]
fn unsynced_growth_is_lost_or_zero_filled() {
    let (disk, file) = with_a_file();
    write(&file, 10_000, 2, 1000);
    let all = outcomes(&disk, Survival::Sectors);
    assert!(all.iter().any(|bytes| bytes.len() == 10_000));
    assert!(all.iter().any(|bytes| bytes.len() == 11_000 && bytes[10_500] == 0));
    assert!(all.contains(&disk.bytes("a")));
}

#[test]
fn names_are_durable_only_after_directory_fsync() {
    let (disk, _) = with_a_file();
    let b = disk.create("b").unwrap();
    write(&b, 0, 7, 10);
    b.sync_data().unwrap();
    disk.rename("b", "c").unwrap();
    disk.remove("a").unwrap();
    let point = disk.point();
    let names = |survival| point.survive(survival).names();
    assert_eq!(names(Survival::Nothing), ["a"]);
    assert_eq!(names(Survival::Everything), ["c"]);
    let all: BTreeSet<_> = (0..8).map(|bits| names(Survival::Combination(bits))).collect();
    let expected: BTreeSet<_> = [vec!["a"], vec!["a", "b"], vec!["a", "c"], vec![], vec!["b"], vec!["c"]]
        .into_iter()
        .map(|names| names.into_iter().map(String::from).collect::<Vec<_>>())
        .collect();
    assert_eq!(all, expected);
    assert_eq!(point.survive(Survival::Everything).bytes("c"), [7; 10]);
    disk.sync_folder().unwrap();
    assert_eq!(disk.point().survive(Survival::Nothing).names(), ["c"]);
}

#[test]
fn retrying_a_failed_fsync_persists_nothing() {
    let (disk, file) = with_a_file();
    write(&file, 0, 2, 512);
    disk.plan(0, Fault::Fails);
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(disk.bytes("a")[0], 2, "reads are served from the page cache");
    assert_eq!(outcomes(&disk, |_| Survival::Nothing).first().unwrap()[0], 1);
    // Rewriting the sector makes it dirty again.
    write(&file, 0, 2, 512);
    file.sync_data().unwrap();
    assert_eq!(outcomes(&disk, |_| Survival::Nothing).first().unwrap()[0], 2);
}

#[test]
fn lying_fsync_persists_nothing() {
    let (disk, file) = with_a_file();
    write(&file, 0, 2, 512);
    disk.create("b").unwrap();
    disk.lie_after(0);
    file.sync_data().unwrap();
    disk.sync_folder().unwrap();
    let outcomes = disk.point().survive(Survival::Nothing);
    assert_eq!((outcomes.bytes("a")[0], outcomes.names()), (1, vec!["a".to_string()]));
}

#[test]
fn injects_partial_writes_and_full_disk_errors() {
    let (disk, file) = with_a_file();
    disk.plan(0, Fault::Partial);
    file.write_at(0, &[IoSlice::new(&[2; 100])]).unwrap_err();
    assert_eq!((disk.bytes("a")[49], disk.bytes("a")[50]), (2, 1));
    disk.leave_space(30);
    let error = file.write_at(10_000, &[IoSlice::new(&[3; 100])]).unwrap_err();
    assert_eq!((error.kind(), disk.bytes("a").len()), (ErrorKind::StorageFull, 10_030));
    assert_eq!(disk.create("b").unwrap_err().kind(), ErrorKind::StorageFull);
    file.write_at(0, &[IoSlice::new(&[3; 100])]).unwrap();
    disk.free_space();
    disk.create("b").unwrap();
    disk.break_after(1);
    file.write_at(0, &[IoSlice::new(&[3; 100])]).unwrap();
    file.write_at(0, &[IoSlice::new(&[3; 100])]).unwrap_err();
    file.sync_data().unwrap_err();
}

#[test]
fn short_reads_return_correct_bytes() {
    let (disk, file) = with_a_file();
    disk.read_short(1);
    let mut lengths = BTreeSet::new();
    for _ in 0..100 {
        let mut buffer = [0; 64];
        let len = file.read_at(9_950, &mut buffer).unwrap();
        assert!(0 < len && buffer[..len].iter().all(|byte| *byte == 1));
        lengths.insert(len);
    }
    assert!(10 < lengths.len() && lengths.contains(&50), "{lengths:?}");
    disk.break_reads_after(1);
    file.read_at(0, &mut [0; 1]).unwrap();
    file.read_at(0, &mut [0; 1]).unwrap_err();
}

#[test]
fn few_choices_are_enumerated_exhaustively() {
    let (disk, file) = with_a_file();
    write(&file, 0, 2, 1024);
    let all = Survival::sample(&disk.point(), 6, &mut Rng::with_seed(1));
    assert_eq!(all, (0..4).map(Survival::Combination).collect::<Vec<_>>());
    write(&file, 0, 2, 9000);
    assert_eq!(Survival::sample(&disk.point(), 6, &mut Rng::with_seed(1)).len(), 6);
}

#[test]
fn lock_is_exclusive() {
    let disk = SimDisk::default();
    let lock = disk.lock().unwrap();
    assert_eq!(disk.lock().unwrap_err().kind(), ErrorKind::ResourceBusy);
    drop(lock);
    disk.lock().unwrap();
}
