//! Membership changes on the leader, and how a removed node learns of its removal.
//!
//! A membership takes effect when it is appended. Only one change is in progress at a time, and a change of
//! more than one voter goes through joint consensus.

pub(super) mod change;
pub(super) mod claim;
pub(super) mod former;
pub(super) mod identity;
pub(super) mod join;
pub(super) mod lossy;
pub(super) mod repetition;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::{Engine, millis};
use crate::error::{ChangeMembershipError, JoinError, check_member};
use crate::message::Body;
use crate::monitoring::metrics::Standing;
use crate::types::{LogId, Membership, MembershipAt, MembershipChange, Payload, StoreId, TypeConfig};

use super::election::transfer::Origin;
use super::leader::{Context, Leader};

impl<C: TypeConfig> Leader<C> {
    /// The nodes that `change` adds, with their addresses. Rejects an invalid change before any of them is
    /// contacted.
    pub(super) fn newcomers(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
    ) -> Result<BTreeMap<C::NodeId, C::Node>, ChangeMembershipError<C>> {
        let current = cx.log.membership();
        let mut newcomers = self.plan(cx, now, change)?.nodes().clone();
        newcomers.retain(|id, _| !current.is_member(*id));
        Ok(newcomers)
    }

    /// Appends the first membership of `change`, and returns its log id. `stores` has the store ids of the
    /// new members, and `expired` the former members to forget.
    pub(super) fn begin_change(
        &self,
        cx: &mut Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
        expected: Option<LogId>,
        stores: &BTreeMap<C::NodeId, StoreId>,
        expired: &[C::NodeId],
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.may_change(cx, expected)?;
        let membership = self.plan(cx, now, change)?.with_stores(stores).without_former(expired);
        self.check_placement(cx, now, &membership)
            .and_then(|()| cx.codecs.check_change(&membership))
            .map_err(|reason| ChangeMembershipError::Placement { reason })?;
        Ok(cx.append_one(Payload::Membership(membership)))
    }

    /// Checks the rules for witnesses and zones, for the membership `next` and the nodes that are up now.
    fn check_placement(&self, cx: &Context<'_, C>, now: Instant, next: &Membership<C>) -> Result<(), String> {
        next.check_placement()?;
        if next.voters() != cx.log.membership().voters() && !self.keeps_state(cx, now, next) {
            return Err("no remaining full voter is up to date, and witnesses have no state; wait until one has caught up".into());
        }
        self.view(cx, now).check_zones_are_current(next)
    }

    /// Whether the voters of `next` could do without all other nodes. A quorum with witnesses may have no
    /// current state.
    fn keeps_state(&self, cx: &Context<'_, C>, now: Instant, next: &Membership<C>) -> bool {
        // If a witness wins an election before the change commits, only its log can catch that voter up.
        let view = self.view(cx, now);
        let is_current = |id| {
            view.condition(id).is_none_or(|peer| peer.is_log_current())
                && self.check_can_vote(cx, now, id).is_ok()
                && view.is_covered_by_witnesses(next, id)
        };
        next.voters().iter().all(|id| !next.is_witness(*id)) || next.full_voters().any(is_current)
    }

    /// Checks the safety rules that apply to every change.
    pub(super) fn may_change(
        &self,
        cx: &Context<'_, C>,
        expected: Option<LogId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        // A witness that bootstraps a cluster has no full voter to transfer leadership to, and may have to
        // replace one that was lost.
        let membership = cx.log.membership();
        if self.transfer.is_some()
            || membership.is_witness(cx.id) && membership.full_voters().next().is_some()
        {
            return Err(ChangeMembershipError::Transferring);
        }
        self.check_settled(cx, expected)
    }

    /// The part of [`may_change`](Self::may_change) that concerns the log.
    pub(super) fn check_settled(
        &self,
        cx: &Context<'_, C>,
        expected: Option<LogId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        // The leader must first commit an entry of its own term. Otherwise two leaders could make different
        // changes to the same membership, unaware of each other, and end up with disjoint quorums.
        if cx.log.committed() < self.term_start() {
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

    /// The first membership of `change`: the final one if at most one voter changes, and a joint one
    /// otherwise.
    fn plan(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        change: &MembershipChange<C>,
    ) -> Result<Membership<C>, ChangeMembershipError<C>> {
        let current = cx.log.membership();
        let (mut voters, mut nodes) = (current.voters().clone(), current.nodes().clone());
        self.apply_change(cx, change, &mut voters, &mut nodes)?;
        let mut goal = BTreeSet::new();
        match change {
            MembershipChange::SetZones(zones) => {
                return zoned(cx.log.membership_at(), current.with_zones(zones));
            }
            MembershipChange::SetCommitZones(zones) => {
                return zoned(cx.log.membership_at(), current.with_commit_zones(*zones));
            }
            // These leave the voters alone, so the goal of an earlier change remains.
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
                    self.check_caught_up(cx, now, *id, &voters)?;
                }
            }
        }
        if voters.is_empty() {
            return Err(ChangeMembershipError::NoVoters);
        }
        self.check_quorum_responsive(cx, now, &voters)?;
        if matches!(change, MembershipChange::Set { .. }) && !goal.is_empty() {
            self.check_quorum_responsive(cx, now, &goal)?;
        }
        let next =
            if goal.is_empty() { current.toward(voters, nodes) } else { current.with_goal(goal, nodes) };
        if next != *current {
            return Ok(next);
        }
        if let MembershipChange::Set { nodes, .. } = change {
            nodes.keys().try_for_each(|id| self.check_store(cx, *id))?;
        }
        Err(ChangeMembershipError::Empty)
    }

    /// Applies `change` to `voters` and `nodes`, which start as the current ones.
    fn apply_change(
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
            MembershipChange::SetZones(zones) => {
                zones.keys().try_for_each(|id| check_member(cx.log.membership(), *id))?
            }
            MembershipChange::SetCommitZones(_) => {}
        }
        Ok(())
    }

    /// Rejects new voters without a responsive quorum: they could commit nothing, not even a change that
    /// repairs them. A change that does not make this worse is allowed, because removing dead voters is that
    /// repair.
    fn check_quorum_responsive(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        voters: &BTreeSet<C::NodeId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        let current = cx.log.membership().voters();
        // A learner is promoted only while it responds (`check_can_vote`), so only current voters can be
        // unreachable then.
        let is_silent =
            |id: &C::NodeId| self.has_yet_to_respond(*id) || self.is_unresponsive(cx.config, now, *id);
        let silent = |voters: &BTreeSet<C::NodeId>| {
            BTreeSet::from_iter(voters.intersection(current).copied().filter(is_silent))
        };
        // How many more voters may fail before the quorum is lost.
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

    /// Whether `id` is a peer that has never responded to this leader.
    fn has_yet_to_respond(&self, id: C::NodeId) -> bool {
        self.peers.get(&id).is_some_and(|progress| progress.liveness.contact.is_none())
    }

    /// Whether a node has not responded to this leader for twice the maximum election timeout.
    fn is_unresponsive(&self, config: &ValidConfig, now: Instant, id: C::NodeId) -> bool {
        let Some(progress) = self.peers.get(&id) else { return false };
        let timeout = millis(2 * config.election_timeout_ms_max());
        progress.liveness.contact.unwrap_or(self.since) + timeout <= now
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

    /// Reports a member that has lost its data or whose address is wrong, so that it is not mistaken for a
    /// slow one.
    fn check_store(&self, cx: &Context<'_, C>, id: C::NodeId) -> Result<(), ChangeMembershipError<C>> {
        let Some(wrong_store) = self.peers.get(&id).and_then(|progress| progress.liveness.wrong_store())
        else {
            return Ok(());
        };
        let ours = cx.log.membership().cluster();
        Err(ChangeMembershipError::Join(match wrong_store.cluster {
            Some(cluster) => JoinError::NotEmpty { id, cluster, ours },
            None => JoinError::IdUsed { id },
        }))
    }

    /// Checks that `id` may become one of `voters`. With a backlog to apply, it would stop writes if it had
    /// to lead.
    fn check_caught_up(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        id: C::NodeId,
        voters: &BTreeSet<C::NodeId>,
    ) -> Result<(), ChangeMembershipError<C>> {
        self.check_can_vote(cx, now, id)?;
        let view = self.view(cx, now);
        let Some(peer) = view.condition(id).filter(|peer| !peer.has_caught_up()) else { return Ok(()) };
        // While a voter is down, the next failure may cost the quorum, which is worse than a pause.
        let is_down = |voter: &C::NodeId| self.is_unresponsive(cx.config, now, *voter);
        // A hang during a catch-up is reported late, so the node must have shown progress.
        let report = self.peers.get(&id).and_then(|progress| progress.report);
        let progresses = report.is_none_or(|it| now < it.applied_since + cx.config.stall_timeout());
        if voters.contains(&cx.id) && cx.log.membership().voters().iter().any(is_down) && progresses {
            return Ok(());
        }
        Err(ChangeMembershipError::NotCaughtUp { id, behind: view.unapplied(peer), limit: 0 })
    }

    /// A new voter that lags far behind or is unresponsive could keep the cluster from committing (thesis
    /// 4.2.1).
    fn check_can_vote(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        id: C::NodeId,
    ) -> Result<(), ChangeMembershipError<C>> {
        let Some(progress) = self.peers.get(&id) else { return Ok(()) };
        self.check_store(cx, id)?;
        let view = self.view(cx, now);
        let peer = view.condition(id).expect("a peer has a condition");
        let behind = cx.log.last().index - progress.matched();
        // A host's heartbeats are not enough: the replica on it may have failed.
        if !progress.liveness.has_responded_within(2 * cx.config.election_timeout_ms_max(), now) {
            Err(ChangeMembershipError::NotActive { id })
        } else if progress.proven() == 0 || !peer.has_log() {
            // Only the first condition is for safety: a voter's match index must not stem from a former
            // member.
            Err(ChangeMembershipError::NotCaughtUp {
                id,
                behind,
                limit: cx.config.tuning.promotion_lag_entries_max,
            })
        } else if peer.is_stalled() {
            // A slow learner may be promoted, since the voters may be as slow. A stalled one could never
            // lead.
            Err(ChangeMembershipError::NotCaughtUp { id, behind: view.unapplied(peer), limit: 0 })
        } else {
            Ok(())
        }
    }

    /// Whether each of `voters` is already a voter, or may be promoted.
    fn have_caught_up(&self, cx: &Context<'_, C>, now: Instant, voters: &BTreeSet<C::NodeId>) -> bool {
        let current = cx.log.membership();
        let is_ready = |id| current.is_member(id) && self.check_caught_up(cx, now, id, voters).is_ok();
        voters.difference(current.voters()).all(|id| is_ready(*id))
    }

    /// Takes the next step of a change, even one that an earlier leader started. It leaves joint consensus
    /// once the joint membership is committed, and promotes the voters of the goal once they have caught up.
    pub(super) fn advance_membership_change(&self, cx: &mut Context<'_, C>, now: Instant) {
        let (committed, at) = (cx.log.committed(), cx.log.membership_at());
        if committed < at.log_id.index || committed < self.term_start() {
            return;
        }
        if at.membership.is_joint() {
            // The outgoing full voters keep the cluster available until an incoming one has the joint entry.
            let has_entry = |id| self.peers.get(&id).is_none_or(|peer| at.log_id.index <= peer.matched());
            if at.membership.full_voters().any(has_entry) {
                let left = at.membership.left();
                cx.continue_change(left);
            }
        } else if !at.membership.goal().is_empty() && self.transfer.is_none() {
            let (goal, membership) = (at.membership.goal(), &at.membership);
            // A voter may have failed while the learners caught up.
            if self.have_caught_up(cx, now, goal) && self.check_quorum_responsive(cx, now, goal).is_ok() {
                let next = toward_goal(membership);
                if self.check_placement(cx, now, &next).is_ok() {
                    cx.continue_change(next);
                }
            }
        }
    }

    /// Whether a committed membership no longer has this leader as a voter, so that it must step down (thesis
    /// 4.2.2).
    pub(super) fn has_removed_itself(&self, cx: &Context<'_, C>) -> bool {
        let at = cx.log.membership_at();
        at.log_id.index <= cx.log.committed() && !at.membership.is_voter(cx.id)
    }

    /// Starts a transfer away from a leader that is no longer a voter. It leads until the transfer ends,
    /// which avoids an election timeout. Returns whether a transfer is in progress.
    pub(super) fn transfer_before_leaving(&mut self, cx: &mut Context<'_, C>, now: Instant) -> bool {
        if self.transfer.is_none()
            && let Some(successor) = self.best_target(cx, now)
        {
            let fallbacks = cx.log.membership().voters().clone();
            self.begin_transfer(cx, now, Origin::Removal, successor, fallbacks);
            self.drive_transfer(cx);
        }
        self.transfer.is_some()
    }

    /// Sends one heartbeat to a predecessor that has removed itself, so that it learns of the new term and
    /// steps down. As a non-member it gets no other messages. If this one is lost, it learns from the
    /// responses to its own next heartbeat.
    pub(super) fn notify_predecessor(&self, cx: &mut Context<'_, C>, predecessor: Option<C::NodeId>) {
        if let Some(predecessor) = predecessor.filter(|id| !cx.log.membership().is_member(*id)) {
            let (round, commit) = (self.round, cx.commit());
            cx.send(
                predecessor,
                Body::Heartbeat { round, commit, matched: LogId::ZERO, epoch: cx.clock_epoch() },
            );
        }
    }
}

/// The membership that promotes the voters of the goal.
fn toward_goal<C: TypeConfig>(membership: &Membership<C>) -> Membership<C> {
    let mut nodes = membership.nodes().clone();
    nodes.retain(|id, _| !membership.retiring().contains(id));
    membership.toward(membership.goal().clone(), nodes)
}

/// Checks the membership `next`, which differs from `current` at most in its zones.
fn zoned<C: TypeConfig>(
    current: &MembershipAt<C>,
    next: Membership<C>,
) -> Result<Membership<C>, ChangeMembershipError<C>> {
    if next == current.membership {
        return Err(ChangeMembershipError::Empty);
    }
    // A second membership would end the hold on writes while the founder is the only voter.
    if current.log_id.index == 1 && !current.membership.goal().is_empty() {
        return Err(ChangeMembershipError::InProgress { pending: current.log_id });
    }
    Ok(next)
}

/// What a node knows about its own removal, in addition to its log.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Removal {
    /// A membership in the log has named this node at some time since it started.
    pub(super) was_member: bool,
    /// A committed membership that excludes this node, as reported by a member. This node missed the change,
    /// so its log has only earlier memberships.
    notice: Option<LogId>,
    /// A member has proved that the entry which added this node will never be committed.
    is_discarded: bool,
}

impl Removal {
    /// Whether a member has notified this node of its removal.
    pub(super) fn is_notified(&self) -> bool {
        self.notice.is_some()
    }

    /// Discards the notice, because a leader has contacted or invited this node, or an operator has asked it
    /// to campaign.
    pub(super) fn revoke(&mut self) {
        (self.notice, self.is_discarded) = (None, false);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// This node's membership status. It is [`Removed`](Standing::Removed) only once the removal is
    /// committed: until then the entry may be truncated, or need this node to be committed (thesis 4.2.2).
    pub fn standing(&self) -> Standing {
        if self.removal.is_notified() {
            return Standing::Removed;
        }
        // Not `Removed`, which tells the application to delete the stores: the addition may be repeated.
        if self.removal.is_discarded {
            return Standing::Outsider;
        }
        let standing_in = |membership: &Membership<C>| {
            let is_named = membership.names(self.id, self.store);
            is_named.then(|| if membership.is_voter(self.id) { Standing::Voter } else { Standing::Learner })
        };
        standing_in(self.log.membership()).unwrap_or_else(|| {
            let committed = &self.log.committed_membership().membership;
            // A membership keeps the store ids of former members, also across restarts. No leader sends this
            // node one that has forgotten it. A custom driver may have no store ids.
            let was_member = committed
                .store(self.id)
                .map_or(self.store.is_none() && self.removal.was_member, |store| store == self.store);
            standing_in(committed).unwrap_or(if was_member { Standing::Removed } else { Standing::Outsider })
        })
    }

    /// This node's store, if [`standing`](Self::standing) follows from it and a committed membership alone.
    #[inline]
    pub(crate) fn settled_store(&self) -> Option<StoreId> {
        let has_notice = self.removal.is_notified() || self.removal.is_discarded;
        (!has_notice && self.log.membership_at().log_id.index <= self.log.committed()).then_some(self.store)
    }

    /// Whether this is a member that sends no vote requests, and so would get no removal notice in response.
    fn sends_no_vote_requests(&self) -> bool {
        match self.standing() {
            Standing::Learner => true,
            Standing::Voter => self.elections_paused || self.snapshots.installing.is_some(),
            Standing::Outsider => self.removal.is_discarded,
            Standing::Removed => false,
        }
    }

    /// Called at an election timeout without a campaign. The leader may be silent because it has removed this
    /// node, in which case a member responds with `Removed`.
    pub(super) fn ask_if_removed(&mut self) {
        if self.sends_no_vote_requests() {
            let others: Vec<_> =
                self.log.membership().nodes().keys().copied().filter(|id| *id != self.id).collect();
            others.into_iter().for_each(|peer| self.send(peer, Body::RemovalQuery));
        }
    }

    pub(super) fn update_was_member(&mut self) {
        if !self.removal.was_member {
            self.removal.was_member = self.log.has_named(self.id, self.store);
        }
    }

    /// Sends a removal notice if `from` is no longer a member. It may have missed its removal, and would
    /// campaign forever.
    ///
    /// Its vote request is still decided by term and log alone, because the candidate's membership determines
    /// whose vote counts.
    pub(super) fn notify_if_removed(&mut self, from: C::NodeId, campaign: Option<u64>) {
        let committed = self.log.committed_membership();
        let is_member = committed.membership.is_member(from) || self.log.membership().is_member(from);
        if !is_member && !committed.membership.is_empty() {
            let (membership, was_member) = (committed.log_id, committed.membership.store(from).is_some());
            // Without store ids, a membership does not record former members.
            let never_joined = !was_member && !self.store.is_none();
            self.send(from, Body::Removed { campaign, membership });
            // A node ignores a notice that is older than its addition. The last committed entry may be newer.
            let last = self.log.log_id_at(self.log.committed());
            if let Some(last) = last.filter(|last| never_joined && membership < *last) {
                self.send(from, Body::AdditionDiscarded { last });
            }
        }
    }

    /// Handles the report that no membership up to the committed entry `last` has included this node. If
    /// `last` is later than the entry that adds this node, no future leader's log contains that entry.
    pub(super) fn on_discarded(&mut self, last: LogId) {
        let added = self.log.membership_at();
        let is_pending = added.membership.names(self.id, self.store) && self.has_never_joined();
        // A leader that is in contact may be repeating the addition.
        self.removal.is_discarded |= is_pending && added.log_id < last && self.leader().is_none();
    }

    /// Handles a removal notice. It is accepted only in response to the current campaign, or to the query of
    /// a leaderless node that does not campaign. It is ignored if this node knows a later membership: then
    /// the node was added again, and the sender does not know that yet.
    ///
    /// Accepting a notice is harmless even if the node has been added again without knowing it. It then lacks
    /// a committed entry, so it could not win an election, and the leader's next message revokes the notice.
    pub(super) fn on_removed(
        &mut self,
        now: Instant,
        from: C::NodeId,
        campaign: Option<u64>,
        membership: LogId,
    ) {
        let has_asked = campaign.is_none() && self.sends_no_vote_requests() && self.leader().is_none();
        // A member's store is never added again, so any committed membership after one that names it is
        // proof. The effective membership may be an uncommitted entry of a later term than that proof.
        let committed = self.log.committed_membership();
        let is_final = !self.store.is_none() && committed.membership.names(self.id, self.store);
        let known = if is_final { committed } else { self.log.membership_at() };
        if !(campaign.is_some_and(|id| self.is_campaigning(id)) || has_asked) || membership < known.log_id {
            return;
        }
        tracing::warn!(
            name: "raft.removed",
            node = %self.id, by = %membership, told_by = %from,
            "this node was removed from the cluster, and does not campaign any more"
        );
        self.removal.notice = Some(membership);
        self.step_down(now);
    }
}
