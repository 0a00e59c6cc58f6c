//! An operator that moves replicas between hosts, and cancels and repeats its calls.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::future::select;
use futures::stream::FuturesUnordered;
use openconsensus::{GroupId, Host, MaybeSend, MaybeSync, Membership, TypeConfig};

use super::cancel::{cancel, cancel_and_repeat};
use super::group::SimGroup;
use super::hosts::SimHosts;
use super::program::Process;

/// The timeout of the calls that take one.
const TIMEOUT: Duration = Duration::from_secs(1);

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Drains hosts, adds learners, and stops, reopens and removes nodes, for `duration` of virtual time. Each call is cancelled at a
    /// random point and repeated, also concurrently. Run it together with [`disturb`](Self::disturb), then [`repair`](Self::repair).
    ///
    /// From now on, [`check`](Self::check) also reports a replica that is deleted before its removal is committed. Delete whole groups
    /// only with [`end`](Self::end).
    pub async fn operate(&self, duration: Duration) {
        self.shared.repeats_shutdowns.store(true, Ordering::SeqCst);
        self.groups().iter().for_each(|group| group.observed.is_operated.store(true, Ordering::SeqCst));
        let (world, hosts) = (self.world(), self.hosts());
        let mut random = world.generator();
        let mut calls = FuturesUnordered::new();
        let end = world.elapsed() + duration;
        while world.elapsed() < end {
            calls.push(self.operate_host(hosts[random.usize(..hosts.len())]));
            let running = async {
                while calls.next().await.is_some() {}
                std::future::pending::<()>().await;
            };
            select(pin!(running), pin!(world.let_pass(Duration::from_millis(random.u64(1..300))))).await;
        }
    }

    async fn operate_host(&self, id: u64) {
        let Some(running) = self.running_host(id) else { return };
        let Process::Host(host) = running.process else { return };
        let mut call = pin!(async {
            let groups = self.groups();
            match self.world().random() % 6 {
                0 => cancel_and_repeat(self.world(), || self.drain(&host)).await,
                1 => cancel_and_repeat(self.world(), || async { drop(host.hand_over(2).await) }).await,
                _ if groups.is_empty() => {}
                _ => groups[self.world().random() as usize % groups.len()].operate_node(&host).await,
            }
        });
        // The caller dies with its process.
        poll_fn(|cx| if running.runtime.is_killed() { Poll::Ready(()) } else { call.as_mut().poll(cx) })
            .await;
    }

    async fn drain(&self, host: &Host<C>) {
        self.world().note(format_args!("n{} is drained", host.id()));
        let stored = |group: &SimGroup<C, S>| Some((group.clone(), group.observed.stored_on(host.id())?));
        let before: Vec<_> = self.groups().iter().filter_map(stored).collect();
        let successor = |group: GroupId, membership: &Membership<C>| {
            self.group(group).newcomer(membership).filter(|_| !self.world().random().is_multiple_of(3))
        };
        let left = host.drain(4, TIMEOUT, successor).await;
        for (group, node) in before {
            if !left.contains_key(&group.id()) && group.observed.needs(node) {
                group
                    .observed
                    .oracle
                    .report(format!("a drain has reported success, but node {node} is a member"));
            }
        }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    async fn operate_node(&self, host: &Host<C>) {
        let (world, group) = (self.world(), self.id());
        let Some(raft) = host.get(group) else { return };
        let id = raft.id();
        let membership = raft.metrics().latest().membership.membership.clone();
        if self.observed.logs.has_replicated_removal(id) && !self.observed.may_be_member(id) {
            self.observed.on_deleted(host.id());
            return cancel_and_repeat(world, || async { drop(host.remove(group, id).await) }).await;
        }
        match (world.random() % 4, self.newcomer(&membership)) {
            (0 | 1, Some((new, node))) => {
                let add = || async { drop(raft.add_learner(new, node.clone(), None).await) };
                cancel_and_repeat(world, add).await;
            }
            (2, _) => cancel_and_repeat(world, || async { drop(raft.leave().await) }).await,
            _ => {
                cancel(world, raft.shutdown()).await;
                let reopen = || async {
                    if self.observed.stored_on(host.id()) == Some(id) {
                        drop(host.open(group, id).await);
                    }
                };
                cancel_and_repeat(world, reopen).await;
            }
        }
    }

    /// An unused node id on a host without a member, and its address.
    fn newcomer(&self, membership: &Membership<C>) -> Option<(u64, C::Node)> {
        let is_vacant = |host: &u64| membership.nodes().keys().all(|id| C::host(*id) != *host);
        let mut ids = self.hosts().into_iter().filter(is_vacant).filter_map(|host| self.observed.id_on(host));
        let id = ids.find(|id| membership.store(*id).is_none())?;
        Some((id, self.shared.program.address(C::host(id))))
    }
}
