//! Support for placement drivers: change notifications and draining.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyerror::AnyError;
use futures::{StreamExt, stream};

use crate::driver::watchers::Unread;
use crate::error::{ChangeMembershipError, TransferError};
use crate::membership::{Membership, MembershipChange};
use crate::metrics::Standing;
use crate::raft::Raft;
use crate::sync::lock;
use crate::type_config::{GroupId, TypeConfig};

use super::Host;

/// Reports which groups of a host have changed. Created by [`Host::changes`].
#[derive(Debug)]
pub struct GroupChanges {
    seen: Arc<Unread>,
}

impl GroupChanges {
    /// Waits for changes and returns the groups that changed since the previous call. The first call returns all
    /// groups.
    ///
    /// A group changes when it is added or removed, or its role, term, leader, membership or snapshot changes. Read the
    /// new state with [`Host::get`] and [`Raft::metrics`].
    pub async fn next(&mut self) -> BTreeSet<GroupId> {
        poll_fn(|cx| {
            self.seen.waker.register(cx.waker());
            let groups = std::mem::take(&mut *lock(&self.seen.groups));
            if groups.is_empty() { Poll::Pending } else { Poll::Ready(groups) }
        })
        .await
    }
}

impl<C: TypeConfig> Host<C> {
    /// Watches all groups of this host. Memory use grows with the number of changed groups, not of changes.
    pub fn changes(&self) -> GroupChanges {
        let seen = self.inner.common.watchers.subscribe();
        // Behind that: a group that comes meanwhile is told twice, and none is forgotten.
        lock(&seen.groups).extend(self.inner.nodes().keys());
        GroupChanges { seen }
    }

    /// Transfers all of this host's leaderships to other voters, `at_once` at a time, for example before a restart. The
    /// host can be elected again, so keep your placement driver from moving leaders back.
    ///
    /// Returns the failed transfers. Groups without another voter are not reported.
    #[doc(alias = "transfer_leadership")]
    pub async fn hand_over(&self, at_once: usize) -> BTreeMap<GroupId, TransferError<C>> {
        let led = self.nodes().into_iter().filter(|(_, raft)| raft.leader() == Some(raft.id()));
        let hand_over = |(group, raft): (GroupId, Raft<C>)| async move {
            match raft.transfer_leadership(None).await {
                Ok(_) | Err(TransferError::NoTarget) => None,
                Err(error) => Some((group, error)),
            }
        };
        stream::iter(led)
            .map(hand_over)
            .buffer_unordered(at_once.max(1))
            .filter_map(async |error| error)
            .collect()
            .await
    }

    /// Transfers all leaderships away, then replaces this host's nodes, `at_once` at a time, and deletes their stores.
    /// For each group, `successor` returns an unused node id on a host without a replica of it, and its address, or
    /// `None` to shrink the group.
    ///
    /// Returns the groups that remain, with the reason: for example a sole member without a successor, or a replacement
    /// that did not finish within `timeout`. Their data is kept and replacements continue, so call it again.
    pub async fn drain(
        &self,
        at_once: usize,
        timeout: Duration,
        successor: impl Fn(GroupId, &Membership<C>) -> Option<(C::NodeId, C::Node)>,
    ) -> BTreeMap<GroupId, AnyError> {
        // A group that is still led from here is moved all the same.
        self.hand_over(at_once).await;
        let successor = &successor;
        let empty = |(group, raft): (GroupId, Raft<C>)| async move {
            let moved = self.move_away(group, &raft, timeout, successor).await;
            moved.err().map(|error| (group, error))
        };
        let nodes = stream::iter(self.nodes()).map(empty).buffer_unordered(at_once.max(1));
        nodes.filter_map(async |error| error).collect().await
    }

    async fn move_away(
        &self,
        group: GroupId,
        raft: &Raft<C>,
        timeout: Duration,
        successor: impl Fn(GroupId, &Membership<C>) -> Option<(C::NodeId, C::Node)>,
    ) -> Result<(), AnyError> {
        let metrics = raft.metrics().latest();
        let changed = match metrics.standing {
            Standing::Removed => Ok(()),
            Standing::Outsider => {
                return Err(AnyError::error(
                    "the node is not a member yet: add it, or remove it from the host",
                ));
            }
            Standing::Voter | Standing::Learner => match successor(group, &metrics.membership.membership) {
                Some((id, node)) => {
                    let replaced = raft.replace(raft.id(), id, node, timeout).await;
                    if let Err(ChangeMembershipError::Join(_)) = replaced {
                        check_vacant(&metrics.membership.membership, id)?;
                    }
                    replaced.map(drop)
                }
                None => {
                    raft.change_membership(MembershipChange::Remove([raft.id()].into()), None).await.map(drop)
                }
            },
        };
        changed.map_err(AnyError::error)?;
        self.remove(group, raft.id()).await.map_err(AnyError::error)
    }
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
