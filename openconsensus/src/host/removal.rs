//! Stops a node and deletes its stores.

use std::collections::btree_map::Entry;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;

use crate::error::panic_text;
use crate::monitoring::metrics::{RaftMetrics, Standing};
use crate::raft::Raft;
use crate::sync::lock;
use crate::types::{ClusterId, GroupId, Term, TypeConfig};

use super::{Host, Inner, Stored, add_waiter};

impl<C: TypeConfig> Host<C> {
    /// Stops node `id` and deletes the local stores of `group`. Does nothing if they belong to another node,
    /// running or not.
    ///
    /// The host knows the owner of stores that it has found at its start, or has tried to [open](Self::open).
    /// It leaves any others alone, such as those that a restore is filling.
    ///
    /// **It does not check the membership**, so that it can also delete a whole group. Otherwise call it only
    /// once a node of the group reports the removal as [committed](crate::RaftMetrics::is_removed), as
    /// [`drain`](Self::drain) does.
    ///
    /// It waits for store calls in flight, and logs `raft.host.waiting` after the stall timeout. If it is
    /// cancelled before the node has stopped, the stores are kept. A deletion that has begun runs to its end.
    ///
    /// It also deletes the stores if it is called after a completed [`shutdown`](Self::shutdown). The caller
    /// must then ensure that no other host is using them.
    ///
    /// # Errors
    ///
    /// The stores could not be deleted, or a shutdown interrupted the call. Retry.
    pub async fn remove(&self, group: GroupId, id: C::NodeId) -> io::Result<()> {
        self.inner.waiting.for_stores("remove", group, self.remove_stored(group, Some(id))).await
    }

    /// Without an `id`, it only waits for concurrent calls, and finishes an interrupted removal.
    pub(super) async fn remove_stored(&self, group: GroupId, id: Option<C::NodeId>) -> io::Result<()> {
        self.remove_if(group, id, |_| true).await
    }

    /// Stops the node, and deletes its stores if its final metrics satisfy `is_deletable`. Otherwise it
    /// reopens the node, and fails.
    pub(super) async fn remove_if(
        &self,
        group: GroupId,
        id: Option<C::NodeId>,
        is_deletable: fn(&RaftMetrics<C>) -> bool,
    ) -> io::Result<()> {
        let follows_shutdown = id.is_some() && self.has_stopped() && self.get(group).is_none();
        let held = self.inner.hold(group).await;
        let should_delete = match lock(&self.inner.stored).get(&group) {
            Some(Stored::Node(present)) => id == Some(*present),
            Some(Stored::PartlyRemoved) => true,
            None => id.is_some_and(|id| lock(&self.inner.unopened).contains_key(&(group, id))),
        };
        if !should_delete {
            return Ok(());
        }
        let stopped = || io::Error::other(format!("cannot remove group {group}: the host has stopped"));
        // Checked while holding the group, so any later shutdown waits for this removal. After an earlier
        // shutdown, a new host may already be using the stores.
        if self.has_stopped() && !follows_shutdown {
            return Err(stopped());
        }
        let (reply, deleted) = oneshot::channel();
        let raft = held.unlist();
        // Run in a task, because the group must stay held until the store call returns, even if the caller is
        // cancelled.
        self.inner.opener.spawn(Box::pin(async move {
            if let Some(raft) = &raft {
                raft.stop();
                raft.shutdown().await;
            }
            if reply.is_canceled() {
                held.host.nodes_mut().extend(raft.map(|raft| (group, raft)));
            } else if let Some(raft) = raft.filter(|raft| !is_deletable(&raft.metrics().latest())) {
                held.reopen(raft);
                drop(
                    reply.send(Err(io::Error::other("a leader is adding the node again; drain again later"))),
                );
            } else {
                drop(reply.send(held.delete().await));
            }
        }));
        deleted.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Deletes node `id` if it is still [unused](is_unused), so that an invited node can replace it. The
    /// inviting leader retries.
    pub(super) async fn evict_unused(self, group: GroupId, id: C::NodeId, inviter: Inviter) {
        let held = self.inner.hold(group).await;
        let is_evictable =
            |raft: &Raft<C>| raft.id() == id && is_unused(raft, inviter) && !self.has_stopped();
        let Some(raft) = self.get(group).filter(is_evictable).and_then(|_| held.unlist()) else { return };
        raft.stop();
        raft.shutdown().await;
        // Check again: only the final metrics prove that it has acknowledged nothing.
        if !is_unused(&raft, inviter) {
            held.reopen(raft);
        } else if let Err(error) = held.delete().await {
            tracing::warn!(
                name: "raft.host.no_room", host = %self.id(), group, node = %id, %error,
                "failed to remove a node that never became a member"
            );
        }
    }
}

/// The sender of an invitation. It has no cluster if it is bootstrapping one.
#[derive(Clone, Copy)]
pub(super) struct Inviter {
    pub(super) cluster: ClusterId,
    pub(super) term: Term,
}

/// Whether a node has never joined its group, and holds no vote or entry that the group needs.
pub(super) fn is_unused<C: TypeConfig>(node: &Raft<C>, inviter: Inviter) -> bool {
    let metrics = node.metrics().latest();
    let membership = &metrics.membership.membership;
    if metrics.term == 0 && membership.is_empty() {
        return true;
    }
    let is_same_cluster =
        !inviter.cluster.is_none() && (membership.is_empty() || membership.cluster() == inviter.cluster);
    // A leader invites only after committing an entry of its term. A quorum without this node therefore has
    // every committed entry.
    let is_left_over = membership.store(metrics.id).is_none() && metrics.term < inviter.term;
    is_same_cluster && (is_left_over || is_discarded(&metrics))
}

/// Whether a node knows that a leader change has discarded its addition. Only then is an outsider named in
/// its own log.
pub(super) fn is_discarded<C: TypeConfig>(metrics: &RaftMetrics<C>) -> bool {
    metrics.standing == Standing::Outsider && metrics.membership.membership.names(metrics.id, metrics.store)
}

/// An exclusive hold on a group. It blocks other opens and removals of the group, and delays a shutdown.
struct Held<C: TypeConfig> {
    host: Arc<Inner<C>>,
    group: GroupId,
    /// The task that opens the group releases it.
    is_reopening: bool,
}

impl<C: TypeConfig> Inner<C> {
    async fn hold(self: &Arc<Self>, group: GroupId) -> Held<C> {
        loop {
            let released = match lock(&self.opening).entry(group) {
                Entry::Vacant(free) => {
                    free.insert(Vec::new());
                    return Held { host: self.clone(), group, is_reopening: false };
                }
                Entry::Occupied(mut busy) => add_waiter(busy.get_mut()),
            };
            // The result is that of another caller's open.
            let _ = released.await;
        }
    }

    /// Waits until no call is opening or removing the group.
    pub(super) async fn released(self: &Arc<Self>, group: GroupId) {
        drop(self.hold(group).await);
    }

    pub(super) fn forget_unopened(&self, group: GroupId) {
        lock(&self.unopened).retain(|(other, _), _| *other != group);
    }
}

impl<C: TypeConfig> Held<C> {
    /// Unlists the node before it is stopped. Otherwise an application that reopens stopped nodes would
    /// create it again.
    fn unlist(&self) -> Option<Raft<C>> {
        self.host.nodes_mut().remove(&self.group)
    }

    /// Deletes the stores, which must be closed.
    async fn delete(self) -> io::Result<()> {
        let (host, group) = (&self.host, self.group);
        lock(&host.stored).insert(group, Stored::PartlyRemoved);
        host.state.watchers.notify(group);
        let deleted = AssertUnwindSafe(host.opener.remove(group)).catch_unwind().await;
        deleted.map_err(|panic| io::Error::other(format!("panicked: {}", panic_text(&*panic))))??;
        lock(&host.stored).remove(&group);
        lock(&host.blocked).remove(&group);
        host.forget_unopened(group);
        Ok(())
    }

    /// Restarts the stopped node before any other call can delete it.
    fn reopen(mut self, stopped: Raft<C>) {
        let id = stopped.id();
        self.host.nodes_mut().insert(self.group, stopped);
        self.is_reopening = true;
        self.host.opener.open(self.host.clone(), self.group, id, Box::default());
    }
}

impl<C: TypeConfig> Drop for Held<C> {
    fn drop(&mut self) {
        if !self.is_reopening {
            // Wakes the waiters, which try again.
            lock(&self.host.opening).remove(&self.group);
        }
    }
}
