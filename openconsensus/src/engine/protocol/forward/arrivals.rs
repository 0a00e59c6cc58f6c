//! The leader's side of forwarding: it executes each request of a follower at most once, although the network
//! may lose, duplicate and reorder them.
//!
//! Most are executed as they arrive. But a [stream](crate::Raft::write_stream) guarantees its order, so the
//! leader holds such a request if it has overtaken another one. If that one does not arrive in time, the
//! leader skips it, and rejects it should it arrive later.
//!
//! A request is valid only in the term in which it was sent, so this state need not outlive the leadership.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Instant;

use crate::engine::protocol::leader::Requester;
use crate::engine::protocol::membership::former::may_have_forgotten;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::entries::Entries;
use crate::error::ChangeMembershipError;
use crate::message::{Message, WriteResult};
use crate::types::{Commands, Condition, LogId, MembershipChange, TypeConfig};

use super::number::{Number, Order};

/// For how many starts of one node id a leader deduplicates requests. Workers may reuse their ids for years
/// of one term.
const PROCESSES_MAX: usize = 1024;

/// How many runs of missing requests a leader remembers for each peer. It takes a request of an earlier run
/// for a duplicate.
const GAPS_MAX: usize = 256;

/// What the leader has received from one peer.
#[derive(Clone, Debug, Default)]
pub(in crate::engine::protocol) struct Arrivals<C: TypeConfig> {
    /// Oldest first.
    processes: Vec<Process>,
    /// The positions of a process that precede its latest request, and were not executed. Oldest first.
    gaps: VecDeque<(u64, Range<u64>)>,
    /// The requests that wait for earlier ones, by process and position.
    held: BTreeMap<(u64, u64), Held<C>>,
    held_bytes: u64,
}

// No model forwards requests.
fingerprint!(Arrivals<C> { value: processes, gaps; nothing: held, held_bytes });

/// One start of a peer.
#[derive(Clone, Copy, Debug, Hash)]
struct Process {
    id: u64,
    /// The highest position that was executed.
    latest: u64,
    /// No request before this position is executed any more.
    fence: u64,
}

#[derive(Clone, Debug)]
struct Held<C: TypeConfig> {
    number: Number,
    request: Request<C>,
    /// When the leader stops waiting for earlier requests.
    deadline: Instant,
}

#[derive(Clone, Debug)]
enum Request<C: TypeConfig> {
    Write(Entries<C>, Option<Condition>),
    Change(Box<MembershipChange<C>>, Option<LogId>),
}

/// What to do with a request that has arrived.
enum Turn {
    Execute,
    /// Hold it, and then execute the held requests whose turn has come.
    Queue,
    Reject,
    Ignore,
}

impl<C: TypeConfig> Engine<C> {
    pub(in crate::engine::protocol) fn on_write_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        process: u64,
        number: u64,
        condition: Option<Box<Condition>>,
        commands: Entries<C>,
    ) {
        // This fails if a duplicate of the message shares the commands. That duplicate is executed instead.
        let Some(commands) = commands.into_commands() else { return };
        let (requester, condition) = (Requester::Peer { peer: from, id: number }, condition.map(|it| *it));
        match self.turn_of(from, process, Number(number)) {
            Turn::Execute => {
                self.execute_write(now, requester, commands.only_if(condition));
                self.release(now, from, process, 0);
            }
            Turn::Queue => {
                self.queue(now, from, process, Number(number), Request::Write(commands.into(), condition));
            }
            Turn::Reject => self.respond_to_write(requester, WriteResult::NotLeader),
            Turn::Ignore => {}
        }
    }

    pub(in crate::engine::protocol) fn on_change_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        process: u64,
        number: u64,
        change: Box<MembershipChange<C>>,
        expected: Option<LogId>,
    ) {
        let (number, request) = (Number(number), Request::Change(change, expected));
        match self.turn_of(from, process, number) {
            Turn::Execute => self.execute_request(now, from, number, request),
            Turn::Queue => self.queue(now, from, process, number, request),
            Turn::Reject => self.reject_request(from, number, &request),
            Turn::Ignore => {}
        }
    }

    /// Executes the held requests that have waited long enough, and those before them.
    pub(in crate::engine::protocol) fn stop_holding_requests(&mut self, now: Instant) {
        let Some(leader) = self.as_leader() else { return };
        let held =
            leader.arrivals.iter().flat_map(|(peer, it)| it.held.iter().map(move |held| (*peer, held)));
        let (due, waiting): (Vec<_>, Vec<_>) =
            held.map(|(peer, (key, held))| (held.deadline, peer, *key)).partition(|it| it.0 <= now);
        if let Some((next, ..)) = waiting.into_iter().min() {
            self.timers.set_earlier(Timer::Write, next);
        }
        for (_, peer, (process, position)) in due {
            self.wake(now, false);
            self.release(now, peer, process, position);
        }
    }

    /// Rejects the held requests of a leadership that has ended.
    pub(in crate::engine::protocol) fn reject_held(&mut self, arrivals: BTreeMap<C::NodeId, Arrivals<C>>) {
        for (peer, arrivals) in arrivals {
            arrivals.held.values().for_each(|held| self.reject_request(peer, held.number, &held.request));
        }
    }

    fn turn_of(&mut self, from: C::NodeId, process: u64, number: Number) -> Turn {
        // The leader may no longer know which requests of a forgotten node it has executed.
        if may_have_forgotten(&self.config, self.log.membership(), from) {
            return Turn::Ignore;
        }
        // A node that is not the leader must not respond with a rejection: it may have executed another copy
        // while it led.
        self.arrivals_of(from).map_or(Turn::Ignore, |arrivals| arrivals.turn_of(process, number))
    }

    fn arrivals_of(&mut self, peer: C::NodeId) -> Option<&mut Arrivals<C>> {
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(leader.arrivals.entry(peer).or_default())
    }

    #[cold]
    fn queue(&mut self, now: Instant, from: C::NodeId, process: u64, number: Number, request: Request<C>) {
        // A session gives up on its write after an election timeout.
        let patience = millis(self.config.election_timeout_ms / 2);
        // Held requests use only the memory that uncommitted entries leave free.
        let limit = self.config.uncommitted_bytes_max.saturating_sub(self.log.uncommitted_bytes());
        let held: u64 =
            self.as_leader().iter().flat_map(|it| it.arrivals.values()).map(|it| it.held_bytes).sum();
        let waits = number.order() == Order::After && held + request.size_bytes() < limit;
        let Some(arrivals) = self.arrivals_of(from) else { return };
        arrivals.held_bytes += request.size_bytes();
        arrivals
            .held
            .insert((process, number.position()), Held { number, request, deadline: now + patience });
        self.timers.set_earlier(Timer::Write, now + patience);
        self.release(now, from, process, if waits { 0 } else { number.position() });
    }

    /// Executes the held requests of `process` up to the position `upto`, and those whose turn that brings.
    fn release(&mut self, now: Instant, peer: C::NodeId, process: u64, upto: u64) {
        while let Some(held) = self.arrivals_of(peer).and_then(|arrivals| arrivals.take_next(process, upto)) {
            self.execute_request(now, peer, held.number, held.request);
        }
    }

    fn execute_request(&mut self, now: Instant, peer: C::NodeId, number: Number, request: Request<C>) {
        let requester = Requester::Peer { peer, id: number.0 };
        match request {
            Request::Change(change, expected) => self.request_change(now, requester, *change, expected),
            Request::Write(commands, condition) => match commands.into_commands() {
                Some(commands) => self.execute_write(now, requester, commands.only_if(condition)),
                // A clone of the engine shares them.
                None => self.respond_to_write(requester, WriteResult::NotLeader),
            },
        }
    }

    fn execute_write(&mut self, now: Instant, requester: Requester<C>, commands: Commands<C>) {
        match self.unapplied_excess(now) {
            Some((bytes, limit)) => self.respond_to_write(requester, WriteResult::Busy { bytes, limit }),
            None => self.submit_write(now, requester, commands),
        }
    }

    /// Every release takes this response for "not applied, try again".
    fn reject_request(&mut self, peer: C::NodeId, number: Number, request: &Request<C>) {
        let requester = Requester::Peer { peer, id: number.0 };
        match request {
            Request::Write(..) => self.respond_to_write(requester, WriteResult::NotLeader),
            Request::Change(..) => {
                let leader = self.leader_hint();
                self.respond_to_change(requester, Err(ChangeMembershipError::NotLeader { leader }));
            }
        }
    }
}

impl<C: TypeConfig> Arrivals<C> {
    /// A request that it says to execute counts as executed.
    fn turn_of(&mut self, process: u64, number: Number) -> Turn {
        let (Process { latest, fence, .. }, position) = (*self.process(process), number.position());
        let is_executed = position <= latest && self.gap_with(process, position).is_none();
        // The rejection of an executed request could overtake its first response.
        if is_executed || self.held.contains_key(&(process, position)) {
            return Turn::Ignore;
        }
        let is_due = match number.order() {
            _ if position < fence => return Turn::Reject,
            Order::Any => true,
            Order::Fence => self.held.is_empty(),
            Order::After => self.held.is_empty() && self.is_next(process, position),
        };
        if !is_due {
            return Turn::Queue;
        }
        self.mark_executed(process, number);
        Turn::Execute
    }

    /// Takes the first held request of `process`, if it is the next one or its position is at most `upto`.
    fn take_next(&mut self, process: u64, upto: u64) -> Option<Held<C>> {
        let (&(_, position), _) = self.held.range((process, 0)..=(process, u64::MAX)).next()?;
        if upto < position && !self.is_next(process, position) {
            return None;
        }
        let held = self.held.remove(&(process, position))?;
        self.held_bytes -= held.request.size_bytes();
        self.mark_executed(process, held.number);
        Some(held)
    }

    /// Whether no request before `position` can still be executed.
    fn is_next(&mut self, process: u64, position: u64) -> bool {
        let Process { latest, fence, .. } = *self.process(process);
        let is_open = |gap: &Range<u64>| gap.start < position && fence < gap.end - 1;
        position - 1 <= latest && !self.gaps.iter().any(|(of, gap)| *of == process && is_open(gap))
    }

    fn gap_with(&self, process: u64, position: u64) -> Option<usize> {
        self.gaps.iter().rposition(|(of, gap)| *of == process && gap.contains(&position))
    }

    fn mark_executed(&mut self, process: u64, number: Number) {
        let (state, position) = (self.process(process), number.position());
        if number.order() != Order::Any {
            state.fence = position;
        }
        let missing = if state.latest < position {
            [std::mem::replace(&mut state.latest, position) + 1..position, 0..0]
        } else {
            let gap = self.gap_with(process, position).and_then(|at| self.gaps.remove(at));
            gap.map_or([0..0, 0..0], |(_, gap)| [gap.start..position, position + 1..gap.end])
        };
        for gap in missing.into_iter().filter(|gap| !gap.is_empty()) {
            if GAPS_MAX <= self.gaps.len() {
                self.gaps.pop_front();
            }
            self.gaps.push_back((process, gap));
        }
    }

    fn process(&mut self, id: u64) -> &mut Process {
        let at = self.processes.iter().rposition(|known| known.id == id).unwrap_or_else(|| {
            if PROCESSES_MAX <= self.processes.len() {
                self.processes.remove(0);
            }
            self.processes.push(Process { id, latest: 0, fence: 0 });
            self.processes.len() - 1
        });
        &mut self.processes[at]
    }
}

impl<C: TypeConfig> Request<C> {
    fn size_bytes(&self) -> u64 {
        let commands = if let Self::Write(commands, _) = self { commands.size_bytes() } else { 0 };
        Message::<C>::OVERHEAD_BYTES + commands
    }
}
