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

/// The timeout of a drain, unless it is zero.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How often a drain that leaves groups behind is called in a row.
const DRAINS_MAX: usize = 3;

/// How often the operator checks whether a host has restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Drains hosts, adds learners, and stops, reopens and removes nodes, for `duration` of virtual time.
    /// Each call is cancelled at a random point and repeated, also concurrently, after a timeout, and after a
    /// crash of its host. Run it together with [`disturb`](Self::disturb), then [`repair`](Self::repair).
    ///
    /// From now on, [`check`](Self::check) also reports a replica that is deleted before its removal is
    /// committed, and a drain that turns a replacement into a removal. Delete whole groups only with
    /// [`end`](Self::end).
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
        self.groups().iter().for_each(SimGroup::check_replacements);
    }

    /// Makes one kind of call on host `id`. If the host crashes meanwhile, it repeats the call after the
    /// restart.
    async fn operate_host(&self, id: u64) {
        let (world, groups) = (self.world(), self.groups());
        let group = groups.get(world.random() as usize % groups.len().max(1));
        let (kind, node_kind) = (world.random() % 6, world.random() % 4);
        let Some(mut running) = self.running_host(id) else { return };
        while let Process::Host(host) = running.process {
            let mut call = pin!(async {
                match (kind, group) {
                    (0, _) => cancel_and_repeat(world, || self.drain_repeatedly(&host)).await,
                    (1, _) => cancel_and_repeat(world, || async { drop(host.hand_over(2).await) }).await,
                    (_, Some(group)) => group.operate_node(&host, node_kind).await,
                    (_, None) => {}
                }
            });
            // The caller dies with its process.
            let is_killed = || running.runtime.is_killed();
            poll_fn(|cx| if is_killed() { Poll::Ready(()) } else { call.as_mut().poll(cx) }).await;
            if !is_killed() {
                return;
            }
            running = loop {
                world.let_pass(POLL_INTERVAL).await;
                if let Some(running) = self.running_host(id) {
                    break running;
                }
            };
        }
    }

    async fn drain_repeatedly(&self, host: &Host<C>) {
        for _ in 0..DRAINS_MAX {
            if self.drain(host).await {
                return;
            }
        }
    }

    /// Returns whether the host is empty.
    async fn drain(&self, host: &Host<C>) -> bool {
        self.world().note(format_args!("n{} is drained", host.id()));
        let stored = |group: &SimGroup<C, S>| Some((group.clone(), group.observed.stored_on(host.id())?));
        let before: Vec<_> = self.groups().iter().filter_map(stored).collect();
        let successor = |group: GroupId, membership: &Membership<C>| {
            self.group(group).newcomer(membership).filter(|_| !self.world().random().is_multiple_of(3))
        };
        let timeout = TIMEOUT * (self.world().random() % 2) as u32;
        let left = host.drain(4, timeout, successor).await;
        for (group, node) in before {
            if !left.contains_key(&group.id()) && group.observed.needs(node) {
                group
                    .observed
                    .oracle
                    .report(format!("a drain has reported success, but node {node} is a member"));
            }
        }
        left.is_empty()
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    async fn operate_node(&self, host: &Host<C>, kind: u64) {
        let (world, group) = (self.world(), self.id());
        // Its stores may have been deleted long ago.
        let Some(id) = self.observed.last_on(host.id()) else { return };
        if self.observed.logs.has_replicated_removal(id) && !self.observed.may_be_member(id) {
            self.observed.on_deleted(host.id());
            return cancel_and_repeat(world, || async { drop(host.remove(group, id).await) }).await;
        }
        let Some(raft) = host.get(group).filter(|raft| raft.id() == id) else { return };
        let membership = raft.metrics().latest().membership.membership.clone();
        match (kind, self.newcomer(&membership)) {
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

    /// While a replacement is pending, no call of the operator may cost the group a voter.
    fn check_replacements(&self) {
        if self.observed.has_random_changes.load(Ordering::SeqCst) {
            return;
        }
        for [before, after] in self.observed.logs.applied_memberships(&self.observed.oracle).array_windows() {
            let target = if after.goal().is_empty() { after.voters() } else { after.goal() };
            if target.len() < before.goal().len().min(before.voters().len()) {
                self.observed
                    .oracle
                    .report(format!("a replacement has shrunk the group: {before}, then {after}"));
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
