//! Sends host heartbeats, and elects new leaders for the groups that a dead host led.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};

use crate::clock::reached;
use crate::driver::monitor::{Actions, Outgoing};
use crate::engine::{Input, Silent};
use crate::network::RaftNetwork;
use crate::raft::Raft;
use crate::runtime::AsyncRuntime;
use crate::sync::lock;
use crate::type_config::{GroupId, TypeConfig};

use super::{Inner, stall};

/// So many groups elect a leader at a time when a host has died, or its disk hangs.
pub(super) const ELECTED_AT_ONCE: usize = 256;

/// Runs until the host is shut down or dropped.
pub(super) async fn beat<C, R, N>(host: Weak<Inner<C>>, clock: R, network: Arc<N>)
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    let Some(interval) = host.upgrade().map(|host| host.interval) else { return };
    let mut next = clock.now() + interval;
    // Shared with the task that watches stalled logs, while there is one.
    let watching = Arc::new(());
    loop {
        reached(&clock, next).await;
        let now = clock.now();
        next = now + interval;
        let Some(host) = host.upgrade().filter(|host| !host.is_closed.load(Ordering::Relaxed)) else {
            return;
        };
        let Actions { send, silent, wake, down, up } = lock(&host.common.monitor).tick(now);
        for Outgoing { host, address, messages } in send {
            network.send(host, address.as_ref(), messages);
        }
        host.miss(silent);
        wake.into_iter().for_each(|group| host.tell(group, Input::Wake));
        down.into_iter().for_each(|(group, peer)| host.tell(group, Input::HostDown { host: peer }));
        up.into_iter().for_each(|(group, peer)| host.tell(group, Input::HostUp { host: peer }));
        if Arc::strong_count(&watching) == 1 && !lock(&host.common.stalled).is_empty() {
            let (watch, watching) = (stall::watch(Arc::downgrade(&host), clock.clone()), watching.clone());
            clock.spawn(async move {
                watch.await;
                drop(watching);
            });
        }
    }
}

impl<C: TypeConfig> Inner<C> {
    fn tell(&self, group: GroupId, input: Input<C>) {
        if let Some(raft) = self.nodes().get(&group) {
            raft.tell(input);
        }
    }

    /// Other hosts are silent on which nodes rely.
    pub(super) fn miss(self: &Arc<Self>, silent: Vec<Silent<C>>) {
        let mut orphans = Vec::new();
        for Silent { group, host, heard_at } in silent {
            let Some(raft) = self.nodes().get(&group).cloned() else { continue };
            if raft.leader().is_some_and(|leader| C::host(leader) == host) {
                orphans.push(Orphan { group, raft, host, heard_at });
            } else {
                raft.tell(Input::HostSilent { host, heard_at });
            }
        }
        if !orphans.is_empty() {
            self.opener.spawn(Box::pin(find_leaders(self.clone(), orphans)));
        }
    }
}

/// A node whose leader was on a host that is silent.
struct Orphan<C: TypeConfig> {
    group: GroupId,
    raft: Raft<C>,
    host: C::NodeId,
    heard_at: Instant,
}

impl<C: TypeConfig> Orphan<C> {
    /// Whether this node is the one that should campaign first. The survivors of a group agree on it without a word, or else they would
    /// take votes from each other.
    fn is_first(&self) -> bool {
        let metrics = self.raft.metrics().latest();
        let voters = metrics.membership.membership.voters();
        let survivors: Vec<_> = voters.iter().filter(|id| C::host(**id) != self.host).collect();
        let first = survivors.get((self.group % survivors.len().max(1) as u64) as usize);
        first.is_some_and(|id| **id == metrics.id)
    }

    async fn find_leader(self, campaigns: bool, timeout: Duration) {
        let Self { raft, host, heard_at, .. } = self;
        let has_other = |leader: Option<C::NodeId>| leader.is_some_and(|leader| C::host(leader) != host);
        if has_other(raft.leader()) {
            return;
        }
        raft.tell(Input::HostSilent { host, heard_at });
        if campaigns {
            raft.tell(Input::Campaign);
        }
        // If it takes longer, the timers of the group go on by themselves.
        let _ = raft.wait(timeout).until("another leader", |metrics| has_other(metrics.leader)).await;
    }
}

/// Elects leaders in place of those of a host that has died, a few at a time. If all groups did so at once, a host with thousands would be so
/// busy that their timeouts passed, and they would begin anew.
async fn find_leaders<C: TypeConfig>(host: Arc<Inner<C>>, orphans: Vec<Orphan<C>>) {
    // The others have heard the dead host a moment later, and would refuse their votes now.
    host.opener.sleep(host.interval).await;
    let (first, mut others): (Vec<_>, Vec<_>) = orphans.into_iter().partition(Orphan::is_first);
    let elect = |orphan: Orphan<C>| orphan.find_leader(true, host.timeout);
    stream::iter(first).for_each_concurrent(ELECTED_AT_ONCE, elect).await;
    // The election timers of the rest have expired, so waking them would split the votes of a slower survivor. Wait while it progresses.
    let mut before = usize::MAX;
    while others.len() < before && !others.is_empty() {
        before = others.len();
        host.opener.sleep(host.interval).await;
        others.retain(|orphan| orphan.raft.leader().is_none_or(|leader| C::host(leader) == orphan.host));
    }
    let wake = |orphan: Orphan<C>| orphan.find_leader(false, host.timeout);
    stream::iter(others).for_each_concurrent(ELECTED_AT_ONCE, wake).await;
}
