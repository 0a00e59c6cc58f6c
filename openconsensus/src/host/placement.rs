//! Support for placement drivers: change notifications, and moving leaderships away.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::{StreamExt, stream};

use crate::driver::watchers::Unread;
use crate::error::TransferError;
use crate::raft::Raft;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::Host;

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
}
