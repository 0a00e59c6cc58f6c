//! Leadership transfer (thesis 3.10).
//!
//! The leader holds new writes, waits until the target has its whole log, and sends it `TimeoutNow`. The
//! target then campaigns at once. [`Transfer`] is the leader's state for this.
//!
//! The leader's side is here. The other nodes hold their writes after a [`notice`], and the outcome is
//! [awaited](crate::engine::features::awaited_transfer).

mod notice;

use std::collections::BTreeSet;
use std::time::Instant;

use crate::engine::features::policy::ranked;
use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::protocol::leader::{Context, Leader, Requester};
use crate::engine::{Engine, Reply, RequestId, millis};
use crate::error::TransferError;
use crate::message::{Body, TransferRejection, TransferStatus};
use crate::monitoring::health::condition::{Applies, Holds};
use crate::types::{MembershipChange, TypeConfig};

use notice::Drain;

/// A transfer in progress on the leader, which holds new writes until it ends.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Transfer<C: TypeConfig> {
    pub(in crate::engine) origin: Origin<C>,
    pub(in crate::engine) target: C::NodeId,
    /// The voters to try if `target` fails.
    fallbacks: BTreeSet<C::NodeId>,
    pub(in crate::engine) deadline: Instant,
    drain: Option<Drain<C>>,
    /// The target may be campaigning, and may win even if the transfer is cancelled.
    is_timeout_now_sent: bool,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Origin<C: TypeConfig> {
    Request(Requester<C>),
    /// The committed membership no longer has it as a voter. It steps down even if the transfer fails.
    Removal,
    /// Its [policy](crate::engine::features::policy) has found a better voter.
    Policy,
}

impl<C: TypeConfig> Fingerprinted<C> for Origin<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(std::mem::discriminant(self));
        if let Self::Request(requester) = self {
            requester.fingerprint(to);
        }
    }
}

/// The rejection of a peer's transfer request, kept so that a retransmission gets the same response.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct RejectedTransfer<C: TypeConfig> {
    transfer: u64,
    rejection: TransferRejection<C>,
}

fingerprint! { Transfer<C> {
    value: is_timeout_now_sent;
    node: target;
    node_set: fallbacks;
    deadline: deadline;
    part: origin;
    parts: drain
} }
fingerprint!(RejectedTransfer<C> { value: transfer; part: rejection });

impl<C: TypeConfig> Leader<C> {
    /// Handles a forwarded request. The peer retransmits it until the outcome is known, so this is
    /// idempotent.
    pub(in crate::engine::protocol) fn on_transfer_request(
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
            self.respond_to_transfer(cx, requester, TransferStatus::Refused(rejected.rejection));
        } else if let Some(current) =
            self.transfer.as_ref().filter(|current| current.origin == Origin::Request(requester))
        {
            let target = current.target;
            self.respond_to_transfer(cx, requester, TransferStatus::Begun { target });
        } else {
            self.request_transfer(cx, now, requester, target);
        }
    }

    /// Starts a transfer, or rejects it if it could not succeed. Without a `target` it tries the voters from
    /// best to worst.
    ///
    /// A request for another target replaces the transfer in progress, and a request that names the leader
    /// itself cancels it. That is safe after `TimeoutNow` too: the first target holds an ordinary election,
    /// and the lease stays revoked.
    pub(in crate::engine::protocol) fn request_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        requester: Requester<C>,
        target: Option<C::NodeId>,
    ) {
        let answer = match self.choose_target(cx, now, target) {
            Err(rejection) => TransferStatus::Refused(rejection),
            Ok(chosen) => {
                if let Some(Transfer { target, .. }) = self.transfer {
                    self.end_transfer(cx, TransferRejection::TimedOut { target });
                }
                if chosen == cx.id {
                    TransferStatus::Leads { leader: chosen }
                } else {
                    let fallbacks =
                        target.map_or_else(|| cx.log.membership().voters().clone(), |_| [].into());
                    self.begin_transfer(cx, now, Origin::Request(requester), chosen, fallbacks);
                    TransferStatus::Begun { target: chosen }
                }
            }
        };
        self.respond_to_transfer(cx, requester, answer);
    }

    fn choose_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        named: Option<C::NodeId>,
    ) -> Result<C::NodeId, TransferRejection<C>> {
        if let Some(Transfer { target, origin, .. }) = self.transfer {
            let is_replaced = match origin {
                Origin::Request(_) => named.is_some_and(|named| named != target),
                Origin::Removal => false,
                Origin::Policy => true,
            };
            if !is_replaced {
                return Err(TransferRejection::InProgress { target });
            }
        }
        let target = named.or_else(|| self.best_target(cx, now)).ok_or(TransferRejection::NoTarget)?;
        if target == cx.id {
            return Ok(target);
        }
        self.check_target(cx, now, target)?;
        let view = self.view(cx, now);
        // A leader that chooses has no better voter to offer.
        let Some(peer) = view.condition(target).filter(|_| named.is_some()) else { return Ok(target) };
        if Holds::Unknown < peer.holds && !peer.has_log() {
            let (behind, limit) =
                (cx.log.last().index - peer.matched, cx.config.tuning.promotion_lag_entries_max);
            return Err(TransferRejection::TooFarBehind { target, behind, limit });
        }
        // It would keep clients waiting. So does a leader whose own entries wait.
        let is_late = !peer.is_prompt() || peer.applies == Applies::CatchingUp;
        if is_late && cx.apply_delay.current(now) < cx.config.stall_timeout() {
            return Err(TransferRejection::TooFarBehind { target, behind: view.unapplied(peer), limit: 0 });
        }
        Ok(target)
    }

    /// Checks that `target` could take over soon, as far as the leader knows.
    fn check_target(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        target: C::NodeId,
    ) -> Result<(), TransferRejection<C>> {
        // A voter of only the outgoing set would have to transfer leadership again when joint consensus ends.
        if !cx.log.membership().full_voters().any(|voter| voter == target) {
            return Err(TransferRejection::NotAVoter { target });
        }
        let Some(peer) = self.view(cx, now).condition(target).filter(|peer| !peer.can_take_over()) else {
            return Ok(());
        };
        if !peer.is_active() {
            return Err(TransferRejection::NotActive { target });
        }
        let behind = self.peers.get(&target).map_or(0, |progress| progress.unsent(cx.log.last().index));
        Err(TransferRejection::TooFarBehind {
            target,
            behind,
            limit: cx.config.tuning.promotion_lag_entries_max,
        })
    }

    /// The best other full voter.
    pub(in crate::engine) fn best_target(&self, cx: &Context<'_, C>, now: Instant) -> Option<C::NodeId> {
        ranked(&self.view(cx, now).voters(), |_, peer| !peer.is_witness).first().copied()
    }

    pub(in crate::engine::protocol) fn begin_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        origin: Origin<C>,
        target: C::NodeId,
        mut fallbacks: BTreeSet<C::NodeId>,
    ) {
        fallbacks.retain(|voter| ![target, cx.id].contains(voter));
        let deadline = now + millis(cx.config.tuning.transfer_timeout_ms);
        let drain = self.announce_transfer(cx, now, target);
        self.transfer =
            Some(Transfer { origin, target, fallbacks, deadline, drain, is_timeout_now_sent: false });
        cx.counters.transfers_begun += 1;
    }

    /// Restarts the failed transfer with its best fallback. Returns `false` if none is left that could take
    /// over.
    fn try_fallback(&mut self, cx: &mut Context<'_, C>, now: Instant) -> bool {
        let Some(Transfer { origin, fallbacks, .. }) = self.transfer.clone() else { return false };
        let usable = ranked(&self.view(cx, now).voters(), |id, peer| {
            fallbacks.contains(&id) && !peer.is_witness && peer.can_take_over()
        });
        let Some(&target) = usable.first() else { return false };
        cx.counters.transfers_failed += 1;
        self.begin_transfer(cx, now, origin, target, fallbacks);
        if let Origin::Request(requester) = origin {
            self.respond_to_transfer(cx, requester, TransferStatus::Begun { target });
        }
        true
    }

    fn respond_to_transfer(
        &mut self,
        cx: &mut Context<'_, C>,
        requester: Requester<C>,
        answer: TransferStatus<C>,
    ) {
        match (requester, answer) {
            (Requester::Local(_), TransferStatus::Begun { .. }) => {}
            (Requester::Local(request), TransferStatus::Leads { leader }) => {
                cx.reply(request, Reply::Transferred { leader });
            }
            (Requester::Local(request), TransferStatus::Refused(rejection)) => {
                let error = TransferError::of(rejection, cx.log.membership());
                cx.reply(request, Reply::TransferFailed(error));
            }
            (Requester::Peer { peer, id: transfer }, answer) => {
                if let TransferStatus::Refused(rejection) = answer {
                    self.rejected_transfers.insert(peer, RejectedTransfer { transfer, rejection });
                }
                cx.send(peer, Body::TransferResponse { transfer, answer });
            }
        }
    }

    /// Sends `TimeoutNow` once forwarded writes have drained, and the target has the whole log.
    pub(in crate::engine::protocol) fn drive_transfer(&mut self, cx: &mut Context<'_, C>) {
        let Some(Transfer { target, is_timeout_now_sent: false, drain: None, .. }) = self.transfer else {
            return;
        };
        if self.peers.get(&target).is_some_and(|progress| progress.matched() == cx.log.last().index) {
            self.send_timeout_now(cx, target);
        }
    }

    /// Resends a `TimeoutNow` that may have been lost. It checks the target's log again, because the leader
    /// may since have appended the entry that ends joint consensus.
    pub(in crate::engine::protocol) fn resend_timeout_now(&mut self, cx: &mut Context<'_, C>) {
        if let Some(Transfer { target, is_timeout_now_sent: true, .. }) = self.transfer
            && self.peers.get(&target).is_some_and(|peer| peer.matched() == cx.log.last().index)
        {
            self.send_timeout_now(cx, target);
        }
    }

    /// Tells `target` to campaign. That election overrides the voters' lease promises, so this revokes the
    /// lease for the remainder of the term. A node that remains leader must send `TimeoutNow` only through
    /// this function.
    pub(in crate::engine::protocol) fn send_timeout_now(
        &mut self,
        cx: &mut Context<'_, C>,
        target: C::NodeId,
    ) {
        self.revoke_lease();
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.target == target) {
            transfer.is_timeout_now_sent = true;
        }
        cx.send(target, Body::TimeoutNow);
    }

    /// Whether the transfer in progress has reached `TimeoutNow`.
    pub(in crate::engine) fn has_sent_timeout_now(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.is_timeout_now_sent)
    }

    /// The target of the transfer in progress, if the deadline has passed or the target is unresponsive. Such
    /// a transfer must be aborted, because it blocks all writes.
    pub(in crate::engine) fn failed_target(&self, cx: &Context<'_, C>, now: Instant) -> Option<C::NodeId> {
        let Transfer { target, deadline, .. } = *self.transfer.as_ref()?;
        let timeout = millis(cx.config.election_timeout_ms);
        let contact =
            self.peers.get(&target).and_then(|progress| progress.alive_at(now)).unwrap_or(self.since);
        (deadline <= now || contact + timeout <= now).then_some(target)
    }

    /// Aborts the transfer in progress. Returns whether the leader must step down anyway, because it is no
    /// longer a voter.
    fn end_transfer(&mut self, cx: &mut Context<'_, C>, rejection: TransferRejection<C>) -> bool {
        let Some(Transfer { origin, .. }) = self.transfer.take() else { return false };
        cx.counters.transfers_failed += 1;
        if let Origin::Request(requester) = origin {
            self.respond_to_transfer(cx, requester, TransferStatus::Refused(rejection));
        }
        if origin != Origin::Removal {
            self.announce_abort(cx);
        }
        origin == Origin::Removal
    }

    /// Aborts the transfer in progress if `change` takes the target's vote away, so that an operator can
    /// remove a failed target.
    pub(in crate::engine::protocol) fn abort_transfer_for(
        &mut self,
        cx: &mut Context<'_, C>,
        change: &MembershipChange<C>,
    ) {
        let Some(Transfer { target, origin, .. }) = self.transfer else { return };
        let loses_vote = match change {
            MembershipChange::Remove(ids) | MembershipChange::Demote(ids) => ids.contains(&target),
            MembershipChange::SetVoters(voters) | MembershipChange::Set { voters, .. } => {
                !voters.contains(&target)
            }
            MembershipChange::AddLearners(_)
            | MembershipChange::Promote(_)
            | MembershipChange::UpdateNodes(_)
            | MembershipChange::SetZones(_)
            | MembershipChange::SetCommitZones(_) => false,
        };
        if loses_vote && origin != Origin::Removal {
            self.end_transfer(cx, TransferRejection::TimedOut { target });
        }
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
        self.await_request(now, request, target);
    }

    /// Transfers leadership before a shutdown. A follower does not forward this, since its shutdown needs no
    /// transfer.
    pub(in crate::engine::protocol) fn on_shutdown_transfer(&mut self, now: Instant, request: RequestId) {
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

    /// Moves on to the next candidate. Without one it aborts the transfer and resumes normal operation. A
    /// leader that is no longer a voter steps down instead, and leaves the others to hold an election.
    pub(in crate::engine::protocol) fn fail_transfer(
        &mut self,
        now: Instant,
        rejection: TransferRejection<C>,
    ) {
        let Some((leader, mut cx)) = self.leading() else { return };
        if leader.try_fallback(&mut cx, now) {
            return;
        }
        let must_step_down = leader.end_transfer(&mut cx, rejection);
        self.policy.on_transfer_failed(now, &self.config);
        if must_step_down {
            self.step_down(now);
        }
    }

    /// The message has no transfer id. A delayed one, from an earlier transfer to the same target in this
    /// term, aborts the current transfer too. That is safe, and the client can retry.
    pub(in crate::engine::protocol) fn on_timeout_now_declined(&mut self, now: Instant, from: C::NodeId) {
        if self.transfer_target() == Some(from) {
            let transfer = self.as_leader().and_then(|leader| leader.transfer.as_ref());
            if transfer.is_some_and(|transfer| transfer.origin == Origin::Policy) {
                self.note_declined_transfer(now, from);
            }
            self.fail_transfer(now, TransferRejection::Declined { target: from });
        }
    }
}
