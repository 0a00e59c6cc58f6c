//! Segment files are lost, while the log is closed and while it is open.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs};

use futures::executor::block_on;
use openconsensus::{Entry, HardState, LogId, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::inspect::verify;
use openconsensus_wal::{HostLog, OpenError, WalLog, WitnessFiles, accept_lost_segments};

use crate::disk::{SimDisk, Survival};
use crate::explore::{for_seeds, make_calls};
use crate::helpers::{Raw, Setting, identity, open, options, wait_for_mark};
use crate::model::command;
use crate::workload::Workload;

const SEGMENT_BYTES: usize = 65_536;

type Files = BTreeMap<String, Vec<u8>>;

fn name(number: u64) -> String {
    format!("{number:020}.segment")
}

/// Two entries fit into a segment.
fn append(log: &mut WalLog<Kv, Raw>, indexes: Range<u64>) -> io::Result<()> {
    let entry = |log_id| vec![Entry::new(log_id, command(log_id, 25_000))];
    indexes.into_iter().try_for_each(|index| block_on(log.append(entry(LogId::new(1, index)).into(), 0)))
}

fn vote(log: &mut WalLog<Kv, Raw>) -> io::Result<()> {
    block_on(log.save_hard_state(HardState { term: 2, voted_for: Some(1), ..HardState::default() }))
}

/// Three segments in use, and a spare.
fn three_segments() -> SimDisk {
    let disk = SimDisk::default();
    append(&mut open(&disk, SEGMENT_BYTES).unwrap().log, 1..7).unwrap();
    drop(open(&disk, SEGMENT_BYTES).unwrap());
    disk
}

/// The log without its newest segment, without its newest two, and so on, down to one segment.
fn without_newest(mut files: Files) -> impl Iterator<Item = SimDisk> {
    files.retain(|name, _| name.ends_with(".segment"));
    std::iter::from_fn(move || {
        files.pop_last();
        (!files.is_empty()).then(|| SimDisk::with(files.clone()))
    })
}

#[track_caller]
fn assert_every_loss_is_noticed(files: Files) {
    let used = verify(&SimDisk::with(files.clone())).unwrap().unwrap().segments;
    let mut rejected = 0;
    for disk in without_newest(files) {
        let kept = disk.names().len() as u64;
        let opened = HostLog::<Kv, Raw>::open_on(disk.clone(), &identity(), &options(SEGMENT_BYTES));
        for result in [opened.map(drop), verify(&disk).map(drop)] {
            match result {
                Ok(()) => assert!(used <= kept, "{kept} of {used} segments are accepted"),
                Err(OpenError::Damaged { file, what }) if kept < used => {
                    assert!(file.ends_with(name(kept + 1)) && what.contains("the file is missing"), "{what}");
                    rejected += 1;
                }
                Err(error) => panic!("{kept} of {used} segments: {error}"),
            }
        }
    }
    assert!(0 < rejected);
}

#[test]
fn no_loss_of_the_newest_segments_after_a_crash_drops_an_acknowledged_write() {
    let mut rejected = 0;
    for_seeds("lost_files::no_loss_of_the_newest_segments", 0..3, |seed| {
        let disk = SimDisk::default();
        let opened = open(&disk, SEGMENT_BYTES).map_err(|error| error.to_string())?;
        disk.record();
        let history = make_calls(&disk, opened, &mut Workload::new(seed, SEGMENT_BYTES), 24)?;
        for point in disk.take_points() {
            let crashed = point.survive(Survival::Nothing);
            let before = crashed.all_bytes();
            // The node may acknowledge whatever recovery finds.
            let recovered = open(&crashed, SEGMENT_BYTES).map_err(|error| error.to_string())?;
            for (is_recovered, files) in [(false, before), (true, crashed.all_bytes())] {
                for disk in without_newest(files) {
                    let checked = match open(&disk, SEGMENT_BYTES) {
                        Ok(opened) if is_recovered => {
                            recovered.found.differs(&opened.found).map_or(Ok(()), Err)
                        }
                        Ok(opened) => history.check(point.acknowledged, point.issued, &opened.found),
                        Err(_) => {
                            rejected += 1;
                            Ok(())
                        }
                    };
                    checked.map_err(|error| {
                        format!("after {}, with {:?}:\n{error}", point.what, disk.names())
                    })?;
                }
            }
        }
        Ok(())
    });
    assert!(0 < rejected, "the workloads filled no segment");
}

#[test]
fn log_of_many_groups_without_its_newest_segments_is_rejected() {
    let disk = SimDisk::default();
    let host = HostLog::<Kv, Raw>::open_on(disk.clone(), &identity(), &options(SEGMENT_BYTES)).unwrap();
    for group in 1..4 {
        append(&mut block_on(host.group(group)).unwrap(), 1..4).unwrap();
    }
    assert_every_loss_is_noticed(disk.all_bytes());
}

/// An interrupted copy may leave the file as it was when it was a spare.
#[test]
fn newest_segment_without_its_frames_is_rejected() {
    let mut files = three_segments().all_bytes();
    files.get_mut(&name(3)).unwrap()[4096..].fill(0);
    let error = verify(&SimDisk::with(files)).unwrap_err().to_string();
    assert!(error.contains(&format!("{} is corrupt: the file has lost its frames", name(3))), "{error}");
}

/// Releases without seals leave all segments unsealed, or after a rollback the later ones.
#[test]
fn unsealed_segments_open_and_are_sealed() {
    for unsealed in [&[1, 2][..], &[1], &[2]] {
        let mut files = three_segments().all_bytes();
        for number in unsealed {
            let bytes = files.get_mut(&name(*number)).unwrap();
            let at = bytes.windows(6).position(|bytes| bytes == b"OCSEAL").unwrap();
            bytes[at..].fill(0);
        }
        let disk = SimDisk::with(files);
        disk.leave_space(0);
        assert_eq!(open(&disk, SEGMENT_BYTES).unwrap().found.last().index, 6);
        assert_every_loss_is_noticed(disk.all_bytes());
    }
}

/// `RECORD=1` creates the files of a new version. Existing golden files never change.
#[test]
fn seal_of_version_1_is_read_and_written_as_in_its_golden_files() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/seal-1");
    let disk = SimDisk::default();
    append(&mut open(&disk, SEGMENT_BYTES).unwrap().log, 1..4).unwrap();
    let names = [name(1), name(2)];
    if env::var_os("RECORD").is_some() && !golden.exists() {
        fs::create_dir_all(&golden).unwrap();
        for name in &names {
            fs::write(golden.join(name), disk.bytes(name)).unwrap();
        }
    }
    let files: Files = names.map(|name| (name.clone(), fs::read(golden.join(name)).unwrap())).into();
    let first = &files[&name(1)];
    assert!(*first == disk.bytes(&name(1)), "the bytes have changed");
    let seal = [b"OCSEAL\x01\0", &first[16..32]].concat();
    assert!(first.windows(24).any(|bytes| bytes == seal), "the seal differs from FORMAT.md");
    assert_eq!(open(&SimDisk::with(files.clone()), SEGMENT_BYTES).unwrap().found.last().index, 3);
    assert_every_loss_is_noticed(files);
}

fn open_dir(dir: &Path) -> Result<WalLog<Kv, Raw>, OpenError> {
    WalLog::open(dir, &identity(), &options(SEGMENT_BYTES))
}

fn write_dir(dir: &Path, files: &Files) {
    fs::create_dir(dir).unwrap();
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).unwrap();
    }
}

#[test]
fn rest_of_a_log_opens_once_the_loss_is_accepted() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("log");
    write_dir(&dir, &three_segments().all_bytes());
    assert!(!accept_lost_segments(&dir).unwrap());
    for number in [3, 4] {
        fs::remove_file(dir.join(name(number))).unwrap();
    }
    open_dir(&dir).unwrap_err();
    assert!(accept_lost_segments(&dir).unwrap());
    assert_eq!(open_dir(&dir).unwrap().opened_state().last.index, 4);
}

#[test]
fn no_write_completes_after_any_segment_is_lost() {
    let deletions = (1..=4).map(|number| (number, SimDisk::lose as fn(&SimDisk, &str)));
    let replacements = [3, 4].map(|number| (number, SimDisk::replace_with_copy as fn(&SimDisk, &str)));
    for (number, lose) in deletions.chain(replacements) {
        for write in [vote, |log: &mut _| append(log, 7..8)] {
            let disk = three_segments();
            let mut log = open(&disk, SEGMENT_BYTES).unwrap().log;
            lose(&disk, &name(number));
            let error = write(&mut log).unwrap_err();
            assert!(
                error.kind() == ErrorKind::NotFound && error.to_string().contains(&name(number)),
                "{error}"
            );
        }
    }
}

#[test]
fn idle_log_reports_a_lost_segment() {
    let disk = SimDisk::default();
    let mut log =
        open(&disk, Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: true }).unwrap().log;
    vote(&mut log).unwrap();
    wait_for_mark(&disk);
    disk.lose(&name(1));
    // The second callback is registered after the loss was noticed.
    for _ in 0..2 {
        let (report, reported) = mpsc::channel();
        log.on_lost_files(move |error| report.send(error).unwrap());
        assert!(reported.recv_timeout(Duration::from_mins(1)).unwrap().to_string().contains(&name(1)));
    }
    vote(&mut log).unwrap_err();
}

#[cfg(unix)]
#[test]
fn no_write_completes_after_real_files_are_deleted_moved_or_replaced() {
    let files = three_segments().all_bytes();
    type Loss<'a> = &'a dyn Fn(&Path) -> io::Result<()>;
    let losses: [Loss<'_>; 5] = [
        &|dir| fs::remove_file(dir.join(name(1))),
        &|dir| fs::remove_file(dir.join(name(3))),
        &|dir| fs::remove_dir_all(dir),
        &|dir| fs::rename(dir, dir.with_extension("old")),
        &|dir| fs::rename(dir, dir.with_extension("old")).map(|()| write_dir(dir, &files)),
    ];
    for (case, lose) in losses.iter().enumerate() {
        // A new timestamp of the directory is not trusted, and an old one is.
        for pause_ms in [0, 30] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("log");
            write_dir(&dir, &files);
            let mut log = open_dir(&dir).unwrap();
            vote(&mut log).unwrap();
            std::thread::sleep(Duration::from_millis(pause_ms)); // paces
            vote(&mut log).unwrap();
            lose(&dir).unwrap();
            assert_eq!(vote(&mut log).map_err(|error| error.kind()), Err(ErrorKind::NotFound), "case {case}");
        }
    }
}

#[test]
fn lost_record_of_a_witness_is_reported_and_a_removed_one_is_not() {
    use openconsensus::RaftStateMachine;

    let dir = tempfile::tempdir().unwrap();
    let files = WitnessFiles::open(dir.path()).unwrap();
    for group in [1, 2] {
        block_on(files.witness::<Kv, Raw>(group).build_snapshot()).unwrap();
    }
    block_on(files.remove(1)).unwrap();
    fs::remove_file(dir.path().join("2.witness")).unwrap();
    let failed = files.failed();
    let error = crate::helpers::within_a_minute("the failure", || block_on(failed));
    assert!(error.to_string().contains("2.witness was deleted"), "{error}");
}
