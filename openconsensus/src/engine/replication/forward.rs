//! What a node that does not lead passes on to its leader: writes of its clients, and changes of the membership.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::engine::replication::follower::Heard;
use crate::engine::replication::leader::Asker;
use crate::engine::timer::Timer;
use crate::engine::{Dirty, Engine, Reply, RequestId, Role, WriteHold, fingerprint, millis};
use crate::entries::Entries;
use crate::entry::Term;
use crate::error::{ChangeMembershipError, JoinError};
use crate::message::{Body, Condition, WriteAnswer};
use crate::session::Commands;
use crate::type_config::TypeConfig;

/// Marks the number of a `ChangeResponse` that carries the reason for a rejected write. No request number has this bit.
const REASON: u64 = 1 << 63;

/// What the leader of `term` was asked for.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Forwarded<C: TypeConfig> {
    pub(in crate::engine) request: RequestId,
    /// By this number the leader was asked.
    number: u64,
    term: Term,
    /// Then the request or its answer is taken for lost.
    deadline: Instant,
    /// The reply in that case.
    pub(in crate::engine) unanswered: Reply<C>,
    /// The schema version of a write, if its callers are to learn why the leader rejects it.
    version: Option<u32>,
}

/// The number of the latest request that each process of a peer has passed on.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Received {
    latest: BTreeMap<u64, u64>,
}

fingerprint!(Received { value: latest });
// A request has one kind of reply.
fingerprint!(Forwarded<C> { value: request, number, term; deadline: deadline; nothing: unanswered, version });

impl<C: TypeConfig> Engine<C> {
    /// The leader that is to do what clients of this node want, if this node does not do it itself. One that was removed will not
    /// hear what became of it.
    pub(in crate::engine) fn requests_go_to(&self) -> Option<C::NodeId> {
        let Role::Follower(Some(Heard { leader, .. })) = self.role else { return None };
        let is_wanted = self.config.forward_writes && self.log.membership().is_member(self.id);
        is_wanted.then_some(leader)
    }

    /// Names a request that the leader is asked for. It is asked once: whether a request has arrived whose answer is missing, nobody
    /// here knows, and a second one could be carried out twice.
    pub(in crate::engine) fn forward(
        &mut self,
        now: Instant,
        request: RequestId,
        unanswered: Reply<C>,
    ) -> u64 {
        let (number, deadline) = (self.number(), now + millis(self.config.tuning.read_timeout_ms));
        self.timers.set_earlier(Timer::Write, deadline);
        self.dirty = Dirty::All;
        self.forwarded.push(Forwarded {
            request,
            number,
            term: self.term,
            deadline,
            unanswered,
            version: None,
        });
        number
    }

    /// The request that the leader has answered, if it is still waited for.
    pub(in crate::engine) fn take_forwarded(&mut self, number: u64) -> Option<RequestId> {
        let place = self.forwarded.iter().position(|forwarded| forwarded.number == number)?;
        Some(self.forwarded.remove(place).request)
    }

    /// Whether to carry out what a peer passes on.
    ///
    /// The network may bring a request twice, or after a later one. Only one that is later than all before it is carried out. So nothing
    /// is done twice, and writes of one client keep their order.
    pub(in crate::engine) fn is_new_request(&mut self, from: C::NodeId, process: u64, number: u64) -> bool {
        // Says nothing if it does not lead: it may have led, and have carried it out.
        let Role::Leader(leader) = &mut self.role else { return false };
        let latest = leader.received.entry(from).or_default().latest.entry(process).or_default();
        let is_new = *latest < number;
        *latest = number.max(*latest);
        is_new
    }

    pub(in crate::engine) fn forward_write(
        &mut self,
        now: Instant,
        request: RequestId,
        commands: Commands<C>,
        leader: C::NodeId,
    ) {
        let number = self.forward(now, request, Reply::WriteUnanswered);
        if let Some(version) = self.schemas.version_to_report(&commands)
            && let Some(forwarded) = self.forwarded.last_mut()
        {
            forwarded.version = Some(version);
        }
        let (process, condition) = (self.process, commands.condition().map(Box::new));
        self.send(leader, Body::WriteRequest { process, number, condition, commands: commands.into() });
    }

    pub(in crate::engine) fn on_write_request(
        &mut self,
        from: C::NodeId,
        process: u64,
        number: u64,
        condition: Option<Box<Condition>>,
        commands: Entries<C>,
    ) {
        // If there is another copy of the message on its way here, that one will do.
        let Some(commands) = commands.into_commands() else { return };
        if self.is_new_request(from, process, number) {
            let commands = commands.only_if(condition.map(|condition| *condition));
            self.submit_write(Asker::Peer { peer: from, id: number }, commands);
        }
    }

    /// Appends commands that have passed the schema gate, if this node leads and may, and responds.
    #[inline]
    pub(in crate::engine) fn append_write(&mut self, asker: Asker<C>, commands: Commands<C>) {
        let answer = match asker {
            Asker::Peer { .. } if self.write_hold() == Some(WriteHold::Founding) => WriteAnswer::NotLeader,
            Asker::Peer { .. } | Asker::Here(_) => self.append_commands(commands),
        };
        if let Asker::Peer { peer, .. } = asker
            && let Some((leader, cx)) = self.leading()
        {
            leader.expedite_commit(peer, cx.log.last().index);
        }
        self.respond_to_write(asker, answer);
    }

    #[inline]
    pub(in crate::engine) fn respond_to_write(&mut self, asker: Asker<C>, answer: WriteAnswer) {
        match asker {
            Asker::Here(request) => self.answer_write(request, answer),
            Asker::Peer { peer, id: number } => self.send(peer, Body::WriteResponse { number, answer }),
        }
    }

    /// Rejects a write for its schema version. `WriteAnswer` is exhaustive, so the reason travels ahead in a message of its own. A peer
    /// that misses or ignores it refers its callers to this leader.
    pub(in crate::engine) fn reject_forwarded_write(&mut self, peer: C::NodeId, number: u64, reason: String) {
        let error = ChangeMembershipError::Join(JoinError::Refused { id: self.id, reason });
        self.send(peer, Body::ChangeResponse { number: number | REASON, answer: Err(error.into()) });
        self.send(peer, Body::WriteResponse { number, answer: WriteAnswer::NotLeader });
    }

    /// Handles a `ChangeResponse` that matches no membership change.
    pub(in crate::engine) fn on_rejection_reason(&mut self, number: u64, error: ChangeMembershipError<C>) {
        if let ChangeMembershipError::Join(JoinError::Refused { reason, .. }) = error
            && let Some(forwarded) = self.forwarded.iter().find(|asked| asked.number | REASON == number)
            && let Some(version) = forwarded.version
            && let Some(request) = self.take_forwarded(forwarded.number)
        {
            self.reply(request, Reply::SchemaUnsupported { version, reason });
        }
    }

    pub(in crate::engine) fn answer_write(&mut self, request: RequestId, answer: WriteAnswer) {
        let reply = match answer {
            WriteAnswer::Appended { first } => Reply::Appended { first },
            WriteAnswer::Busy { bytes, limit } => Reply::Busy { bytes, limit },
            WriteAnswer::Outdated { term, last } => Reply::Outdated { term, last },
            WriteAnswer::NotLeader => Reply::NotLeader { leader: self.next_leader_hint() },
        };
        self.reply(request, reply);
    }

    /// Gives up waiting for a leader whose term is over, and for answers that are late.
    pub(in crate::engine) fn give_up_forwarded(&mut self, now: Instant) {
        if self.forwarded.is_empty() {
            return;
        }
        let term = self.term;
        let lost = self.forwarded.extract_if(.., |asked| asked.term != term || asked.deadline <= now);
        self.effects.replies.extend(lost.map(|asked| (asked.request, asked.unanswered)));
        if let Some(next) = self.forwarded.iter().map(|asked| asked.deadline).min() {
            self.timers.set_earlier(Timer::Write, next);
        }
    }
}
