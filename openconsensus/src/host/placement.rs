//! Support for placement drivers: change notifications and draining.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyerror::AnyError;
use futures::future::select;
use futures::{StreamExt, TryFutureExt, stream};

use crate::driver::watchers::Unread;
use crate::error::{ChangeMembershipError, TransferError};
use crate::monitoring::metrics::{RaftMetrics, Standing};
use crate::raft::Raft;
use crate::sync::lock;
use crate::types::{GroupId, Membership, MembershipChange, TypeConfig};

use super::Host;
use super::removal::is_discarded;

/// Reports which groups of a host have changed. Created by [`Host::changes`].
#[derive(Debug)]
pub struct GroupChanges {
    unread: Arc<Unread>,
}

impl GroupChanges {
    /// Waits for changes and returns the groups that changed since the previous call. The first call returns all
    /// groups.
    ///
    /// A group changes when it is added or removed, or its role, term, leader, membership or snapshot changes. Read the
    /// new state with [`Host::get`] and [`Raft::metrics`].
    pub async fn next(&mut self) -> BTreeSet<GroupId> {
        poll_fn(|cx| {
            self.unread.waker.register(cx.waker());
            let groups = std::mem::take(&mut *lock(&self.unread.groups));
            if groups.is_empty() { Poll::Pending } else { Poll::Ready(groups) }
        })
        .await
    }
}

impl<C: TypeConfig> Host<C> {
    /// Watches all groups of this host. Memory use grows with the number of changed groups, not of changes.
    pub fn changes(&self) -> GroupChanges {
        let unread = self.inner.state.watchers.subscribe();
        // List the groups after subscribing. One that opens in between may be reported twice, but none is missed.
        lock(&unread.groups).extend(self.inner.nodes().keys());
        GroupChanges { unread }
    }

    /// Transfers all of this host's leaderships to other voters, `at_once` at a time, for example before a restart. The
    /// host can be elected again, so keep your placement driver from moving leaders back.
    ///
    /// Returns the failed transfers. Groups without another voter are not reported.
    #[doc(alias = "transfer_leadership")]
    pub async fn hand_over(&self, at_once: usize) -> BTreeMap<GroupId, TransferError<C>> {
        let led = self.nodes().into_iter().filter(|(_, raft)| raft.leader() == Some(raft.id()));
        let transfer = |(group, raft): (GroupId, Raft<C>)| async move {
            match raft.transfer_leadership(None).await {
                Ok(_) | Err(TransferError::NoTarget) => None,
                Err(error) => Some((group, error)),
            }
        };
        stream::iter(led)
            .map(transfer)
            .buffer_unordered(at_once.max(1))
            .filter_map(async |error| error)
            .collect()
            .await
    }

    /// Transfers all leaderships away, then replaces this host's nodes, `at_once` at a time. It deletes a node's stores once its
    /// removal is [committed](crate::RaftMetrics::is_removed). For each group, `successor` returns an unused node id on a host without
    /// a replica of it, and its address, or `None` to shrink the group. If a leader change interrupts a replacement, the next call may
    /// name the same successor or another. A node on this host whose own addition was discarded is deleted.
    ///
    /// Returns every group that still has stores here, with the reason: for example a sole member without a successor, a node that is
    /// not running, or a replacement that did not finish within `timeout`. Replacements continue, so call it again.
    ///
    /// Each group takes at most `timeout` and two maximum election timeouts, plus the time to close and delete its stores.
    pub async fn drain(
        &self,
        at_once: usize,
        timeout: Duration,
        successor: impl Fn(GroupId, &Membership<C>) -> Option<(C::NodeId, C::Node)>,
    ) -> BTreeMap<GroupId, AnyError> {
        // Ignore failed transfers: a group that this host still leads is moved anyway.
        self.hand_over(at_once).await;
        let successor = &successor;
        let move_group = |group: GroupId| async move {
            self.move_away(group, timeout, successor).await.err().map(|error| (group, error))
        };
        let moves = stream::iter(self.stored_groups()).map(move_group).buffer_unordered(at_once.max(1));
        let mut errors: BTreeMap<_, _> = moves.filter_map(async |error| error).collect().await;
        // Other calls and invitations may have deleted or created stores meanwhile.
        let arrived = || AnyError::error("the node was created during the drain; drain again");
        self.stored_groups()
            .into_iter()
            .map(|group| (group, errors.remove(&group).unwrap_or_else(arrived)))
            .collect()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        lock(&self.inner.stored).keys().copied().collect()
    }

    async fn move_away(
        &self,
        group: GroupId,
        timeout: Duration,
        successor: impl Fn(GroupId, &Membership<C>) -> Option<(C::NodeId, C::Node)>,
    ) -> Result<(), AnyError> {
        if self.get(group).is_none() {
            self.remove_stored(group, None).await.map_err(AnyError::error)?;
        }
        let Some(raft) = self.get(group) else {
            return Err(AnyError::error("the node is not running: open it, then drain again"));
        };
        let (id, metrics) = (raft.id(), raft.metrics().latest());
        if metrics.standing == Standing::Outsider && !is_discarded(&metrics) {
            return Err(AnyError::error(format!(
                "node {id} is in no membership that it knows, but may be catching up: check the leader's, then drain again or \
                 remove the node from the host"
            )));
        }
        let is_deletable = move |metrics: &RaftMetrics<C>| metrics.is_removed(id) || is_discarded(metrics);
        let proof = if is_deletable(&metrics) {
            metrics
        } else {
            // A node that has missed its removal is notified after an election timeout.
            let grace = 2 * self.inner.timeout;
            let membership = &metrics.membership.membership;
            let request = async {
                if membership.is_member(id) {
                    request_removal(&raft, membership, successor(group, membership), timeout, grace).await?;
                }
                pending::<Result<Arc<RaftMetrics<C>>, AnyError>>().await
            };
            let wait = raft.wait(timeout.saturating_add(grace));
            let condition = format!("the removal of node {id} to be committed");
            let removed = wait.until(&condition, is_deletable).map_err(AnyError::error);
            let (outcome, _) = select(pin!(removed), pin!(request)).await.factor_first();
            // A concurrent drain may have stopped the removed node.
            let latest = raft.metrics().latest();
            if is_deletable(&latest) { latest } else { outcome? }
        };
        if self.has_stopped() {
            return Err(AnyError::error("the host has stopped"));
        }
        // A removal is final, but a discarded addition can be repeated until the node has stopped.
        let still_holds: fn(&RaftMetrics<C>) -> bool =
            if proof.is_removed(id) { |_| true } else { is_discarded };
        self.remove_if(group, Some(id), still_holds).await.map_err(AnyError::error)
    }
}

/// Asks the leader to replace or remove the node `raft`. After an error that an earlier request or a lost response can cause, it waits
/// `grace` for the node to learn that it was removed.
async fn request_removal<C: TypeConfig>(
    raft: &Raft<C>,
    membership: &Membership<C>,
    successor: Option<(C::NodeId, C::Node)>,
    timeout: Duration,
    grace: Duration,
) -> Result<(), AnyError> {
    use ChangeMembershipError::{InProgress, Join, Mismatch, NotLeader, Unknown, UnknownNode};
    let changed = match &successor {
        Some((new, node)) => raft.replace(raft.id(), *new, node.clone(), timeout).await,
        None => raft.change_membership(MembershipChange::Remove([raft.id()].into()), None).await,
    };
    let Err(error) = changed else { return Ok(()) };
    if let (Join(_), Some((new, _))) = (&error, successor) {
        check_vacant(membership, new)?;
    }
    if matches!(
        error,
        InProgress { .. } | Mismatch { .. } | NotLeader { .. } | Unknown { .. } | UnknownNode { .. }
    ) {
        let _ = raft.wait(grace).removed(raft.id()).await;
    }
    Err(AnyError::error(error))
}

/// Fails if another member is on the host of `successor`.
fn check_vacant<C: TypeConfig>(membership: &Membership<C>, successor: C::NodeId) -> Result<(), AnyError> {
    let host = C::host(successor);
    match membership.nodes().keys().find(|id| **id != successor && C::host(**id) == host) {
        Some(present) => Err(AnyError::error(format!(
            "cannot add node {successor}: host {host} already has node {present} of this group; choose another host"
        ))),
        None => Ok(()),
    }
}
