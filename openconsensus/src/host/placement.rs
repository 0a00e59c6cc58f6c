//! Support for placement drivers: change notifications, and moving leaderships away.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::{StreamExt, stream};

use crate::driver::watchers::Unread;
use crate::error::TransferError;
use crate::raft::Raft;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::Host;

/// A successor is near if it trails the commit index by at most this fraction (1/20) of the election timeout.
const NEAR_DIVISOR: u32 = 20;

/// Reports which groups of a host have changed. Created by [`Host::changes`].
#[derive(Debug)]
pub struct GroupChanges {
    unread: Arc<Unread>,
}

impl GroupChanges {
    /// Waits for changes and returns the groups that changed since the previous call. The first call returns
    /// all groups.
    ///
    /// A group changes when it is added or removed, its node stops, or its role, term, leader, membership or
    /// snapshot changes. Read the new state with [`Host::get`] and [`Raft::metrics`].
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
        // List the groups after subscribing. One that opens in between may be reported twice, but none is
        // missed.
        lock(&unread.groups).extend(self.inner.nodes().keys());
        GroupChanges { unread }
    }

    /// Transfers all of this host's leaderships to other voters, `at_once` at a time, for example before a
    /// restart. Among equally good voters, each goes to the healthy host that leads the fewest of this host's
    /// groups. A host that is still catching up, in any group, comes last. This host can be elected again, so
    /// keep your placement driver from moving leaders back.
    ///
    /// Returns the failed transfers. Groups without another voter are not reported.
    #[doc(alias = "transfer_leadership")]
    pub async fn hand_over(&self, at_once: usize) -> BTreeMap<GroupId, TransferError<C>> {
        self.move_leaders(at_once, Targets::Any).await
    }

    pub(super) async fn move_leaders(
        &self,
        at_once: usize,
        targets: Targets,
    ) -> BTreeMap<GroupId, TransferError<C>> {
        let (mut led, mut counts) = (self.nodes(), BTreeMap::new());
        led.iter()
            .filter_map(|(_, raft)| raft.leader())
            .for_each(|it| *counts.entry(C::host(it)).or_default() += 1);
        led.retain(|(_, raft)| raft.leader() == Some(raft.id()));
        let counts = &Mutex::new(counts);
        let transfer = |(group, raft): (GroupId, Raft<C>)| async move {
            match self.move_leader(&raft, targets, counts).await {
                Ok(()) | Err(TransferError::NoTarget) => None,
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

    /// `counts` has the leaders of each host, including those that transfers in progress will give it.
    async fn move_leader(
        &self,
        raft: &Raft<C>,
        targets: Targets,
        counts: &Mutex<BTreeMap<C::NodeId, usize>>,
    ) -> Result<(), TransferError<C>> {
        let (mut successors, mut timed_out) = (self.near_successors(raft).await, None);
        if let Targets::Fit = targets {
            let monitor = lock(&self.inner.state.monitor);
            successors.retain(|id| !monitor.has_fault(C::host(*id)));
        }
        while let Some(target) = self.take_least_loaded(&mut successors, counts) {
            let Err(error) = raft.transfer_leadership(Some(target)).await else { return Ok(()) };
            lock(counts).entry(C::host(target)).and_modify(|count| *count -= 1);
            match raft.leader() {
                Some(leader) if leader != raft.id() => return Ok(()),
                Some(_) => timed_out = Some(error).filter(|it| matches!(it, TransferError::TimedOut { .. })),
                None => return Err(error),
            }
        }
        match (timed_out, targets) {
            // The leader would choose the same voters, and hold writes as long again.
            (Some(error), _) => Err(error),
            (None, Targets::Fit) => Err(TransferError::NoTarget),
            (None, Targets::Any) => raft.transfer_leadership(None).await.map(drop),
        }
    }

    /// The best successors. If some lack committed entries, only those that get them soon: the others are
    /// distant, or just cut off.
    async fn near_successors(&self, raft: &Raft<C>) -> Vec<C::NodeId> {
        let (committed, mut successors) = raft.best_successors().await;
        if 1 < successors.len() && successors.iter().any(|(_, matched)| *matched < committed) {
            self.inner.opener.sleep(self.inner.election_timeout / NEAR_DIVISOR).await;
            (_, successors) = raft.best_successors().await;
            if successors.iter().any(|(_, matched)| committed <= *matched) {
                successors.retain(|(_, matched)| committed <= *matched);
            }
        }
        successors.into_iter().map(|(id, _)| id).collect()
    }

    fn take_least_loaded(
        &self,
        successors: &mut Vec<C::NodeId>,
        counts: &Mutex<BTreeMap<C::NodeId, usize>>,
    ) -> Option<C::NodeId> {
        let (monitor, mut counts) = (lock(&self.inner.state.monitor), lock(counts));
        let load = |host| {
            (monitor.has_fault(host), monitor.has_backlog(host), counts.get(&host).copied().unwrap_or(0))
        };
        let best = (0..successors.len()).min_by_key(|at| load(C::host(successors[*at])))?;
        *counts.entry(C::host(successors[best])).or_default() += 1;
        Some(successors.remove(best))
    }
}

/// The voters to which a host moves its leaderships.
#[derive(Clone, Copy)]
pub(super) enum Targets {
    /// Only those that could serve at once, on hosts that suspect no stall.
    Fit,
    Any,
}
