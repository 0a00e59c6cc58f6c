//! Forwarding of writes and membership changes from a follower to its leader, with at-most-once execution.

use std::ops::RangeBounds;
use std::time::Instant;

use crate::engine::protocol::leader::Requester;
use crate::engine::protocol::membership::former::may_have_forgotten;
use crate::engine::timer::Timer;
use crate::engine::{Dirty, Engine, LeaderContact, Reply, RequestId, Role, fingerprint, millis};
use crate::entries::Entries;
use crate::message::{Body, WriteRejection, WriteResult};
use crate::types::{Commands, Condition, LogId, Term, TypeConfig};

/// Without a sign of loss, a session write waits `bytes in flight / BYTES_PER_TIMEOUT` further election timeouts for its response.
const BYTES_PER_TIMEOUT: u64 = 16 << 10;

/// For how many starts of one node id a leader deduplicates requests. Workers may reuse their ids for years of one term.
const PROCESSES_MAX: usize = 1024;

/// A request that was forwarded to the leader of `term`, and awaits its response.
#[derive(Clone, Debug)]
pub(super) struct Forwarded<C: TypeConfig> {
    pub(super) request: RequestId,
    /// The id in the request and its response.
    number: u64,
    term: Term,
    sent_at: Instant,
    /// The size of a write that the leader responds to on arrival. `None` for a request that it may have to ask other nodes about.
    bytes: Option<u64>,
    /// When the request or its response is considered lost.
    deadline: Instant,
    /// The reply for the client if no response arrives.
    pub(super) timeout_reply: Reply<C>,
    /// The schema version of a write, if its callers are to learn why the leader rejects it.
    version: Option<u32>,
}

/// The highest request number that the leader has received from each process of one peer.
#[derive(Clone, Debug, Default)]
pub(super) struct ForwardedSeen {
    /// Each process with its number, oldest first.
    latest: Vec<(u64, u64)>,
}

impl ForwardedSeen {
    fn latest_of(&mut self, process: u64) -> &mut u64 {
        let position = self.latest.iter().rposition(|(known, _)| *known == process).unwrap_or_else(|| {
            if PROCESSES_MAX <= self.latest.len() {
                self.latest.remove(0);
            }
            self.latest.push((process, 0));
            self.latest.len() - 1
        });
        &mut self.latest[position].1
    }
}

fingerprint!(ForwardedSeen { value: latest });
// The request determines the reply.
fingerprint!(Forwarded<C> { value: request, number, term; deadline: deadline; nothing: timeout_reply, version, sent_at, bytes });

impl<C: TypeConfig> Engine<C> {
    /// The leader to which this node forwards requests, if any. A removed node forwards none, because it would not
    /// learn the outcome.
    pub(super) fn forwarding_target(&self) -> Option<C::NodeId> {
        let Role::Follower(Some(LeaderContact { leader, .. })) = self.role else { return None };
        let is_wanted = self.config.forward_writes || self.always_forwards;
        (is_wanted && self.log.membership().is_member(self.id)).then_some(leader)
    }

    /// Like [`step`](Self::step), as if `forward_writes` were on. That setting is for clients, which can go to the leader themselves.
    pub(crate) fn step_forwarding(&mut self, now: Instant, input: crate::engine::Input<C>) {
        self.always_forwards = true;
        self.step(now, input);
        self.always_forwards = false;
    }

    /// Registers a request to forward, and returns its number. It is never retried: without a response this node cannot
    /// know whether the leader has executed it, and a retry could execute it twice.
    pub(super) fn forward(&mut self, now: Instant, request: RequestId, timeout_reply: Reply<C>) -> u64 {
        let (number, deadline) = (self.next_id(), now + millis(self.config.tuning.read_timeout_ms));
        self.timers.set_earlier(Timer::Write, deadline);
        self.dirty = Dirty::All;
        self.forwarded.push(Forwarded {
            request,
            number,
            term: self.term,
            sent_at: now,
            bytes: None,
            deadline,
            timeout_reply,
            version: None,
        });
        number
    }

    /// Removes the forwarded request with this number, if it still awaits a response.
    pub(super) fn take_forwarded(&mut self, number: u64) -> Option<RequestId> {
        let position = self.forwarded.iter().position(|forwarded| forwarded.number == number)?;
        Some(self.forwarded.remove(position).request)
    }

    /// Whether the leader should execute a forwarded request.
    ///
    /// The network may duplicate and reorder requests, so the leader executes only one whose number is higher than all
    /// before it. No request is executed twice, and a client's writes keep their order.
    pub(super) fn is_new_request(&mut self, from: C::NodeId, process: u64, number: u64) -> bool {
        // A node that is not the leader must not respond with a rejection: it may have executed another copy while it
        // led.
        let Role::Leader(leader) = &mut self.role else { return false };
        // The leader may no longer know which requests of a forgotten node it has executed.
        if may_have_forgotten(&self.config, self.log.membership(), from) {
            return false;
        }
        let latest = leader.forwarded_seen.entry(from).or_default().latest_of(process);
        let is_new = *latest < number;
        *latest = number.max(*latest);
        is_new
    }

    pub(super) fn forward_write(
        &mut self,
        now: Instant,
        request: RequestId,
        commands: Commands<C>,
        leader: C::NodeId,
    ) {
        let number = self.forward(now, request, Reply::WriteUnanswered);
        let version = self.schemas.version_to_report(&commands);
        let is_prompt = commands.version() <= self.schema_version();
        let has_session = commands.session_writes().any(|write| write.is_some());
        let (process, condition) = (self.process, commands.condition().map(Box::new));
        let commands = Entries::from(commands);
        if let Some(forwarded) = self.forwarded.last_mut() {
            (forwarded.version, forwarded.bytes) = (version, is_prompt.then(|| commands.size_bytes()));
        }
        // A session can retry safely, so it does not wait for a sign of loss, which may never come.
        if has_session {
            let in_flight: u64 = self.forwarded.iter().filter_map(|forwarded| forwarded.bytes).sum();
            let transfer_ms = self.config.election_timeout_ms.saturating_mul(in_flight / BYTES_PER_TIMEOUT);
            self.doubt_writes(now + millis(transfer_ms), number..=number);
        }
        self.send(leader, Body::WriteRequest { process, number, condition, commands });
    }

    pub(super) fn on_write_response(&mut self, now: Instant, number: u64, answer: WriteResult) {
        let Some(at) = self.forwarded.iter().position(|forwarded| forwarded.number == number) else { return };
        let Forwarded { request, sent_at, .. } = self.forwarded.remove(at);
        self.forward_latency = now.saturating_duration_since(sent_at);
        self.reply_to_write(request, answer);
        // The leader has responded to the earlier writes, or will ignore them.
        if 0 < at {
            self.doubt_writes(now, ..number);
        }
    }

    /// Shortens the wait for forwarded writes that may be lost, to the time that a response should take after `since`.
    pub(super) fn doubt_writes(&mut self, since: Instant, numbers: impl RangeBounds<u64>) {
        let deadline = since + millis(self.config.election_timeout_ms).max(2 * self.forward_latency);
        for forwarded in &mut self.forwarded {
            if forwarded.bytes.is_some() && numbers.contains(&forwarded.number) {
                forwarded.deadline = forwarded.deadline.min(deadline);
                self.timers.set_earlier(Timer::Write, forwarded.deadline);
            }
        }
    }

    pub(super) fn on_write_request(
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
        if self.is_new_request(from, process, number) {
            let requester = Requester::Peer { peer: from, id: number };
            if let Some((bytes, limit)) = self.unapplied_excess(now) {
                return self.respond_to_write(requester, WriteResult::Busy { bytes, limit });
            }
            let commands = commands.only_if(condition.map(|condition| *condition));
            self.submit_write(now, requester, commands);
        }
    }

    pub(in crate::engine) fn reject_forwarded_write(
        &mut self,
        peer: C::NodeId,
        number: u64,
        rejection: WriteRejection,
    ) {
        self.send(peer, Body::WriteRejected { number, rejection: Box::new(rejection) });
    }

    pub(super) fn on_write_rejected(&mut self, now: Instant, number: u64, rejection: WriteRejection) {
        let Some(forwarded) = self.forwarded.iter().find(|forwarded| forwarded.number == number) else {
            return;
        };
        let reply = match (rejection, forwarded.version) {
            (WriteRejection::SchemaUnsupported { reason }, Some(version)) => {
                Reply::SchemaUnsupported { version, reason }
            }
            // The batch also has commands of other callers, which the leader would accept.
            (WriteRejection::SchemaUnsupported { .. }, None) => {
                return self.on_write_response(now, number, WriteResult::NotLeader);
            }
            (WriteRejection::ZonesUnavailable { reason }, _) => Reply::ZonesUnavailable { reason },
        };
        if let Some(request) = self.take_forwarded(forwarded.number) {
            self.reply(request, reply);
        }
    }

    /// An entry of `term` that can never be committed, nor any after it, because an entry of a later term has been
    /// applied at its index.
    pub(crate) fn superseded_entry(&self, term: Term) -> Option<LogId> {
        let applied = self.log.applied();
        (term < applied.term).then_some(LogId { term, ..applied })
    }

    /// Expires the forwarded requests whose term has ended or whose deadline has passed.
    pub(super) fn expire_forwarded(&mut self, now: Instant) {
        if self.forwarded.is_empty() {
            return;
        }
        let term = self.term;
        let lost =
            self.forwarded.extract_if(.., |forwarded| forwarded.term != term || forwarded.deadline <= now);
        for forwarded in lost {
            // The link may be slow instead, so the next write waits longer.
            if forwarded.term == term && forwarded.bytes.is_some() {
                self.forward_latency = now.saturating_duration_since(forwarded.sent_at);
            }
            self.effects.replies.push((forwarded.request, forwarded.timeout_reply));
        }
        if let Some(next) = self.forwarded.iter().map(|forwarded| forwarded.deadline).min() {
            self.timers.set_earlier(Timer::Write, next);
        }
    }
}
