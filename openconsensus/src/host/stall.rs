//! Moves leaderships off a host whose disk has stalled. A quiesced leader would not notice until its next write.

use std::collections::BTreeSet;
use std::sync::Weak;

use futures::{StreamExt, stream};

use crate::raft::Raft;
use crate::runtime::AsyncRuntime;
use crate::sync::clock::reached;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::failover::CONCURRENT_ELECTIONS_MAX;
use super::{Host, Inner};

/// Runs until no log is stalled, or the host stops.
pub(super) async fn watch<C: TypeConfig>(host: Weak<Inner<C>>, clock: impl AsyncRuntime) {
    let mut moved = BTreeSet::new();
    // Logs that stalled while the disk worked.
    let mut explained = BTreeSet::new();
    while let Some(host) = host.upgrade().map(|inner| Host { inner }) {
        let stalled = lock(&host.inner.state.stalled).clone();
        if stalled.is_empty() || host.has_stopped() {
            return;
        }
        if stalled.is_subset(&explained) || !host.respond_to_stall(&stalled, &mut moved).await {
            explained = stalled;
        }
        let next = clock.now() + host.inner.timeout;
        drop(host);
        reached(&clock, next).await;
    }
}

impl<C: TypeConfig> Host<C> {
    /// Responds to a stalled log, which may be one group's fault or the disk's. Transferring another group's leadership tells them
    /// apart, because it makes the local replica write. Only if that write stalls too do the other leaderships follow.
    ///
    /// Skips and extends `moved`, so that two stalled hosts cannot pass a group back and forth. Returns whether to try again.
    async fn respond_to_stall(&self, stalled: &BTreeSet<GroupId>, moved: &mut BTreeSet<GroupId>) -> bool {
        let mut led = self.nodes();
        led.retain(|(group, raft)| raft.leader() == Some(raft.id()) && !moved.contains(group));
        led.retain(|(group, _)| !stalled.contains(group));
        while let Some((group, canary)) = led.pop() {
            if canary.transfer_leadership(None).await.is_ok() {
                moved.insert(group);
                if self.writes_in_new_term(&canary).await {
                    return false;
                }
                break;
            }
        }
        let transfer = |(group, raft): (GroupId, Raft<C>)| async move {
            raft.transfer_leadership(None).await.ok().map(|_| group)
        };
        let results: Vec<_> =
            stream::iter(led).map(transfer).buffer_unordered(CONCURRENT_ELECTIONS_MAX).collect().await;
        moved.extend(results.into_iter().flatten());
        true
    }

    async fn writes_in_new_term(&self, raft: &Raft<C>) -> bool {
        let wait = raft.wait(self.inner.timeout);
        let appended = wait.until("an entry of the new leader", |metrics| {
            metrics.leader != Some(metrics.id) && metrics.last.term == metrics.term
        });
        let Ok(appended) = appended.await else { return false };
        wait.until("its fsync", |metrics| appended.last.index <= metrics.stable).await.is_ok()
    }
}
