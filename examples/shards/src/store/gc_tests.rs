//! GC shares the database's writer with all regions.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::mpsc::unbounded;
use futures::executor::block_on;
use openconsensus::{ApplyBatch, Entries, Entry, LogId, LogTime, Payload, RaftStateMachine};
use redb::backends::InMemoryBackend;
use redb::{BackendError, StorageBackend};

use super::*;
use crate::command::{Answer, Command};
use crate::replica::{RegionMachine, Response};
use crate::transaction::Write;

/// Counts the reads of the writer's thread.
#[derive(Debug)]
struct Counting(InMemoryBackend, Arc<AtomicUsize>);

impl StorageBackend for Counting {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let is_writer = std::thread::current().name() == Some("shards-store");
        self.1.fetch_add(usize::from(is_writer), Ordering::Relaxed);
        self.0.read(offset, out)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}

fn machine(store: &Store) -> RegionMachine {
    let replica = Replica { region: Region::of_all_keys(7), ..Replica::default() };
    block_on(store.write(false, move |tables| tables.put_replica(7, &replica))).unwrap();
    RegionMachine::new(7, store.clone(), Arc::default(), unbounded().0).unwrap()
}

/// Applies the commands as one batch.
fn apply(machine: &mut RegionMachine, commands: impl IntoIterator<Item = Command>) -> Vec<Response> {
    let before = block_on(machine.applied_state()).unwrap();
    let entries = (before.last_applied.index + 1..).zip(commands).map(|(index, command)| Entry {
        log_id: LogId::new(1, index),
        time: LogTime::ZERO,
        payload: Payload::Command(command),
    });
    block_on(machine.apply(ApplyBatch::new(&before, Entries::from(entries.collect::<Vec<_>>())))).unwrap()
}

fn write(commit: u64, keys: impl IntoIterator<Item = u16>) -> Command {
    let writes =
        keys.into_iter().map(|key| Write { key: key.to_be_bytes().into(), value: Some(vec![1; 3000]) });
    Command::Write {
        writer: commit,
        after: 0,
        is_transaction: false,
        commit,
        term: 1,
        writes: writes.collect(),
    }
}

#[test]
fn the_writer_does_not_scan_a_region_for_garbage() {
    const PAGES: u16 = 1000;
    let reads = Arc::new(AtomicUsize::new(0));
    let backend = Counting(InMemoryBackend::new(), reads.clone());
    let database = Database::builder().set_cache_size(0).create_with_backend(backend).unwrap();
    let store = Store::with(database, Threads::Own).unwrap();
    let mut machine = machine(&store);
    apply(&mut machine, [write(1, 0..PAGES), write(3, [PAGES / 2])]);
    block_on(store.write(true, |_| Ok(()))).unwrap();

    reads.store(0, Ordering::Relaxed);
    let responses = apply(&mut machine, [write(5, [PAGES]), Command::Collect { before: 6 }]);
    assert_eq!(responses[1], Ok(Answer::Collected(1)));
    let reads = reads.load(Ordering::Relaxed);
    assert!((1..usize::from(PAGES) / 4).contains(&reads), "the writer read {reads} pages");
}

/// Batch boundaries differ between replicas.
#[test]
fn gc_sees_the_earlier_writes_of_its_batch() {
    let collect = |before| Command::Collect { before };
    let commands = || {
        [write(1, [1, 2]), write(3, [1]), collect(4), collect(4), write(5, [1, 2]), collect(6), write(7, [2])]
    };
    let states = [1, 3, commands().len()].map(|batch_len| {
        let store = Store::in_memory().unwrap();
        let mut machine = machine(&store);
        let mut commands = commands().into_iter();
        let batches = 0..commands.len().div_ceil(batch_len);
        let responses = batches.flat_map(|_| apply(&mut machine, commands.by_ref().take(batch_len)));
        let counts = responses.filter_map(|response| match response.unwrap() {
            Answer::Collected(count) => Some(count),
            _ => None,
        });
        assert_eq!(counts.collect::<Vec<_>>(), [1, 0, 2], "batches of {batch_len}");
        let view = store.read().unwrap();
        let replica = view.replica(7).unwrap().unwrap();
        (view.rows(&replica, None, usize::MAX).unwrap(), replica, store.applied(7).unwrap())
    });
    assert!(states.iter().all(|state| *state == states[0]));
}
