//! Intact data that a program cannot decode is unsupported, not corrupt, and stays unchanged.

use std::{assert_matches, io};

use futures::executor::block_on;
use openconsensus::{
    Entry, HardState, LogId, Payload, PostcardCodec, RaftLogReader, RaftLogStorage, TypeConfig,
};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::{HostLog, OpenError, WalLog, inspect};
use tempfile::TempDir;

use crate::helpers::{identity, options};

macro_rules! application {
    ($name:ident, $number:ty) => {
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        struct $name;

        impl TypeConfig for $name {
            type Command = $number;
            type Response = ();
            type NodeId = $number;
            type Node = ();

            fn command_bytes(_: &$number) -> u64 {
                8
            }
        }
    };
}

application!(Older, u32);
application!(Newer, u64);

type Log<C> = WalLog<C, PostcardCodec>;

/// A log of several segments that ends with `command`, and a leftover file that a successful open removes.
fn written(vote: u64, command: u64) -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut log = Log::<Newer>::open(&dir, &identity(), &options(65_536)).unwrap();
    block_on(log.save_hard_state(HardState { term: 1, voted_for: Some(vote), ..HardState::default() }))
        .unwrap();
    let entry = |index, command| Entry::new(LogId::new(1, index), Payload::Command(command));
    let entries: Vec<_> = (1..5000).map(|index| entry(index, 1)).chain([entry(5000, command)]).collect();
    block_on(log.append(entries.into(), 0)).unwrap();
    drop(log);
    std::fs::write(dir.path().join(format!("{:020}.segment.new", 99)), "leftover").unwrap();
    dir
}

fn files(dir: &TempDir) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

fn open_checked(dir: &TempDir) -> Result<Log<Older>, OpenError> {
    Log::open_checked(dir, &identity(), &options(65_536), |_| Ok(()))
}

#[track_caller]
fn assert_unsupported(dir: &TempDir) {
    let before = files(dir);
    let verified = inspect::verify_decodable::<Older, PostcardCodec>(&ReadOnly::new(dir.path()));
    for error in [open_checked(dir).unwrap_err(), verified.unwrap_err()] {
        assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");
    }
    assert!(before == files(dir), "a file changed");
}

#[test]
fn newer_command_is_unsupported_until_truncated() {
    let dir = written(1, u64::MAX);
    assert_unsupported(&dir);
    let mut log = Log::<Older>::open(&dir, &identity(), &options(65_536)).unwrap();
    let error = block_on(log.reader().read(5000..5001, 0)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
    block_on(log.truncate(5000)).unwrap();
    drop(log);
    assert_eq!(open_checked(&dir).unwrap().opened_state().last.index, 4999);
}

#[test]
fn newer_vote_is_unsupported() {
    let dir = written(u64::MAX, 1);
    assert_unsupported(&dir);
    let before = files(&dir);
    let error = Log::<Older>::open(&dir, &identity(), &options(65_536)).unwrap_err();
    assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");
    assert!(before == files(&dir), "a file changed");
}

#[test]
fn unknown_frame_kind_is_unsupported() {
    let dir = written(1, 1);
    let path = dir.path().join(format!("{:020}.segment", 1));
    let mut bytes = std::fs::read(&path).unwrap();
    let frame = 4096 + 56;
    bytes[frame + 6] = 200;
    let sum = crc32fast::hash(&[&bytes[16..32], &bytes[frame + 4..frame + 40]].concat());
    bytes[frame..frame + 4].copy_from_slice(&sum.to_le_bytes());
    std::fs::write(path, bytes).unwrap();
    assert_unsupported(&dir);
}

#[test]
fn rejected_log_stays_unchanged() {
    let dir = written(1, 1);
    let before = files(&dir);
    let opened = Log::<Older>::open_checked(&dir, &identity(), &options(65_536), |state| {
        Err(OpenError::Foreign { file: dir.path().into(), what: state.last.to_string() })
    });
    assert!(opened.unwrap_err().to_string().contains("5000(t1)"));
    assert!(before == files(&dir), "a file changed");
}

#[test]
fn group_log_provides_a_command_guard() {
    let dir = TempDir::new().unwrap();
    let host = HostLog::<Older, PostcardCodec>::open(&dir, &identity(), &options(65_536)).unwrap();
    assert!(block_on(host.group(7)).unwrap().command_guard().is_some());
}
