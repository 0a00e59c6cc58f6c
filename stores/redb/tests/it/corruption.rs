//! A corrupt page reaches no reader, snapshot or other page, and stops the store.

use std::assert_matches;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::Path;

use futures::FutureExt;
use futures::executor::block_on;
use openconsensus::{ApplyBatch, PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{
    Application, BoxError, OpenError, Options, RedbLog, RedbStateMachine, StateTable, Transaction,
};

use crate::helpers::{
    KvState, append, apply, batch_after, copy_of, entries, files_of, identity, numbered, open_state, pairs,
    put,
};

const KEY: &str = "key 000100";
const VALUE: &[u8] = b"balance=1";

pub(crate) fn uncached() -> Options {
    Options { state_cache_bytes: 0, log_cache_bytes: 0, state_sync_entries_max: 1, ..Options::default() }
}

fn open<A: Application<Kv>>(dir: &Path, application: A) -> Result<RedbStateMachine<Kv, A>, OpenError> {
    RedbStateMachine::open_with_codec(
        dir.join("state.redb"),
        dir.join("snapshots"),
        &identity(),
        application,
        PostcardCodec,
        &uncached(),
    )
}

fn filled(dir: &Path) -> KvState {
    let mut state = open(dir, KvApplication).unwrap();
    apply(&mut state, numbered(0..200).chain([put(KEY, VALUE), put("large", vec![7; 20_000])]));
    // This call is queued after the fsync.
    block_on(state.applied_state()).unwrap();
    state
}

fn overwrite(path: &Path, offset: usize, bytes: &[u8]) {
    let mut file = File::options().write(true).open(path).unwrap();
    file.seek(io::SeekFrom::Start(offset as u64)).unwrap();
    file.write_all(bytes).unwrap();
}

/// Flips one bit in each stored copy of `text`.
pub(crate) fn flip(path: &Path, text: &[u8]) {
    let bytes = fs::read(path).unwrap();
    let offsets: Vec<_> =
        (0..bytes.len()).filter(|at| bytes[*at] == text[0] && bytes[*at..].starts_with(text)).collect();
    assert!(!offsets.is_empty());
    for offset in offsets {
        overwrite(path, offset, &[text[0] ^ 8]);
    }
}

#[track_caller]
pub(crate) fn assert_corrupt(error: &io::Error) {
    let text = error.to_string();
    assert!(text.contains("is corrupt") && text.contains("replace the node"), "{text}");
}

/// Flips a bit under a running store: once in a page that it wrote, once in a page that it found when it
/// opened.
fn assert_detected_by(action: impl Fn(&mut KvState) -> io::Result<()>) {
    for is_reopened in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut state = filled(dir.path());
        if is_reopened {
            drop(state);
            state = open(dir.path(), KvApplication).unwrap();
        }
        let failed = state.failed();
        flip(&dir.path().join("state.redb"), VALUE);
        assert_corrupt(&action(&mut state).unwrap_err());
        assert_corrupt(&block_on(state.applied_state()).unwrap_err());
        assert_corrupt(&failed.now_or_never().expect("the store reports its failure"));
        assert_corrupt(&KvReader::new(&state).get("large").unwrap_err());
        drop(state);
        assert!(files_of(&dir.path().join("snapshots")).is_empty());
        assert_matches!(open(dir.path(), KvApplication), Err(OpenError::Damaged { .. }));
    }
}

#[test]
fn read_never_returns_a_corrupt_value() {
    assert_detected_by(|state| KvReader::new(state).get(KEY).map(drop));
}

#[test]
fn snapshot_never_contains_a_corrupt_value() {
    assert_detected_by(|state| block_on(state.build_snapshot()).map(drop));
}

#[test]
fn write_to_the_same_page_does_not_hide_corruption() {
    assert_detected_by(|state| {
        let neighbours = [put("key 000099", "new"), put("key 000101", "new")];
        let batch = batch_after(&block_on(state.applied_state())?, neighbours);
        block_on(state.apply(batch)).map(drop)
    });
}

#[test]
fn corrupt_page_is_not_blamed_on_a_received_snapshot() {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut state, mut sender) = (filled(dir.path()), filled(other.path()));
    block_on(sender.build_snapshot()).unwrap();
    flip(&dir.path().join("state.redb"), b"key 0");
    let snapshot = block_on(sender.current_snapshot()).unwrap().unwrap();
    let error = block_on(state.install_snapshot(snapshot)).unwrap_err();
    assert_corrupt(&error);
    assert_ne!(error.kind(), io::ErrorKind::InvalidData, "that kind asks the leader to send it again");
}

struct IgnoresErrors;

impl Application<Kv> for IgnoresErrors {
    fn tables(&self) -> Vec<StateTable> {
        KvApplication.tables()
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        Ok(KvApplication.apply(transaction, batch).unwrap_or_else(|_| vec![Response::Previous(None)]))
    }
}

#[test]
fn apply_fails_even_if_the_application_ignores_corruption() {
    let dir = tempfile::tempdir().unwrap();
    drop(filled(dir.path()));
    let mut state = open(dir.path(), IgnoresErrors).unwrap();
    flip(&dir.path().join("state.redb"), VALUE);
    let applied = block_on(state.applied_state()).unwrap();
    assert_corrupt(&block_on(state.apply(batch_after(&applied, [put(KEY, "new")]))).unwrap_err());
}

#[test]
fn bit_flip_in_any_page_is_detected_or_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let expected = pairs(&filled(dir.path()));
    let bytes = fs::read(dir.path().join("state.redb")).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut detected = 0;
    for (number, page) in bytes.chunks(4096).enumerate().filter(|(_, page)| **page != [0; 4096]) {
        let copy = copy_of(dir.path());
        let state = open(copy.path(), KvApplication).unwrap();
        let at = random.usize(..1024);
        overwrite(&copy.path().join("state.redb"), 4096 * number + at, &[page[at] ^ 1]);
        match KvReader::new(&state).scan(.., usize::MAX) {
            Ok(found) => assert!(found == expected, "page {number}"),
            Err(error) => {
                assert_corrupt(&error);
                detected += 1;
            }
        }
    }
    assert!(10 <= detected, "{detected}");
}

#[test]
fn truncation_stops_a_running_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = filled(dir.path());
    File::options().write(true).open(dir.path().join("state.redb")).unwrap().set_len(4096).unwrap();
    assert_corrupt(&KvReader::new(&state).get(KEY).unwrap_err());
    assert_corrupt(&block_on(state.applied_state()).unwrap_err());
}

#[test]
fn open_detects_a_bit_flip_after_stop_or_kill() {
    let stopped = tempfile::tempdir().unwrap();
    let state = filled(stopped.path());
    let killed = copy_of(stopped.path());
    drop(state);
    for dir in [stopped, killed] {
        // A flip in the format name must not be mistaken for another program's data.
        for text in [VALUE, b"state\x03\0\0\0"] {
            let copy = copy_of(dir.path());
            let path = copy.path().join("state.redb");
            flip(&path, text);
            let before = files_of(copy.path());
            let error = open(copy.path(), KvApplication).unwrap_err();
            assert_matches!(error, OpenError::Damaged { .. }, "{error}");
            assert!(files_of(copy.path()) == before);
        }
        assert_eq!(KvReader::new(&open_state(dir.path())).get(KEY).unwrap().unwrap(), VALUE);
    }
}

#[test]
fn log_rejects_appends_after_a_corrupt_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let mut log = RedbLog::open_with_codec(&path, &identity(), PostcardCodec, &uncached()).unwrap();
    append(&mut log, entries(1, 1..500));
    flip(&path, b"value 7 of");
    assert_corrupt(&block_on(log.reader().read(1..500, u64::MAX)).unwrap_err());
    assert_corrupt(&block_on(log.append(entries(1, 500..501), 0)).unwrap_err());
}
