//! Tests of the queue of writes and of the way back, and what other tests need to have some who wait.

use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, Wake, Waker};

use super::*;
use crate::driver::fakes::FakeRuntime;
use crate::driver::write::responders::{ManyResponses, SHARED_BY_MAX};
use crate::entry::LogId;
use crate::error::WriteError;
use crate::testing::U64;

/// What a command counts with here.
const BYTES: u64 = WRITE_OVERHEAD_BYTES + 8;

/// A queue in which so many commands may be under way.
fn queue(writes: u64) -> Arc<WriteQueue<U64>> {
    WriteQueue::new(writes * BYTES, None, Signal::new(Arc::default()), Arc::new(FakeRuntime::new()))
}

fn push(queue: &Arc<WriteQueue<U64>>, command: u64) -> Answer<U64> {
    queue.push(command, None, BYTES).unwrap()
}

fn push_many(queue: &Arc<WriteQueue<U64>>, commands: Vec<u64>, asked: Asked) -> Result<Answer<U64>, Refused> {
    let bytes = commands.len() as u64 * BYTES;
    queue.push_many(commands.into(), bytes, asked)
}

fn take(queue: &WriteQueue<U64>, count_max: usize) -> (Vec<u64>, Vec<Waiting<U64>>) {
    queue
        .take(count_max, u64::MAX)
        .map_or_else(Default::default, |taken| (taken.commands.iter().copied().collect(), taken.writers))
}

/// Those who wait for so many commands, which nobody has appended yet.
pub(in crate::driver) fn writers(count: usize) -> (Vec<Waiting<U64>>, Vec<Answer<U64>>) {
    let queue = queue(u64::MAX / BYTES);
    let answers = (0..count).map(|command| push(&queue, command as u64)).collect();
    (take(&queue, count).1, answers)
}

/// One who waits for so many commands together.
pub(in crate::driver) fn writers_together(count: u64) -> (Vec<Waiting<U64>>, Answer<U64>) {
    let queue = queue(count);
    let answer = push_many(&queue, (0..count).collect(), Asked::Together).unwrap();
    (take(&queue, 1).1, answer)
}

/// What was answered and not asked for so far, `None` where nothing was.
pub(in crate::driver) fn answers(waiting: &mut [Answer<U64>]) -> Vec<Option<Result<u64, WriteError<U64>>>> {
    let ask = |answer: &mut Answer<U64>| match answer.poll(&Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => Some(answer),
        Poll::Pending => None,
    };
    waiting.iter_mut().map(ask).collect()
}

pub(in crate::driver) fn all_answers(
    answer: &mut Answer<U64>,
) -> Option<Result<ManyResponses<U64>, WriteError<U64>>> {
    match answer.poll_all(&Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => Some(answer),
        Poll::Pending => None,
    }
}

/// Each is told the number of its command.
fn tell_numbers((commands, writers): (Vec<u64>, Vec<Waiting<U64>>)) {
    assert_eq!(commands.len(), writers.iter().map(Waiting::count).sum::<usize>());
    let mut commands = commands.into_iter();
    for mut waiting in writers {
        waiting.tell(waiting.count(), commands.by_ref().map(Ok));
    }
}

#[test]
fn what_there_is_room_for_is_taken_in_order_and_the_rest_is_left() {
    let queue = queue(4);
    let mut singles: Vec<_> = (0..3).map(|command| push(&queue, command)).collect();
    let mut many = push_many(&queue, vec![10, 11], Asked::Together).unwrap();
    singles.extend((3..6).map(|command| push(&queue, command)));
    let first = take(&queue, 100);
    assert_eq!(first.0, [0, 1, 2], "what one caller wants together stays together, and nobody overtakes it");
    assert!(!queue.has_work(|| false));
    assert_eq!((queue.under_way(), queue.waiting()), (3 * BYTES, 5));
    tell_numbers(first);
    let second = take(&queue, 100);
    assert_eq!(second.0, [10, 11, 3, 4], "single commands are taken as far as they fit");
    assert_eq!((queue.under_way(), queue.waiting()), (4 * BYTES, 1));
    tell_numbers(second);
    assert_eq!(all_answers(&mut many).unwrap().unwrap().responses, [10, 11]);
    tell_numbers(take(&queue, 100));
    assert_eq!(answers(&mut singles), [0, 1, 2, 3, 4, 5].map(|number| Some(Ok(number))));
    assert_eq!((queue.under_way(), queue.waiting()), (0, 0));
}

#[test]
fn what_is_larger_than_the_whole_limit_is_taken_alone() {
    let queue = queue(2);
    let mut small = push(&queue, 0);
    let mut large = push_many(&queue, vec![1; 5], Asked::Together).unwrap();
    let behind = push(&queue, 2);
    for commands in [vec![0], vec![1; 5], vec![2]] {
        let taken = take(&queue, 100);
        assert_eq!(taken.0, commands);
        assert_eq!(take(&queue, 100).0, [0_u64; 0]);
        tell_numbers(taken);
    }
    assert_eq!(answers(std::slice::from_mut(&mut small)), [Some(Ok(0))]);
    assert!(all_answers(&mut large).is_some());
    drop(behind);
}

/// The worker takes part of a long queue, callers leave at any place: each of the others still has its own answer.
#[test]
fn however_it_is_cut_each_caller_gets_the_answer_to_its_own_command() {
    for seed in 0..200_u64 {
        let mut random = numbers_of(seed);
        let queue = queue(7);
        let mut waiting = Vec::new();
        let mut next = 0;
        for _ in 0..100 {
            match random(4) {
                0 | 1 => {
                    waiting.push((next, push(&queue, next)));
                    next += 1;
                }
                2 if !waiting.is_empty() => drop(waiting.swap_remove(random(waiting.len() as u64) as usize)),
                _ => tell_numbers(take(&queue, random(5) as usize)),
            }
            waiting.retain_mut(|(number, answer)| match answers(std::slice::from_mut(answer)).remove(0) {
                None => true,
                Some(told) => {
                    assert_eq!(told, Ok(*number), "seed {seed}");
                    false
                }
            });
        }
        while queue.has_work(|| false) {
            tell_numbers(take(&queue, 100));
        }
        for (number, mut answer) in waiting {
            assert_eq!(answers(std::slice::from_mut(&mut answer)), [Some(Ok(number))], "seed {seed}");
        }
        let state = lock(&queue.state);
        assert_eq!((queue.under_way(), state.bytes, state.groups.len()), (0, 0, 0));
    }
}

/// Numbers below a bound, by a seed.
fn numbers_of(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed.wrapping_mul(2).wrapping_add(1);
    move |bound| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    }
}

#[test]
fn who_does_not_want_to_wait_is_told_at_once_or_when_it_turns_out_that_it_would_have_to() {
    let queue = queue(4);
    let mut patient = push(&queue, 0);
    assert_eq!(push_many(&queue, vec![1; 4], Asked::AtOnce).err(), Some(Refused::Busy { bytes: 5 * BYTES }));
    let mut impatient = push_many(&queue, vec![1; 3], Asked::AtOnce).unwrap();
    assert!(queue.take_impatient(false).is_empty(), "there is room");
    for mut waiting in queue.take_impatient(true) {
        waiting.fail(&WriteError::Transferring);
    }
    assert!(matches!(all_answers(&mut impatient), Some(Err(WriteError::Transferring))));
    tell_numbers(take(&queue, 100));
    assert_eq!(answers(std::slice::from_mut(&mut patient)), [Some(Ok(0))]);
    // Alone, however large it is.
    assert!(push_many(&queue, vec![1; 100], Asked::AtOnce).is_ok());
}

/// It came when the worker had taken its commands and not yet looked for those who do not want to wait, and was told that the
/// node is busy, with nothing but one small command under way.
#[test]
fn who_does_not_want_to_wait_and_comes_late_in_a_turn_has_room_in_the_next_one() {
    let queue = queue(4);
    let mut first = push(&queue, 0);
    let taken = take(&queue, 100);
    let mut impatient = push_many(&queue, vec![1], Asked::AtOnce).unwrap();
    assert!(queue.take_impatient(false).is_empty());
    assert!(queue.has_work(|| false));
    tell_numbers(taken);
    tell_numbers(take(&queue, 100));
    assert_eq!(answers(std::slice::from_mut(&mut first)), [Some(Ok(0))]);
    assert_eq!(all_answers(&mut impatient).unwrap().unwrap().responses, [1]);
}

/// The callers before it had gone while the log was still shorter than the queue: a place in the log was looked for that lies
/// before its beginning.
#[test]
fn an_entry_may_stand_further_to_the_front_than_its_caller_in_the_queue() {
    let queue = queue(9);
    let mut waiting: Vec<_> = (0..9).map(|command| push(&queue, command)).collect();
    let mut last = waiting.split_off(8);
    drop(waiting);
    let mut taken = take(&queue, 100);
    taken.1[0].set_appended(LogId::new(1, 3));
    tell_numbers(taken);
    assert_eq!(answers(&mut last), [Some(Ok(8))]);
}

#[test]
fn a_closed_queue_lets_nobody_in_and_forgets_nobody() {
    let queue = queue(4);
    let mut waiting = [push(&queue, 0), push(&queue, 1)];
    queue.close().for_each(|mut waiting| waiting.fail(&WriteError::Dropped));
    assert_eq!(answers(&mut waiting), [(); 2].map(|()| Some(Err(WriteError::Dropped))));
    assert_eq!(queue.push(2, None, BYTES).err(), Some(Refused::Closed));
    assert_eq!(push_many(&queue, vec![2; 9], Asked::AtOnce).err(), Some(Refused::Closed));
}

#[test]
fn those_who_are_lost_before_their_commands_have_entries_are_told_so() {
    let (waiting, mut waits) = writers(2);
    drop(waiting);
    assert_eq!(answers(&mut waits), [(); 2].map(|()| Some(Err(WriteError::Unknown { log_id: LogId::ZERO }))));
    let queue = queue(4);
    let mut many = push_many(&queue, vec![1; 3], Asked::Together).unwrap();
    drop(take(&queue, 100));
    assert_eq!(all_answers(&mut many).unwrap().unwrap_err(), WriteError::Unknown { log_id: LogId::ZERO });
}

#[derive(Default)]
struct Count(AtomicUsize);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn every_caller_is_woken_where_it_has_asked_last_when_its_own_answer_is_there() {
    let count = 3 * SHARED_BY_MAX / 2;
    let (mut waiting, mut waits) = writers(count);
    let callers: Vec<Arc<Count>> = waits.iter().map(|_| Arc::default()).collect();
    let woken = |callers: &[Arc<Count>]| {
        callers.iter().map(|caller| caller.0.load(Ordering::SeqCst)).collect::<Vec<_>>()
    };
    for (answer, caller) in waits.iter_mut().zip(&callers) {
        assert!(answer.poll(&Context::from_waker(Waker::noop())).is_pending());
        assert!(answer.poll(&Context::from_waker(&Waker::from(caller.clone()))).is_pending());
    }
    for told in 1..=count {
        let first = waiting.iter_mut().find(|waiting| waiting.is_open()).unwrap();
        first.tell(1, std::iter::once(Ok(7)));
        assert_eq!(woken(&callers), [vec![1; told], vec![0; count - told]].concat());
        assert_eq!(answers(&mut waits[told - 1..told]), [Some(Ok(7))]);
    }
}

#[test]
fn the_caller_of_many_commands_is_woken_once() {
    let queue = queue(4);
    let mut many = push_many(&queue, vec![1, 2, 3], Asked::Together).unwrap();
    let caller = Arc::<Count>::default();
    assert!(many.poll_all(&Context::from_waker(&Waker::from(caller.clone()))).is_pending());
    let mut waiting = take(&queue, 100).1.remove(0);
    for number in 1..4 {
        assert_eq!(caller.0.load(Ordering::SeqCst), 0);
        waiting.tell(1, std::iter::once(Ok(number)));
    }
    assert_eq!(caller.0.load(Ordering::SeqCst), 1);
    assert_eq!(all_answers(&mut many).unwrap().unwrap().responses, [1, 2, 3]);
}

/// How many commands each of `groups` saturated queues of one host admits, if none is ever applied.
fn admitted_by_hung_groups(groups: usize, budget: u64) -> Vec<usize> {
    let (all, mut held) = (Arc::default(), Vec::new());
    let admit = |_| {
        let (signal, clock) = (Signal::new(Arc::default()), Arc::new(FakeRuntime::new()));
        let queue = WriteQueue::<U64>::new(budget * BYTES, Some(Arc::clone(&all)), signal, clock);
        let answers: Vec<_> = (0..budget).map(|command| push(&queue, command)).collect();
        let (commands, writers) = take(&queue, usize::MAX);
        drop(queue.close());
        held.push((answers, writers));
        commands.len()
    };
    (0..groups).map(admit).collect()
}

#[test]
fn a_group_gets_half_of_the_hosts_free_budget_but_at_least_its_reserve_and_one_command() {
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
