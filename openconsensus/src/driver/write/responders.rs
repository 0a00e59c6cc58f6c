//! The way back to those who have written: who waits for which entry, and what they are told.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::entries::Entries;
use crate::entry::{Index, LogId};
use crate::error::WriteError;
use crate::sync::lock;
use crate::type_config::TypeConfig;

use super::queue::WriteQueue;

/// The most callers that share an allocation for their answers. A caller that does not take its answer keeps the answers
/// of all of them in memory.
pub(crate) const SHARED_BY_MAX: usize = 64;

/// What became of a command. The error is boxed, because it is large and rare.
pub(crate) type Outcome<C> = Result<<C as TypeConfig>::Response, Box<WriteError<C>>>;

/// Answers to commands with consecutive numbers, each at its place among them.
struct Answers<C: TypeConfig> {
    queue: Arc<WriteQueue<C>>,
    /// The number of the first command.
    number: u64,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    /// One for each command. May be shorter: places that are missing at the end are empty.
    places: Vec<Place<C>>,
    /// The entry of the first command, if one is known.
    entry: LogId,
}

enum Place<C: TypeConfig> {
    /// Nothing is told yet and nobody waits, or the answer was taken.
    Empty,
    /// Is to be woken when the answer is there.
    Awaited(Waker),
    Told(Outcome<C>),
}

impl<C: TypeConfig> State<C> {
    fn places(&mut self, range: Range<usize>) -> &mut [Place<C>] {
        if self.places.len() < range.end {
            self.places.resize_with(range.end, || Place::Empty);
        }
        &mut self.places[range]
    }
}

/// Those who wait for what becomes of commands that follow each other.
///
/// Dropping it tells those that still wait that their outcome is unknown: whatever happens to a loop, nobody is left
/// without an answer.
pub(crate) struct Waiting<C: TypeConfig> {
    answers: Arc<Answers<C>>,
    /// The places of their commands.
    places: Range<usize>,
    /// The entry of the first command; zero before it has one.
    entry: LogId,
    /// What the commands count with among those under way.
    bytes: u64,
}

impl<C: TypeConfig> Waiting<C> {
    /// The caller of `count` commands that begin with this number.
    pub(crate) fn begin(queue: &Arc<WriteQueue<C>>, number: u64, count: usize) -> (Self, Answer<C>) {
        let state = Mutex::new(State { places: Vec::new(), entry: LogId::ZERO });
        let answers = Arc::new(Answers { queue: queue.clone(), number, state });
        let answer = Answer { answers: answers.clone(), places: 0..count, is_open: true };
        (Self { answers, places: 0..count, entry: LogId::ZERO, bytes: 0 }, answer)
    }

    /// Adds the caller of the command with this number, if it comes right behind the others and may share their answers.
    pub(crate) fn join(&mut self, number: u64) -> Option<Answer<C>> {
        let place = self.places.end;
        let may_join = place < SHARED_BY_MAX && number == self.answers.number + place as u64;
        may_join.then(|| {
            self.places.end += 1;
            Answer { answers: self.answers.clone(), places: place..place + 1, is_open: true }
        })
    }

    /// The number of the first command.
    pub(crate) fn number(&self) -> u64 {
        self.answers.number + self.places.start as u64
    }

    /// How many commands they wait for.
    pub(crate) fn count(&self) -> usize {
        self.places.len()
    }

    /// Whether somebody still waits.
    pub(crate) fn is_open(&self) -> bool {
        !self.places.is_empty()
    }

    /// The entry of the first command.
    pub(crate) fn entry(&self) -> LogId {
        self.entry
    }

    /// The index behind the entry of the last command.
    pub(crate) fn end(&self) -> Index {
        self.entry.index + self.count() as u64
    }

    /// The commands were taken from the queue, and count with so much until they are answered.
    pub(crate) fn set_under_way(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// The commands were appended, the first one as `entry`.
    pub(crate) fn set_appended(&mut self, entry: LogId) {
        self.entry = entry;
    }

    /// The commands are out of the hands of this node, and take no room from others any more.
    pub(crate) fn give_room_back(&mut self) {
        self.answers.queue.answered(std::mem::take(&mut self.bytes));
    }

    /// Cuts off those behind the first `count` commands.
    pub(crate) fn split_off(&mut self, count: usize) -> Self {
        let at = self.places.start + count;
        let bytes = self.bytes - self.share(count);
        let entry = if self.entry == LogId::ZERO { self.entry } else { self.entry_behind(count) };
        let behind = Self { answers: self.answers.clone(), places: at..self.places.end, entry, bytes };
        self.places.end = at;
        self.bytes -= bytes;
        behind
    }

    fn entry_behind(&self, count: usize) -> LogId {
        LogId::new(self.entry.term, self.entry.index + count as u64)
    }

    /// What the first `count` commands count with, as if all were of one size.
    fn share(&self, count: usize) -> u64 {
        if count == self.count() { self.bytes } else { self.bytes * count as u64 / self.count() as u64 }
    }

    /// Tells what became of the first `count` commands.
    pub(crate) fn tell(&mut self, count: usize, outcomes: impl Iterator<Item = Outcome<C>>) {
        let bytes = self.share(count);
        self.answers.queue.answered(bytes);
        let own = self.places.start..self.places.start + count;
        // The last one apart, so that a single caller needs no allocation.
        let (mut callers, mut last) = (Vec::with_capacity(count.clamp(1, SHARED_BY_MAX) - 1), None);
        let mut state = lock(&self.answers.state);
        if own.start == 0 {
            state.entry = self.entry;
        }
        if self.entry != LogId::ZERO {
            self.entry = self.entry_behind(count);
        }
        for (place, outcome) in state.places(own).iter_mut().zip(outcomes) {
            if let Place::Awaited(caller) = std::mem::replace(place, Place::Told(outcome)) {
                callers.extend(last.replace(caller));
            }
        }
        drop(state);
        self.places.start += count;
        self.bytes -= bytes;
        // Not under the lock: a waker may be the last thing that keeps a task alive. The task may hold another `Answer`, which
        // takes the same lock when it is dropped.
        callers.into_iter().chain(last).for_each(Waker::wake);
    }

    /// Tells the same of all commands.
    pub(crate) fn fail(&mut self, error: &WriteError<C>) {
        self.tell(self.count(), std::iter::repeat_with(|| Err(Box::new(error.clone()))));
    }
}

impl<C: TypeConfig> Drop for Waiting<C> {
    fn drop(&mut self) {
        if !self.places.is_empty() {
            let LogId { term, index } = self.entry;
            // Term 0: nobody has said which entries these commands have, if any.
            let log_id = move |place| if term == 0 { LogId::ZERO } else { LogId::new(term, index + place) };
            let unknown = (0..).map(|place| Err(Box::new(WriteError::Unknown { log_id: log_id(place) })));
            self.tell(self.count(), unknown);
        }
    }
}

/// Gets the answer to one command, or to all commands of one call. If it is dropped before, commands that are still in the
/// queue leave it.
pub(crate) struct Answer<C: TypeConfig> {
    answers: Arc<Answers<C>>,
    places: Range<usize>,
    is_open: bool,
}

/// What a call of many commands returns: the entry of the first one, and all responses.
#[derive(Debug)]
pub(crate) struct ManyResponses<C: TypeConfig> {
    pub(crate) first: LogId,
    pub(crate) responses: Vec<C::Response>,
}

impl<C: TypeConfig> Answer<C> {
    /// Ready when the answer to the one command is there. Not to be asked again then.
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Poll<Result<C::Response, WriteError<C>>> {
        let mut state = lock(&self.answers.state);
        let [place] = state.places(self.places.clone()) else { panic!("one caller has one answer") };
        let is_told = matches!(place, Place::Told(_));
        let after = if is_told { Place::Empty } else { Place::Awaited(cx.waker().clone()) };
        let before = std::mem::replace(place, after);
        drop(state);
        let Place::Told(outcome) = before else { return Poll::Pending };
        self.is_open = false;
        Poll::Ready(outcome.map_err(|error| *error))
    }

    /// Ready when the answers to all commands of the call are there. Not to be asked again then.
    pub(crate) fn poll_all(&mut self, cx: &Context<'_>) -> Poll<Result<ManyResponses<C>, WriteError<C>>> {
        let mut state = lock(&self.answers.state);
        // Mostly the last one is told last.
        let mut places = state.places(self.places.clone()).iter_mut();
        if let Some(open) = places.rfind(|place| !matches!(place, Place::Told(_))) {
            let before = std::mem::replace(open, Place::Awaited(cx.waker().clone()));
            drop(state);
            drop(before);
            return Poll::Pending;
        }
        let (first, told) = (state.entry, std::mem::take(&mut state.places));
        drop(state);
        self.is_open = false;
        Poll::Ready(result_of(first, told))
    }
}

impl<C: TypeConfig> Drop for Answer<C> {
    fn drop(&mut self) {
        if self.is_open {
            self.answers.queue.leave(self.answers.number + self.places.start as u64, self.places.len());
        }
    }
}

/// `Ok` when all were applied, and what happened to all of them when certainly none was. Anything between them must not be
/// retried blindly, and that is what `Unknown` says.
fn result_of<C: TypeConfig>(
    first: LogId,
    mut told: Vec<Place<C>>,
) -> Result<ManyResponses<C>, WriteError<C>> {
    let Some(open) = told.iter().position(|place| !matches!(place, Place::Told(Ok(_)))) else {
        let responses = told.into_iter().filter_map(|place| match place {
            Place::Told(Ok(response)) => Some(response),
            Place::Told(Err(_)) | Place::Awaited(_) | Place::Empty => None,
        });
        return Ok(ManyResponses { first, responses: responses.collect() });
    };
    let is_certainly_not_done = |place: &Place<C>| match place {
        Place::Told(Err(error)) => !matches!(**error, WriteError::Unknown { .. }),
        Place::Told(Ok(_)) | Place::Awaited(_) | Place::Empty => false,
    };
    if told.iter().all(is_certainly_not_done)
        && let Place::Told(Err(error)) = told.swap_remove(open)
    {
        return Err(*error);
    }
    // Where no entry is known there is none to look for.
    let index = if first == LogId::ZERO { 0 } else { first.index + open as u64 };
    Err(WriteError::Unknown { log_id: LogId::new(first.term, index) })
}

/// Answers those who wait for `entries`, which have just been applied. `commands` is how many of them have a command, and
/// `outcomes` are those of these. Returns entries that others have waited for and that were superseded.
///
/// Example: a caller waits for entry 7 of term 2, and entry 7 of term 3 is applied. Then entry 7 of term 2 will never be
/// committed, nor will entries 8 and 9 of term 2: every log that has one of them has entry 7 of term 2 as well (Log
/// Matching, Raft paper 5.3).
pub(crate) fn answer<C: TypeConfig>(
    entries: &Entries<C>,
    commands: usize,
    mut outcomes: impl Iterator<Item = Outcome<C>>,
    waiting: &mut VecDeque<Waiting<C>>,
) -> Vec<LogId> {
    let range = entries.range();
    let has_command = |index: &Index| {
        commands == entries.len() || entries.at(*index).is_some_and(|entry| entry.payload.command().is_some())
    };
    let mut superseded = Vec::new();
    let mut next = range.start;
    for waiting in waiting.iter_mut().take_while(|waiting| waiting.entry().index < range.end) {
        let entry = waiting.entry();
        let own = entry.index..waiting.end().min(range.end);
        assert!(
            range.start <= own.start,
            "{entry} was applied before {range:?}, and somebody still waits for it"
        );
        // An entry is known by its whole name.
        let is_own = |index: &Index| entries.at(*index).is_some_and(|at| at.log_id.term == entry.term);
        // Terms never fall: where the ends are of one term, so is all between them.
        let is_whole = is_own(&own.start) && is_own(&(own.end - 1));
        let end =
            if is_whole { own.end } else { own.clone().find(|index| !is_own(index)).unwrap_or(own.end) };
        if own.start < end {
            // Those between are for somebody else.
            (next..own.start).filter(has_command).for_each(|_| drop(outcomes.next()));
            waiting.tell((end - own.start) as usize, outcomes.by_ref());
            next = end;
        }
        if end < own.end {
            superseded.push(waiting.entry());
            waiting.fail(&WriteError::Dropped);
        }
    }
    waiting.retain(Waiting::is_open);
    superseded
}

#[cfg(test)]
pub(crate) mod tests;
