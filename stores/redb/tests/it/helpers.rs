//! Shared test helpers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Index, LogId, Membership, Payload, PostcardCodec,
    RaftLogReader, RaftLogStorage, RaftStateMachine, Term,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{
    Application, Identity, OpenError, RedbLog, RedbLogReader, RedbStateMachine, StoredConfig,
};
use openconsensus_wal::WalOptions;
use tempfile::TempDir;

pub(crate) fn identity() -> Identity {
    Identity::new("test", 1)
}

pub(crate) fn open_log(dir: &Path) -> RedbLog<Kv> {
    RedbLog::open_with_codec(
        dir.join("log.redb"),
        &identity(),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap()
}

pub(crate) type KvState = RedbStateMachine<Kv, KvApplication>;

pub(crate) fn open_state(dir: &Path) -> KvState {
    RedbStateMachine::open_with_codec(
        dir.join("state.redb"),
        dir.join("snapshots"),
        &identity(),
        KvApplication,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap()
}

pub(crate) fn put(key: impl Into<String>, value: impl Into<Vec<u8>>) -> Command {
    Command::Put { key: key.into(), value: value.into() }
}

/// Entries of `term` at the indexes in `range`, each with a unique command.
pub(crate) fn entries(term: Term, range: std::ops::Range<Index>) -> Entries<Kv> {
    range
        .map(|index| {
            Entry::new(
                LogId::new(term, index),
                Payload::Command(put(format!("key {index}"), format!("value {index} of term {term}"))),
            )
        })
        .collect::<Vec<_>>()
        .into()
}

pub(crate) fn membership_entry(log_id: LogId) -> Entry<Kv> {
    let nodes = [(1, "a:1".to_string()), (2, "b:2".to_string())].into();
    Entry::new(log_id, Payload::Membership(Membership::of_voters(nodes)))
}

pub(crate) fn append(log: &mut RedbLog<Kv>, entries: Entries<Kv>) {
    block_on(log.append(entries, 0)).unwrap();
}

pub(crate) fn read(reader: &mut RedbLogReader<Kv>, range: std::ops::Range<Index>) -> Entries<Kv> {
    block_on(reader.read(range, u64::MAX)).unwrap()
}

/// All entries of the log.
pub(crate) fn read_all(log: &RedbLog<Kv>) -> Entries<Kv> {
    let start = log.opened_state().purged.index + 1;
    read(&mut log.reader(), start..Index::MAX)
}

/// Applies `commands` as the next entries, in term 1.
pub(crate) fn apply(state: &mut KvState, commands: impl IntoIterator<Item = Command>) -> Vec<Response> {
    let batch = batch_after(&block_on(state.applied_state()).unwrap(), commands);
    block_on(state.apply(batch)).unwrap()
}

pub(crate) fn batch_after(
    before: &AppliedState<Kv>,
    commands: impl IntoIterator<Item = Command>,
) -> ApplyBatch<Kv> {
    let first = before.last_applied.index + 1;
    let entries: Vec<_> = (first..)
        .zip(commands)
        .map(|(index, command)| Entry::new(LogId::new(1, index), Payload::Command(command)))
        .collect();
    ApplyBatch::new(before, entries.into())
}

/// All keys with their values.
pub(crate) fn pairs(state: &KvState) -> Vec<(String, Vec<u8>)> {
    KvReader::new(state).scan(.., usize::MAX).unwrap()
}

/// One put for each number in `range`.
pub(crate) fn numbered(range: std::ops::Range<u64>) -> impl Iterator<Item = Command> {
    range.map(|i| put(format!("key {i:06}"), format!("value {i}").repeat(10)))
}

/// Opens a redb log and state machine with the default options.
pub(crate) fn open<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError> {
    openconsensus_redb::StoresBuilder::with_codec(dir, identity, PostcardCodec).open_in_redb(application)
}

/// Small segments, none created in the background.
pub(crate) fn small_wal() -> WalOptions {
    WalOptions { segment_bytes: 1 << 16, housekeeping_aside: false, ..WalOptions::default() }
}

/// The content of all files in and below `dir`.
pub(crate) fn files_of(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(files_of(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

/// Copies a directory. For open stores, the copy is what a killed process leaves.
pub(crate) fn copy_of(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    openconsensus_tests::directory::copy(dir, copy.path(), &[]).unwrap();
    copy
}
