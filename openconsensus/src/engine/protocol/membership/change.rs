//! Requests for membership changes. Any node accepts one, and learns the outcome from its own log.

use std::time::Instant;

use crate::engine::features::catch_up::FEW_ENTRIES;
use crate::engine::fingerprint::fingerprint;
use crate::engine::protocol::leader::{Context, Leader, Requester};
use crate::engine::protocol::log::Log;
use crate::engine::protocol::progress::Progress;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Reply, RequestId, Role, catch_up_patience, millis};
use crate::error::ChangeMembershipError;
use crate::message::Body;
use crate::monitoring::health::PeerStatus;
use crate::types::{LogId, MembershipChange, TypeConfig};

/// A change that has started, and whose outcome a local client awaits. The change itself is only in the log,
/// so any later leader completes it.
#[derive(Clone, Debug)]
pub(in crate::engine) struct PendingChange {
    request: RequestId,
    /// Its first entry.
    first: LogId,
    /// When to stop waiting. Set once this node waits without being a leader that commits.
    deadline: Option<Instant>,
}

fingerprint!(PendingChange { value: request, first; deadline: deadline });

/// A change that waits until the peers of a new or woken leader have responded or timed out, until the
/// entries that it [unblocks](Self::relaxed_zones) have committed, until a quorum of its voters has
/// responded, or briefly for the state of a learner that it promotes.
#[derive(Clone, Debug)]
pub(in crate::engine) struct DeferredChange<C: TypeConfig> {
    requester: Requester<C>,
    change: MembershipChange<C>,
    expected: Option<LogId>,
    since: Instant,
    /// The latest heartbeat round before the request.
    round: u64,
}

// The request determines the change.
fingerprint!(DeferredChange<C> { part: requester; past: since; value: round; nothing: change, expected });

impl<C: TypeConfig> DeferredChange<C> {
    /// The number of zones, if this is a valid request to lower it.
    pub(in crate::engine) fn relaxed_zones(&self, log: &Log<C>) -> Option<u32> {
        let MembershipChange::SetCommitZones(zones) = self.change else { return None };
        let is_current = self.expected.is_none_or(|expected| expected == log.membership_at().log_id);
        ((1..log.membership().commit_zones()).contains(&zones) && is_current).then_some(zones)
    }

    /// Whether this is a valid change of voters, and no quorum of the new ones has responded since the
    /// request. Earlier responses prove too little: a script may stop one node, and remove another at once.
    fn lacks_responses(&self, leader: &Leader<C>, cx: &Context<'_, C>, now: Instant) -> bool {
        let next = leader.may_change(cx, self.expected).and_then(|()| leader.plan(cx, now, &self.change));
        let Some(next) = next.ok().filter(|next| leader.check_placement(cx, now, next).is_ok()) else {
            return false;
        };
        let has_responded = |id: &&C::NodeId| {
            let liveness = leader.peers.get(id).map(|peer| &peer.liveness);
            liveness.is_none_or(|it| self.round < it.acked_round() || Some(self.since) <= it.contact)
        };
        let voters = next.voters();
        voters != cx.log.membership().voters()
            && voters.iter().filter(has_responded).count() <= voters.len() / 2
            && voters.iter().any(|id| !has_responded(&id) && !leader.is_unresponsive(cx.config, now, *id))
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Begins a change once the leader knows which peers respond. A host's heartbeat is not enough: a change
    /// that counts on a failed replica can lose the quorum for good.
    pub(in crate::engine::protocol) fn request_change(
        &mut self,
        now: Instant,
        requester: Requester<C>,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        // A request from a non-member does not wake the leader by itself.
        self.wake(now, false);
        let Some((leader, mut cx)) = self.leading() else {
            return self.validate_change(now, requester, change, expected);
        };
        if leader.transfer.is_some()
            && leader.check_settled(&cx, expected).is_ok()
            && leader.newcomers(&cx, now, &change).is_ok()
        {
            leader.abort_transfer_for(&mut cx, &change);
        }
        let change = DeferredChange { requester, change, expected, since: now, round: leader.round };
        if change.lacks_responses(leader, &cx, now) {
            leader.send_heartbeats(&mut cx, now, false);
        }
        leader.deferred_changes.push(change);
        self.resume_changes(now);
    }

    #[inline]
    pub(in crate::engine::protocol) fn resume_changes(&mut self, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        let is_unverified = |peer: &Progress| {
            let timeout_ms = self.config.election_timeout_ms_max();
            peer.is_alive_within(timeout_ms, now) && !peer.liveness.has_responded_within(timeout_ms, now)
        };
        if leader.deferred_changes.is_empty() || leader.peers.values().any(is_unverified) {
            return;
        }
        let Some((leader, cx)) = self.leading() else { return };
        let is_settled = leader.check_settled(&cx, None).is_ok();
        // Fewer zones can unblock the log only if that many are up, and then do so soon.
        let zones_up = cx.log.membership().counted_zones(|id| leader.view(&cx, now).is_up(id)).len().max(1);
        let unblocks = |change: &DeferredChange<C>| {
            change.relaxed_zones(&cx.log).is_some_and(|zones| zones as usize <= zones_up)
                && now < change.since + cx.config.stall_timeout()
        };
        // With a limit of 0, only its state lags. Otherwise a lost append may have delayed its last few
        // entries.
        let awaits_peer = |change: &DeferredChange<C>| match leader.newcomers(&cx, now, &change.change) {
            Err(ChangeMembershipError::NotCaughtUp { id, behind, limit }) => {
                let is_near = |peer: PeerStatus| peer.has_log() || 0 < limit && behind <= FEW_ENTRIES;
                now < change.since + catch_up_patience(cx.config)
                    && leader
                        .view(&cx, now)
                        .condition(id)
                        .is_some_and(|peer| is_near(peer) && !peer.is_stalled())
            }
            Err(ChangeMembershipError::QuorumSilent { silent, .. }) => {
                now < leader.since + millis(2 * cx.config.election_timeout_ms_max())
                    && silent.iter().any(|id| leader.has_yet_to_respond(*id))
            }
            Ok(_) => change.lacks_responses(leader, &cx, now),
            Err(_) => false,
        };
        let waits = |change| if is_settled { awaits_peer(change) } else { unblocks(change) };
        let mut waiting = Vec::from_iter(leader.deferred_changes.iter().map(waits)).into_iter();
        let due: Vec<_> = leader.deferred_changes.extract_if(.., |_| waiting.next() == Some(false)).collect();
        for DeferredChange { requester, change, expected, .. } in due {
            self.validate_change(now, requester, change, expected);
        }
    }

    pub(in crate::engine::protocol) fn reject_changes(&mut self, changes: Vec<DeferredChange<C>>) {
        for change in changes {
            self.respond_to_change(change.requester, Err(ChangeMembershipError::NotLeader { leader: None }));
        }
    }

    pub(in crate::engine::protocol) fn on_change_membership(
        &mut self,
        now: Instant,
        request: RequestId,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        self.watch_for_repetition(request, &change);
        // The wire format has no changes of zones.
        let Some(leader) = self.forwarding_target().filter(|_| !change.concerns_zones()) else {
            return self.request_change(now, Requester::Local(request), change, expected);
        };
        let number = self.forward(now, request, unknown(LogId::ZERO), true);
        let (process, change) = (self.process, Box::new(change));
        self.send(leader, Body::ChangeRequest { process, number, change, expected });
    }

    pub(in crate::engine::protocol) fn on_change_response(
        &mut self,
        number: u64,
        answer: Result<LogId, Box<ChangeMembershipError<C>>>,
    ) {
        if let Some(request) = self.take_forwarded(number) {
            self.respond_to_change(Requester::Local(request), answer.map_err(|error| *error));
        }
    }

    /// Reports the first entry of a change, or its rejection. A local client then waits for the change to
    /// complete.
    pub(in crate::engine::protocol) fn respond_to_change(
        &mut self,
        requester: Requester<C>,
        answer: Result<LogId, ChangeMembershipError<C>>,
    ) {
        match (requester, answer) {
            (Requester::Local(request), Ok(first)) => {
                self.changes.push(PendingChange { request, first, deadline: None });
            }
            (Requester::Local(request), Err(error)) => {
                self.reply(request, Reply::ChangeMembershipFailed(error))
            }
            (Requester::Peer { peer, id: number }, answer) => {
                self.send(peer, Body::ChangeResponse { number, answer: answer.map_err(Box::new) });
            }
        }
    }

    /// Replies to the clients whose change has ended. A leader waits for that without a deadline, as long as
    /// it commits.
    pub(in crate::engine::protocol) fn resolve_changes(&mut self, now: Instant) {
        if self.changes.is_empty() {
            return;
        }
        let timeout = millis(self.config.tuning.read_timeout_ms);
        // A reelected leader may be as stuck as it was in its earlier term.
        let is_committing =
            self.as_leader().is_some_and(|leader| leader.term_start() <= self.log.committed())
                && !self.is_commit_blocked();
        for mut change in std::mem::take(&mut self.changes) {
            if let Some(reply) = self.outcome_of(change.first) {
                self.reply(change.request, reply);
                continue;
            }
            if !is_committing {
                let deadline = *change.deadline.get_or_insert(now + timeout);
                if deadline <= now {
                    self.reply(change.request, unknown(change.first));
                    continue;
                }
                self.timers.set_earlier(Timer::Write, deadline);
            }
            self.changes.push(change);
        }
    }

    /// The outcome of the change that started with the entry `first`, or `None` while it is undecided.
    fn outcome_of(&self, first: LogId) -> Option<Reply<C>> {
        let at = self.log.committed_membership();
        if self.log.committed() < first.index {
            // Terms never decrease along a log, so it cannot follow a committed entry of a later term.
            let is_dropped = self.log.contradicts_committed(first);
            is_dropped.then_some(Reply::ChangeMembershipFailed(ChangeMembershipError::Dropped))
        } else if self.log.contains(first) || at.log_id == first {
            (!at.membership.is_joint()).then_some(Reply::MembershipChanged { log_id: at.log_id })
        } else if self.log.lacks(first) {
            Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Dropped))
        } else {
            // The entry has been purged, so it is unknown which one was committed at that index.
            Some(unknown(first))
        }
    }

    /// Fails all pending changes with an unknown outcome.
    pub(in crate::engine::protocol) fn fail_changes(&mut self) {
        for change in std::mem::take(&mut self.changes) {
            self.reply(change.request, unknown(change.first));
        }
    }
}

fn unknown<C: TypeConfig>(log_id: LogId) -> Reply<C> {
    Reply::ChangeMembershipFailed(ChangeMembershipError::Unknown { log_id })
}
