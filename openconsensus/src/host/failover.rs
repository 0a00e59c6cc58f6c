//! Elects new leaders for the groups that a dead host led.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};

use crate::engine::{Input, Silent};
use crate::raft::Raft;
use crate::types::{GroupId, TypeConfig};

use super::Inner;

/// The most concurrent elections or leadership transfers after a host dies or its disk stalls.
pub(super) const CONCURRENT_ELECTIONS_MAX: usize = 256;

impl<C: TypeConfig> Inner<C> {
    /// Notifies the replicas that rely on a silent host. Those that it led start a paced failover.
    pub(super) fn on_silent_hosts(self: &Arc<Self>, silent: Vec<Silent<C>>) {
        let mut orphans = Vec::new();
        for Silent { group, host, heard_at } in silent {
            let Some(raft) = self.nodes().get(&group).cloned() else { continue };
            if raft.leader().is_some_and(|leader| C::host(leader) == host) {
                orphans.push(Orphan { group, raft, host, heard_at });
            } else {
                raft.send_input(Input::HostSilent { host, heard_at });
            }
        }
        if !orphans.is_empty() {
            self.opener.spawn(Box::pin(fail_over(self.clone(), orphans)));
        }
    }
}

/// A follower whose leader's host has gone silent.
struct Orphan<C: TypeConfig> {
    group: GroupId,
    raft: Raft<C>,
    host: C::NodeId,
    heard_at: Instant,
}

impl<C: TypeConfig> Orphan<C> {
    /// Whether this node should campaign first. All survivors of a group compute the same candidate without
    /// communicating, which avoids split votes.
    fn is_first_candidate(&self) -> bool {
        let metrics = self.raft.metrics().latest();
        let voters = metrics.membership.membership.full_voters();
        let survivors: Vec<_> = voters.filter(|id| C::host(*id) != self.host).collect();
        let first = survivors.get((self.group % survivors.len().max(1) as u64) as usize);
        first.is_some_and(|id| *id == metrics.id)
    }

    async fn await_new_leader(self, campaigns: bool, timeout: Duration) {
        let Self { raft, host, heard_at, .. } = self;
        let has_new_leader = |leader: Option<C::NodeId>| leader.is_some_and(|leader| C::host(leader) != host);
        if has_new_leader(raft.leader()) {
            return;
        }
        raft.send_input(Input::HostSilent { host, heard_at });
        if campaigns {
            raft.send_input(Input::Campaign);
        }
        // After the timeout, the group's own election timers take over.
        let _ = raft.wait(timeout).until("another leader", |metrics| has_new_leader(metrics.leader)).await;
    }
}

/// Elects new leaders for the groups that a dead host led, with limited concurrency. Thousands of
/// simultaneous elections would overload the host, time out and start over.
async fn fail_over<C: TypeConfig>(host: Arc<Inner<C>>, orphans: Vec<Orphan<C>>) {
    // Other hosts may have heard from the dead host slightly later, and would still reject vote requests.
    host.opener.sleep(host.interval).await;
    let (first, mut others): (Vec<_>, Vec<_>) = orphans.into_iter().partition(Orphan::is_first_candidate);
    let elect = |orphan: Orphan<C>| orphan.await_new_leader(true, host.timeout);
    stream::iter(first).for_each_concurrent(CONCURRENT_ELECTIONS_MAX, elect).await;
    // The election timers of the other followers have expired, so waking them would split the vote with a
    // slower survivor's candidates. Wait while that survivor makes progress.
    let mut before = usize::MAX;
    while others.len() < before && !others.is_empty() {
        before = others.len();
        host.opener.sleep(host.interval).await;
        others.retain(|orphan| orphan.raft.leader().is_none_or(|leader| C::host(leader) == orphan.host));
    }
    let wake = |orphan: Orphan<C>| orphan.await_new_leader(false, host.timeout);
    stream::iter(others).for_each_concurrent(CONCURRENT_ELECTIONS_MAX, wake).await;
}
