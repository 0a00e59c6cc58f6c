//! Leadership transfers whose outcome a node awaits while it is not the leader.
//!
//! Only the next election shows whether a transfer has succeeded. Three kinds of node wait for that: the old
//! leader after it has stepped down, a follower that has forwarded a request, and a follower that has
//! received the leader's notice.

use std::time::Instant;

use crate::engine::fingerprint::fingerprint;
use crate::engine::protocol::boundary::Notice;
use crate::engine::protocol::election::transfer::{Origin, Transfer};
use crate::engine::protocol::leader::Requester;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Reply, RequestId, millis};
use crate::error::{LeaderHint, TransferError};
use crate::message::TransferStatus;
use crate::types::{Term, TypeConfig};

/// A transfer whose outcome a node awaits while it is not the leader. The next leader's identity decides the
/// outcome.
#[derive(Clone, Debug)]
pub(in crate::engine) struct AwaitedTransfer<C: TypeConfig> {
    /// The local client to reply to, if any.
    request: Option<RequestId>,
    /// The intended leader, as requested or as chosen by the old leader.
    pub(in crate::engine) target: Option<C::NodeId>,
    deadline: Instant,
    /// `None` until a leader is known, and the request has been sent to it.
    sent: Option<SentRequest<C>>,
    /// This follower has yet to acknowledge the leader's notice.
    pub(in crate::engine) owes_ack: bool,
}

#[derive(Clone, Copy, Debug)]
struct SentRequest<C: TypeConfig> {
    /// The request id, which exposes stale responses. `None` if this node has sent no request.
    id: Option<u64>,
    term: Term,
    leader: C::NodeId,
}

fingerprint!(AwaitedTransfer<C> { value: request, owes_ack; node: target; deadline: deadline; parts: sent });
fingerprint!(SentRequest<C> { value: id, term; node: leader });

impl<C: TypeConfig> AwaitedTransfer<C> {
    /// A transfer that `leader` has started in `term` without a request from this node.
    pub(in crate::engine) fn unrequested(
        term: Term,
        leader: C::NodeId,
        target: C::NodeId,
        deadline: Instant,
    ) -> Self {
        let sent = Some(SentRequest { id: None, term, leader });
        Self { request: None, target: Some(target), deadline, sent, owes_ack: false }
    }

    /// The leader that has started this transfer, unless this node has requested it.
    pub(in crate::engine) fn announcer(&self) -> Option<C::NodeId> {
        self.sent.filter(|sent| sent.id.is_none()).map(|sent| sent.leader)
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Registers a client's request on a follower, which sends it once a leader is known.
    pub(in crate::engine) fn await_request(
        &mut self,
        now: Instant,
        request: RequestId,
        target: Option<C::NodeId>,
    ) {
        // Allows time to find a leader, for its transfer, and for this node to hear from the next leader.
        let timeout = self.config().tuning.transfer_timeout_ms + self.config().election_timeout_ms_max();
        let (request, deadline) = (Some(request), now + 2 * millis(timeout));
        self.await_next_leader(AwaitedTransfer { request, target, deadline, sent: None, owes_ack: false });
    }

    pub(in crate::engine) fn await_next_leader(&mut self, awaited: AwaitedTransfer<C>) {
        self.timers.set_earlier(Timer::Transfer, awaited.deadline);
        self.awaited_transfers.push(awaited);
    }

    /// Awaits the outcome of `transfer`, which was in progress when this node stopped leading, for whatever
    /// reason.
    pub(in crate::engine) fn await_transfer(&mut self, transfer: &Transfer<C>) {
        let request = match transfer.origin {
            Origin::Request(Requester::Local(request)) => Some(request),
            // A peer that requested it will hear from the new leader directly.
            Origin::Request(Requester::Peer { .. }) | Origin::Removal | Origin::Policy => None,
        };
        let deadline = transfer.deadline + millis(self.config().election_timeout_ms_max());
        let awaited = AwaitedTransfer::unrequested(self.term(), self.id(), transfer.target, deadline);
        self.await_next_leader(AwaitedTransfer { request, ..awaited });
    }

    /// The target of the transfer that the leader has announced, or during which this node stopped leading.
    fn expected_successor(&self) -> Option<C::NodeId> {
        self.awaited_transfers.iter().find(|awaited| awaited.announcer().is_some())?.target
    }

    /// Whether leadership is moving, and this node will soon hear from the next leader. A removed node will
    /// not.
    pub(in crate::engine) fn awaits_next_leader(&self) -> bool {
        self.expected_successor().is_some() && self.log().membership().is_member(self.id())
    }

    /// Where to redirect a rejected write: to the target of the transfer in progress unless that is
    /// unreachable, the known leader, or the expected successor. Never to this node, which has just rejected
    /// it.
    pub(in crate::engine) fn next_leader_hint(&self) -> Option<LeaderHint<C>> {
        let is_reachable = |target: &C::NodeId| {
            self.as_leader()
                .and_then(|leader| leader.peers.get(target))
                .is_none_or(|peer| !peer.liveness.is_unreachable)
        };
        let target = self.transfer_target().filter(is_reachable);
        let id =
            target.or(self.leader()).or_else(|| self.expected_successor()).filter(|id| *id != self.id())?;
        Some(LeaderHint { id, node: self.log().membership().node(id).cloned() })
    }

    /// Sends the transfer requests that have not been sent yet, if a leader is known.
    pub(in crate::engine) fn forward_transfers(&mut self, now: Instant) {
        if self.awaited_transfers.iter().all(|awaited| awaited.sent.is_some()) {
            return;
        }
        let Some(leader) = self.followed() else { return };
        let term = self.term();
        let mut transfers = std::mem::take(&mut self.awaited_transfers);
        for awaited in transfers.iter_mut().filter(|awaited| awaited.sent.is_none()) {
            let id = self.next_id();
            awaited.sent = Some(SentRequest { id: Some(id), term, leader });
            self.send_notice(leader, Notice::TransferRequest { transfer: id, target: awaited.target });
        }
        self.awaited_transfers = transfers;
        self.timers.set_earlier(Timer::Transfer, now + self.retry_after());
    }

    pub(in crate::engine) fn on_transfer_timeout(&mut self, now: Instant) {
        let expired: Vec<_> =
            self.awaited_transfers.extract_if(.., |awaited| awaited.deadline <= now).collect();
        expired.into_iter().for_each(|awaited| self.fail_awaited_transfer(&awaited));
        let (leader, term) = (self.leader(), self.term());
        let pending =
            self.awaited_transfers.iter().filter_map(|awaited| awaited.sent.zip(Some(awaited.target)));
        let retries = pending.filter(|(sent, _)| sent.term == term && Some(sent.leader) == leader);
        for (SentRequest { id, leader, .. }, target) in retries.collect::<Vec<_>>() {
            id.into_iter()
                .for_each(|transfer| self.send_notice(leader, Notice::TransferRequest { transfer, target }));
        }
        if let Some(deadline) = self.awaited_transfers.iter().map(|awaited| awaited.deadline).min() {
            self.timers.set_earlier(Timer::Transfer, deadline.min(now + self.retry_after()));
        }
    }

    /// Fails a transfer whose outcome this node has not learned.
    fn fail_awaited_transfer(&mut self, awaited: &AwaitedTransfer<C>) {
        let leader = self.leader_hint();
        let error = match (awaited.sent, awaited.target) {
            (None, _) => TransferError::NotLeader { leader },
            (Some(sent), Some(target)) if sent.leader == self.id() => {
                TransferError::Failed { target, leader }
            }
            (Some(_), _) => TransferError::NotAnswered { leader },
        };
        self.resolve_transfer(awaited, Reply::TransferFailed(error));
    }

    fn resolve_transfer(&mut self, awaited: &AwaitedTransfer<C>, reply: Reply<C>) {
        if awaited.sent.is_some_and(|sent| sent.leader == self.id()) {
            let has_succeeded = matches!(reply, Reply::Transferred { .. });
            self.counters.transfers_succeeded += u64::from(has_succeeded);
            self.counters.transfers_failed += u64::from(!has_succeeded);
        }
        awaited.request.into_iter().for_each(|request| self.reply(request, reply.clone()));
    }

    pub(in crate::engine) fn on_transfer_response(
        &mut self,
        from: C::NodeId,
        transfer: u64,
        answer: TransferStatus<C>,
    ) {
        let is_match = |sent: SentRequest<C>| sent.id == Some(transfer) && sent.leader == from;
        let position = self.awaited_transfers.iter().position(|awaited| awaited.sent.is_some_and(is_match));
        let Some(position) = position else { return };
        let reply = match answer {
            TransferStatus::Begun { target } => {
                self.awaited_transfers[position].target = Some(target);
                return;
            }
            TransferStatus::Leads { leader } => Reply::Transferred { leader },
            TransferStatus::Refused(rejection) => {
                Reply::TransferFailed(TransferError::of(rejection, self.log().membership()))
            }
        };
        let awaited = self.awaited_transfers.remove(position);
        self.resolve_transfer(&awaited, reply);
    }

    /// Resolves the transfers requested in earlier terms, now that `leader` is known to lead the current one.
    pub(in crate::engine) fn resolve_transfers(&mut self, leader: C::NodeId) {
        let term = self.term();
        let is_decided = |awaited: &mut AwaitedTransfer<C>| awaited.sent.is_some_and(|sent| sent.term < term);
        for mut awaited in self.awaited_transfers.extract_if(.., is_decided).collect::<Vec<_>>() {
            let was_leader = awaited.sent.is_some_and(|sent| sent.leader == leader);
            let reply = match awaited.target {
                Some(target) if target != leader => {
                    let leader = self.leader_hint();
                    Reply::TransferFailed(TransferError::Failed { target, leader })
                }
                // The old leader was re-elected, and never reported that it had started the transfer. Send
                // the request again.
                None if was_leader => {
                    awaited.sent = None;
                    self.awaited_transfers.push(awaited);
                    continue;
                }
                // The target leads, or no target was named and the leader has changed.
                Some(_) | None => Reply::Transferred { leader },
            };
            self.resolve_transfer(&awaited, reply);
        }
    }

    /// Starts the transfers that this node could not forward before it became leader itself.
    pub(in crate::engine) fn resume_transfers(&mut self, now: Instant) {
        for awaited in std::mem::take(&mut self.awaited_transfers) {
            if let Some(request) = awaited.request {
                self.on_transfer(now, request, awaited.target);
            }
        }
    }

    /// Fails all awaited transfers, because this node can no longer communicate.
    pub(in crate::engine) fn fail_awaited_transfers(&mut self) {
        std::mem::take(&mut self.awaited_transfers)
            .iter()
            .for_each(|awaited| self.fail_awaited_transfer(awaited));
    }
}
