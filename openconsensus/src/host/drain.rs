//! Moves all nodes off a host.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyerror::AnyError;
use futures::future::select;
use futures::{FutureExt, StreamExt, stream};

use crate::error::{ChangeMembershipError, JoinError, ReadError};
use crate::monitoring::health::HealthFault;
use crate::monitoring::metrics::{RaftMetrics, Standing};
use crate::raft::Raft;
use crate::raft::members::replacement;
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::{GroupId, Membership, MembershipAt, MembershipChange, TypeConfig};

use super::Host;
use super::removal::is_discarded;
use super::waiting::STORES_ARE_BUSY;

/// The way out for a node that cannot take part in its own replacement.
const REPLACE_ELSEWHERE: &str =
    "replace it through another member, and call `Host::remove` once that member's `is_removed` holds for it";

/// A node's id, and its address.
type Successor<C> = (<C as TypeConfig>::NodeId, <C as TypeConfig>::Node);

impl<C: TypeConfig> Host<C> {
    /// Transfers all leaderships away, then replaces this host's nodes, `at_once` at a time. It deletes a
    /// node's stores once its removal is [committed](crate::RaftMetrics::is_removed). A node on this host
    /// whose own addition was discarded is deleted too.
    ///
    /// For each group, `successor` returns an unused node id on a host without a replica of it, and its
    /// address, or `None` to shrink the group. If a node is being replaced already, the call waits for that.
    /// It then asks `successor` only if the leader reports that the new node has failed, and `None` changes
    /// nothing.
    ///
    /// Returns every group that still has stores here, with the reason and the remedy: for example a sole
    /// member without a successor, a node that is not running, a hung store, or a replacement that did not
    /// finish within `timeout`. Replacements continue, so call it again.
    ///
    /// | the local node | remedy |
    /// | --- | --- |
    /// | stays until other nodes have caught up | Drain again. If a new node makes no progress, or is the second to fail, pass it to `Raft::replace` as the old node |
    /// | has left its group, but a call into its stores hangs | The group is safe. Repair the disk and drain again, or discard the host |
    /// | is not running, or has lost its data | Open it and drain again. Or call `Raft::replace` on another member, and then `Host::remove` |
    /// | reaches no leader | Restore the quorum or the network. If that does not help, see below |
    /// | is in no membership that it knows | It is not initialized, or its addition was interrupted, or it is catching up. Check the leader's membership, then drain again or call `Host::remove` |
    ///
    /// If all peers of a node have moved while its host was down, no peer tells the node of its removal. The
    /// node then reaches no leader. Call [`remove`](Self::remove) once
    /// [`is_removed`](crate::RaftMetrics::is_removed) holds for that node on a current member.
    ///
    /// A replacement takes at most `timeout` and four maximum election timeouts. Closing and deleting the
    /// stores gets as long again, and more while other deletions end. It delays the next group by at most one
    /// maximum election timeout.
    pub async fn drain(
        &self,
        at_once: usize,
        timeout: Duration,
        successor: impl Fn(GroupId, &Membership<C>) -> Option<(C::NodeId, C::Node)>,
    ) -> BTreeMap<GroupId, AnyError> {
        let drain = Drain {
            host: self,
            timeout,
            successor,
            unfinished: Mutex::default(),
            deletions: AtomicU64::new(0),
        };
        let mut errors = self.inner.waiting.warn_if_slow("drain", drain.run(at_once), || drain.cause()).await;
        // Other calls and invitations may have deleted or created stores meanwhile.
        let arrived = || AnyError::error("the node was opened during the drain; drain again");
        self.stored_groups()
            .into_iter()
            .map(|group| (group, errors.remove(&group).unwrap_or_else(arrived)))
            .collect()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        lock(&self.inner.stored).keys().copied().collect()
    }
}

/// One call of [`Host::drain`].
struct Drain<'a, C: TypeConfig, S> {
    host: &'a Host<C>,
    timeout: Duration,
    successor: S,
    /// The groups that it has begun to move, and has not finished with.
    unfinished: Mutex<BTreeSet<GroupId>>,
    /// How many deletions have ended.
    deletions: AtomicU64,
}

impl<C: TypeConfig, S: Fn(GroupId, &Membership<C>) -> Option<Successor<C>>> Drain<'_, C, S> {
    async fn run(&self, at_once: usize) -> BTreeMap<GroupId, AnyError> {
        // Ignore failed transfers: a group that this host still leads is moved anyway.
        self.host.hand_over(at_once).await;
        #[allow(clippy::async_yields_async, reason = "the second buffer awaits what is left")]
        let move_group = |group: GroupId| async move {
            lock(&self.unfinished).insert(group);
            let proof = self.leave_group(group).await;
            let mut rest = Box::pin(async move {
                let deleted = async { self.delete(group, proof?).await }.await;
                lock(&self.unfinished).remove(&group);
                deleted.err().map(|error| (group, error))
            });
            // A deletion that takes long makes way for the next group.
            match self.within(self.host.inner.timeout, &mut rest).await {
                Some(error) => ready(error).left_future(),
                None => rest.right_future(),
            }
        };
        let moves = stream::iter(self.host.stored_groups()).map(move_group).buffer_unordered(at_once.max(1));
        moves.buffer_unordered(usize::MAX).filter_map(ready).collect().await
    }

    /// What the drain is waiting for.
    fn cause(&self) -> String {
        let Some(group) = lock(&self.unfinished).first().copied() else {
            return "the transfers of leadership have not ended".into();
        };
        match self.host.get(group) {
            Some(raft) if !raft.has_stopped() => format!("group {group}: {}", obstacle(&raft)),
            Some(_) | None => format!("group {group}: {STORES_ARE_BUSY}"),
        }
    }

    /// The time in which a node that has missed its removal is notified.
    fn grace(&self) -> Duration {
        2 * self.host.inner.timeout
    }

    async fn within<F: Future>(&self, timeout: Duration, work: F) -> Option<F::Output> {
        within(&*self.host.inner.waiting.clock, timeout, work).await
    }

    /// Takes the local node out of its group. Returns the metrics which prove that it may be deleted, or
    /// `None` if there is no node.
    async fn leave_group(&self, group: GroupId) -> Result<Option<Arc<RaftMetrics<C>>>, AnyError> {
        if self.host.get(group).is_none_or(|raft| raft.has_stopped()) {
            self.within(self.host.inner.timeout, self.host.inner.released(group)).await;
        }
        let Some(raft) = self.host.get(group) else { return Ok(None) };
        let (id, metrics) = (raft.id(), raft.metrics().latest());
        let is_deletable = move |metrics: &RaftMetrics<C>| metrics.is_removed(id) || is_discarded(metrics);
        if is_deletable(&metrics) {
            return Ok(Some(metrics));
        }
        if metrics.standing == Standing::Outsider {
            return Err(AnyError::error(obstacle(&raft)));
        }
        let rejected = async {
            match self.request_removal(group, &raft).await {
                Ok(()) => pending().await,
                Err(error) => Some(error),
            }
        };
        let wait = raft.wait(self.timeout.saturating_add(self.grace()));
        let ended = wait.until("the removal", is_deletable).map(|_| None);
        let (rejection, _) = select(pin!(ended), pin!(rejected)).await.factor_first();
        // A concurrent drain may have stopped the removed node.
        let latest = raft.metrics().latest();
        if is_deletable(&latest) {
            Ok(Some(latest))
        } else {
            Err(rejection.unwrap_or_else(|| AnyError::error(obstacle(&raft))))
        }
    }

    /// Asks the leader to replace or remove the node `raft`, unless that is in progress.
    ///
    /// Each request names the membership that it was planned for, so it cannot undo a replacement that this
    /// node has not heard of.
    async fn request_removal(&self, group: GroupId, raft: &Raft<C>) -> Result<(), AnyError> {
        use ChangeMembershipError::{InProgress, Join, Mismatch, NotLeader, Unknown, UnknownNode};
        // The read waits for a leader, and for its membership. It also waits for `apply`, which is why a sick
        // node does without it, and why `Raft::replace` does not serve here.
        let is_sick = raft.metrics().health().own().fault.is_some_and(HealthFault::delays_clients);
        if !is_sick && let Err(ReadError::NotConfirmed { .. } | ReadError::Removed) = raft.catch_up().await {
            return Err(AnyError::error(no_leader(raft.id())));
        }
        let (id, metrics) = (raft.id(), raft.metrics().latest());
        let MembershipAt { log_id, membership } = &metrics.membership;
        if !membership.is_member(id) {
            return Ok(());
        }
        let (change, new) = if membership.retiring().contains(&id) {
            let Some(failed) = self.failed_successor(raft, &metrics.membership).await else { return Ok(()) };
            let other = (self.successor)(group, membership).filter(|(new, _)| !membership.is_member(*new));
            let (new, node) = other.ok_or_else(|| {
                AnyError::error(format!(
                    "node {id} waits for its successor {failed}, which is unreachable or has lost its data: repair that node, or \
                     drain again with another successor"
                ))
            })?;
            (replacement(membership, failed, new, node).map_err(AnyError::error)?, Some(new))
        } else if let Some((new, node)) = (self.successor)(group, membership) {
            (replacement(membership, id, new, node).map_err(AnyError::error)?, Some(new))
        } else if !membership.goal().is_empty() && !successors(membership).contains(&id) {
            // A removal would cancel the other change, and leave its new node as a learner.
            return Err(self.after_grace(InProgress::<C> { pending: *log_id }).await);
        } else {
            (MembershipChange::Remove([id].into()), None)
        };
        match raft.change_for_host(change, *log_id).await {
            Ok(_) => Ok(()),
            Err(error @ Join(_)) => {
                Err(new.and_then(|new| occupied(membership, new)).unwrap_or_else(|| AnyError::error(error)))
            }
            Err(NotLeader { .. }) => Err(self.after_grace(no_leader(id)).await),
            Err(Mismatch { .. }) => Err(self
                .after_grace(format!(
                    "node {id} lags behind its group's membership: drain again, or {REPLACE_ELSEWHERE}"
                ))
                .await),
            Err(error @ (InProgress { .. } | Unknown { .. } | UnknownNode { .. })) => {
                Err(self.after_grace(error).await)
            }
            Err(error) => Err(AnyError::error(error)),
        }
    }

    /// Delays an error that an earlier request or a lost response can cause, so that the node can learn that
    /// it was removed.
    async fn after_grace(&self, error: impl ToString) -> AnyError {
        let error = AnyError::error(error);
        self.host.inner.opener.sleep(self.grace()).await;
        error
    }

    /// A node that the pending replacement waits for in vain. Only the leader knows, so this asks it for the
    /// step that it would take by itself, and reads the rejection.
    async fn failed_successor(&self, raft: &Raft<C>, at: &MembershipAt<C>) -> Option<C::NodeId> {
        let membership = &at.membership;
        // Unlike the leader's own step, the request would keep a retiring learner.
        if membership.goal().is_empty() || !membership.retiring().is_subset(membership.voters()) {
            return None;
        }
        // A new leader, or a new learner, needs time for the first response.
        self.host.inner.opener.sleep(self.host.inner.timeout).await;
        let step = MembershipChange::SetVoters(membership.goal().clone());
        match raft.change_for_host(step, at.log_id).await.err()? {
            ChangeMembershipError::NotActive { id }
            | ChangeMembershipError::Join(JoinError::IdUsed { id } | JoinError::NotEmpty { id, .. }) => {
                Some(id)
            }
            _ => None,
        }
    }

    /// Deletes the node that `proof` describes. Without one, it only finishes an interrupted removal.
    async fn delete(&self, group: GroupId, proof: Option<Arc<RaftMetrics<C>>>) -> Result<(), AnyError> {
        if self.host.has_stopped() {
            return Err(AnyError::error("the host has stopped"));
        }
        let id = proof.as_ref().map(|metrics| metrics.id);
        // A removal is final, but a discarded addition can be repeated until the node has stopped.
        let still_holds: fn(&RaftMetrics<C>) -> bool =
            if proof.is_some_and(|metrics| metrics.is_removed(metrics.id)) { |_| true } else { is_discarded };
        let timeout = self.timeout.saturating_add(2 * self.grace());
        let mut deletion = pin!(self.host.remove_if(group, id, still_holds));
        // Deletions may queue on one disk, which is slow but not hung for as long as some of them end.
        let deleted = loop {
            let before = self.deletions.load(Ordering::Relaxed);
            let deleted = self.within(timeout, deletion.as_mut()).await;
            if deleted.is_some() || before == self.deletions.load(Ordering::Relaxed) {
                break deleted;
            }
        };
        self.deletions.fetch_add(deleted.is_some().into(), Ordering::Relaxed);
        match (deleted, id) {
            (Some(Err(error)), _) => Err(AnyError::error(error)),
            (Some(Ok(())), None) if self.host.get(group).is_none() => Err(AnyError::error(format!(
                "the node is not running: open it and drain again, or {REPLACE_ELSEWHERE}"
            ))),
            (Some(Ok(())), _) => Ok(()),
            (None, Some(id)) => Err(AnyError::error(format!(
                "node {id} has left its group, but {STORES_ARE_BUSY}, and drain again"
            ))),
            (None, None) => Err(AnyError::error(format!("{STORES_ARE_BUSY}, and drain again"))),
        }
    }
}

/// The learners that become voters once they have caught up.
fn successors<C: TypeConfig>(membership: &Membership<C>) -> BTreeSet<C::NodeId> {
    membership.goal() - membership.voters()
}

/// The error for a `successor` whose host has another member.
fn occupied<C: TypeConfig>(membership: &Membership<C>, successor: C::NodeId) -> Option<AnyError> {
    let host = C::host(successor);
    let present = membership.nodes().keys().find(|id| **id != successor && C::host(**id) == host)?;
    Some(AnyError::error(format!(
        "cannot add node {successor}: host {host} already has node {present} of this group; choose another host"
    )))
}

/// Why the node `raft` has not left its group, and what the operator can do.
fn obstacle<C: TypeConfig>(raft: &Raft<C>) -> String {
    let (id, metrics) = (raft.id(), raft.metrics().latest());
    let (fault, membership) = (raft.metrics().health().own().fault, &metrics.membership.membership);
    if let Some(fatal) = &metrics.fatal {
        format!("node {id} is not running ({fatal}): open it and drain again, or {REPLACE_ELSEWHERE}")
    } else if fault == Some(HealthFault::DataLost) {
        format!("node {id} has lost its data: {REPLACE_ELSEWHERE}")
    } else if metrics.standing == Standing::Outsider {
        format!(
            "node {id} is in no membership that it knows: it is not initialized, has lost its data, or is catching up; check the \
             leader's membership, then drain again or call `Host::remove`"
        )
    } else if let Some(fault) = fault.filter(|fault| fault.delays_clients()) {
        format!("node {id} has not learned of its removal, and {fault}: drain again, or {REPLACE_ELSEWHERE}")
    } else if metrics.leader.is_none() {
        no_leader(id)
    } else if membership.goal().is_empty() {
        format!("the removal of node {id} is not committed yet: drain again")
    } else {
        format!(
            "node {id} stays until nodes {:?} have caught up: drain again, or `Raft::replace` a node that makes no progress",
            successors(membership)
        )
    }
}

fn no_leader(id: impl std::fmt::Display) -> String {
    format!(
        "node {id} reaches no leader. If its group lacks a quorum or this host is partitioned, repair that and drain again. If all \
         its peers have moved, none can tell it of its removal: call `Host::remove` once a current member's `is_removed` holds for it"
    )
}
