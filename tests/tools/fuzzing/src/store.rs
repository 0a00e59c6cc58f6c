//! The fuzz target for corrupt redb logs and snapshots.

use std::collections::BTreeMap;
use std::io;
use std::panic;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock};

use bytes::Bytes;
use futures::executor::block_on;
use futures::{StreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, HardState, Index, LogId, LogState, Membership, Payload,
    PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::redb::{BackendError, StorageBackend};
use openconsensus_redb::{Identity, Options, RedbLog, RedbStateMachine};

use crate::bytes_in::BytesIn;

/// An in-memory file. Clones share its contents.
#[derive(Clone, Debug, Default)]
struct File(Arc<Mutex<Vec<u8>>>);

impl File {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.bytes().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let bytes = self.bytes();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end =
            start.checked_add(out.len()).ok_or_else(|| io::Error::other("the end of the read overflows"))?;
        let found = bytes.get(start..end).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // A corrupt length must not exhaust memory. A real disk would be full.
        if 1 << 28 < len {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        self.bytes().resize(usize::try_from(len).map_err(io::Error::other)?, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut bytes = self.bytes();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let position =
            bytes.get_mut(start..start + data.len()).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        position.copy_from_slice(data);
        Ok(())
    }
}

fn identity() -> Identity {
    Identity::new("fuzzed", 1)
}

/// An intact log file, with every state and entry that it ever had.
struct IntactLog {
    file: Vec<u8>,
    data_offsets: Vec<usize>,
    states: Vec<(HardState<Kv>, LogId, LogId)>,
    entries: BTreeMap<LogId, Payload<Kv>>,
}

fn state_of(state: &LogState<Kv>) -> (HardState<Kv>, LogId, LogId) {
    (state.hard_state, state.purged, state.last)
}

fn entry(term: u64, index: Index) -> Entry<Kv> {
    let payload = match index % 4 {
        0 => Payload::Blank,
        1 => {
            Payload::Membership(Membership::of_voters((1..=3).map(|id| (id, format!("host:{id}"))).collect()))
        }
        _ => Payload::Command(Command::Put { key: format!("key {index}"), value: vec![index as u8; 40] }),
    };
    Entry::new(LogId::new(term, index), payload)
}

fn intact_log() -> &'static IntactLog {
    static INTACT: OnceLock<IntactLog> = OnceLock::new();
    INTACT.get_or_init(|| {
        let file = File::default();
        let open = || {
            RedbLog::<Kv>::open_on_with_codec(
                "whole",
                file.clone(),
                &identity(),
                PostcardCodec,
                &Options::default(),
            )
        };
        let mut states = Vec::new();
        let mut entries = BTreeMap::new();
        let mut write = |operation: &dyn Fn(&mut RedbLog<Kv>) -> io::Result<()>| {
            let mut log = open().expect("the file is intact");
            states.push(state_of(log.opened_state()));
            operation(&mut log).expect("the file is intact");
            drop(log);
            states.push(state_of(open().expect("the file is intact").opened_state()));
        };
        let mut append = |log: &mut RedbLog<Kv>, term, range: std::ops::Range<Index>| {
            let new: Vec<_> = range.map(|index| entry(term, index)).collect();
            entries.extend(new.iter().map(|entry| (entry.log_id, entry.payload.clone())));
            block_on(log.append(Entries::from(new), 1))
        };
        let append = std::cell::RefCell::new(&mut append);
        let vote = |term| HardState { term, voted_for: Some(2), commit: 1, ..HardState::default() };
        write(&|log| block_on(log.save_hard_state(vote(1))));
        write(&|log| append.borrow_mut()(log, 1, 1..9));
        write(&|log| block_on(log.save_hard_state(vote(3))));
        write(&|log| block_on(log.truncate(6)));
        write(&|log| append.borrow_mut()(log, 3, 6..12));
        write(&|log| block_on(log.purge(LogId::new(1, 2))));
        let file = file.bytes().clone();
        IntactLog { data_offsets: data_offsets(&file), file, states, entries }
    })
}

/// An intact snapshot.
struct IntactSnapshot {
    meta: SnapshotMeta<Kv>,
    bytes: Vec<u8>,
    data_offsets: Vec<usize>,
}

fn intact_snapshot() -> &'static IntactSnapshot {
    static INTACT: OnceLock<IntactSnapshot> = OnceLock::new();
    INTACT.get_or_init(|| {
        let (_dir, mut state) = open_state();
        let entries: Vec<_> = (1..=12).map(|index| entry(2, index)).collect();
        let batch = ApplyBatch::new(&AppliedState::default(), entries.into());
        block_on(state.apply(batch)).expect("the state is intact");
        let (meta, bytes) = build_snapshot(&mut state);
        IntactSnapshot { meta, data_offsets: data_offsets(&bytes), bytes }
    })
}

type State = RedbStateMachine<Kv, KvApplication>;

fn open_state() -> (tempfile::TempDir, State) {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let snapshots = dir.path().join("snapshots");
    let options = Options::default();
    let state = State::open_on_with_codec(
        "state",
        File::default(),
        snapshots,
        &identity(),
        KvApplication,
        PostcardCodec,
        &options,
    );
    (dir, state.expect("a new state can be made"))
}

fn build_snapshot(state: &mut State) -> (SnapshotMeta<Kv>, Vec<u8>) {
    block_on(state.build_snapshot()).expect("a snapshot can be built");
    let snapshot =
        block_on(state.current_snapshot()).expect("there is a snapshot").expect("there is a snapshot");
    let chunks: Vec<_> = block_on(snapshot.data.collect());
    let chunks = chunks.into_iter().map(|chunk| chunk.expect("the snapshot can be read"));
    (snapshot.meta, chunks.flat_map(|chunk| chunk.to_vec()).collect())
}

/// The offsets that hold data. redb fills unused pages with 0 or 0xff.
fn data_offsets(file: &[u8]) -> Vec<usize> {
    (0..file.len()).filter(|position| !matches!(file[*position], 0 | 0xff)).collect()
}

/// Modifies, truncates or extends `bytes`, as `input` directs. It makes at most four changes, because heavy
/// corruption is trivially detected.
fn corrupt(bytes: &mut Vec<u8>, data_offsets: &[usize], input: &mut BytesIn<'_>) {
    for _ in 0..=input.below(4) {
        if input.is_empty() || bytes.is_empty() {
            break;
        }
        let kind = input.byte();
        let number = (0..3).fold(0, |sum, _| sum << 8 | usize::from(input.byte()));
        let anywhere = if kind & 3 == 0 { number } else { data_offsets[number % data_offsets.len()] };
        let position = anywhere % bytes.len();
        match kind >> 2 {
            0..=3 => bytes.truncate(position),
            4..=7 => {
                let end = bytes.len().min(position + 16 * usize::from(input.byte()));
                bytes[position..end].fill(0);
            }
            8..=11 => bytes.extend((0..=number % 64).map(|_| input.byte())),
            _ => bytes[position] ^= input.byte(),
        }
    }
}

/// Corrupts a log or a snapshot, and opens and reads it. The first byte selects the file, and the others
/// describe the corruption.
///
/// The store must return an error or data that was written, and must not panic. A corrupt log may open in an
/// earlier state, because redb falls back to the previous commit if the last one is unreadable.
///
/// # Panics
///
/// If the store panics or returns other data.
pub fn open_store(data: &[u8]) {
    install_panic_hook();
    let mut input = BytesIn::new(data);
    if input.byte().is_multiple_of(2) {
        open_corrupt_log(&mut input);
    } else {
        install_corrupt_snapshot(&mut input);
    }
}

/// redb panics on some corruption, and the store converts that to an error. libFuzzer's hook would abort on
/// any panic, even a caught one, so this hook only prints.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| panic::set_hook(Box::new(|info| eprintln!("{info}"))));
}

fn open_corrupt_log(input: &mut BytesIn<'_>) {
    let intact = intact_log();
    let mut bytes = intact.file.clone();
    corrupt(&mut bytes, &intact.data_offsets, input);
    let is_empty = bytes.is_empty();
    let file = File(Arc::new(Mutex::new(bytes)));
    let Ok(mut log) =
        RedbLog::<Kv>::open_on_with_codec("corrupt", file, &identity(), PostcardCodec, &Options::default())
    else {
        return;
    };
    let Ok(state) = block_on(log.load()) else { return };
    let is_new = state_of(&state) == (HardState::default(), LogId::ZERO, LogId::ZERO);
    // An empty file opens as a new log. So does one without a commit, which is the first of `states`.
    assert!(
        is_new && is_empty || intact.states.contains(&state_of(&state)),
        "a corrupt log opened as {state:?}, a state that it never had"
    );
    let mut index = state.purged.index + 1;
    while index <= state.last.index {
        let Ok(entries) = block_on(log.reader().read(index..state.last.index + 1, 100)) else { return };
        assert!(!entries.is_empty(), "reading entry {index} of {state:?} returned no entry and no error");
        for entry in entries.iter() {
            assert_eq!(Some(&entry.payload), intact.entries.get(&entry.log_id), "entry {}", entry.log_id);
        }
        index = entries.range().end;
    }
}

fn install_corrupt_snapshot(input: &mut BytesIn<'_>) {
    let intact = intact_snapshot();
    let mut bytes = intact.bytes.clone();
    corrupt(&mut bytes, &intact.data_offsets, input);
    let is_intact = bytes == intact.bytes;
    let (_dir, mut state) = open_state();
    let data = snapshot_stream(stream::iter([Ok(Bytes::from(bytes))]));
    let installed = block_on(state.install_snapshot(Snapshot { meta: intact.meta.clone(), data }));
    assert_eq!(installed.is_ok(), is_intact, "the result of the installation: {installed:?}");
    let applied = block_on(state.applied_state()).expect("the state is intact");
    if is_intact {
        assert_eq!(applied.last_applied, intact.meta.last);
        assert_eq!(
            build_snapshot(&mut state).1,
            intact.bytes,
            "the installed state differs from the snapshot"
        );
    } else {
        assert_eq!(applied, AppliedState::default(), "a rejected snapshot changed the state");
    }
}
