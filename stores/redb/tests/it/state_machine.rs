//! The `RaftStateMachine` contract, application failures, readers and the fsync policy.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use futures::executor::block_on;
use openconsensus::{AppliedState, ApplyBatch, Entry, LogId, Payload, PostcardCodec, RaftStateMachine};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::redb::TableDefinition;
use openconsensus_redb::{Application, BoxError, Options, RedbStateMachine, StateTable, Transaction};
use openconsensus_tests::eventually_blocking;

use crate::helpers::{apply, batch_after, identity, membership_entry, numbered, open_state, pairs, put};

#[test]
fn apply_returns_responses_and_stores_the_applied_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let commands = [put("a", "1"), put("a", "2"), Command::Delete { key: "b".into() }];
    let expected = [None, Some("1".into()), None].map(Response::Previous);
    assert_eq!(apply(&mut state, commands), expected);
    // Entries without a command have no response, but count as applied.
    let before = block_on(state.applied_state()).unwrap();
    let blank = Entry::new(LogId::new(2, 5), Payload::Blank);
    let entries = vec![membership_entry(LogId::new(2, 4)), blank];
    let batch = ApplyBatch::new(&before, entries.into());
    let expected = batch.applied_state().clone();
    assert!(block_on(state.apply(batch)).unwrap().is_empty());
    drop(state);
    let mut state = open_state(dir.path());
    assert_eq!(block_on(state.applied_state()).unwrap(), expected);
    assert_eq!(expected.membership.log_id, LogId::new(2, 4));
    assert_eq!(pairs(&state), [("a".to_string(), b"2".to_vec())]);
}

#[test]
fn rejects_non_contiguous_batch() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let batch = batch_after(&AppliedState::default(), [put("a", "1")]);
    block_on(state.apply(batch.clone())).unwrap();
    let error = block_on(state.apply(batch)).unwrap_err();
    assert!(error.to_string().contains("entry 1(t1) cannot be applied after entry 1(t1)"), "{error}");
}

/// Applies like `KvApplication`, and then runs a hook of the test.
struct Hooked<F>(F);

impl<F> Application<Kv> for Hooked<F>
where
    F: Fn(&Transaction<'_>, Vec<Response>) -> Result<Vec<Response>, BoxError> + Send + 'static,
{
    fn tables(&self) -> Vec<StateTable> {
        KvApplication.tables()
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let responses = KvApplication.apply(transaction, batch)?;
        self.0(transaction, responses)
    }
}

fn failed_apply<F>(hook: F) -> io::Error
where
    F: Fn(&Transaction<'_>, Vec<Response>) -> Result<Vec<Response>, BoxError> + Send + 'static,
{
    let dir = tempfile::tempdir().unwrap();
    apply(&mut open_state(dir.path()), [put("a", "1")]);
    let (path, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    let mut state = RedbStateMachine::open_with_codec(
        path,
        snapshots,
        &identity(),
        Hooked(hook),
        PostcardCodec,
        &Options::default(),
    )
    .unwrap();
    let before = block_on(state.applied_state()).unwrap();
    let batch = || batch_after(&before, [put("a", "2"), put("b", "3")]);
    let error = block_on(state.apply(batch())).unwrap_err();
    let later = block_on(state.apply(batch()));
    assert!(later.is_err(), "the state machine must stop after a failure");
    drop(state);
    let mut state = open_state(dir.path());
    assert_eq!(block_on(state.applied_state()).unwrap(), before, "half of a batch was applied");
    assert_eq!(pairs(&state), [("a".to_string(), b"1".to_vec())]);
    error
}

#[test]
fn application_error_rolls_back_and_stops() {
    let error = failed_apply(|_, _| Err("out of numbers".into()));
    assert!(error.to_string().ends_with("state.redb: out of numbers"), "{error}");
    let error = failed_apply(|_, _| Err(io::Error::new(io::ErrorKind::StorageFull, "full").into()));
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn application_panic_rolls_back_and_stops() {
    let error = failed_apply(|_, _| panic!("a bug of the application"));
    assert!(
        error.to_string().ends_with("state.redb: the application panicked: a bug of the application"),
        "{error}"
    );
}

#[test]
fn wrong_response_count_rolls_back_and_stops() {
    let error = failed_apply(|_, mut responses| {
        responses.pop();
        Ok(responses)
    });
    assert!(error.to_string().contains("gave 1 responses to 2 commands"), "{error}");
}

#[test]
fn undeclared_table_cannot_be_opened() {
    let error = failed_apply(|transaction, responses| {
        transaction.open_table(TableDefinition::<u64, u64>::new("secret"))?;
        Ok(responses)
    });
    assert!(error.to_string().contains("secret (Application::tables does not declare it)"), "{error}");
    let error = failed_apply(|transaction, responses| {
        transaction.open_table(TableDefinition::<&str, &[u8]>::new("openconsensus.meta"))?;
        Ok(responses)
    });
    assert!(error.to_string().contains("does not declare it"), "{error}");
}

#[test]
fn concurrent_readers_see_whole_batches() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let reader = KvReader::new(&state);
    let done = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = (0..2)
        .map(|number| {
            let (reader, done) = (reader.clone(), done.clone());
            std::thread::spawn(move || {
                let mut last = 0;
                while !done.load(Ordering::Acquire) || last < 100 {
                    let view =
                        if number == 0 { reader.view() } else { block_on(reader.fresh_view()) }.unwrap();
                    let applied = view.last_applied().unwrap().index / 2;
                    // Each batch sets both keys to its number.
                    let (a, b) = (view.get("a").unwrap(), view.get("b").unwrap());
                    assert_eq!(a, b);
                    assert_eq!(
                        a.unwrap_or_default(),
                        applied.to_string().into_bytes()[..].repeat((applied > 0).into())
                    );
                    assert!(last <= applied);
                    last = applied;
                }
            })
        })
        .collect();
    for number in 1..=100 {
        apply(&mut state, [put("a", number.to_string()), put("b", number.to_string())]);
    }
    done.store(true, Ordering::Release);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
}

#[test]
fn reader_sees_every_completed_apply() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let reader = KvReader::new(&state);
    for number in 0..50_u64 {
        apply(&mut state, [put("a", number.to_string())]);
        let seen = if number % 2 == 0 { reader.view() } else { block_on(reader.fresh_view()) }.unwrap();
        assert_eq!(seen.get("a").unwrap(), Some(number.to_string().into_bytes()));
        assert_eq!(seen.last_applied().unwrap().index, number + 1);
    }
}

/// A failed batch also rolls back the uncommitted batches before it, whose responses were already returned.
/// Serving the rolled-back state would be a stale read.
#[test]
fn reader_fails_rather_than_serve_rolled_back_state() {
    let dir = tempfile::tempdir().unwrap();
    let hook = |_: &Transaction<'_>, responses: Vec<Response>| match responses.as_slice() {
        [Response::Previous(Some(_))] => Err("out of numbers".into()),
        _ => Ok(responses),
    };
    let (path, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    let mut state = RedbStateMachine::open_with_codec(
        path,
        snapshots,
        &identity(),
        Hooked(hook),
        PostcardCodec,
        &Options::default(),
    )
    .unwrap();
    let reader = state.reader();
    let first = batch_after(&AppliedState::default(), [put("a", "1")]);
    let second = batch_after(first.applied_state(), [put("a", "2")]);
    block_on(state.apply(first)).unwrap();
    block_on(state.apply(second)).unwrap_err();
    let error = reader.view().unwrap_err();
    assert!(error.to_string().ends_with("out of numbers"), "{error}");
    assert!(block_on(reader.fresh_view()).is_err());
    drop(state);
    // The state restarts before both batches, which the log would replay.
    let mut state = open_state(dir.path());
    assert_eq!(block_on(state.applied_state()).unwrap(), AppliedState::default());
    assert_eq!(pairs(&state), []);
}

#[test]
fn readers_do_not_keep_a_state_machine_open() {
    let dir = tempfile::tempdir().unwrap();
    let state = open_state(dir.path());
    let reader = KvReader::new(&state);
    drop(state);
    let error = reader.get("a").unwrap_err();
    assert!(error.to_string().contains("closed"), "{error}");
    drop(open_state(dir.path()));
}

/// Blocks `apply` until the test opens it.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, Condvar)>);

impl Gate {
    fn wait(&self) {
        let (is_open, changed) = &*self.0;
        drop(changed.wait_while(is_open.lock().unwrap(), |is_open| !*is_open).unwrap());
    }

    fn open(&self) {
        *self.0.0.lock().unwrap() = true;
        self.0.1.notify_all();
    }
}

#[test]
fn slow_application_does_not_block_the_executor() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Gate::default();
    let waiting = gate.clone();
    let application = Hooked(move |_: &Transaction<'_>, responses| {
        waiting.wait();
        Ok(responses)
    });
    let (path, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    let mut state = RedbStateMachine::open_with_codec(
        path,
        snapshots,
        &identity(),
        application,
        PostcardCodec,
        &Options::default(),
    )
    .unwrap();
    let batch = batch_after(&AppliedState::default(), [put("a", "1")]);
    let mut applying = Box::pin(state.apply(batch));
    assert!(
        futures::FutureExt::now_or_never(&mut applying).is_none(),
        "apply must be pending while the application blocks"
    );
    gate.open();
    assert_eq!(block_on(applying).unwrap(), [Response::Previous(None)]);
}

#[test]
fn fsyncs_by_entries_bytes_idle_time_and_on_drop() {
    use crate::disk::Disk;
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let open = |disk: &Disk, options: &Options| {
        let application = KvApplication;
        RedbStateMachine::<Kv, _>::open_on_with_codec(
            "disk",
            disk.clone(),
            dir.path(),
            &identity(),
            application,
            PostcardCodec,
            options,
        )
        .unwrap()
    };
    let never = Options {
        state_sync_entries_max: u64::MAX,
        state_sync_bytes_max: u64::MAX,
        state_sync_idle_ms: 1 << 40,
        ..Options::default()
    };
    let applied = |disk: &Disk, count: u64, options: &Options| {
        let mut state = open(disk, options);
        apply(&mut state, numbered(0..count));
        // This call is queued after the fsync.
        block_on(state.applied_state()).unwrap();
        let crashed = open(&disk.crash_point().strict(), &never);
        KvReader::new(&crashed).last_applied().unwrap().index
    };
    drop(open(&disk, &never));
    assert_eq!(applied(&disk.with_space(None), 100, &never), 0);
    let by_entries = Options { state_sync_entries_max: 100, ..never.clone() };
    assert_eq!(applied(&disk.with_space(None), 99, &by_entries), 0);
    assert_eq!(applied(&disk.with_space(None), 100, &by_entries), 100);
    let by_bytes = Options { state_sync_bytes_max: 1000, ..never.clone() };
    assert_eq!(applied(&disk.with_space(None), 100, &by_bytes), 100);
    // The state is also fsynced when idle, and on drop.
    let when_idle = Options { state_sync_idle_ms: 1, ..never.clone() };
    let synced = disk.with_space(None);
    let mut state = open(&synced, &when_idle);
    apply(&mut state, numbered(0..5));
    eventually_blocking("the idle fsync", || {
        let crashed = open(&synced.crash_point().strict(), &never);
        let durable = KvReader::new(&crashed).last_applied().unwrap().index;
        (durable == 5).ok_or(durable)
    });
    let dropped = disk.with_space(None);
    apply(&mut open(&dropped, &never), numbered(0..5));
    assert_eq!(
        KvReader::new(&open(&dropped.crash_point().strict(), &never)).last_applied().unwrap().index,
        5
    );
}

/// Far below the limits of the options, whose commit would hold up `apply` for a second or more.
#[test]
fn dirty_pages_are_committed_in_small_parts() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), crate::disk::Disk::default());
    let options = Options { state_sync_idle_ms: 1 << 40, ..Options::default() };
    let open = |disk| {
        RedbStateMachine::<Kv, _>::open_on_with_codec(
            "disk",
            disk,
            dir.path(),
            &identity(),
            KvApplication,
            PostcardCodec,
            &options,
        )
    };
    let mut state = open(disk.clone()).unwrap();
    for batch in 0..20 {
        apply(&mut state, (0..100).map(|row| put(format!("{batch} {row}"), vec![7; 4000])));
    }
    let durable = eventually_blocking("a durable commit", || {
        let crashed = open(disk.crash_point().strict()).unwrap();
        Some(KvReader::new(&crashed).last_applied().unwrap().index).filter(|index| 0 < *index).ok_or(())
    });
    assert!((500..2000).contains(&durable), "{durable}");
}
