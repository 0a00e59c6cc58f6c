//! Membership changes: adding, promoting, replacing and removing nodes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use crate::driver::{Awaited, Event, Request};
use crate::engine::{Input, Reply};
use crate::error::{ChangeMembershipError, ReadError, WaitError, check_member};
use crate::monitoring::health::PeerStatus;
use crate::monitoring::metrics::{PeerMetrics, RaftMetrics, RoleName};
use crate::runtime::MaybeSend;
use crate::types::{LogId, Membership, MembershipAt, MembershipChange, TypeConfig, inserted};

use super::Raft;
use super::admin::{UNASSIGNED_ID, unexpected};

impl<C: TypeConfig> Raft<C> {
    /// Changes the membership and returns the log id of the result. Followers forward the request unless
    /// [`forward_writes`](crate::Config::forward_writes) is off.
    ///
    /// A change of more than one voter uses joint consensus (Raft paper, section 6). With `expected`, it
    /// fails unless the effective membership has that log id, which protects against concurrent operators.
    ///
    /// A change of members that already holds succeeds without a new entry, so it is safe to repeat. A
    /// repeated addition or promotion succeeds only once the node has responded with the store that the
    /// membership records.
    ///
    /// # Errors
    ///
    /// Nothing changed, except possibly after [`ChangeMembershipError::Unknown`] and
    /// [`ChangeMembershipError::Fatal`]. If the leader is lost, the error usually comes within
    /// [`read_timeout_ms`](crate::Tuning::read_timeout_ms).
    #[doc(alias = "joint_consensus", alias = "conf_change")]
    pub async fn change_membership(
        &self,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.request_change(change, expected, Event::Request).await
    }

    /// Passes the change to the worker in the `event`, which decides how the engine gets it.
    pub(crate) async fn request_change(
        &self,
        change: MembershipChange<C>,
        expected: Option<LogId>,
        event: fn(Box<Request<C>>) -> Event<C>,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.await_sole_election().await;
        self.admit_change(&change).await?;
        let (reply, replied) = oneshot::channel();
        let input = Input::ChangeMembership { request: UNASSIGNED_ID, change, expected };
        self.push(event(Box::new(Request { input, data: None, reply })))?;
        let reply = self.shared().explaining("a membership change", Awaited::Cluster, replied).await;
        match reply.map_err(|_| self.shared().reason())? {
            Reply::MembershipChanged { log_id } => Ok(log_id),
            Reply::ChangeMembershipFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Adds a non-voting member and returns the log id of the membership. Repeating the call with the same
    /// address only waits, also if the node has been promoted.
    ///
    /// The node must be running with empty stores. Its id may be [that of a removed
    /// member](crate::guide::membership#reusing-a-node-id).
    ///
    /// With `wait`, it returns once the learner is
    /// [current](PeerStatus::is_current) and can be promoted. Only the
    /// leader accepts `wait`.
    ///
    /// # Errors
    ///
    /// As for [`change_membership`](Self::change_membership). [`ChangeMembershipError::StillCatchingUp`]
    /// means that the learner was added, but the wait or this node's leadership ended first.
    pub async fn add_learner(
        &self,
        id: C::NodeId,
        node: C::Node,
        wait: Option<Duration>,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        if wait.is_some() {
            self.await_sole_election().await;
            check_leads(&self.metrics().latest())?;
        }
        let log_id =
            self.change_membership(MembershipChange::AddLearners(inserted([(id, node)])), None).await?;
        if let Some(timeout) = wait.filter(|_| id != self.id()) {
            self.wait_for_learner(id, timeout).await.map_err(|error| match error {
                // The learner has been added, so `NotLeader` would be misleading.
                ChangeMembershipError::NotLeader { .. } => {
                    let last = self.metrics().latest().last.index;
                    ChangeMembershipError::StillCatchingUp { id, matched: 0, last }
                }
                error => error,
            })?;
        }
        Ok(log_id)
    }

    /// Waits on the leader until a learner is [current](PeerStatus::is_current) and can be promoted.
    ///
    /// # Errors
    ///
    /// [`ChangeMembershipError::StillCatchingUp`] if `timeout` or this node's leadership ends first; it is
    /// safe to wait again. [`ChangeMembershipError::NotLeader`] on a follower, and
    /// [`ChangeMembershipError::UnknownNode`] for a non-member.
    pub async fn wait_for_learner(
        &self,
        id: C::NodeId,
        timeout: Duration,
    ) -> Result<(), ChangeMembershipError<C>> {
        self.watch_learner(id, timeout, |_| {}).await
    }

    /// Like [`wait_for_learner`](Self::wait_for_learner), and calls `progress` initially and whenever the
    /// learner's progress changes.
    ///
    /// # Errors
    ///
    /// As for [`wait_for_learner`](Self::wait_for_learner).
    pub async fn watch_learner(
        &self,
        id: C::NodeId,
        timeout: Duration,
        progress: impl FnMut(&PeerMetrics) + MaybeSend,
    ) -> Result<(), ChangeMembershipError<C>> {
        let peer_of = move |metrics: &RaftMetrics<C>| {
            metrics.peers.get(&id).filter(|_| metrics.membership.membership.is_member(id)).cloned()
        };
        self.await_sole_election().await;
        check_leads(&self.metrics().latest())?;
        let seen = RefCell::new((progress, None));
        let is_finished = move |metrics: &RaftMetrics<C>| {
            let Some(peer) = peer_of(metrics) else { return true };
            let (progress, last) = &mut *seen.borrow_mut();
            if last.as_ref() != Some(&(peer.progress, peer.matched)) {
                *last = Some((peer.progress, peer.matched));
                progress(&peer);
            }
            let is_ready = |learner: PeerStatus| learner.has_caught_up() && !learner.is_stalled();
            // A promotion also needs a response that proves contact, which that to a probe does not.
            peer.contact_ms.is_some() && self.metrics().health().condition(id).is_some_and(is_ready)
        };
        let (wait, condition) = (self.wait(timeout), format!("learner {id} to catch up"));
        let catch_up = wait.until(&condition, is_finished);
        let metrics = match self.shared().explaining("an addition", Awaited::Learner(id), catch_up).await {
            Ok(metrics) if peer_of(&metrics).is_some() => return Ok(()),
            Ok(metrics) => metrics,
            Err(WaitError::TimedOut { .. }) => self.metrics().latest(),
            Err(WaitError::Fatal(fatal)) => return Err(fatal.into()),
        };
        check_member(&metrics.membership.membership, id)?;
        let matched = metrics.peers.get(&id).map_or(0, |peer| peer.matched);
        Err(ChangeMembershipError::StillCatchingUp { id, matched, last: metrics.last.index })
    }

    /// Promotes caught-up learners to voters. Short for [`MembershipChange::Promote`].
    ///
    /// # Errors
    ///
    /// As for [`change_membership`](Self::change_membership).
    pub async fn promote(
        &self,
        ids: impl IntoIterator<Item = C::NodeId>,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        let ids: BTreeSet<_> = ids.into_iter().collect();
        self.change_membership(MembershipChange::Promote(ids), None).await
    }

    /// Replaces the member `old`, which may be down: adds `new`, waits until it catches up, gives it the role
    /// of `old` and removes `old`. Returns the log id of the final membership.
    ///
    /// `new` must be running with empty stores and an unused id, or be an existing learner that replaces a
    /// voter. The replacement survives leader changes, and repeating the call only waits. If `new` fails
    /// first, call again with another node.
    ///
    /// # Errors
    ///
    /// [`ChangeMembershipError::StillCatchingUp`] after `timeout`; the replacement continues. Otherwise as
    /// for [`change_membership`](Self::change_membership).
    pub async fn replace(
        &self,
        old: C::NodeId,
        new: C::NodeId,
        node: C::Node,
        timeout: Duration,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        let began = self.shared().clock.now();
        let elapsed = || self.shared().clock.now().saturating_duration_since(began);
        let started = loop {
            match self.start_replacement(old, new, node.clone()).await {
                // The request or its response was lost, and a repetition only waits.
                Err(ChangeMembershipError::Unknown { .. }) if elapsed() < timeout => {}
                result => break result?,
            }
        };
        let is_finished = |metrics: &RaftMetrics<C>| {
            let MembershipAt { log_id, membership } = &metrics.membership;
            let is_in_progress = membership.is_member(old) && membership.is_member(new);
            // Until the change is committed, it may be truncated, and a new leader may need `old` again.
            started <= *log_id && log_id.index <= metrics.committed && !is_in_progress
        };
        let (wait, condition) = (self.wait(timeout), format!("node {new} to replace node {old}"));
        let replacement = wait.until(&condition, is_finished);
        match self.shared().explaining("a replacement", Awaited::Learner(new), replacement).await {
            Ok(metrics) => {
                // A concurrent call may have replaced `new` in turn.
                check_member(&metrics.membership.membership, new)?;
                Ok(metrics.membership.log_id)
            }
            Err(WaitError::Fatal(fatal)) => Err(fatal.into()),
            Err(WaitError::TimedOut { .. }) => {
                let metrics = self.metrics().latest();
                let matched = metrics.peers.get(&new).map_or(0, |peer| peer.matched);
                Err(ChangeMembershipError::StillCatchingUp { id: new, matched, last: metrics.last.index })
            }
        }
    }

    /// Starts replacing `old` with `new`, unless that is already in progress or done. Returns the log id of
    /// the membership that records it.
    async fn start_replacement(
        &self,
        old: C::NodeId,
        new: C::NodeId,
        node: C::Node,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        let metrics = self.metrics_after_read().await?;
        let (at, membership) = (&metrics.membership, &metrics.membership.membership);
        let stays = |id| membership.is_member(id) && !membership.retiring().contains(&id);
        let was_member = membership.store(old).is_some();
        if stays(new) && !stays(old) && was_member {
            return Ok(at.log_id);
        }
        check_member(membership, old)?;
        let leaving = if stays(old) { old } else { successor(at, old)? };
        self.change_membership(replacement(membership, leaving, new, node)?, Some(at.log_id)).await
    }

    /// The metrics after a linearizable read. They include every committed membership change and none that
    /// was truncated.
    async fn metrics_after_read(&self) -> Result<Arc<RaftMetrics<C>>, ChangeMembershipError<C>> {
        match self.read_latest(false).await {
            // A new membership is published at once, before it is applied, so these metrics have it.
            Ok(_) => Ok(self.metrics().latest()),
            Err(ReadError::Behind { needed, .. }) if needed <= self.metrics().latest().committed => {
                Ok(self.metrics().latest())
            }
            Err(ReadError::Fatal(fatal)) => Err(fatal.into()),
            Err(
                ReadError::NotConfirmed { .. }
                | ReadError::Behind { .. }
                | ReadError::Witness
                | ReadError::Removed
                | ReadError::Diverged,
            ) => Err(not_leader(&self.metrics().latest())),
        }
    }
}

/// Fails unless this node leads. Only the leader knows the progress of other nodes.
fn check_leads<C: TypeConfig>(metrics: &RaftMetrics<C>) -> Result<(), ChangeMembershipError<C>> {
    if metrics.role == RoleName::Leader { Ok(()) } else { Err(not_leader(metrics)) }
}

fn not_leader<C: TypeConfig>(metrics: &RaftMetrics<C>) -> ChangeMembershipError<C> {
    ChangeMembershipError::NotLeader { leader: metrics.leader_hint() }
}

/// Returns the node that is already replacing `old`. If it fails before it has caught up, it is replaced in
/// turn.
fn successor<C: TypeConfig>(
    at: &MembershipAt<C>,
    old: C::NodeId,
) -> Result<C::NodeId, ChangeMembershipError<C>> {
    let membership = &at.membership;
    if membership.is_joint() {
        return Err(ChangeMembershipError::InProgress { pending: at.log_id });
    }
    let mut successors = membership.goal().difference(membership.voters());
    match (successors.next(), successors.next()) {
        (Some(successor), None) if membership.is_voter(old) => Ok(*successor),
        // With several replacements in progress, the membership does not record which node replaces which.
        _ => Err(ChangeMembershipError::BeingReplaced { id: old }),
    }
}

/// The change that gives the role of `old` to `new`, and keeps any other replacement going.
pub(crate) fn replacement<C: TypeConfig>(
    membership: &Membership<C>,
    old: C::NodeId,
    new: C::NodeId,
    node: C::Node,
) -> Result<MembershipChange<C>, ChangeMembershipError<C>> {
    let goal = membership.goal();
    let mut voters = if goal.is_empty() { membership.voters() } else { goal }.clone();
    let mut nodes = membership.nodes().clone();
    nodes.retain(|id, _| !membership.retiring().contains(id));
    let votes = voters.remove(&old);
    // A node cannot replace another whose role it already has: the cluster would shrink.
    let has_role = if votes { voters.contains(&new) } else { nodes.contains_key(&new) };
    if has_role || new == old {
        return Err(ChangeMembershipError::AlreadyMember { id: new });
    }
    voters.extend(votes.then_some(new));
    nodes.remove(&old);
    nodes.insert(new, node);
    Ok(MembershipChange::Set { voters, nodes })
}
