//! Proves that the regions which this host leads can commit, and which of their voters take part.
//!
//! Reports and heartbeats can be stale, especially those of quiesced regions. A voter that stores a new entry
//! is alive, has a working disk and has the whole log.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use openconsensus::{AsyncRuntime, GroupId, MembershipAt, Raft, RaftMetrics, RoleName};

use super::{Server, write};
use crate::Shard;
use crate::command::Command;
use crate::control::Confirmation;
use crate::protocol::Transport;
use crate::region::Region;
use crate::replicas::Logs;

/// How long the voters get to store the entry. Less than a client waits for the response.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Confirms the `wanted` regions, or all. Omits those that this host does not lead, or that commit
    /// nothing in time.
    pub(super) async fn confirm(&self, wanted: Option<BTreeSet<GroupId>>) -> Vec<Confirmation> {
        let deadline = self.inner.runtime.now() + CONFIRM_TIMEOUT;
        let mut nodes = self.inner.host.nodes();
        nodes.retain(|(group, _)| wanted.as_ref().is_none_or(|wanted| wanted.contains(group)));
        let confirmations = nodes.into_iter().map(|(group, raft)| self.confirm_region(group, raft, deadline));
        join_all(confirmations).await.into_iter().flatten().collect()
    }

    async fn confirm_region(
        &self,
        group: GroupId,
        raft: Raft<Shard>,
        deadline: Instant,
    ) -> Option<Confirmation> {
        let term = Some(raft.metrics().latest()).filter(|metrics| metrics.role == RoleName::Leader)?.term;
        let commit = async {
            // This command changes nothing, on hosts of every release.
            write(&raft, Command::Begin(Region::default())).await.ok()?;
            raft.read().await.ok()
        };
        let index = self.before(deadline, commit).await??;
        let has_entry = |metrics: &RaftMetrics<Shard>, id: u64| match metrics.peers.get(&id) {
            Some(peer) => index <= peer.matched && !peer.replaced,
            None => id == metrics.id && index <= metrics.stable,
        };
        let is_complete = |metrics: &RaftMetrics<Shard>| {
            index <= metrics.committed
                && metrics.membership.membership.all_voters().all(|id| has_entry(metrics, id))
        };
        let wait = raft.wait(deadline.saturating_duration_since(self.inner.runtime.now()));
        let metrics = wait.until("all voters to store an entry", is_complete).await;
        let metrics = metrics.unwrap_or_else(|_| raft.metrics().latest());
        let leads = metrics.role == RoleName::Leader && metrics.term == term && metrics.fatal.is_none();
        if !leads || metrics.committed < index {
            return None;
        }
        let replica = self.inner.replicas.store().read().and_then(|view| view.replica(group)).ok()??;
        let MembershipAt { log_id, membership } = &metrics.membership;
        let is_settled = log_id.index <= metrics.committed && !membership.is_joint();
        let replicas = membership.nodes().keys().map(|id| (*id, membership.is_voter(*id)));
        Some(Confirmation {
            region: Region { id: group, ..replica.region },
            replicas: is_settled.then(|| replicas.collect()),
            working: membership.all_voters().filter(|id| has_entry(&metrics, *id)).collect(),
        })
    }
}
