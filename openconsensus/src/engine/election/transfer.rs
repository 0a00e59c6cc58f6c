//! Leadership transfer (thesis 3.10).
//!
//! The leader holds new writes, waits until the target has its whole log, and sends it `TimeoutNow`. The target then
//! campaigns at once. [`Transfer`] is the leader's state for this.
//!
//! Only the next election shows whether a transfer has succeeded. A node that waits for that result keeps an
//! [`AwaitedTransfer`]: either the old leader after it has stepped down, or a follower that has forwarded a request.

use std::time::Instant;

use crate::engine::fingerprint::fingerprint;
use crate::engine::leader::{Context, Leader, Requester};
use crate::engine::progress::ProgressState;
use crate::engine::timer::Timer;
use crate::engine::{Engine, LeaderContact, Reply, RequestId, Role, millis};
use crate::error::{LeaderHint, TransferError};
use crate::message::{Body, TransferAnswer, TransferRefusal};
use crate::types::{Term, TypeConfig};

/// A transfer in progress on the leader, which holds new writes until it ends.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Transfer<C: TypeConfig> {
    /// `None` if the leader started it because the committed membership no longer has it as a voter.
    requester: Option<Requester<C>>,
    target: C::NodeId,
    deadline: Instant,
    /// The target may be campaigning, so the transfer can no longer be cancelled or redirected.
    is_timeout_now_sent: bool,
}

/// The rejection of a peer's transfer request, kept so that a retransmission gets the same response.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct RejectedTransfer<C: TypeConfig> {
    transfer: u64,
    rejection: TransferRefusal<C>,
}

/// A transfer whose outcome a node awaits while it is not the leader. The next leader's identity decides the outcome.
#[derive(Clone, Debug)]
pub(in crate::engine) struct AwaitedTransfer<C: TypeConfig> {
    /// The local client to reply to, if any.
    request: Option<RequestId>,
    /// The intended leader, as requested or as chosen by the old leader.
    target: Option<C::NodeId>,
    deadline: Instant,
    /// `None` until a leader is known, and the request has been sent to it.
    sent: Option<SentRequest<C>>,
}

#[derive(Clone, Copy, Debug)]
struct SentRequest<C: TypeConfig> {
    /// The request id, which exposes stale responses. It is 0 if `leader` is this node, which started the transfer
    /// itself.
    id: u64,
    term: Term,
    leader: C::NodeId,
}

fingerprint!(Transfer<C> { value: is_timeout_now_sent; node: target; deadline: deadline; parts: requester });
fingerprint!(RejectedTransfer<C> { value: transfer; part: rejection });
fingerprint!(AwaitedTransfer<C> { value: request; node: target; deadline: deadline; parts: sent });
fingerprint!(SentRequest<C> { value: id, term; node: leader });

impl<C: TypeConfig> Leader<C> {
    /// Handles a forwarded request. The peer retransmits it until the outcome is known, so this is idempotent.
    pub(in crate::engine) fn on_transfer_request(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        from: C::NodeId,
        transfer: u64,
        target: Option<C::NodeId>,
    ) {
        let requester = Requester::Peer { peer: from, id: transfer };
        let rejected = self.rejected_transfers.get(&from).filter(|rejected| rejected.transfer == transfer);
        if let Some(rejected) = rejected {
            self.respond_to_transfer(cx, requester, TransferAnswer::Refused(rejected.rejection));
        } else if let Some(current) =
            self.transfer.as_ref().filter(|current| current.requester == Some(requester))
        {
            let target = current.target;
            self.respond_to_transfer(cx, requester, TransferAnswer::Begun { target });
        } else {
            self.request_transfer(cx, now, requester, target);
        }
    }

    /// Starts a transfer, or rejects it if it could not succeed.
    ///
    /// Until `TimeoutNow` has been sent, a request for another target replaces the transfer in progress, and a request
    /// that names the leader itself cancels it.
    pub(in crate::engine) fn request_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        requester: Requester<C>,
        target: Option<C::NodeId>,
    ) {
        let answer = match self.choose_target(cx, now, target) {
            Err(rejection) => TransferAnswer::Refused(rejection),
            Ok(target) => {
                if let Some(Transfer { target, .. }) = self.transfer {
                    self.end_transfer(cx, TransferRefusal::TimedOut { target });
                }
                if target == cx.id {
                    TransferAnswer::Leads { leader: target }
                } else {
                    self.begin_transfer(cx, now, Some(requester), target);
                    TransferAnswer::Begun { target }
                }
            }
        };
        self.respond_to_transfer(cx, requester, answer);
    }

    fn choose_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        target: Option<C::NodeId>,
    ) -> Result<C::NodeId, TransferRefusal<C>> {
        if let Some(Transfer { target: current, requester, is_timeout_now_sent, .. }) = self.transfer
            && (is_timeout_now_sent || requester.is_none() || target.is_none_or(|target| target == current))
        {
            return Err(TransferRefusal::InProgress { target: current });
        }
        let target = target.or_else(|| self.best_target(cx, now)).ok_or(TransferRefusal::NoTarget)?;
        if target != cx.id {
            self.check_target(cx, now, target)?;
        }
        Ok(target)
    }

    /// Checks that `target` could take over soon, as far as the leader knows.
    fn check_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        target: C::NodeId,
    ) -> Result<(), TransferRefusal<C>> {
        // A voter of only the outgoing set would have to transfer leadership again when joint consensus ends.
        if !cx.log.membership().voters().contains(&target) {
            return Err(TransferRefusal::NotAVoter { target });
        }
        let Some(progress) = self.peers.get(&target) else { return Ok(()) };
        if progress.alive_at(now).unwrap_or(self.since) + millis(cx.config.election_timeout_ms_max()) <= now {
            return Err(TransferRefusal::NotActive { target });
        }
        // Entries in flight will arrive soon, so only unsent ones count as lag.
        let unsent = (cx.log.last().index + 1).saturating_sub(progress.next());
        let needs_snapshot = matches!(progress.state(), ProgressState::Snapshot { .. })
            || cx.log.log_id_at(progress.next() - 1).is_none();
        let limit = cx.config.tuning.promotion_lag_entries_max;
        if needs_snapshot || limit < unsent {
            return Err(TransferRefusal::TooFarBehind { target, behind: unsent, limit });
        }
        Ok(())
    }

    /// The most up-to-date other voter, preferring those that pass [`check_target`](Self::check_target).
    pub(in crate::engine) fn best_target(&self, cx: &Context<'_, C>, now: Instant) -> Option<C::NodeId> {
        let voters = cx.log.membership().voters().iter().copied().filter(|voter| *voter != cx.id);
        voters.max_by_key(|voter| {
            let matched = self.peers.get(voter).map(|progress| progress.matched());
            (self.check_target(cx, now, *voter).is_ok(), matched)
        })
    }

    pub(in crate::engine) fn begin_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        requester: Option<Requester<C>>,
        target: C::NodeId,
    ) {
        let deadline = now + millis(cx.config.tuning.transfer_timeout_ms);
        self.transfer = Some(Transfer { requester, target, deadline, is_timeout_now_sent: false });
        cx.counters.transfers_begun += 1;
    }

    fn respond_to_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        requester: Requester<C>,
        answer: TransferAnswer<C>,
    ) {
        match (requester, answer) {
            (Requester::Local(_), TransferAnswer::Begun { .. }) => {}
            (Requester::Local(request), TransferAnswer::Leads { leader }) => {
                cx.reply(request, Reply::Transferred { leader });
            }
            (Requester::Local(request), TransferAnswer::Refused(rejection)) => {
                let error = TransferError::of(rejection, cx.log.membership());
                cx.reply(request, Reply::TransferFailed(error));
            }
            (Requester::Peer { peer, id: transfer }, answer) => {
                if let TransferAnswer::Refused(rejection) = answer {
                    self.rejected_transfers.insert(peer, RejectedTransfer { transfer, rejection });
                }
                cx.send(peer, Body::TransferResponse { transfer, answer });
            }
        }
    }

    /// Sends `TimeoutNow` once the target has the whole log.
    pub(in crate::engine) fn drive_transfer(&mut self, cx: &mut Context<'_, C>) {
        let Some(Transfer { target, is_timeout_now_sent: false, .. }) = self.transfer else { return };
        if self.peers.get(&target).is_some_and(|progress| progress.matched() == cx.log.last().index) {
            self.send_timeout_now(cx, target);
        }
    }

    /// Resends a `TimeoutNow` that may have been lost. It checks the target's log again, because the leader may since
    /// have appended the entry that ends joint consensus.
    pub(in crate::engine) fn resend_timeout_now(&mut self, cx: &mut Context<'_, C>) {
        if let Some(Transfer { target, is_timeout_now_sent: true, .. }) = self.transfer
            && self.peers.get(&target).is_some_and(|peer| peer.matched() == cx.log.last().index)
        {
            self.send_timeout_now(cx, target);
        }
    }

    /// Tells `target` to campaign. That election overrides the voters' lease promises, so this revokes the lease for
    /// the remainder of the term. A node that remains leader must send `TimeoutNow` only through this function.
    pub(in crate::engine) fn send_timeout_now(&mut self, cx: &mut Context<'_, C>, target: C::NodeId) {
        self.is_lease_revoked = true;
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.target == target) {
            transfer.is_timeout_now_sent = true;
        }
        cx.send(target, Body::TimeoutNow);
    }

    /// Whether the transfer in progress has reached `TimeoutNow`.
    pub(in crate::engine) fn has_sent_timeout_now(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.is_timeout_now_sent)
    }

    /// The target of the transfer in progress, if the deadline has passed or the target is unresponsive. Such a
    /// transfer must be aborted, because it blocks all writes.
    pub(in crate::engine) fn failed_target(&self, cx: &Context<'_, C>, now: Instant) -> Option<C::NodeId> {
        let Transfer { target, deadline, .. } = *self.transfer.as_ref()?;
        let timeout = millis(cx.config.election_timeout_ms);
        let contact =
            self.peers.get(&target).and_then(|progress| progress.alive_at(now)).unwrap_or(self.since);
        (deadline <= now || contact + timeout <= now).then_some(target)
    }

    /// Aborts the transfer in progress. Returns whether the leader must step down anyway, because it is no longer a
    /// voter.
    fn end_transfer(&mut self, cx: &mut Context<'_, C>, rejection: TransferRefusal<C>) -> bool {
        let Some(Transfer { requester, .. }) = self.transfer.take() else { return false };
        cx.counters.transfers_failed += 1;
        requester.into_iter().for_each(|requester| {
            self.respond_to_transfer(cx, requester, TransferAnswer::Refused(rejection));
        });
        requester.is_none()
    }
}

impl<C: TypeConfig> Engine<C> {
    pub(in crate::engine) fn on_transfer(
        &mut self,
        now: Instant,
        request: RequestId,
        target: Option<C::NodeId>,
    ) {
        if let Some((leader, mut cx)) = self.leading() {
            return leader.request_transfer(&mut cx, now, Requester::Local(request), target);
        }
        // Allows time to find a leader, for its transfer, and for this node to hear from the next leader.
        let timeout = self.config.tuning.transfer_timeout_ms + self.config.election_timeout_ms_max();
        let deadline = now + 2 * millis(timeout);
        self.await_next_leader(AwaitedTransfer { request: Some(request), target, deadline, sent: None });
    }

    /// Transfers leadership before a shutdown. A follower does not forward this, since its shutdown needs no transfer.
    pub(in crate::engine) fn on_shutdown_transfer(&mut self, now: Instant, request: RequestId) {
        if let Some((leader, mut cx)) = self.leading() {
            leader.request_transfer(&mut cx, now, Requester::Local(request), None);
        } else {
            let leader = self.leader_hint();
            self.reply(request, Reply::TransferFailed(TransferError::NotLeader { leader }));
        }
    }

    /// The target of the transfer in progress on this leader.
    pub(in crate::engine) fn transfer_target(&self) -> Option<C::NodeId> {
        self.as_leader()?.transfer.as_ref().map(|transfer| transfer.target)
    }

    /// Aborts the transfer and resumes normal operation. A leader that is no longer a voter steps down instead, and
    /// leaves the others to hold an election.
    pub(in crate::engine) fn fail_transfer(&mut self, now: Instant, rejection: TransferRefusal<C>) {
        let Some((leader, mut cx)) = self.leading() else { return };
        if leader.end_transfer(&mut cx, rejection) {
            self.step_down(now);
        }
    }

    /// The message has no transfer id. A delayed one, from an earlier transfer to the same target in this term, aborts
    /// the current transfer too. That is safe, and the client can retry.
    pub(in crate::engine) fn on_timeout_now_declined(&mut self, now: Instant, from: C::NodeId) {
        if self.transfer_target() == Some(from) {
            self.fail_transfer(now, TransferRefusal::Declined { target: from });
        }
    }

    fn await_next_leader(&mut self, awaited: AwaitedTransfer<C>) {
        self.timers.set_earlier(Timer::Transfer, awaited.deadline);
        self.awaited_transfers.push(awaited);
    }

    /// Awaits the outcome of `transfer`, which was in progress when this node stopped leading, for whatever reason.
    pub(in crate::engine) fn await_transfer(&mut self, transfer: &Transfer<C>) {
        let request = match transfer.requester {
            Some(Requester::Local(request)) => Some(request),
            // A peer that requested it will hear from the new leader directly.
            Some(Requester::Peer { .. }) | None => None,
        };
        let deadline = transfer.deadline + millis(self.config.election_timeout_ms_max());
        let sent = Some(SentRequest { id: 0, term: self.term, leader: self.id });
        self.await_next_leader(AwaitedTransfer { request, target: Some(transfer.target), deadline, sent });
    }

    /// The target of the transfer during which this node stopped leading, until the next leader is known.
    fn expected_successor(&self) -> Option<C::NodeId> {
        let was_own = |awaited: &&AwaitedTransfer<C>| awaited.sent.is_some_and(|sent| sent.leader == self.id);
        self.awaited_transfers.iter().find(was_own)?.target
    }

    /// Whether this node has just transferred its leadership, and will soon hear from the next leader. A removed node
    /// will not.
    pub(in crate::engine) fn awaits_next_leader(&self) -> bool {
        self.expected_successor().is_some() && self.log.membership().is_member(self.id)
    }

    /// Where to redirect a rejected write: to the target of the transfer in progress, the known leader, or the target
    /// of the transfer that ended this node's leadership.
    pub(in crate::engine) fn next_leader_hint(&self) -> Option<LeaderHint<C>> {
        let id = self.transfer_target().or(self.leader()).or_else(|| self.expected_successor())?;
        Some(LeaderHint { id, node: self.log.membership().node(id).cloned() })
    }

    /// Sends the transfer requests that have not been sent yet, if a leader is known.
    pub(in crate::engine) fn forward_transfers(&mut self, now: Instant) {
        if self.awaited_transfers.iter().all(|awaited| awaited.sent.is_some()) {
            return;
        }
        let Role::Follower(Some(LeaderContact { leader, .. })) = self.role else { return };
        let term = self.term;
        let mut transfers = std::mem::take(&mut self.awaited_transfers);
        for awaited in transfers.iter_mut().filter(|awaited| awaited.sent.is_none()) {
            let id = self.next_id();
            awaited.sent = Some(SentRequest { id, term, leader });
            self.send(leader, Body::TransferRequest { transfer: id, target: awaited.target });
        }
        self.awaited_transfers = transfers;
        self.timers.set_earlier(Timer::Transfer, now + self.retry_after());
    }

    pub(in crate::engine) fn on_transfer_timeout(&mut self, now: Instant) {
        let expired: Vec<_> =
            self.awaited_transfers.extract_if(.., |awaited| awaited.deadline <= now).collect();
        expired.into_iter().for_each(|awaited| self.fail_awaited_transfer(&awaited));
        let (leader, term) = (self.leader(), self.term);
        let pending =
            self.awaited_transfers.iter().filter_map(|awaited| awaited.sent.zip(Some(awaited.target)));
        let retries = pending.filter(|(sent, _)| sent.term == term && Some(sent.leader) == leader);
        for (SentRequest { id, leader, .. }, target) in retries.collect::<Vec<_>>() {
            self.send(leader, Body::TransferRequest { transfer: id, target });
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
            (Some(sent), Some(target)) if sent.leader == self.id => TransferError::Failed { target, leader },
            (Some(_), _) => TransferError::NotAnswered { leader },
        };
        self.resolve_transfer(awaited, Reply::TransferFailed(error));
    }

    fn resolve_transfer(&mut self, awaited: &AwaitedTransfer<C>, reply: Reply<C>) {
        if awaited.sent.is_some_and(|sent| sent.leader == self.id) {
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
        answer: TransferAnswer<C>,
    ) {
        let is_match = |sent: SentRequest<C>| sent.id == transfer && sent.leader == from;
        let position = self.awaited_transfers.iter().position(|awaited| awaited.sent.is_some_and(is_match));
        let Some(position) = position else { return };
        let reply = match answer {
            TransferAnswer::Begun { target } => {
                self.awaited_transfers[position].target = Some(target);
                return;
            }
            TransferAnswer::Leads { leader } => Reply::Transferred { leader },
            TransferAnswer::Refused(rejection) => {
                Reply::TransferFailed(TransferError::of(rejection, self.log.membership()))
            }
        };
        let awaited = self.awaited_transfers.remove(position);
        self.resolve_transfer(&awaited, reply);
    }

    /// Resolves the transfers requested in earlier terms, now that `leader` is known to lead the current one.
    pub(in crate::engine) fn resolve_transfers(&mut self, leader: C::NodeId) {
        let term = self.term;
        let is_decided = |awaited: &mut AwaitedTransfer<C>| awaited.sent.is_some_and(|sent| sent.term < term);
        for mut awaited in self.awaited_transfers.extract_if(.., is_decided).collect::<Vec<_>>() {
            let was_leader = awaited.sent.is_some_and(|sent| sent.leader == leader);
            let reply = match awaited.target {
                Some(target) if target != leader => {
                    let leader = self.leader_hint();
                    Reply::TransferFailed(TransferError::Failed { target, leader })
                }
                // The old leader was re-elected, and never reported that it had started the transfer. Send the request
                // again.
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
            if let (Some(request), Some((leader, mut cx))) = (awaited.request, self.leading()) {
                leader.request_transfer(&mut cx, now, Requester::Local(request), awaited.target);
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
