//! Transfer of leadership (thesis 3.10): on the leader that gives it up, and on nodes that ask for it or wait for its end.

use std::time::Instant;

use crate::engine::fingerprint::fingerprint;
use crate::engine::replication::follower::Heard;
use crate::engine::replication::leader::{Asker, Context, Leader};
use crate::engine::replication::progress::ProgressState;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Reply, RequestId, Role, millis};
use crate::entry::Term;
use crate::error::{LeaderHint, TransferError};
use crate::message::{Body, TransferAnswer, TransferRefusal};
use crate::type_config::TypeConfig;

/// A transfer under way, on the node that still leads. Writes are kept back meanwhile.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Transfer<C: TypeConfig> {
    /// `None` if the leader leaves: the committed membership does not let it vote.
    asker: Option<Asker<C>>,
    target: C::NodeId,
    deadline: Instant,
    /// Whether the target has been told to campaign.
    is_told: bool,
}

/// What a peer was told of a transfer that it has asked for.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct RefusedTransfer<C: TypeConfig> {
    transfer: u64,
    refusal: TransferRefusal<C>,
}

/// A transfer whose outcome a node that does not lead waits for: who leads next decides.
#[derive(Clone, Debug)]
pub(in crate::engine) struct OpenTransfer<C: TypeConfig> {
    /// The client of this node that waits for it, if one does.
    request: Option<RequestId>,
    /// Who is to lead, as asked for or as the leader has chosen.
    target: Option<C::NodeId>,
    deadline: Instant,
    /// Which leader was asked: this node itself, if it led then. Not set while none is known.
    sent: Option<Sent<C>>,
}

#[derive(Clone, Copy, Debug)]
struct Sent<C: TypeConfig> {
    /// Names the request; a late answer to an earlier one is recognised by it.
    id: u64,
    term: Term,
    leader: C::NodeId,
}

fingerprint!(Transfer<C> { value: is_told; node: target; deadline: deadline; parts: asker });
fingerprint!(RefusedTransfer<C> { value: transfer; part: refusal });
fingerprint!(OpenTransfer<C> { value: request; node: target; deadline: deadline; parts: sent });
fingerprint!(Sent<C> { value: id, term; node: leader });

impl<C: TypeConfig> Leader<C> {
    /// A peer passes a request on. It asks again when it hears nothing, and is told the same then.
    pub(in crate::engine) fn on_transfer_request(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        from: C::NodeId,
        transfer: u64,
        target: Option<C::NodeId>,
    ) {
        let asker = Asker::Peer { peer: from, id: transfer };
        let refused = self.refused_transfers.get(&from).filter(|refused| refused.transfer == transfer);
        if let Some(refused) = refused {
            self.answer_transfer(cx, asker, TransferAnswer::Refused(refused.refusal));
        } else if let Some(begun) = self.transfer.as_ref().filter(|begun| begun.asker == Some(asker)) {
            let target = begun.target;
            self.answer_transfer(cx, asker, TransferAnswer::Begun { target });
        } else {
            self.take_transfer(cx, now, asker, target);
        }
    }

    /// Begins a transfer unless it could not succeed. Until the target of the one under way has been told to campaign, whoever
    /// names another target takes its place, and whoever names the leader itself calls it off.
    pub(in crate::engine) fn take_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        asker: Asker<C>,
        target: Option<C::NodeId>,
    ) {
        let answer = match self.choose_target(cx, now, target) {
            Err(refusal) => TransferAnswer::Refused(refusal),
            Ok(target) => {
                if let Some(Transfer { target, .. }) = self.transfer {
                    self.end_transfer(cx, TransferRefusal::TimedOut { target });
                }
                if target == cx.id {
                    TransferAnswer::Leads { leader: target }
                } else {
                    self.begin_transfer(cx, now, Some(asker), target);
                    TransferAnswer::Begun { target }
                }
            }
        };
        self.answer_transfer(cx, asker, answer);
    }

    fn choose_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        target: Option<C::NodeId>,
    ) -> Result<C::NodeId, TransferRefusal<C>> {
        if let Some(Transfer { target: present, asker, is_told, .. }) = self.transfer
            && (is_told || asker.is_none() || target.is_none_or(|target| target == present))
        {
            return Err(TransferRefusal::InProgress { target: present });
        }
        let target = target.or_else(|| self.best_target(cx, now)).ok_or(TransferRefusal::NoTarget)?;
        if target != cx.id {
            self.check_target(cx, now, target)?;
        }
        Ok(target)
    }

    /// Whether a node could take over soon, as far as is known here.
    fn check_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        target: C::NodeId,
    ) -> Result<(), TransferRefusal<C>> {
        // One that votes in the outgoing set alone would have to hand over again as soon as the change is done.
        if !cx.log.membership().voters().contains(&target) {
            return Err(TransferRefusal::NotAVoter { target });
        }
        let Some(progress) = self.peers.get(&target) else { return Ok(()) };
        if progress.alive_at(now).unwrap_or(self.since) + millis(cx.config.election_timeout_ms_max()) <= now {
            return Err(TransferRefusal::NotActive { target });
        }
        // What is in flight will have arrived soon; what is not sent yet waits for that.
        let unsent = (cx.log.last().index + 1).saturating_sub(progress.next());
        let needs_snapshot = matches!(progress.state(), ProgressState::Snapshot { .. })
            || cx.log.log_id_at(progress.next() - 1).is_none();
        let limit = cx.config.tuning.promotion_lag_entries_max;
        if needs_snapshot || limit < unsent {
            return Err(TransferRefusal::TooFarBehind { target, behind: unsent, limit });
        }
        Ok(())
    }

    /// The other voter that can take over, as far as is known, and has most of the log.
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
        asker: Option<Asker<C>>,
        target: C::NodeId,
    ) {
        let deadline = now + millis(cx.config.tuning.transfer_timeout_ms);
        self.transfer = Some(Transfer { asker, target, deadline, is_told: false });
        cx.counters.transfers_begun += 1;
    }

    fn answer_transfer(&mut self, cx: &mut Context<'_, C>, asker: Asker<C>, answer: TransferAnswer<C>) {
        match (asker, answer) {
            (Asker::Here(_), TransferAnswer::Begun { .. }) => {}
            (Asker::Here(request), TransferAnswer::Leads { leader }) => {
                cx.reply(request, Reply::Transferred { leader });
            }
            (Asker::Here(request), TransferAnswer::Refused(refusal)) => {
                let error = TransferError::of(refusal, cx.log.membership());
                cx.reply(request, Reply::TransferFailed(error));
            }
            (Asker::Peer { peer, id: transfer }, answer) => {
                if let TransferAnswer::Refused(refusal) = answer {
                    self.refused_transfers.insert(peer, RefusedTransfer { transfer, refusal });
                }
                cx.send(peer, Body::TransferResponse { transfer, answer });
            }
        }
    }

    /// Tells the target to campaign once it has the whole log.
    pub(in crate::engine) fn drive_transfer(&mut self, cx: &mut Context<'_, C>) {
        let Some(Transfer { target, is_told: false, .. }) = self.transfer else { return };
        if self.peers.get(&target).is_some_and(|progress| progress.matched() == cx.log.last().index) {
            self.send_timeout_now(cx, target);
        }
    }

    /// The message may have been lost. The log can grow meanwhile, by the entry that ends a joint membership.
    pub(in crate::engine) fn resend_timeout_now(&mut self, cx: &mut Context<'_, C>) {
        if let Some(Transfer { target, is_told: true, .. }) = self.transfer
            && self.peers.get(&target).is_some_and(|peer| peer.matched() == cx.log.last().index)
        {
            self.send_timeout_now(cx, target);
        }
    }

    /// Asks a node to campaign, whatever the voters have promised. The only place that does: nobody can hand over leadership
    /// and keep the lease.
    pub(in crate::engine) fn send_timeout_now(&mut self, cx: &mut Context<'_, C>, target: C::NodeId) {
        self.lease_is_given_up = true;
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.target == target) {
            transfer.is_told = true;
        }
        cx.send(target, Body::TimeoutNow);
    }

    /// Whether the target of a transfer has been told to campaign.
    pub(in crate::engine) fn has_told_target(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.is_told)
    }

    /// The target of the transfer under way if that takes too long, or if the target is silent: nobody can write until it has
    /// ended.
    pub(in crate::engine) fn failed_target(&self, cx: &Context<'_, C>, now: Instant) -> Option<C::NodeId> {
        let Transfer { target, deadline, .. } = *self.transfer.as_ref()?;
        let timeout = millis(cx.config.election_timeout_ms);
        let contact =
            self.peers.get(&target).and_then(|progress| progress.alive_at(now)).unwrap_or(self.since);
        (deadline <= now || contact + timeout <= now).then_some(target)
    }

    /// The transfer under way comes to nothing. Returns whether it was to let this leader leave.
    fn end_transfer(&mut self, cx: &mut Context<'_, C>, refusal: TransferRefusal<C>) -> bool {
        let Some(Transfer { asker, .. }) = self.transfer.take() else { return false };
        cx.counters.transfers_failed += 1;
        asker.into_iter().for_each(|asker| self.answer_transfer(cx, asker, TransferAnswer::Refused(refusal)));
        asker.is_none()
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
            return leader.take_transfer(&mut cx, now, Asker::Here(request), target);
        }
        // Time to find a leader, for the transfer there, and for this node to hear who leads then.
        let timeout = self.config.tuning.transfer_timeout_ms + self.config.election_timeout_ms_max();
        let deadline = now + 2 * millis(timeout);
        self.await_next_leader(OpenTransfer { request: Some(request), target, deadline, sent: None });
    }

    /// Whoever leads instead of this node is not to be troubled.
    pub(in crate::engine) fn on_hand_over(&mut self, now: Instant, request: RequestId) {
        if let Some((leader, mut cx)) = self.leading() {
            leader.take_transfer(&mut cx, now, Asker::Here(request), None);
        } else {
            let leader = self.leader_hint();
            self.reply(request, Reply::TransferFailed(TransferError::NotLeader { leader }));
        }
    }

    /// To whom this node, which leads, is handing over.
    pub(in crate::engine) fn transfer_target(&self) -> Option<C::NodeId> {
        self.as_leader()?.transfer.as_ref().map(|transfer| transfer.target)
    }

    /// A leader goes on as if nothing had been asked, unless it has to leave anyway: its committed membership has no place
    /// for it, and the others elect somebody.
    pub(in crate::engine) fn fail_transfer(&mut self, now: Instant, refusal: TransferRefusal<C>) {
        let Some((leader, mut cx)) = self.leading() else { return };
        if leader.end_transfer(&mut cx, refusal) {
            self.step_down(now);
        }
    }

    /// A late one, of an earlier transfer to the same target in this term, ends the present one early: its client asks again.
    pub(in crate::engine) fn on_timeout_now_declined(&mut self, now: Instant, from: C::NodeId) {
        if self.transfer_target() == Some(from) {
            self.fail_transfer(now, TransferRefusal::Declined { target: from });
        }
    }

    fn await_next_leader(&mut self, open: OpenTransfer<C>) {
        self.timers.set_earlier(Timer::Transfer, open.deadline);
        self.open_transfers.push(open);
    }

    /// A transfer has ended the leadership of this node, or something else has meanwhile.
    pub(in crate::engine) fn await_transfer(&mut self, transfer: &Transfer<C>) {
        let request = match transfer.asker {
            Some(Asker::Here(request)) => Some(request),
            // It hears the new leader itself.
            Some(Asker::Peer { .. }) | None => None,
        };
        let deadline = transfer.deadline + millis(self.config.election_timeout_ms_max());
        let sent = Some(Sent { id: 0, term: self.term, leader: self.id });
        self.await_next_leader(OpenTransfer { request, target: Some(transfer.target), deadline, sent });
    }

    /// To whom this node was handing over when its leadership ended, until it is known who leads next.
    fn told_successor(&self) -> Option<C::NodeId> {
        let led = |open: &&OpenTransfer<C>| open.sent.is_some_and(|sent| sent.leader == self.id);
        self.open_transfers.iter().find(led)?.target
    }

    /// Whether this node has just handed over its leadership, and will soon hear who leads. One that was removed will not.
    pub(in crate::engine) fn awaits_next_leader(&self) -> bool {
        self.told_successor().is_some() && self.log.membership().is_member(self.id)
    }

    /// Where writes belong that this node does not take: whom it hands over to, whom it follows, or whom it has told to take
    /// over.
    pub(in crate::engine) fn next_leader_hint(&self) -> Option<LeaderHint<C>> {
        let id = self.transfer_target().or(self.leader()).or_else(|| self.told_successor())?;
        Some(LeaderHint { id, node: self.log.membership().node(id).cloned() })
    }

    /// Asks the leader for what nobody has been asked for yet.
    pub(in crate::engine) fn forward_transfers(&mut self, now: Instant) {
        if self.open_transfers.iter().all(|open| open.sent.is_some()) {
            return;
        }
        let Role::Follower(Some(Heard { leader, .. })) = self.role else { return };
        let term = self.term;
        let mut transfers = std::mem::take(&mut self.open_transfers);
        for open in transfers.iter_mut().filter(|open| open.sent.is_none()) {
            let id = self.number();
            open.sent = Some(Sent { id, term, leader });
            self.send(leader, Body::TransferRequest { transfer: id, target: open.target });
        }
        self.open_transfers = transfers;
        self.timers.set_earlier(Timer::Transfer, now + self.retry_after());
    }

    pub(in crate::engine) fn on_transfer_timeout(&mut self, now: Instant) {
        let expired: Vec<_> = self.open_transfers.extract_if(.., |open| open.deadline <= now).collect();
        expired.into_iter().for_each(|open| self.give_up(&open));
        let (leader, term) = (self.leader(), self.term);
        let asked = self.open_transfers.iter().filter_map(|open| open.sent.zip(Some(open.target)));
        let again = asked.filter(|(sent, _)| sent.term == term && Some(sent.leader) == leader);
        for (Sent { id, leader, .. }, target) in again.collect::<Vec<_>>() {
            self.send(leader, Body::TransferRequest { transfer: id, target });
        }
        if let Some(deadline) = self.open_transfers.iter().map(|open| open.deadline).min() {
            self.timers.set_earlier(Timer::Transfer, deadline.min(now + self.retry_after()));
        }
    }

    /// Nobody has been heard to lead.
    fn give_up(&mut self, open: &OpenTransfer<C>) {
        let leader = self.leader_hint();
        let error = match (open.sent, open.target) {
            (None, _) => TransferError::NotLeader { leader },
            (Some(sent), Some(target)) if sent.leader == self.id => TransferError::Failed { target, leader },
            (Some(_), _) => TransferError::NotAnswered { leader },
        };
        self.conclude(open, Reply::TransferFailed(error));
    }

    fn conclude(&mut self, open: &OpenTransfer<C>, reply: Reply<C>) {
        if open.sent.is_some_and(|sent| sent.leader == self.id) {
            let has_succeeded = matches!(reply, Reply::Transferred { .. });
            self.counters.transfers_succeeded += u64::from(has_succeeded);
            self.counters.transfers_failed += u64::from(!has_succeeded);
        }
        open.request.into_iter().for_each(|request| self.reply(request, reply.clone()));
    }

    pub(in crate::engine) fn on_transfer_response(
        &mut self,
        from: C::NodeId,
        transfer: u64,
        answer: TransferAnswer<C>,
    ) {
        let is_asked = |sent: Sent<C>| sent.id == transfer && sent.leader == from;
        let place = self.open_transfers.iter().position(|open| open.sent.is_some_and(is_asked));
        let Some(place) = place else { return };
        let reply = match answer {
            TransferAnswer::Begun { target } => {
                self.open_transfers[place].target = Some(target);
                return;
            }
            TransferAnswer::Leads { leader } => Reply::Transferred { leader },
            TransferAnswer::Refused(refusal) => {
                Reply::TransferFailed(TransferError::of(refusal, self.log.membership()))
            }
        };
        let open = self.open_transfers.remove(place);
        self.conclude(&open, reply);
    }

    /// `leader` leads in this term: whatever an earlier one was asked for has come to its end.
    pub(in crate::engine) fn conclude_transfers(&mut self, leader: C::NodeId) {
        let term = self.term;
        let is_over = |open: &mut OpenTransfer<C>| open.sent.is_some_and(|sent| sent.term < term);
        for mut open in self.open_transfers.extract_if(.., is_over).collect::<Vec<_>>() {
            let was_leader = open.sent.is_some_and(|sent| sent.leader == leader);
            let reply = match open.target {
                Some(target) if target != leader => {
                    let leader = self.leader_hint();
                    Reply::TransferFailed(TransferError::Failed { target, leader })
                }
                // Elected once more, and it has not said that it has begun anything.
                None if was_leader => {
                    open.sent = None;
                    self.open_transfers.push(open);
                    continue;
                }
                // The target, or somebody else than before where none was named.
                Some(_) | None => Reply::Transferred { leader },
            };
            self.conclude(&open, reply);
        }
    }

    /// This node leads now: it does itself what it could not ask anybody for.
    pub(in crate::engine) fn take_up_transfers(&mut self, now: Instant) {
        for open in std::mem::take(&mut self.open_transfers) {
            if let (Some(request), Some((leader, mut cx))) = (open.request, self.leading()) {
                leader.take_transfer(&mut cx, now, Asker::Here(request), open.target);
            }
        }
    }

    /// Nobody can be asked any more.
    pub(in crate::engine) fn give_up_transfers(&mut self) {
        std::mem::take(&mut self.open_transfers).iter().for_each(|open| self.give_up(open));
    }
}
