//! Forwarding of writes and membership changes from a follower to its leader, with at-most-once execution.

pub(super) mod arrivals;
pub(super) mod number;

use std::ops::RangeBounds;
use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Dirty, Engine, LeaderContact, Reply, RequestId, Role, fingerprint, millis};
use crate::entries::Entries;
use crate::message::{Body, WriteRejection, WriteResult};
use crate::types::{Commands, Index, LogId, Term, TypeConfig};

/// Without a sign of loss, a session write waits `bytes in flight / BYTES_PER_TIMEOUT` further election
/// timeouts for its response.
const BYTES_PER_TIMEOUT: u64 = 16 << 10;

/// A request that was forwarded to the leader of `term`, and awaits its response.
#[derive(Clone, Debug)]
pub(super) struct Forwarded<C: TypeConfig> {
    pub(super) request: RequestId,
    /// The id in the request and its response.
    number: u64,
    term: Term,
    sent_at: Instant,
    /// The size of a write that the leader responds to on arrival. `None` for a request that it may have to
    /// ask other nodes about.
    bytes: Option<u64>,
    /// When the request or its response is considered lost.
    deadline: Instant,
    /// The reply for the client if no response arrives.
    pub(super) timeout_reply: Reply<C>,
    /// The schema version of a write, if its callers are to learn why the leader rejects it.
    version: Option<u32>,
    /// An entry that precedes those of the request.
    after: Index,
}

// The request determines the reply.
fingerprint!(Forwarded<C> { value: request, number, term; deadline: deadline; nothing: timeout_reply, version, sent_at, bytes, after });

impl<C: TypeConfig> Engine<C> {
    /// The leader to which this node forwards requests, if any. A removed node forwards none, because it
    /// would not learn the outcome.
    pub(super) fn forwarding_target(&self) -> Option<C::NodeId> {
        let Role::Follower(Some(LeaderContact { leader, .. })) = self.role else { return None };
        let is_wanted = self.config.forward_writes || self.always_forwards;
        (is_wanted && self.log.membership().is_member(self.id)).then_some(leader)
    }

    /// Like [`step`](Self::step), as if `forward_writes` were on. That setting is for clients, which can go
    /// to the leader themselves.
    pub(crate) fn step_forwarding(&mut self, now: Instant, input: crate::engine::Input<C>) {
        self.always_forwards = true;
        self.step(now, input);
        self.always_forwards = false;
    }

    /// Registers a request to forward, and returns its number. It is never retried: without a response this
    /// node cannot know whether the leader has executed it, and a retry could execute it twice.
    pub(super) fn forward(
        &mut self,
        now: Instant,
        request: RequestId,
        timeout_reply: Reply<C>,
        keeps_order: bool,
    ) -> u64 {
        let follows_pending = self.forwarded.last().is_some_and(|earlier| earlier.term == self.term);
        let number = self.numbering.next(follows_pending, keeps_order);
        let deadline = now + millis(self.config.tuning.read_timeout_ms);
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
            after: self.log.committed(),
        });
        number
    }

    /// Removes the forwarded request with this number, if it still awaits a response.
    pub(super) fn take_forwarded(&mut self, number: u64) -> Option<RequestId> {
        let position = self.forwarded.iter().position(|forwarded| forwarded.number == number)?;
        Some(self.forwarded.remove(position).request)
    }

    pub(super) fn forward_write(
        &mut self,
        now: Instant,
        request: RequestId,
        commands: Commands<C>,
        leader: C::NodeId,
    ) {
        let number = self.forward(now, request, Reply::WriteUnanswered, commands.keeps_order);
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
        self.numbering.on_response(number);
        // The earlier writes or their responses are lost or overtaken.
        if 0 < at {
            self.doubt_writes(now, ..number);
        }
    }

    /// Shortens the wait for forwarded writes that may be lost, to the time that a response should take after
    /// `since`.
    pub(super) fn doubt_writes(&mut self, since: Instant, numbers: impl RangeBounds<u64>) {
        let deadline = since + millis(self.config.election_timeout_ms).max(2 * self.forward_latency);
        for forwarded in &mut self.forwarded {
            if forwarded.bytes.is_some() && numbers.contains(&forwarded.number) {
                forwarded.deadline = forwarded.deadline.min(deadline);
                self.timers.set_earlier(Timer::Write, forwarded.deadline);
            }
        }
    }

    /// While forwarded requests await their responses: an entry that precedes all of theirs. Their commit may
    /// overtake those responses.
    #[inline]
    pub(crate) fn unanswered_after(&self) -> Option<Index> {
        self.forwarded.first().map(|oldest| oldest.after)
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

    /// An entry of `term` that can never be committed, nor any after it, because an entry of a later term has
    /// been applied at its index.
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
            self.numbering.give_up();
            self.effects.replies.push((forwarded.request, forwarded.timeout_reply));
        }
        if let Some(next) = self.forwarded.iter().map(|forwarded| forwarded.deadline).min() {
            self.timers.set_earlier(Timer::Write, next);
        }
    }
}
