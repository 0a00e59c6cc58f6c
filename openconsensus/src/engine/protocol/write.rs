//! Client writes: a node forwards them to its leader, appends them, or rejects them.

use std::time::Instant;

use crate::engine::{Engine, Reply, RequestId, Role, WriteHold};
use crate::message::{Body, WriteResult};
use crate::types::{Commands, Condition, LogId, TypeConfig};

use super::leader::Requester;

impl<C: TypeConfig> Engine<C> {
    /// Why the driver should queue writes for now, if it should. A write that it submits anyway gets
    /// `NotLeader` during a leadership transfer, and `Busy` while too many bytes are uncommitted.
    pub fn write_hold(&self) -> Option<WriteHold> {
        // A queued write would wait without a bound.
        self.hold().filter(|hold| !matches!(hold, WriteHold::Uncommitted { .. }) || !self.is_commit_blocked())
    }

    #[inline]
    fn hold(&self) -> Option<WriteHold> {
        if self.transfer_target().is_some()
            || self.awaits_next_leader()
            || self.is_waking()
            || self.awaits_full_leader()
        {
            return Some(WriteHold::Transfer);
        }
        self.log_hold()
    }

    /// The reasons to hold writes that follow from the log.
    #[inline]
    fn log_hold(&self) -> Option<WriteHold> {
        let first = self.log.membership_at();
        if first.log_id.index == 1 && !first.membership.goal().is_empty() {
            let takes_writes = self.as_leader().is_some() || self.forwarding_target().is_some();
            return takes_writes.then_some(WriteHold::Founding);
        }
        match self.role {
            Role::Leader(_) => {}
            Role::Follower(Some(_)) => return None,
            Role::Follower(None) | Role::PreCandidate(_) | Role::Candidate(_) => {
                return self.awaits_own_election().then_some(WriteHold::Transfer);
            }
        }
        // Dispatched entries are committed and durable.
        if self.log.sizes().at_most_after(self.log.dispatched()) < self.config.uncommitted_bytes_max {
            return None;
        }
        let bytes = self.log.uncommitted_bytes();
        (self.config.uncommitted_bytes_max <= bytes).then_some(WriteHold::Uncommitted { bytes })
    }

    /// Whether this is the only voter, and has not led since its start. No other node could take its writes.
    #[cold]
    fn awaits_own_election(&self) -> bool {
        self.counters.elections_won == 0
            && !(self.elections_paused || self.failed || self.is_witness())
            && self.is_sole_voter()
    }

    pub(super) fn on_write(&mut self, now: Instant, request: RequestId, commands: Commands<C>) {
        // The response to a forwarded write comes from the local state machine.
        if let Some(leader) = self.forwarding_target().filter(|_| !self.is_witness()) {
            return self.forward_write(now, request, commands, leader);
        }
        self.submit_write(now, Requester::Local(request), commands);
    }

    /// Appends, holds or rejects the commands of a local or forwarded write.
    #[inline]
    pub(super) fn submit_write(&mut self, now: Instant, requester: Requester<C>, commands: Commands<C>) {
        if let Some(reason) = self.view(now).and_then(|view| view.zone_shortage()) {
            return self.reject_for_zones(now, requester, reason);
        }
        self.gate_write(requester, commands);
    }

    /// Appends commands that have passed the schema gate, if this node is the leader and accepts writes, and
    /// responds.
    #[inline]
    pub(in crate::engine) fn append_write(&mut self, requester: Requester<C>, commands: Commands<C>) {
        if self.may_miss_first_attempt(&commands) {
            return match requester {
                Requester::Local(request) => self.reply(request, Reply::NotLeader { leader: None }),
                Requester::Peer { .. } => self.respond_to_write(requester, WriteResult::NotLeader),
            };
        }
        let is_forwarded = matches!(requester, Requester::Peer { .. });
        let hold = if is_forwarded && self.is_draining() && !self.is_witness() {
            self.log_hold()
        } else {
            self.hold()
        };
        let answer = if is_forwarded && hold == Some(WriteHold::Founding) {
            WriteResult::NotLeader
        } else {
            self.append_commands(commands, hold)
        };
        if let Requester::Peer { peer, .. } = requester
            && let Some((leader, cx)) = self.leading()
        {
            leader.expedite_commit(peer, cx.log.last().index);
        }
        self.respond_to_write(requester, answer);
    }

    /// Whether a session write requires a later term than this node's. `Outdated` would have the caller
    /// search this log for an earlier attempt, but that can only be in the log of that term's leader.
    #[inline]
    fn may_miss_first_attempt(&self, commands: &Commands<C>) -> bool {
        matches!(commands.condition(), Some(Condition::Term(wanted)) if self.term < wanted)
            && commands.has_sessions()
    }

    /// Appends client commands, if this node is the leader, accepts writes, and their precondition holds.
    fn append_commands(&mut self, commands: Commands<C>, hold: Option<WriteHold>) -> WriteResult {
        if let Some(WriteHold::Uncommitted { bytes }) = hold {
            return WriteResult::Busy { bytes, limit: self.config.uncommitted_bytes_max };
        }
        let Some((_, mut cx)) = self.leading().filter(|_| hold != Some(WriteHold::Transfer)) else {
            return WriteResult::NotLeader;
        };
        let (term, last) = (cx.term, cx.log.last().index);
        let is_satisfied = match commands.condition() {
            None => true,
            Some(Condition::Term(wanted)) => wanted == term,
            Some(Condition::NothingAfter(index)) => last <= index,
        };
        if !is_satisfied {
            return WriteResult::Outdated { term, last };
        }
        cx.counters.commands_appended += commands.len() as u64;
        cx.append(commands);
        WriteResult::Appended { first: LogId { term, index: last + 1 } }
    }

    #[inline]
    pub(in crate::engine) fn respond_to_write(&mut self, requester: Requester<C>, answer: WriteResult) {
        match requester {
            Requester::Local(request) => self.reply_to_write(request, answer),
            Requester::Peer { peer, id: number } => self.send(peer, Body::WriteResponse { number, answer }),
        }
    }

    pub(super) fn reply_to_write(&mut self, request: RequestId, answer: WriteResult) {
        let reply = match answer {
            WriteResult::Appended { first } => Reply::Appended { first },
            WriteResult::Busy { bytes, limit } => Reply::Busy { bytes, limit },
            WriteResult::Outdated { term, last } => Reply::Outdated { term, last },
            WriteResult::NotLeader => Reply::NotLeader { leader: self.next_leader_hint() },
        };
        self.reply(request, reply);
    }
}
