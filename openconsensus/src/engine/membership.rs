//! Who is a member: the first membership, changes of it, one at a time, and how a node that was removed learns it.

pub(super) mod change;
pub(super) mod identity;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::config::ValidConfig;
use crate::entry::{LogId, Payload};
use crate::error::{ChangeMembershipError, JoinError, check_member};
use crate::identity::StoreId;
use crate::membership::{Membership, MembershipChange};
use crate::message::{Body, Rest};
use crate::metrics::Standing;
use crate::type_config::TypeConfig;

use super::replication::leader::{Context, Leader};
use super::{Engine, millis};

/// The campaign id in a `Removed` that responds to a wake-up. No campaign has it.
pub(super) const NO_CAMPAIGN: u64 = 0;

impl<C: TypeConfig> Leader<C> {
    /// The nodes that `change` makes members and that are none yet, with the way to reach them. Refuses a change that cannot be
    /// made, before anybody is asked.
    pub(super) fn newcomers(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
    ) -> Result<BTreeMap<C::NodeId, C::Node>, ChangeMembershipError<C>> {
        let current = cx.log.membership();
        let mut newcomers = self.plan(cx, now, change)?.nodes().clone();
        newcomers.retain(|id, _| !current.is_member(*id));
        match newcomers.keys().find(|id| current.store(**id).is_some()) {
            Some(id) => Err(ChangeMembershipError::Join(JoinError::IdUsed { id: *id })),
            None => Ok(newcomers),
        }
    }

    /// Appends the membership that `change` begins with, and returns its entry. `stores` are those of its new members.
    pub(super) fn begin_change(
        &self,
        cx: &mut Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
        expected: Option<LogId>,
        stores: &BTreeMap<C::NodeId, StoreId>,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.may_change(cx, expected)?;
        let membership = self.plan(cx, now, change)?.with_stores(stores);
        Ok(cx.append_one(Payload::Membership(membership)))
    }

    /// The rules that make a change safe, whatever it is.
    pub(super) fn may_change(
        &self,
        cx: &Context<'_, C>,
        expected: Option<LogId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        if self.transfer.is_some() {
            return Err(ChangeMembershipError::Transferring);
        }
        // A change in a term without a committed entry may divide the cluster: two leaders could each change the same
        // membership without knowing of each other.
        if cx.log.committed() < self.term_start {
            return Err(ChangeMembershipError::NotReady);
        }
        let at = cx.log.membership_at();
        if cx.log.committed() < at.log_id.index || at.membership.is_joint() {
            return Err(ChangeMembershipError::InProgress { pending: at.log_id });
        }
        match expected {
            Some(expected) if expected != at.log_id => {
                Err(ChangeMembershipError::Mismatch { expected, actual: at.log_id })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The membership that the change begins with: the last one already where at most one voter changes, a joint one
    /// otherwise.
    fn plan(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
    ) -> Result<Membership<C>, ChangeMembershipError<C>> {
        let current = cx.log.membership();
        let (mut voters, mut nodes) = (current.voters().clone(), current.nodes().clone());
        self.carry_out(cx, change, &mut voters, &mut nodes)?;
        let mut goal = BTreeSet::new();
        match change {
            // It says nothing of voters, so the goal of an earlier change stays.
            MembershipChange::AddLearners(_) | MembershipChange::UpdateNodes(_) => {
                goal.clone_from(current.goal());
                nodes.retain(|id, _| !current.retiring().contains(id));
            }
            MembershipChange::Set { .. } if !self.have_caught_up(cx, now, &voters) => {
                goal = std::mem::replace(&mut voters, current.voters().clone());
            }
            MembershipChange::Promote(_)
            | MembershipChange::Demote(_)
            | MembershipChange::Remove(_)
            | MembershipChange::SetVoters(_)
            | MembershipChange::Set { .. } => {
                for id in voters.difference(current.voters()) {
                    check_member(cx.log.membership(), *id)?;
                    self.check_caught_up(cx, now, *id)?;
                }
            }
        }
        if voters.is_empty() {
            return Err(ChangeMembershipError::NoVoters);
        }
        self.check_quorum_lives(cx, now, &voters)?;
        if matches!(change, MembershipChange::Set { .. }) && !goal.is_empty() {
            self.check_quorum_lives(cx, now, &goal)?;
        }
        let next =
            if goal.is_empty() { current.toward(voters, nodes) } else { current.with_goal(goal, nodes) };
        if next == *current { Err(ChangeMembershipError::Empty) } else { Ok(next) }
    }

    /// Makes `voters` and `nodes`, which are those of now, what they are when the change is done.
    fn carry_out(
        &self,
        cx: &Context<'_, C>,
        change: &MembershipChange<C>,
        voters: &mut BTreeSet<C::NodeId>,
        nodes: &mut BTreeMap<C::NodeId, C::Node>,
    ) -> Result<(), ChangeMembershipError<C>> {
        match change {
            MembershipChange::AddLearners(added) => {
                if let Some(id) = added.keys().find(|id| nodes.contains_key(id)) {
                    self.check_store(cx, *id)?;
                    return Err(ChangeMembershipError::AlreadyMember { id: *id });
                }
                nodes.extend(added.clone());
            }
            MembershipChange::Promote(ids) => {
                ids.iter().try_for_each(|id| self.check_role(cx, *id, false))?;
                voters.extend(ids);
            }
            MembershipChange::Demote(ids) => {
                ids.iter().try_for_each(|id| self.check_role(cx, *id, true))?;
                voters.retain(|id| !ids.contains(id));
            }
            MembershipChange::Remove(ids) => {
                ids.iter().try_for_each(|id| check_member(cx.log.membership(), *id))?;
                voters.retain(|id| !ids.contains(id));
                nodes.retain(|id, _| !ids.contains(id));
            }
            MembershipChange::SetVoters(ids) => {
                nodes.retain(|id, _| ids.contains(id) || !voters.contains(id));
                voters.clone_from(ids);
            }
            MembershipChange::UpdateNodes(changed) => {
                changed.keys().try_for_each(|id| check_member(cx.log.membership(), *id))?;
                nodes.extend(changed.clone());
            }
            MembershipChange::Set { voters: ids, nodes: all } => {
                if let Some(id) = ids.iter().find(|id| !all.contains_key(id)) {
                    return Err(ChangeMembershipError::NoNode { id: *id });
                }
                voters.clone_from(ids);
                nodes.clone_from(all);
            }
        }
        Ok(())
    }

    /// A membership whose voters are silent could commit nothing, not even the change that would repair it. A change that
    /// makes that no worse is let through: removing dead voters is how it is repaired.
    fn check_quorum_lives(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        voters: &BTreeSet<C::NodeId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        let current = cx.log.membership().voters();
        // A learner is promoted only while it responds (`check_caught_up`), so only current voters can be unreachable then.
        let silent = |voters: &BTreeSet<C::NodeId>| -> BTreeSet<C::NodeId> {
            voters.intersection(current).copied().filter(|id| self.is_silent(cx.config, now, *id)).collect()
        };
        // How many more voters may fall silent before nothing can be committed.
        let spare = |voters: &BTreeSet<C::NodeId>, silent: usize| {
            let majority = voters.len() / 2 + 1;
            (voters.len() - silent).cast_signed() - majority.cast_signed()
        };
        let after = silent(voters);
        let spare_after = spare(voters, after.len());
        if spare_after < 0 && spare_after < spare(current, silent(current).len()) {
            return Err(ChangeMembershipError::QuorumSilent { silent: after, voters: voters.clone() });
        }
        Ok(())
    }

    /// Whether a node has not answered this leader for twice the longest election timeout.
    fn is_silent(&self, config: &ValidConfig, now: Instant, id: C::NodeId) -> bool {
        let Some(progress) = self.peers.get(&id) else { return false };
        let patience = millis(2 * config.election_timeout_ms_max());
        progress.contact.unwrap_or(self.since) + patience <= now
    }

    fn check_role(
        &self,
        cx: &Context<'_, C>,
        id: C::NodeId,
        needs_voter: bool,
    ) -> Result<(), ChangeMembershipError<C>> {
        check_member(cx.log.membership(), id)?;
        let is_voter = cx.log.membership().is_voter(id);
        if is_voter == needs_voter {
            return Ok(());
        }
        Err(ChangeMembershipError::WrongRole { id, is_voter })
    }

    /// A member that came back without its data, or whose address leads elsewhere, is told apart from one that is merely slow.
    fn check_store(&self, cx: &Context<'_, C>, id: C::NodeId) -> Result<(), ChangeMembershipError<C>> {
        let Some(impostor) = self.peers.get(&id).and_then(|progress| progress.impostor) else {
            return Ok(());
        };
        let ours = cx.log.membership().cluster();
        Err(ChangeMembershipError::Join(match impostor.cluster {
            Some(cluster) => JoinError::NotEmpty { id, cluster, ours },
            None => JoinError::IdUsed { id },
        }))
    }

    /// Thesis 4.2.1: a voter that lacks much of the log, or is not there at all, would stop the cluster from committing.
    fn check_caught_up(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        id: C::NodeId,
    ) -> Result<(), ChangeMembershipError<C>> {
        let Some(progress) = self.peers.get(&id) else { return Ok(()) };
        self.check_store(cx, id)?;
        if !progress.has_responded_within(2 * cx.config.election_timeout_ms_max(), now) {
            return Err(ChangeMembershipError::NotActive { id });
        }
        let behind = cx.log.last().index - progress.matched();
        let limit = cx.config.tuning.promotion_lag_entries_max;
        if limit < behind || progress.matched() == 0 {
            return Err(ChangeMembershipError::NotCaughtUp { id, behind, limit });
        }
        Ok(())
    }

    /// Whether all of `voters` vote already or may be promoted.
    fn have_caught_up(&self, cx: &Context<'_, C>, now: Instant, voters: &BTreeSet<C::NodeId>) -> bool {
        let current = cx.log.membership();
        let is_ready = |id| current.is_member(id) && self.check_caught_up(cx, now, id).is_ok();
        voters.difference(current.voters()).all(|id| is_ready(*id))
    }

    /// Takes the next step of a change, whoever began it: leaves a joint membership once it is committed, and lets the voters to
    /// be vote once they have caught up.
    pub(super) fn advance_membership_change(&self, cx: &mut Context<'_, C>, now: Instant) {
        let (committed, at) = (cx.log.committed(), cx.log.membership_at());
        if committed < at.log_id.index || committed < self.term_start {
            return;
        }
        if at.membership.is_joint() {
            let left = at.membership.left();
            cx.append_one(Payload::Membership(left));
        } else if !at.membership.goal().is_empty() && self.transfer.is_none() {
            let (goal, membership) = (at.membership.goal(), &at.membership);
            // A voter may have failed while the learners caught up.
            if self.have_caught_up(cx, now, goal) && self.check_quorum_lives(cx, now, goal).is_ok() {
                let mut nodes = membership.nodes().clone();
                nodes.retain(|id, _| !membership.retiring().contains(id));
                let next = membership.toward(goal.clone(), nodes);
                cx.append_one(Payload::Membership(next));
            }
        }
    }

    /// Whether this node is no voter any more and has led the change to its end (thesis 4.2.2).
    pub(super) fn has_removed_itself(&self, cx: &Context<'_, C>) -> bool {
        let at = cx.log.membership_at();
        at.log_id.index <= cx.log.committed() && !at.membership.is_voter(cx.id)
    }

    /// Makes sure that a successor has everything and tells it to take over. This node leads until that has happened: nobody
    /// waits for an election. Returns whether there is one.
    pub(super) fn leave(&mut self, cx: &mut Context<'_, C>, now: Instant) -> bool {
        if self.transfer.is_none()
            && let Some(successor) = self.best_target(cx, now)
        {
            self.begin_transfer(cx, now, None, successor);
            self.drive_transfer(cx);
        }
        self.transfer.is_some()
    }

    /// Tells a leader that has removed itself and handed over to this node that it need lead no longer. Nobody else would:
    /// it is no member. If this is lost, it learns so from the answers to its next heartbeat.
    pub(super) fn relieve(&self, cx: &mut Context<'_, C>, predecessor: Option<C::NodeId>) {
        if let Some(predecessor) = predecessor.filter(|id| !cx.log.membership().is_member(*id)) {
            let (round, commit) = (self.round, cx.commit());
            cx.send(predecessor, Body::Heartbeat { round, commit, matched: LogId::ZERO });
        }
    }
}

/// What a node knows of its own removal, beside the membership in force.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Removal {
    /// Some membership in the log has named this node since it was started.
    pub(super) was_member: bool,
    /// A member has said that this committed membership, a later one than any in the log here, does not name this node. It
    /// was away when that was decided.
    told: Option<LogId>,
}

impl Removal {
    /// Whether this node has been told that it is no member.
    pub(super) fn is_told(&self) -> bool {
        self.told.is_some()
    }

    /// A leader speaks to this node, or an operator wants it to campaign: what it was told is out of date.
    pub(super) fn revoke(&mut self) {
        self.told = None;
    }
}

impl<C: TypeConfig> Engine<C> {
    /// This node's membership status. It is [`Removed`](Standing::Removed) only once the removal is committed: until then the entry
    /// may be truncated, or need this node to be committed (thesis 4.2.2).
    pub fn standing(&self) -> Standing {
        if self.removal.is_told() {
            return Standing::Removed;
        }
        let standing_in = |membership: &Membership<C>| {
            let is_named = membership.names(self.id, self.store);
            is_named.then(|| if membership.is_voter(self.id) { Standing::Voter } else { Standing::Learner })
        };
        standing_in(self.log.membership()).unwrap_or_else(|| {
            let committed = &self.log.committed_membership().membership;
            // A membership keeps the store ids of former members, also across restarts. A custom driver may have none.
            let was_member = committed
                .store(self.id)
                .map_or(self.store.is_none() && self.removal.was_member, |store| store == self.store);
            standing_in(committed).unwrap_or(if was_member { Standing::Removed } else { Standing::Outsider })
        })
    }

    /// Whether this is a member that sends no vote requests, in response to which it would be told of its removal.
    fn never_campaigns(&self) -> bool {
        match self.standing() {
            Standing::Learner => true,
            Standing::Voter => self.elections_paused,
            Standing::Removed | Standing::Outsider => false,
        }
    }

    /// Called at an election timeout without a campaign: the leader may be silent because it has removed this node. A member that
    /// knows so responds to the wake-up with `Removed`.
    pub(super) fn ask_if_removed(&mut self) {
        // `wake_others` has sent the same message.
        let has_asked = self.activity.is_watched && self.log.membership().is_member(self.id);
        if self.never_campaigns() && !has_asked {
            let others: Vec<_> =
                self.log.membership().nodes().keys().copied().filter(|id| *id != self.id).collect();
            others.into_iter().for_each(|peer| self.send(peer, Body::Rest(Rest::Over)));
        }
    }

    pub(super) fn look_at_standing(&mut self) {
        if !self.removal.was_member {
            self.removal.was_member = self.log.has_named(self.id, self.store);
        }
    }

    /// Tells a node that asks for votes that it is no member. It may have been away when it was removed, and would ask for
    /// ever. Its request is answered all the same, by log and term alone: whoever asks decides whose vote counts.
    pub(super) fn tell_if_removed(&mut self, from: C::NodeId, campaign: u64) {
        let committed = self.log.committed_membership();
        let is_member = committed.membership.is_member(from) || self.log.membership().is_member(from);
        if !is_member && !committed.membership.is_empty() {
            let membership = committed.log_id;
            self.send(from, Body::Removed { campaign, membership });
        }
    }

    /// A member says that this node is none. It is believed only by a campaign or a leaderless node that never campaigns, and not where a later
    /// membership is known here: then the node was added again, and whoever says so does not know it yet.
    ///
    /// Nothing is lost when a node believes it that has been added again since and does not know that. It lacks an entry
    /// that is committed, so it could not win an election; and the leader, who has the entry, speaks to it.
    pub(super) fn on_removed(&mut self, now: Instant, from: C::NodeId, campaign: u64, membership: LogId) {
        let has_asked = campaign == NO_CAMPAIGN && self.never_campaigns() && self.leader().is_none();
        // An id with a store is never added again, so any committed membership after one that names it is proof. The effective
        // membership may be an uncommitted entry of a later term than that proof.
        let committed = self.log.committed_membership();
        let is_final = !self.store.is_none() && committed.membership.names(self.id, self.store);
        let known = if is_final { committed } else { self.log.membership_at() };
        if !(self.is_campaigning(campaign) || has_asked) || membership < known.log_id {
            return;
        }
        tracing::warn!(
            name: "raft.removed",
            node = %self.id, by = %membership, told_by = %from,
            "this node was removed from the cluster, and does not campaign any more"
        );
        self.removal.told = Some(membership);
        self.step_down(now);
    }
}
