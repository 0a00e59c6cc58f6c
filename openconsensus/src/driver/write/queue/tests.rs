//! Tests of the write queue and its response handles, and helpers for other tests that need responders.

use std::assert_matches;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, Wake, Waker};

use super::*;
use crate::driver::fakes::FakeRuntime;
use crate::driver::write::responders::{BatchResponse, CALLERS_PER_ARRAY_MAX};
use crate::engine::driving::pending::Run;
use crate::testing::U64;
use crate::types::LogId;

/// The bytes that each command of these tests counts against the limit.
const BYTES: u64 = WRITE_OVERHEAD_BYTES + 8;

/// A queue whose limit allows this many writes in flight.
fn queue(writes: u64) -> Arc<WriteQueue<U64>> {
    let queue =
        WriteQueue::new(writes * BYTES, None, Signal::new(Arc::default()), Arc::new(FakeRuntime::new()));
    lock(&queue.state).window = Limit::NONE.load;
    queue
}

fn push(queue: &Arc<WriteQueue<U64>>, command: u64) -> ResponseHandle<U64> {
    queue.push(command, None, BYTES - WRITE_OVERHEAD_BYTES, EnqueueMode::Single).unwrap()
}

fn push_many(
    queue: &Arc<WriteQueue<U64>>,
    commands: Vec<u64>,
    mode: EnqueueMode,
) -> Result<ResponseHandle<U64>, EnqueueError> {
    let bytes = commands.len() as u64 * BYTES;
    queue.push_many(commands.into(), bytes, mode)
}

fn take(queue: &WriteQueue<U64>, count_max: usize) -> (Vec<u64>, Responders<U64>) {
    queue
        .take(count_max, u64::MAX, || Limit::NONE)
        .map_or_else(Default::default, |taken| (taken.commands.iter().copied().collect(), taken.responders))
}

/// The responders and handles of `count` single writes, taken but not yet appended.
pub(in crate::driver) fn single_writes(count: usize) -> (Responders<U64>, Vec<ResponseHandle<U64>>) {
    let queue = queue(u64::MAX / BYTES);
    let handles = (0..count).map(|command| push(&queue, command as u64)).collect();
    (take(&queue, count).1, handles)
}

/// The responder and handle of one batch of `count` commands.
pub(in crate::driver) fn batch_write(count: u64) -> (Responders<U64>, ResponseHandle<U64>) {
    let queue = queue(count);
    let handle = push_many(&queue, (0..count).collect(), EnqueueMode::Batch).unwrap();
    (take(&queue, 1).1, handle)
}

/// Polls each handle once. `None` means pending.
pub(in crate::driver) fn poll_each(
    handles: &mut [ResponseHandle<U64>],
) -> Vec<Option<Result<u64, WriteError<U64>>>> {
    let poll = |handle: &mut ResponseHandle<U64>| match handle.poll(&Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    };
    handles.iter_mut().map(poll).collect()
}

pub(in crate::driver) fn poll_batch(
    handle: &mut ResponseHandle<U64>,
) -> Option<Result<BatchResponse<U64>, WriteError<U64>>> {
    match handle.poll_all(&Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}

/// Responds to each command with the command itself.
fn echo((commands, responders): (Vec<u64>, Responders<U64>)) {
    assert_eq!(commands.len(), responders.iter().map(Responder::count).sum::<usize>());
    let mut commands = commands.into_iter();
    for mut responder in responders {
        responder.respond(responder.count(), commands.by_ref().map(Ok));
    }
}

#[test]
fn takes_commands_in_order_up_to_capacity() {
    let queue = queue(4);
    let mut singles: Vec<_> = (0..3).map(|command| push(&queue, command)).collect();
    let mut many = push_many(&queue, vec![10, 11], EnqueueMode::Batch).unwrap();
    singles.extend((3..6).map(|command| push(&queue, command)));
    let first = take(&queue, 100);
    assert_eq!(first.0, [0, 1, 2], "a batch is neither split nor overtaken");
    assert!(!queue.has_work(|| false));
    assert_eq!((queue.in_flight(), queue.blocked_commands()), (3 * BYTES, 5));
    echo(first);
    let second = take(&queue, 100);
    assert_eq!(second.0, [10, 11, 3, 4], "single commands are taken as far as they fit");
    assert_eq!((queue.in_flight(), queue.blocked_commands()), (4 * BYTES, 1));
    echo(second);
    assert_eq!(poll_batch(&mut many).unwrap().unwrap().responses, [10, 11]);
    echo(take(&queue, 100));
    assert_eq!(poll_each(&mut singles), [0, 1, 2, 3, 4, 5].map(|number| Some(Ok(number))));
    assert_eq!((queue.in_flight(), queue.blocked_commands()), (0, 0));
}

#[test]
fn only_writes_with_the_same_term_and_no_session_share_a_batch() {
    let queue = queue(100);
    let in_term = |command, term| queue.push_in_term(command, term, BYTES - WRITE_OVERHEAD_BYTES).unwrap();
    let batch = |command, condition, write| {
        let mut commands = Commands::default().only_if(condition);
        commands.push(command, write);
        queue.push_many(commands, BYTES, EnqueueMode::Batch).unwrap()
    };
    let (term, unchanged) = (Condition::Term(2), Condition::NothingAfter(7));
    let _handles = [
        in_term(1, 1),
        in_term(2, 2),
        in_term(3, 2),
        batch(4, term, None),
        batch(5, term, Some(SessionWrite::default())),
        in_term(6, 2),
        push(&queue, 7),
        batch(8, unchanged, None),
        batch(9, unchanged, None),
    ];
    let taken: Vec<_> = std::iter::from_fn(|| queue.take(100, u64::MAX, || Limit::NONE)).collect();
    let commands: Vec<Vec<_>> = taken.iter().map(|it| it.commands.iter().copied().collect()).collect();
    assert_eq!(commands, [&[1][..], &[2, 3, 4], &[5], &[6], &[7], &[8], &[9]]);
    assert_eq!(taken[1].commands.condition(), Some(term));
    // This write gets a buffer that the merge has emptied.
    let _handle = push(&queue, 10);
    assert_eq!(queue.take(100, u64::MAX, || Limit::NONE).unwrap().commands.condition(), None);
}

#[test]
fn oversized_batch_is_taken_alone() {
    let queue = queue(2);
    let mut small = push(&queue, 0);
    let mut large = push_many(&queue, vec![1; 5], EnqueueMode::Batch).unwrap();
    let last = push(&queue, 2);
    for commands in [vec![0], vec![1; 5], vec![2]] {
        let taken = take(&queue, 100);
        assert_eq!(taken.0, commands);
        assert_eq!(take(&queue, 100).0, [0_u64; 0]);
        echo(taken);
    }
    assert_eq!(poll_each(std::slice::from_mut(&mut small)), [Some(Ok(0))]);
    assert!(poll_batch(&mut large).is_some());
    drop(last);
}

/// The worker takes random prefixes of the queue while callers cancel at random positions.
#[test]
fn each_caller_gets_its_own_response() {
    for seed in 0..200_u64 {
        let mut random = random_below(seed);
        let queue = queue(7);
        let mut handles = Vec::new();
        let mut next = 0;
        for _ in 0..100 {
            match random(4) {
                0 | 1 => {
                    handles.push((next, push(&queue, next)));
                    next += 1;
                }
                2 if !handles.is_empty() => drop(handles.swap_remove(random(handles.len() as u64) as usize)),
                _ => echo(take(&queue, random(5) as usize)),
            }
            handles.retain_mut(|(number, handle)| match poll_each(std::slice::from_mut(handle)).remove(0) {
                None => true,
                Some(outcome) => {
                    assert_eq!(outcome, Ok(*number), "seed {seed}");
                    false
                }
            });
        }
        while queue.has_work(|| false) {
            echo(take(&queue, 100));
        }
        for (number, mut handle) in handles {
            assert_eq!(poll_each(std::slice::from_mut(&mut handle)), [Some(Ok(number))], "seed {seed}");
        }
        let state = lock(&queue.state);
        assert_eq!((queue.in_flight(), state.queued, state.chunks.len()), (0, Tally::default(), 0));
        assert_eq!(queue.load_in_flight(&state), Load::default());
    }
}

/// A seeded generator of numbers below a bound.
fn random_below(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed.wrapping_mul(2).wrapping_add(1);
    move |bound| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    }
}

#[test]
fn try_write_is_rejected_when_full_or_held() {
    let queue = queue(4);
    let mut write = push(&queue, 0);
    assert_eq!(
        push_many(&queue, vec![1; 4], EnqueueMode::TryBatch).err(),
        Some(EnqueueError::Busy(Busy { bytes: 5 * BYTES, limit: 4 * BYTES }))
    );
    let mut try_write = push_many(&queue, vec![1; 3], EnqueueMode::TryBatch).unwrap();
    assert!(queue.take_try_writes(false).is_none(), "there is capacity");
    for mut responder in queue.take_try_writes(true).unwrap().0 {
        responder.fail(&WriteError::Transferring);
    }
    assert_matches!(poll_batch(&mut try_write), Some(Err(WriteError::Transferring)));
    echo(take(&queue, 100));
    assert_eq!(poll_each(std::slice::from_mut(&mut write)), [Some(Ok(0))]);
    // An idle queue accepts a try-write of any size.
    assert!(push_many(&queue, vec![1; 100], EnqueueMode::TryBatch).is_ok());
}

/// The try-write arrives between the worker's `take` and `take_try_writes`. It must not be rejected as busy
/// while there is capacity.
#[test]
fn late_try_write_joins_next_batch() {
    let queue = queue(4);
    let mut first = push(&queue, 0);
    let taken = take(&queue, 100);
    let mut try_write = push_many(&queue, vec![1], EnqueueMode::TryBatch).unwrap();
    assert!(queue.take_try_writes(false).is_none());
    assert!(queue.has_work(|| false));
    echo(taken);
    echo(take(&queue, 100));
    assert_eq!(poll_each(std::slice::from_mut(&mut first)), [Some(Ok(0))]);
    assert_eq!(poll_batch(&mut try_write).unwrap().unwrap().responses, [1]);
}

/// After earlier callers cancel, a command's slot number can exceed its log index, so one cannot be
/// subtracted from the other.
#[test]
fn log_index_may_be_below_slot_number() {
    let queue = queue(9);
    let mut handles: Vec<_> = (0..9).map(|command| push(&queue, command)).collect();
    let mut last = handles.split_off(8);
    drop(handles);
    let mut taken = take(&queue, 100);
    taken.1[0].set_appended(LogId::new(1, 3));
    echo(taken);
    assert_eq!(poll_each(&mut last), [Some(Ok(8))]);
}

#[test]
fn close_returns_queued_writes_and_rejects_new_ones() {
    let queue = queue(4);
    let mut handles = [push(&queue, 0), push(&queue, 1)];
    queue.close().for_each(|mut responder| responder.fail(&WriteError::Dropped));
    assert_eq!(poll_each(&mut handles), [(); 2].map(|()| Some(Err(WriteError::Dropped))));
    assert_eq!(
        queue.push(2, None, BYTES - WRITE_OVERHEAD_BYTES, EnqueueMode::Single).err(),
        Some(EnqueueError::Closed)
    );
    assert_eq!(push_many(&queue, vec![2; 9], EnqueueMode::TryBatch).err(), Some(EnqueueError::Closed));
}

#[test]
fn dropping_unappended_responder_reports_zero_log_id() {
    let (responders, mut handles) = single_writes(2);
    drop(responders);
    assert_eq!(
        poll_each(&mut handles),
        [(); 2].map(|()| Some(Err(WriteError::Unknown { log_id: LogId::ZERO })))
    );
    let queue = queue(4);
    let mut many = push_many(&queue, vec![1; 3], EnqueueMode::Batch).unwrap();
    drop(take(&queue, 100));
    assert_eq!(poll_batch(&mut many).unwrap().unwrap_err(), WriteError::Unknown { log_id: LogId::ZERO });
}

#[derive(Default)]
struct Count(AtomicUsize);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn response_wakes_latest_waker_of_its_caller() {
    let count = 3 * CALLERS_PER_ARRAY_MAX / 2;
    let (mut responders, mut handles) = single_writes(count);
    let callers: Vec<Arc<Count>> = handles.iter().map(|_| Arc::default()).collect();
    let woken = |callers: &[Arc<Count>]| {
        callers.iter().map(|caller| caller.0.load(Ordering::SeqCst)).collect::<Vec<_>>()
    };
    for (handle, caller) in handles.iter_mut().zip(&callers) {
        assert!(handle.poll(&Context::from_waker(Waker::noop())).is_pending());
        assert!(handle.poll(&Context::from_waker(&Waker::from(caller.clone()))).is_pending());
    }
    for responded in 1..=count {
        let first = responders.iter_mut().find(|responder| 0 < responder.count()).unwrap();
        first.respond(1, std::iter::once(Ok(7)));
        assert_eq!(woken(&callers), [vec![1; responded], vec![0; count - responded]].concat());
        assert_eq!(poll_each(&mut handles[responded - 1..responded]), [Some(Ok(7))]);
    }
}

#[test]
fn batch_caller_is_woken_once() {
    let queue = queue(4);
    let mut many = push_many(&queue, vec![1, 2, 3], EnqueueMode::Batch).unwrap();
    let caller = Arc::<Count>::default();
    assert!(many.poll_all(&Context::from_waker(&Waker::from(caller.clone()))).is_pending());
    let mut responder = take(&queue, 100).1.remove(0);
    for number in 1..4 {
        assert_eq!(caller.0.load(Ordering::SeqCst), 0);
        responder.respond(1, std::iter::once(Ok(number)));
    }
    assert_eq!(caller.0.load(Ordering::SeqCst), 1);
    assert_eq!(poll_batch(&mut many).unwrap().unwrap().responses, [1, 2, 3]);
}

/// How many commands each of `groups` saturated queues of one host admits, if none is ever applied.
fn admitted_by_hung_groups(groups: usize, budget: u64) -> Vec<usize> {
    let (all, mut held) = (Arc::default(), Vec::new());
    let admit = |_| {
        let (signal, clock) = (Signal::new(Arc::default()), Arc::new(FakeRuntime::new()));
        let queue = WriteQueue::<U64>::new(budget * BYTES, Some(Arc::clone(&all)), signal, clock);
        lock(&queue.state).window = Limit::NONE.load;
        let handles: Vec<_> = (0..budget).map(|command| push(&queue, command)).collect();
        let (commands, responders) = take(&queue, usize::MAX);
        drop(queue.close());
        held.push((handles, responders));
        commands.len()
    };
    (0..groups).map(admit).collect()
}

#[test]
fn group_gets_half_of_free_budget_or_its_reserve() {
    assert_eq!(admitted_by_hung_groups(6, 8), [4, 2, 1, 1, 1, 1]);
    assert_eq!(admitted_by_hung_groups(13, 4096), [2048, 1024, 512, 256, 128, 64, 32, 16, 8, 4, 4, 4, 4]);
}

#[test]
fn reserves_end_at_twice_the_hosts_budget() {
    let share = |others: u64| {
        let (signal, clock) = (Signal::new(Arc::default()), Arc::new(FakeRuntime::new()));
        WriteQueue::<U64>::new(1 << 20, Some(Arc::new(others.into())), signal, clock).share()
    };
    assert_eq!([0, 1 << 20, 2 << 20].map(share), [1 << 19, 1 << 10, 0]);
}
