//! Changes of the membership as those see them who want one: any node may be asked, and each waits for the end in the same way.

use std::time::Instant;

use crate::engine::fingerprint::fingerprint;
use crate::engine::replication::leader::Asker;
use crate::engine::replication::progress::Progress;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Reply, RequestId, Role, millis};
use crate::entry::LogId;
use crate::error::ChangeMembershipError;
use crate::membership::MembershipChange;
use crate::message::Body;
use crate::type_config::TypeConfig;

/// A change that has begun, and that a client of this node waits for. The change itself lives in the log alone: whoever leads
/// finishes it.
#[derive(Clone, Debug)]
pub(in crate::engine) struct PendingChange {
    request: RequestId,
    /// Its first entry.
    first: LogId,
    /// Until when a node waits that does not lead. Set when it begins to.
    deadline: Option<Instant>,
}

fingerprint!(PendingChange { value: request, first; deadline: deadline });

/// A change that waits until the peers of a woken leader have responded or timed out.
#[derive(Clone, Debug)]
pub(in crate::engine) struct DeferredChange<C: TypeConfig> {
    asker: Asker<C>,
    change: MembershipChange<C>,
    expected: Option<LogId>,
}

// One request names one change.
fingerprint!(DeferredChange<C> { part: asker; nothing: change, expected });

impl<C: TypeConfig> Engine<C> {
    /// Begins a change once the leader knows which peers respond. A host's heartbeat is not enough: a change that counts on a failed
    /// replica can lose the quorum for good.
    pub(in crate::engine) fn request_change(
        &mut self,
        now: Instant,
        asker: Asker<C>,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        // The request of a non-member has not woken the leader.
        self.wake(now, false);
        let Role::Leader(leader) = &mut self.role else {
            return self.take_change(now, asker, change, expected);
        };
        leader.deferred_changes.push(DeferredChange { asker, change, expected });
        self.resume_changes(now);
    }

    #[inline]
    pub(in crate::engine) fn resume_changes(&mut self, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        let is_unverified = |peer: &Progress| {
            let timeout_ms = self.config.election_timeout_ms_max();
            peer.has_heard_within(timeout_ms, now) && !peer.has_responded_within(timeout_ms, now)
        };
        if leader.deferred_changes.is_empty() || leader.peers.values().any(is_unverified) {
            return;
        }
        for DeferredChange { asker, change, expected } in std::mem::take(&mut leader.deferred_changes) {
            self.take_change(now, asker, change, expected);
        }
    }

    pub(in crate::engine) fn reject_changes(&mut self, changes: Vec<DeferredChange<C>>) {
        for change in changes {
            self.answer_change(change.asker, Err(ChangeMembershipError::NotLeader { leader: None }));
        }
    }

    pub(in crate::engine) fn on_change_membership(
        &mut self,
        now: Instant,
        request: RequestId,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        let Some(leader) = self.requests_go_to() else {
            return self.request_change(now, Asker::Here(request), change, expected);
        };
        let number = self.forward(now, request, unknown(LogId::ZERO));
        let (process, change) = (self.process, Box::new(change));
        self.send(leader, Body::ChangeRequest { process, number, change, expected });
    }

    pub(in crate::engine) fn on_change_response(
        &mut self,
        number: u64,
        answer: Result<LogId, Box<ChangeMembershipError<C>>>,
    ) {
        if let Some(request) = self.take_forwarded(number) {
            self.answer_change(Asker::Here(request), answer.map_err(|error| *error));
        } else if let Err(error) = answer {
            self.on_rejection_reason(number, *error);
        }
    }

    /// Tells whoever wants a change by which entry it has begun, or why it has not.
    pub(in crate::engine) fn answer_change(
        &mut self,
        asker: Asker<C>,
        answer: Result<LogId, ChangeMembershipError<C>>,
    ) {
        match (asker, answer) {
            (Asker::Here(request), Ok(first)) => {
                self.changes.push(PendingChange { request, first, deadline: None });
            }
            (Asker::Here(request), Err(error)) => self.reply(request, Reply::ChangeMembershipFailed(error)),
            (Asker::Peer { peer, id: number }, answer) => {
                self.send(peer, Body::ChangeResponse { number, answer: answer.map_err(Box::new) });
            }
        }
    }

    /// Answers those whose change has come to its end. A leader waits for that as long as it leads.
    pub(in crate::engine) fn conclude_changes(&mut self, now: Instant) {
        if self.changes.is_empty() {
            return;
        }
        let patience = millis(self.config.tuning.read_timeout_ms);
        for mut change in std::mem::take(&mut self.changes) {
            if let Some(reply) = self.outcome_of(change.first) {
                self.reply(change.request, reply);
                continue;
            }
            if self.as_leader().is_none() {
                let deadline = *change.deadline.get_or_insert(now + patience);
                if deadline <= now {
                    self.reply(change.request, unknown(change.first));
                    continue;
                }
                self.timers.set_earlier(Timer::Write, deadline);
            }
            self.changes.push(change);
        }
    }

    /// What has become of the change that began with this entry. `None` while that is open.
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
            // A snapshot has taken the place of the entries there.
            Some(unknown(first))
        }
    }

    /// Nobody will learn here what becomes of them.
    pub(in crate::engine) fn give_up_changes(&mut self) {
        for change in std::mem::take(&mut self.changes) {
            self.reply(change.request, unknown(change.first));
        }
    }
}

fn unknown<C: TypeConfig>(log_id: LogId) -> Reply<C> {
    Reply::ChangeMembershipFailed(ChangeMembershipError::Unknown { log_id })
}
