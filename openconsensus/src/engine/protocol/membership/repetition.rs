//! Lets a change of members that already holds succeed, so that a caller can repeat it after an unknown
//! outcome.
//!
//! The leader rejects such a change. That leader may have been deposed, so the caller's node then makes a
//! linearizable read, and looks at its own membership. Both steps are ordinary requests under the caller's
//! id, whose replies this module takes from the outbox.

use std::time::Instant;

use crate::engine::fingerprint::fingerprint;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Input, Reply, RequestId, millis};
use crate::error::ChangeMembershipError;
use crate::types::{Index, Membership, MembershipAt, MembershipChange, TypeConfig};

/// A change of a local client, until its reply is final.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Repetition<C: TypeConfig> {
    request: RequestId,
    change: MembershipChange<C>,
    /// Set once the read has begun. It is the reply if the change does not hold.
    rejection: Option<ChangeMembershipError<C>>,
    /// The index of the read, once that is confirmed.
    index: Option<Index>,
    /// Until when this node may take to commit that index.
    deadline: Option<Instant>,
}

// The request determines the change, and the pending read or the index shows a rejection.
fingerprint!(Repetition<C> { value: request, index; deadline: deadline; nothing: change, rejection });

impl<C: TypeConfig> Engine<C> {
    pub(super) fn watch_for_repetition(&mut self, request: RequestId, change: &MembershipChange<C>) {
        if !change.concerns_zones() {
            let change = change.clone();
            self.repetitions.push(Repetition {
                request,
                change,
                rejection: None,
                index: None,
                deadline: None,
            });
        }
    }

    /// Like [`step`](Self::step), but a change that already holds fails.
    pub(crate) fn step_without_repetition(&mut self, now: Instant, input: Input<C>) {
        let others = self.repetitions.len();
        self.step(now, input);
        self.repetitions.truncate(others);
    }

    #[inline]
    pub(in crate::engine::protocol) fn resolve_repetitions(&mut self, now: Instant) {
        if !self.repetitions.is_empty() {
            let mut pending = std::mem::take(&mut self.repetitions);
            pending.retain_mut(|repetition| self.advance_repetition(now, repetition));
            self.repetitions = pending;
        }
    }

    /// Ends them all after a failure of the storage, which has failed their requests.
    pub(in crate::engine::protocol) fn fail_repetitions(&mut self) {
        for Repetition { request, rejection, .. } in std::mem::take(&mut self.repetitions) {
            if rejection.is_some() {
                self.effects.replies.retain(|(id, _)| *id != request);
                self.reply(request, self.unconfirmed());
            }
        }
    }

    /// Returns whether the caller still waits.
    fn advance_repetition(&mut self, now: Instant, it: &mut Repetition<C>) -> bool {
        if let Some(position) = self.effects.replies.iter().position(|(id, _)| *id == it.request) {
            match &self.effects.replies[position].1 {
                Reply::ChangeMembershipFailed(error) if may_be_in_effect(error) => {
                    it.rejection = Some(error.clone());
                    self.on_read(now, it.request, false);
                }
                Reply::ReadReady { index } => {
                    it.index = Some(*index);
                    it.deadline = Some(now + millis(self.config.tuning.read_timeout_ms));
                }
                Reply::ReadFailed { .. } => it.deadline = Some(now),
                _ => return false,
            }
            self.effects.replies.remove(position);
        }
        let (Some(deadline), Some(rejection)) = (it.deadline, &it.rejection) else { return true };
        let reply = if it.index.is_some_and(|index| index <= self.log.committed()) {
            self.reply_after_read(&it.change, rejection)
        } else if deadline <= now {
            self.unconfirmed()
        } else {
            self.timers.set_earlier(Timer::Write, deadline);
            return true;
        };
        self.reply(it.request, reply);
        false
    }

    /// The log now has every membership that was committed before the request.
    fn reply_after_read(
        &self,
        change: &MembershipChange<C>,
        rejection: &ChangeMembershipError<C>,
    ) -> Reply<C> {
        let MembershipAt { log_id, membership } = self.log.membership_at();
        if !holds(change, membership) {
            Reply::ChangeMembershipFailed(rejection.clone())
        } else if self.log.committed() < log_id.index || membership.is_joint() {
            Reply::ChangeMembershipFailed(ChangeMembershipError::InProgress { pending: *log_id })
        } else {
            Reply::MembershipChanged { log_id: *log_id }
        }
    }

    fn unconfirmed(&self) -> Reply<C> {
        Reply::ChangeMembershipFailed(ChangeMembershipError::NotLeader { leader: self.leader_hint() })
    }
}

/// Whether a leader rejects a change that already holds with `error`.
fn may_be_in_effect<C: TypeConfig>(error: &ChangeMembershipError<C>) -> bool {
    use ChangeMembershipError::{AlreadyMember, Empty, UnknownNode, WrongRole};
    matches!(error, Empty | AlreadyMember { .. } | WrongRole { .. } | UnknownNode { .. })
}

/// Whether `change` names a node, `membership` is what it asks for, and no pending step will undo that.
fn holds<C: TypeConfig>(change: &MembershipChange<C>, membership: &Membership<C>) -> bool {
    let (voters, goal) = (membership.voters(), membership.goal());
    let goal = if goal.is_empty() { voters } else { goal };
    let stays = |id: &C::NodeId| membership.is_member(*id) && !membership.retiring().contains(id);
    match change {
        MembershipChange::AddLearners(nodes) | MembershipChange::UpdateNodes(nodes) => {
            !nodes.is_empty() && nodes.iter().all(|(id, node)| membership.node(*id) == Some(node))
        }
        MembershipChange::Promote(ids) => !ids.is_empty() && ids.is_subset(voters) && ids.is_subset(goal),
        MembershipChange::Demote(ids) => {
            !ids.is_empty() && ids.iter().all(stays) && ids.is_disjoint(voters) && ids.is_disjoint(goal)
        }
        // An id that was never a member is more likely a mistake than a repetition.
        MembershipChange::Remove(ids) => {
            !ids.is_empty()
                && ids.iter().all(|id| !membership.is_member(*id) && membership.store(*id).is_some())
        }
        MembershipChange::SetVoters(ids) => ids == voters && ids == goal,
        MembershipChange::Set { voters, nodes } => {
            voters == goal && membership.nodes().iter().filter(|(id, _)| stays(id)).eq(nodes)
        }
        MembershipChange::SetZones(_) | MembershipChange::SetCommitZones(_) => false,
    }
}
