//! The byte layout on a real file system, and recovery after targeted changes to it.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{assert_matches, fs};

use futures::executor::block_on;
use openconsensus::{
    Entries, Entry, HardState, Index, LogId, Payload, PostcardCodec, RaftLogReader, RaftLogStorage, StoreId,
    Term,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_wal::disk::Folder;
use openconsensus_wal::inspect::{self, Content, Item};
use openconsensus_wal::{Identity, OpenError, WalLog, WalOptions};

use crate::helpers::{identity, within_a_minute};

type Log = WalLog<Kv, PostcardCodec>;

fn open_as(dir: &Path, identity: Identity) -> Result<Log, OpenError> {
    let dir = dir.to_owned();
    let options = WalOptions { segment_bytes: 64 << 10, housekeeping_aside: false, ..WalOptions::default() };
    within_a_minute("opening the log", move || Log::open(dir, &identity, &options))
}

fn open(dir: &Path) -> Log {
    open_as(dir, identity()).unwrap()
}

fn corruption_error(dir: &Path) -> String {
    let error = open_as(dir, identity()).unwrap_err();
    assert_matches!(error, OpenError::Damaged { .. }, "{error}");
    error.to_string()
}

/// Entries of `term` with commands of about 100 bytes.
fn entries(term: Term, range: std::ops::Range<Index>) -> Entries<Kv> {
    let entry = |index| {
        let value = format!("{index:0>100}").into_bytes();
        let command = Command::Put { key: "k".into(), value };
        Entry::new(LogId::new(term, index), Payload::Command(command))
    };
    range.map(entry).collect::<Vec<_>>().into()
}

fn append(log: &mut Log, term: Term, range: std::ops::Range<Index>) {
    block_on(log.append(entries(term, range), 0)).unwrap();
}

fn segment(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}.segment"))
}

/// Copies `dir`, as a process kill would leave it.
fn killed(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for file in fs::read_dir(dir).unwrap() {
        let file = file.unwrap().path();
        fs::copy(&file, copy.path().join(file.file_name().unwrap())).unwrap();
    }
    copy
}

/// Edits the bytes of a file.
fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// The offset and kind of each frame in a segment.
fn frames(dir: &Path, number: u64) -> Vec<(u64, &'static str)> {
    let mut frames = Vec::new();
    let mut current = PathBuf::new();
    let visit = |item: Item<'_>| {
        match item {
            Item::Segment { file, .. } => current = file,
            Item::Frame(frame) if current == segment(dir, number) => frames.push((
                frame.offset,
                match frame.content.unwrap() {
                    Content::Begin { .. } => "begin",
                    Content::HardState { .. } => "hard state",
                    Content::Entries { .. } => "entries",
                    Content::Truncate { .. } => "truncate",
                    Content::Purge { .. } => "purge",
                    Content::Fill => "fill",
                    Content::Idle => "idle",
                    Content::Closed => "closed",
                    other => panic!("{other:?}"),
                },
            )),
            _ => {}
        }
        ControlFlow::Continue(())
    };
    inspect::walk(&Folder::new(dir), visit).unwrap();
    frames
}

#[test]
fn log_matches_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    block_on(log.save_hard_state(HardState {
        term: 2,
        voted_for: Some(1),
        commit: 0,
        store: StoreId::new(7),
        ..HardState::default()
    }))
    .unwrap();
    let blank = Entry::new(LogId::new(2, 1), Payload::Blank);
    block_on(log.append(vec![blank].into(), 0)).unwrap();
    drop(log);
    let bytes = fs::read(segment(dir.path(), 1)).unwrap();
    assert_eq!(bytes.len(), 64 << 10);
    let log_id = &bytes[16..24];
    // Each frame as `(sequence, synced, kind, body)`.
    let long = |number: u64| number.to_le_bytes();
    let hard_state = [&long(2)[..], &long(0), &[1, 0, 0, 0, 1, 0, 0, 0], &[1], &long(7), &long(0)].concat();
    let entry =
        [&long(1)[..], &long(0), &[1, 0, 0, 0, 0, 0, 0, 0], &[17, 0, 0, 0, 0], &long(2), &long(0)].concat();
    // The page less the first frame (56 bytes), the next two (88 each) and this frame's header.
    let fill = vec![0; 4096 - 56 - 88 - 88 - 40];
    let bodies: [(u64, u64, u8, Vec<u8>); 5] = [
        (1, 0, 1, [long(0), long(0)].concat()),
        (2, 1, 2, hard_state),
        (3, 2, 3, entry),
        (4, 3, 6, fill),
        (5, 3, 8, vec![]),
    ];
    let mut expected = bytes[..4096].to_vec();
    for (sequence, synced, kind, body) in bodies {
        let summed = [
            &[log_id[0], log_id[1], kind, 0][..],
            &long(sequence),
            &long(synced),
            &long(0),
            &(body.len() as u32).to_le_bytes(),
            &crc32fast::hash(&body).to_le_bytes(),
        ]
        .concat();
        expected.extend(crc32fast::hash(&[log_id, &long(1), &summed].concat()).to_le_bytes());
        expected.extend(summed);
        expected.extend(body);
        expected.resize(expected.len().next_multiple_of(8), 0);
    }
    assert_eq!(expected.len(), 8192 + 40, "the mark must start a new page");
    expected.resize(64 << 10, 0);
    assert!(bytes == expected, "the file differs from FORMAT.md");
}

#[test]
fn torn_tail_is_dropped_and_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    append(&mut log, 1, 1..4);
    // One write of several frames.
    let before = killed(dir.path());
    append(&mut log, 1, 4..3000);
    let segments = fs::read_dir(dir.path()).unwrap().count();
    assert!(segments > 3, "{segments}");
    let mut log = open(before.path());
    append(&mut log, 1, 4..6);
    append(&mut log, 1, 6..9);
    let crashed = killed(before.path());
    let all = frames(crashed.path(), 1);
    let kinds: Vec<_> = all.iter().map(|(_, kind)| *kind).collect();
    assert_eq!(kinds, ["begin", "entries", "entries", "entries"]);
    // Part of the last write did not reach the disk.
    let torn = all[3].0;
    change(&segment(crashed.path(), 1), |bytes| bytes[torn as usize + 200..torn as usize + 260].fill(0));
    let log = open(crashed.path());
    assert_eq!(log.opened_state().last, LogId::new(1, 5));
    let report = log.report();
    let torn_tail = report.torn.as_ref().unwrap();
    assert_eq!((torn_tail.file.clone(), torn_tail.offset), (segment(crashed.path(), 1), torn));
    assert!(!report.was_closed && !report.is_new);
    drop(log);
    let log = open(crashed.path());
    assert_eq!(log.opened_state().last, LogId::new(1, 5));
    assert!(log.report().was_closed && log.report().torn.is_none());
}

#[test]
fn rejects_corruption_of_any_frame_proven_durable() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    append(&mut log, 1, 1..4);
    block_on(log.truncate(3)).unwrap();
    append(&mut log, 2, 3..6);
    append(&mut log, 2, 6..9);
    let copy = killed(dir.path());
    let all = frames(copy.path(), 1);
    let name = segment(Path::new(""), 1).display().to_string();
    for (number, (offset, kind)) in all.iter().enumerate() {
        let crashed = killed(copy.path());
        change(&segment(crashed.path(), 1), |bytes| bytes[*offset as usize + 12] ^= 1);
        if number + 1 == all.len() {
            // Indistinguishable from a torn write.
            assert_eq!(open(crashed.path()).opened_state().last, LogId::new(2, 5));
            continue;
        }
        let text = corruption_error(crashed.path());
        assert!(text.contains(&name) && text.contains(&format!("offset {offset}")), "{kind}: {text}");
        assert!(text.contains("replace the node, under a new id"), "{text}");
    }
    // After a clean close, the mark also protects the last write.
    drop(log);
    for (offset, kind) in &frames(dir.path(), 1) {
        let closed = killed(dir.path());
        change(&segment(closed.path(), 1), |bytes| bytes[*offset as usize + 12] ^= 1);
        if ["fill", "closed"].contains(kind) {
            // These frames hold no data.
            assert_eq!(open(closed.path()).opened_state().last, LogId::new(2, 8));
            continue;
        }
        let text = corruption_error(closed.path());
        assert!(text.contains(&format!("offset {offset}")), "{kind}: {text}");
    }
    open(dir.path());
}

#[test]
fn rejects_missing_truncated_or_foreign_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    for index in 1..1500 {
        append(&mut log, 1, index..index + 1);
    }
    drop(log);
    let verified = inspect::verify(&Folder::new(dir.path())).unwrap().unwrap();
    assert!(verified.is_closed && verified.segments > 4, "{verified:?}");
    for number in 1..=verified.segments {
        let gone = killed(dir.path());
        fs::remove_file(segment(gone.path(), number)).unwrap();
        let text = corruption_error(gone.path());
        assert!(text.contains("missing"), "{text}");
    }
    let truncated = killed(dir.path());
    change(&segment(truncated.path(), 2), |bytes| bytes.truncate(60_000));
    assert!(
        corruption_error(truncated.path()).contains("it is truncated: it had 65536 bytes, and has 60000")
    );
    // The same bytes, written by another log.
    let other = tempfile::tempdir().unwrap();
    let mut log = open(other.path());
    for index in 1..1500 {
        append(&mut log, 1, index..index + 1);
    }
    drop(log);
    fs::copy(segment(other.path(), 2), segment(dir.path(), 2)).unwrap();
    assert!(corruption_error(dir.path()).contains("its log id differs"));
}

#[test]
fn next_segment_detects_a_corrupt_last_frame() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    for index in 1..1000 {
        append(&mut log, 1, index..index + 1);
    }
    drop(log);
    // Corrupt the last frame of a middle segment. Only the next segment can prove that it was durable.
    let (offset, _) = *frames(dir.path(), 2).last().unwrap();
    change(&segment(dir.path(), 2), |bytes| bytes[offset as usize + 60] ^= 1);
    let text = corruption_error(dir.path());
    assert!(text.contains(&format!("at offset {offset} cannot be read")), "{text}");
    assert!(text.contains(&segment(dir.path(), 2).display().to_string()), "{text}");
}

#[test]
fn rejects_wrong_owner_second_open_and_newer_version() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let error = open_as(dir.path(), Identity::new("test", 2)).unwrap_err();
    assert!(error.to_string().contains("belongs to node 1 of cluster \"test\", not to node 2"), "{error}");
    let second = open(dir.path());
    let error = open_as(dir.path(), identity()).unwrap_err();
    assert_matches!(error, OpenError::Locked { .. }, "{error}");
    drop(second);
    change(&segment(dir.path(), 1), |bytes| {
        bytes[8] = 6;
        let mut sum = crc32fast::Hasher::new();
        sum.update(&bytes[..12]);
        sum.update(&bytes[16..4096]);
        bytes[12..16].copy_from_slice(&sum.finalize().to_le_bytes());
    });
    let error = open_as(dir.path(), identity()).unwrap_err();
    assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");
    let text = error.to_string();
    assert!(text.contains("log format version 6, but this program knows version 5"), "{text}");
    assert!(text.ends_with("use the version of the program that wrote it"), "{text}");
}

#[test]
fn purged_segments_are_recycled() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    block_on(log.save_hard_state(HardState {
        term: 7,
        voted_for: Some(3),
        commit: 0,
        ..HardState::default()
    }))
    .unwrap();
    for first in (1..6000).step_by(5) {
        append(&mut log, 7, first..first + 5);
        if first % 500 == 1 && first > 500 {
            block_on(log.purge(LogId::new(7, first - 100))).unwrap();
        }
    }
    let files = fs::read_dir(dir.path()).unwrap().count();
    assert!(files < 9, "{files}");
    assert!(!segment(dir.path(), 1).exists());
    let crashed = killed(dir.path());
    drop(log);
    for dir in [crashed.path(), dir.path()] {
        let mut log = open(dir);
        let state = log.opened_state().clone();
        assert_eq!((state.purged, state.last), (LogId::new(7, 5401), LogId::new(7, 6000)));
        assert_eq!(
            state.hard_state,
            HardState { term: 7, voted_for: Some(3), commit: 0, ..HardState::default() }
        );
        let found = block_on(log.reader().read(5402..9999, u64::MAX)).unwrap();
        assert_eq!(found, entries(7, 5402..6001));
        append(&mut log, 7, 6001..6002);
    }
}
