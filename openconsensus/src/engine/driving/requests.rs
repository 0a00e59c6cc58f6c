//! Matches an engine's replies and the applied entries with the callers that wait for them.

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::time::Instant;

use crate::engine::{Engine, Input, Reply, RequestId, millis};
use crate::entries::Entries;
use crate::error::{ReadError, WriteError};
use crate::types::{Commands, Index, LogId, TypeConfig};

use super::pending::{Fate, Pending, Run, Runs, Unclaimed, resolve_applied, write_error};

/// How a request has ended.
#[derive(Clone, Debug)]
pub enum Outcome<C: TypeConfig> {
    /// The command is committed, and this node has applied it.
    Applied {
        /// The entry of the command.
        entry: LogId,
        /// What the state machine has returned.
        response: C::Response,
    },
    /// The command is committed, but has reached this node in a snapshot. So there is no response.
    Committed {
        /// The entry of the command.
        entry: LogId,
    },
    /// The command was not applied, and never will be. It is safe to retry.
    NotApplied(WriteError<C>),
    /// The command may or may not be applied, now or later. A retry can apply it twice.
    Unknown,
    /// The read is confirmed, and its index is applied. Read the state now.
    Readable,
    /// The read must not be served.
    NotReadable(ReadError<C>),
    /// The reply to any other request.
    Reply(Reply<C>),
}

/// The open requests of one engine. It issues their ids, and gives each caller exactly one [`Outcome`].
///
/// `T` stands for a caller: a channel, a connection or a number. If the engine stops, drop this too; the
/// outcomes of the open writes are then unknown. [The module](super#outcomes-of-writes-and-reads) shows when
/// to call each method.
pub struct Requests<C: TypeConfig, T> {
    last: RequestId,
    /// The writes that wait for a reply, each with the index that was applied when it began.
    writes: BTreeMap<RequestId, (Callers<C, T>, Index)>,
    /// The other requests that wait for a reply.
    others: BTreeMap<RequestId, T>,
    appended: Pending<Callers<C, T>>,
    /// The confirmed reads, each with its index and deadline.
    reads: Vec<(Index, Instant, T)>,
    applied: Index,
    results: Results<C, T>,
}

impl<C: TypeConfig, T> Default for Requests<C, T> {
    fn default() -> Self {
        Self {
            last: RequestId(0),
            writes: BTreeMap::new(),
            others: BTreeMap::new(),
            appended: Pending::new(),
            reads: Vec::new(),
            applied: 0,
            results: Results { responses: Unclaimed::new(), outcomes: Vec::new() },
        }
    }
}

impl<C: TypeConfig, T> Requests<C, T> {
    /// Registers a write with one caller for each command, and returns the input to step with.
    ///
    /// # Panics
    ///
    /// If the numbers of commands and callers differ.
    pub fn write(
        &mut self,
        commands: impl Into<Commands<C>>,
        callers: impl IntoIterator<Item = T>,
    ) -> Input<C> {
        let (commands, callers): (Commands<C>, VecDeque<T>) =
            (commands.into(), callers.into_iter().collect());
        assert_eq!(commands.len(), callers.len(), "a write needs one caller for each command");
        self.last.0 += 1;
        let callers = Callers { entry: LogId::ZERO, callers, config: PhantomData };
        self.writes.insert(self.last, (callers, self.applied));
        Input::Write { request: self.last, commands }
    }

    /// Registers a request other than a write, and returns the id for its input.
    pub fn add(&mut self, caller: T) -> RequestId {
        self.last.0 += 1;
        self.others.insert(self.last, caller);
        self.last
    }

    /// The caller that was [added](Self::add) for `request`, until the engine replies. It can hold the bytes
    /// for a [`SnapshotEffect::Install`](crate::engine::SnapshotEffect::Install).
    pub fn caller(&self, request: RequestId) -> Option<&T> {
        self.others.get(&request)
    }

    /// Takes one of the [`replies`](crate::engine::Effects::replies) of `engine`.
    ///
    /// # Panics
    ///
    /// If `request` is not open here.
    pub fn on_reply(&mut self, engine: &Engine<C>, now: Instant, request: RequestId, reply: Reply<C>) {
        if let Some((callers, _)) = self.writes.remove(&request) {
            return self.on_write_reply(engine, now, callers, reply);
        }
        let Some(caller) = self.others.remove(&request) else {
            panic!("the engine replied to the unknown or completed request {request:?}: {reply:?}");
        };
        let outcome = match reply {
            Reply::ReadReady { index } => {
                return self.reads.push((
                    index,
                    now + millis(engine.config().tuning.read_timeout_ms),
                    caller,
                ));
            }
            Reply::ReadFailed { leader } => Outcome::NotReadable(ReadError::NotConfirmed { leader }),
            reply => Outcome::Reply(reply),
        };
        self.results.outcomes.push((caller, outcome));
    }

    fn on_write_reply(&mut self, engine: &Engine<C>, now: Instant, run: Callers<C, T>, reply: Reply<C>) {
        if let Reply::Appended { first } = reply {
            return self.appended.on_appended(engine, now, first, Runs::from_iter([run]));
        }
        let error = write_error(reply);
        let outcome = || match &error {
            WriteError::Unknown { .. } => Outcome::Unknown,
            error => Outcome::NotApplied(error.clone()),
        };
        self.results.outcomes.extend(run.callers.into_iter().map(|caller| (caller, outcome())));
    }

    /// Takes the `responses` of the state machine, one for each command in `entries`. Call it together with
    /// the step of [`Input::Applied`]. With sessions, pass the result of
    /// [`Sessions::outcomes`](crate::Sessions::outcomes).
    ///
    /// # Panics
    ///
    /// If the numbers of commands and responses differ.
    pub fn on_applied(
        &mut self,
        engine: &Engine<C>,
        entries: &Entries<C>,
        responses: Vec<impl Into<Option<C::Response>>>,
    ) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        self.skip_to(engine, first.index - 1);
        let commands = entries.iter().filter(|entry| entry.payload.command().is_some());
        assert_eq!(commands.clone().count(), responses.len(), "each command up to {last} needs one response");
        let responses = commands.zip(responses).map(|(entry, response)| (entry.log_id, response.into()));
        self.results.responses.extend(responses);
        self.applied = last.index;
        let mut runs = self.appended.take_before(last.index + 1);
        let superseded = resolve_applied(entries, &mut runs, &mut self.results, |run, own, results| {
            run.conclude((own.end - own.start) as usize, Fate::Committed, results);
        });
        superseded.into_iter().for_each(|entry| self.appended.superseded(entry, &mut self.results));
    }

    /// Notices a snapshot that has taken the state up to `index`.
    fn skip_to(&mut self, engine: &Engine<C>, index: Index) {
        if self.applied < index {
            self.applied = index;
            self.appended.covered_by_snapshot(engine, index, &mut self.results);
        }
    }

    /// Returns the requests that have ended. Call it in each iteration of the loop, after the effects.
    pub fn take_outcomes(&mut self, engine: &Engine<C>, now: Instant) -> Vec<(T, Outcome<C>)> {
        self.skip_to(engine, engine.applied().index);
        self.appended.review(engine, now, &mut self.results);
        self.appended.expire(now, &mut self.results);
        let applied = self.applied;
        let ended = self.reads.extract_if(.., |(needed, deadline, _)| *needed <= applied || *deadline <= now);
        self.results.outcomes.extend(ended.map(|(needed, _, caller)| {
            let behind = Outcome::NotReadable(ReadError::Behind { needed, applied });
            (caller, if needed <= applied { Outcome::Readable } else { behind })
        }));
        // An entry can overtake the reply that names it, but follows all that was applied when its write
        // began.
        let settled = self.writes.first_key_value().map_or(applied, |(_, (_, began))| *began);
        self.results.responses.forget_upto(settled);
        std::mem::take(&mut self.results.outcomes)
    }

    /// When a request times out, and [`take_outcomes`](Self::take_outcomes) is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.reads.iter().map(|(_, deadline, _)| *deadline).chain(self.appended.next_deadline()).min()
    }
}

struct Results<C: TypeConfig, T> {
    /// `None` stands for an expired session.
    responses: Unclaimed<Option<C::Response>>,
    outcomes: Vec<(T, Outcome<C>)>,
}

impl<C: TypeConfig, T> Results<C, T> {
    fn outcome(&mut self, entry: LogId, fate: Fate) -> Outcome<C> {
        match (self.responses.take(entry), fate) {
            (Some(Some(response)), _) => Outcome::Applied { entry, response },
            (Some(None), _) => Outcome::NotApplied(WriteError::SessionOver),
            (None, Fate::Committed) => Outcome::Committed { entry },
            (None, Fate::Dropped) => Outcome::NotApplied(WriteError::Dropped),
            (None, Fate::Unknown) => Outcome::Unknown,
        }
    }
}

/// The callers of consecutive commands.
struct Callers<C, T> {
    entry: LogId,
    callers: VecDeque<T>,
    config: PhantomData<C>,
}

impl<C: TypeConfig, T> Run for Callers<C, T> {
    type Sink = Results<C, T>;

    fn entry(&self) -> LogId {
        self.entry
    }

    fn count(&self) -> usize {
        self.callers.len()
    }

    fn set_appended(&mut self, entry: LogId) {
        self.entry = entry;
    }

    fn split_off(&mut self, count: usize) -> Self {
        let entry = LogId::new(self.entry.term, self.entry.index + count as u64);
        Self { entry, callers: self.callers.split_off(count), config: PhantomData }
    }

    fn conclude(&mut self, count: usize, fate: Fate, results: &mut Results<C, T>) {
        for caller in self.callers.drain(..count) {
            let outcome = results.outcome(self.entry, fate);
            results.outcomes.push((caller, outcome));
            self.entry.index += 1;
        }
    }
}

#[cfg(test)]
mod tests;
